"""What the bytes of a file are while it is being changed in place.

The file is a row of slices, each of which is a part of an extent on the nodes, or of the bytes in
memory. A write puts a slice over what was there. Nothing here does I/O.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator

from quorate.files.entries import HOLE, Slice


class Layout:
    """The slices of a file, whose places in it can be looked up and changed."""

    def __init__(self, parts: Iterable[Slice] = ()) -> None:
        self.size = 0
        """The number of bytes."""
        self._starts: list[int] = []
        self._parts: list[Slice] = []
        self.extend(parts)

    def __iter__(self) -> Iterator[tuple[int, Slice]]:
        """Iterate over all slices with the places where they begin."""
        return zip(self._starts, self._parts, strict=True)

    def __len__(self) -> int:
        return len(self._parts)

    def extend(self, parts: Iterable[Slice]) -> None:
        """Add slices at the end."""
        for part in parts:
            if part.size:
                self._starts.append(self.size)
                self._parts.append(part)
                self.size += part.size
                self._join(len(self._parts) - 1)

    def put(self, start: int, part: Slice) -> None:
        """Let a slice begin at a place, over what is there. Behind the end, a hole comes first."""
        if not part.size:
            return
        if start > self.size:
            self.put(self.size, Slice(HOLE, 0, start - self.size))
        begin, end = self._cut(start), self._cut(start + part.size)
        self._starts[begin:end] = [start]
        self._parts[begin:end] = [part]
        self.size = max(self.size, start + part.size)
        self._join(begin + 1)
        self._join(begin)

    def truncate(self, size: int) -> None:
        """Let the file end at a place. If it was shorter, it ends with a hole."""
        if size > self.size:
            self.put(self.size, Slice(HOLE, 0, size - self.size))
        else:
            end = self._cut(size)
            del self._starts[end:], self._parts[end:]
            self.size = size

    def between(self, start: int, end: int) -> Iterator[tuple[int, Slice]]:
        """Iterate over the slices from `start` to `end`, cut to these."""
        end = min(end, self.size)
        place = max(0, bisect_right(self._starts, start) - 1)
        while start < end:
            begin, part = self._starts[place], self._parts[place]
            skipped = start - begin
            size = min(part.size - skipped, end - start)
            yield start, _inner(part, skipped, size)
            start += size
            place += 1

    def ranges_like(self, other: Layout) -> list[tuple[int, int]]:
        """Return the beginning and the end of each range in which both have the same bytes."""
        same: list[tuple[int, int]] = []
        for start, own in self:
            for place, part in other.between(start, start + own.size):
                if part == _inner(own, place - start, part.size):
                    first = same.pop()[0] if same and same[-1][1] == place else place
                    same.append((first, place + part.size))
        return same

    def _cut(self, place: int) -> int:
        """Let a slice begin at a place of the file, and return its number."""
        number = bisect_left(self._starts, place)
        if number < len(self._starts) and self._starts[number] == place:
            return number
        if number and place < self.size:
            begin, part = self._starts[number - 1], self._parts[number - 1]
            size = place - begin
            self._parts[number - 1] = _inner(part, 0, size)
            self._starts.insert(number, place)
            self._parts.insert(number, _inner(part, size, part.size - size))
        return number

    def _join(self, number: int) -> None:
        """Make one slice of this and the one before it, if it goes on there."""
        if not 0 < number < len(self._parts):
            return
        before, part = self._parts[number - 1], self._parts[number]
        if before.extent == part.extent and (
            part.extent == HOLE or before.first + before.size == part.first
        ):
            self._parts[number - 1] = Slice(part.extent, before.first, before.size + part.size)
            del self._starts[number], self._parts[number]


def _inner(part: Slice, skipped: int, size: int) -> Slice:
    first = 0 if part.extent == HOLE else part.first + skipped
    return Slice(part.extent, first, size)
