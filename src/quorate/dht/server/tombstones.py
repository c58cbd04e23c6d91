"""Remembers up to which time a partition's tombstones (marks of deleted keys) were purged.

Invariant: no deleted value comes back. Tombstones are purged only after every owner has promised to
refuse writes as old as they are, and all owners were seen with the same records after that.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from quorate.runtime.disk.storage import Change, Storage
from quorate.runtime.ports import PREFIX_BYTES


class PurgeHorizon(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Two hybrid times of a partition; 0 means none yet."""

    closed: int = 0
    """Writes as old as this are refused, unless another owner sends them."""
    purged: int = 0
    """Tombstones as old as this are gone: a key without a record may have been deleted by then."""


OPEN: Final = PurgeHorizon()
_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(PurgeHorizon).decode


class PurgeHorizons:
    """The horizons of a node's partitions, each stored under the partition's number alone."""

    def __init__(self, storage: Storage) -> None:
        self._storage = storage
        self._known: dict[bytes, PurgeHorizon] = {}

    def of(self, key: bytes) -> PurgeHorizon:
        """Return the horizon of a key's partition."""
        prefix = key[:PREFIX_BYTES]
        horizon = self._known.get(prefix)
        if horizon is None:
            kept = self._storage.get(prefix)
            horizon = self._known[prefix] = OPEN if kept is None else _decode(kept)
        return horizon

    def close(self, prefix: bytes, time: int, done: Callable[[], None]) -> None:
        """Refuse writes of a partition that are as old as `time`; `done` is called when durable."""
        before = self.of(prefix)
        self._set(prefix, PurgeHorizon(max(before.closed, time), before.purged), done)

    def purge(self, prefix: bytes, time: int) -> Change:
        """Set the time up to which tombstones are purged; the caller writes the returned change."""
        before = self.of(prefix)
        horizon = PurgeHorizon(max(before.closed, time), max(before.purged, time))
        self._known[prefix] = horizon
        return prefix, _encode(horizon)

    def take(self, prefix: bytes, record: bytes) -> None:
        """Merge another owner's horizon, which comes with its records."""
        other, before = _decode(record), self.of(prefix)
        horizon = PurgeHorizon(max(before.closed, other.closed), max(before.purged, other.purged))
        self._set(prefix, horizon, lambda: None)

    def forget(self, prefix: bytes) -> None:
        """Forget a partition that was moved away."""
        self._known.pop(prefix, None)

    def _set(self, prefix: bytes, horizon: PurgeHorizon, done: Callable[[], None]) -> None:
        self._known[prefix] = horizon
        self._storage.write(((prefix, _encode(horizon)),), done)
