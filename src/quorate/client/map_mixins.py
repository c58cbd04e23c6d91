"""The parts of the blocking maps that are written by hand."""

from __future__ import annotations

import enum
from collections.abc import Iterator
from typing import Generic

from quorate.client.portal import Portal, iterate
from quorate.dht.client.codecs import Value
from quorate.dht.client.maps import KeyT, Map


class _Absent(enum.Enum):
    """Stands for a missing entry, since None may be a value."""

    ABSENT = enum.auto()


class MapBrackets(Generic[KeyT, Value]):
    """Lets a map be used like a dict: `map[key]`, `key in map`, `len(map)`, `for key in map`.

    All of them use the default consistency.
    """

    _portal: Portal
    _wrapped: Map[KeyT, Value]

    def __getitem__(self, key: KeyT) -> Value:
        found = self._portal.call(lambda: self._wrapped.get(key, _Absent.ABSENT))
        if found is _Absent.ABSENT:
            raise KeyError(key)
        return found

    def __setitem__(self, key: KeyT, value: Value) -> None:
        self._portal.call(lambda: self._wrapped.put(key, value))

    def __delitem__(self, key: KeyT) -> None:
        self._portal.call(lambda: self._wrapped.delete(key))

    def __contains__(self, key: KeyT) -> bool:
        return (
            self._portal.call(lambda: self._wrapped.get(key, _Absent.ABSENT)) is not _Absent.ABSENT
        )

    def __len__(self) -> int:
        return self._portal.call(self._wrapped.count)

    def __bool__(self) -> bool:
        return any(True for _ in self)

    def __iter__(self) -> Iterator[KeyT]:
        return self.keys()

    def keys(self) -> Iterator[KeyT]:
        """Iterate over the keys, like `items`."""
        return (key for key, _ in iterate(self._portal, self._wrapped.pages()))

    def values(self) -> Iterator[Value]:
        """Iterate over the values, like `items`."""
        return (value for _, value in iterate(self._portal, self._wrapped.pages()))
