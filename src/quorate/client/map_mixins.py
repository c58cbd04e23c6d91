"""The parts of the blocking maps that are written by hand."""

from __future__ import annotations

import enum
from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing
from copy import copy
from typing import Any, Generic, cast

from quorate.client._direct_maps import DirectKeys
from quorate.client.direct import DirectCalls
from quorate.client.portal import iterate
from quorate.dht.client import codecs
from quorate.dht.client.bulk_order import BulkOrder
from quorate.dht.client.codecs import Value
from quorate.dht.client.encoded_keys import PlainKeyClient
from quorate.dht.client.maps import KeyT, Map
from quorate.dht.client.router import NodeRouter


class _Absent(enum.Enum):
    """Stands for a missing entry, since None may be a value."""

    ABSENT = enum.auto()


class MapBrackets(DirectCalls[Map[KeyT, Value]], Generic[KeyT, Value]):
    """Lets a map be used like a dict: `map[key]`, `key in map`, `len(map)`, `for key in map`.

    All of them use the default consistency.
    """

    def _make_twin(self) -> Map[KeyT, Value] | None:
        keys, codec = self._wrapped._encoded_keys, self._wrapped._codec  # noqa: SLF001  its own twin
        if type(keys) is not PlainKeyClient or type(keys.router) is not NodeRouter:
            return None
        self._timeout = keys.router.timeout
        # A user's codec need not be thread safe.
        if type(codec).__module__ != codecs.__name__:
            return None
        twin = copy(self._wrapped)
        direct = DirectKeys(self._portal, keys, keys.router, twin._order)  # noqa: SLF001  the same
        twin._encoded_keys, twin._order = cast("PlainKeyClient", direct), BulkOrder()  # noqa: SLF001  the same
        return twin

    def __getitem__(self, key: KeyT) -> Value:
        found = self._call(lambda wrapped: wrapped.get(key, _Absent.ABSENT))
        if found is _Absent.ABSENT:
            raise KeyError(key)
        return found

    def __setitem__(self, key: KeyT, value: Value) -> None:
        self._call(lambda wrapped: wrapped.put(key, value), goes_on=True)

    def __delitem__(self, key: KeyT) -> None:
        self._call(lambda wrapped: wrapped.delete(key), goes_on=True)

    def __contains__(self, key: KeyT) -> bool:
        return self._call(lambda wrapped: wrapped.get(key, _Absent.ABSENT)) is not _Absent.ABSENT

    def __len__(self) -> int:
        return self._portal.call(self._wrapped.count)

    def __bool__(self) -> bool:
        return any(True for _ in self)

    def __iter__(self) -> Iterator[KeyT]:
        return self.keys()

    def keys(self) -> Iterator[KeyT]:
        """Iterate over the keys, like `items`."""
        return iterate(self._portal, self._column(0))

    def values(self) -> Iterator[Value]:
        """Iterate over the values, like `items`."""
        return iterate(self._portal, self._column(1))

    async def _column(self, index: int) -> AsyncGenerator[list[Any]]:
        async with aclosing(self._wrapped.pages()) as pages:
            async for page in pages:
                yield [item[index] for item in page]
