"""The Raft log: all entries since the last compaction.

The entries have no gaps; `base_index` and `base_term` belong to the entry just before the first.
Old entries may be evicted: they are on disk then, and only their terms and sizes are in memory.
Invariants: base_index <= evicted_index <= committed <= last_index, and terms never fall.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from typing import Final

from quorate.protocol.raft.messages import Entry

OBJECT_BYTES: Final = 128
"""The memory that an entry takes in addition to its data."""


class Log:
    """The entries by index."""

    def __init__(self, base_index: int, base_term: int, entries: Sequence[Entry] = ()) -> None:
        self.base_index = base_index
        self.base_term = base_term
        self.last_index = base_index
        """The index of the last entry, or of the base if there is none."""
        self.evicted_index = base_index
        """The entries after this one are in memory."""
        self.memory_bytes = 0
        self._entries: list[Entry] = []
        self._evicted_terms = array("Q", (base_term,))
        """The terms of the base and the evicted entries."""
        self._totals = array("Q", (0,))
        """For the base and each entry, the bytes of all data up to it."""
        self.append(entries)

    @property
    def first_index(self) -> int:
        """The index of the first entry."""
        return self.base_index + 1

    @property
    def last_term(self) -> int:
        """The term of the last entry."""
        return self._entries[-1].term if self._entries else self._evicted_terms[-1]

    def term(self, index: int) -> int | None:
        """Return the term of an entry or of the base; None if the log does not have it."""
        if self.evicted_index < index <= self.last_index:
            return self._entries[index - self.evicted_index - 1].term
        if self.base_index <= index <= self.evicted_index:
            return self._evicted_terms[index - self.base_index]
        return None

    def append(self, entries: Sequence[Entry]) -> None:
        """Add entries at the end, without a gap."""
        if not entries:
            return
        assert entries[0].index == self.last_index + 1, "the log must have no hole"
        assert entries[0].term >= self.last_term, "terms never fall"
        self._entries.extend(entries)
        self.last_index += len(entries)
        for entry in entries:
            size = len(entry.data)
            self._totals.append(self._totals[-1] + size)
            self.memory_bytes += size + OBJECT_BYTES

    def truncate_from(self, index: int) -> None:
        """Remove the entry at `index` and all after it."""
        assert index > self.evicted_index, "compacted and evicted entries are committed and stay"
        self.memory_bytes -= self.size_of(index, self.last_index, OBJECT_BYTES)
        del self._entries[index - self.evicted_index - 1 :]
        del self._totals[index - self.base_index :]
        self.last_index = index - 1

    def compact(self, index: int) -> None:
        """Remove the entries up to and including `index`, which becomes the base."""
        term = self.term(index)
        assert term is not None, "only a known entry can become the base"
        self.evict(index, 0)
        del self._evicted_terms[: index - self.base_index]
        del self._totals[: index - self.base_index]
        self.base_index = index
        self.base_term = term

    def evict(self, end: int, memory_bytes: int) -> None:
        """Evict old entries, at most up to `end`, until the others fit in `memory_bytes`."""
        count = 0
        while self.evicted_index + count < end and self.memory_bytes > memory_bytes:
            entry = self._entries[count]
            self._evicted_terms.append(entry.term)
            self.memory_bytes -= len(entry.data) + OBJECT_BYTES
            count += 1
        del self._entries[:count]
        self.evicted_index += count

    def size_of(self, start: int, end: int, overhead: int) -> int:
        """Return the bytes of the entries from `start` to `end`, with `overhead` for each."""
        data = self._totals[end - self.base_index] - self._totals[start - self.base_index - 1]
        return data + overhead * (end - start + 1)

    def head_of(self, start: int, bytes_max: int) -> int:
        """Return the highest index up to which the entries from `start` on fit in `bytes_max`.

        The first entry always fits. Either all of them are evicted, or none.
        """
        end = self.evicted_index if start <= self.evicted_index else self.last_index
        if end <= start:
            return end
        total = self._totals[start - self.base_index - 1] + bytes_max
        return max(start, min(end, self.base_index + bisect_right(self._totals, total) - 1))

    def tail_of(self, end: int, bytes_max: int) -> int:
        """Return the lowest index from which the entries up to `end` fit in `bytes_max`."""
        if end < self.base_index:
            return end + 1
        total = self._totals[min(end, self.last_index) - self.base_index]
        return self.first_index + bisect_left(self._totals, total - bytes_max)

    def between(self, start: int, end: int) -> list[Entry]:
        """Return the entries from `start` to `end`, both included."""
        assert start > self.evicted_index, "evicted entries are read from disk"
        return self._entries[start - self.evicted_index - 1 : end - self.evicted_index]

    def last_index_of_term_at_most(self, index: int, term: int) -> int:
        """Return the largest index <= `index` whose term is <= `term` (the base if none is)."""
        index = min(index, self.last_index)
        while index > self.base_index:
            found = self.term(index)
            if found is not None and found <= term:
                return index
            index -= 1
        return self.base_index
