"""Sets and maps over ranges of keys: for permissions, and for watches.

`KeyRanges` is a set of keys given as ranges. `RangeMap` finds all items whose range contains a key.
Most ranges are prefixes: it looks up the prefixes of the key, once per distinct length. The other
ranges are sorted by start, in blocks that store their highest end.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from typing import Final, Generic, TypeVar

from quorate.store.types import prefix_end

Item = TypeVar("Item")

_BLOCK: Final = 64
"""Ranges per block of a `RangeMap`."""

_FIRST: Final = b"\0"
"""The lowest possible key, since a key can't be empty."""


class KeyRanges:
    """The keys in any of some ranges [start, end).

    If `end` is None, the range is the one key `start`; if it is empty, there is no upper bound.
    Invariant: ranges that touch are merged, so a range may be covered by several permissions
    together.
    """

    __slots__ = ("_ends", "_starts", "_tail")

    def __init__(self, ranges: Iterable[tuple[bytes, bytes | None]]) -> None:
        self._starts: list[bytes] = []
        self._ends: list[bytes] = []
        self._tail: bytes | None = None
        """All keys from here on belong to the set."""
        for start, end in sorted((start or _FIRST, _end(start, end)) for start, end in ranges):
            if self._tail is not None:
                break
            touches = bool(self._ends) and start <= self._ends[-1]
            if not end:
                self._tail = self._starts.pop() if touches else start
                if touches:
                    self._ends.pop()
            elif touches:
                self._ends[-1] = max(self._ends[-1], end)
            elif start < end:
                self._starts.append(start)
                self._ends.append(end)

    def __iter__(self) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the ranges, in order."""
        yield from zip(self._starts, self._ends, strict=True)
        if self._tail is not None:
            yield self._tail, b""

    def covers(self, start: bytes, end: bytes | None) -> bool:
        """Return whether the set contains all keys of a range. It covers every empty range."""
        start = start or _FIRST
        if self._tail is not None and start >= self._tail:
            return True
        end = _end(start, end)
        if not end:
            return False
        place = bisect_right(self._starts, start) - 1
        return end <= start or (place >= 0 and end <= self._ends[place])


def _end(start: bytes, end: bytes | None) -> bytes:
    return (start or _FIRST) + b"\0" if end is None else end


class RangeMap(Generic[Item]):
    """Items by their range [start, end). An empty end means no upper bound.

    Invariant: a lookup returns each matching item once, in an order that depends only on the order
    of the calls.
    """

    __slots__ = ("_blocks", "_lengths", "_others", "_prefixes")

    def __init__(self) -> None:
        self._prefixes: dict[bytes, dict[Item, None]] = {}
        self._lengths: dict[int, int] = {}
        self._others: dict[tuple[bytes, bytes], dict[Item, None]] = {}
        self._blocks: _Blocks | None = None

    def add(self, start: bytes, end: bytes, item: Item) -> None:
        """Add an item that is not in the map."""
        if _is_prefix(start, end):
            items = self._prefixes.get(start)
            if items is None:
                items = self._prefixes[start] = {}
                self._lengths[len(start)] = self._lengths.get(len(start), 0) + 1
        else:
            items = self._others.get((start, end))
            if items is None:
                items = self._others[start, end] = {}
                self._blocks = None
        items[item] = None

    def remove(self, start: bytes, end: bytes, item: Item) -> None:
        """Remove an item that is in the map."""
        if not _is_prefix(start, end):
            items = self._others[start, end]
            del items[item]
            if not items:
                del self._others[start, end]
                # Not sorted anew each time: removals may alternate with lookups.
                if self._blocks is not None and 2 * len(self._others) < len(self._blocks):
                    self._blocks = None
            return
        items = self._prefixes[start]
        del items[item]
        if not items:
            del self._prefixes[start]
            self._lengths[len(start)] -= 1
            if not self._lengths[len(start)]:
                del self._lengths[len(start)]

    def holding(self, key: bytes) -> Iterator[Item]:
        """Iterate over the items whose range contains `key`."""
        prefixes = self._prefixes
        for length in self._lengths:
            if length <= len(key):
                items = prefixes.get(key[:length])
                if items is not None:
                    yield from items
        if self._others:
            if self._blocks is None:
                self._blocks = _Blocks(sorted(self._others))
            for bounds in self._blocks.holding(key):
                yield from self._others.get(bounds, ())


def _is_prefix(start: bytes, end: bytes) -> bool:
    return end == prefix_end(start)


class _Blocks:
    """Ranges sorted by start, in blocks that store their highest end."""

    __slots__ = ("_ends", "_ranges", "_starts")

    def __init__(self, ranges: list[tuple[bytes, bytes]]) -> None:
        self._ranges = ranges
        self._starts = [start for start, _ in ranges]
        self._ends: list[bytes | None] = []
        for place in range(0, len(ranges), _BLOCK):
            ends = [end for _, end in ranges[place : place + _BLOCK]]
            self._ends.append(max(ends) if all(ends) else None)

    def __len__(self) -> int:
        return len(self._ranges)

    def holding(self, key: bytes) -> Iterator[tuple[bytes, bytes]]:
        high = bisect_right(self._starts, key)
        for block in range((high + _BLOCK - 1) // _BLOCK):
            highest = self._ends[block]
            if highest is not None and highest <= key:
                continue
            place = block * _BLOCK
            for bounds in self._ranges[place : min(high, place + _BLOCK)]:
                if not bounds[1] or key < bounds[1]:
                    yield bounds
