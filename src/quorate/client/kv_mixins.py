"""The part of the blocking key-value store that is written by hand."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from quorate.client.direct import DirectCalls
from quorate.client.kv import AsyncKV

if TYPE_CHECKING:
    from quorate.engines.cluster import ClusterStore
    from quorate.store.port import Store


class KVBody(DirectCalls[AsyncKV]):
    """Lets a caller read and write a key of a cluster in its own thread."""

    def _make_twin(self) -> AsyncKV | None:
        store, timeout = self._wrapped._store, self._wrapped._timeout  # noqa: SLF001  its own twin
        if not hasattr(store, "direct_line"):
            return None
        from quorate.client._direct_store import DirectStore

        self._timeout = timeout
        direct = DirectStore(self._portal, cast("ClusterStore", store), timeout)
        return AsyncKV(cast("Store", direct))
