"""Indexes: extents that list slices, for files with too many of them to fit into an entry.

A slice of an index stands for that range of the bytes which the index describes. An index can list
slices of older ones, so a change rewrites only the small, recent indexes. It never changes, and
the nodes store, repair and delete it like any other extent.

An index names the extents that it uses by their position in a list that the entry has. So their ids
may change, as in a restore, and the entry can drop those of which the file shows nothing any more.
"""

from __future__ import annotations

import asyncio
import struct
from bisect import bisect_right
from collections.abc import Awaitable, Callable, Container, Iterable, Iterator, Sequence
from typing import Final

from quorate.errors import FileDamaged
from quorate.files.entries import BLOCK_BYTES, HOLE, INDEXED, Entry, Extent, Slice

RECORD: Final = struct.Struct("<qqqq")
"""A slice: where it begins and ends, its extent's position or HOLE, and its first byte there."""
DROPPED: Final = -4
"""In the place of an extent that an index uses: the file shows nothing of it any more."""
PAGES_MAX: Final = 512
"""How many blocks of indexes a client keeps in memory."""
SLICES_AT_ONCE: Final = 2_000
"""After so many, other tasks get a turn."""


class Sources:
    """The extents that the slices of a file can name, by number."""

    def __init__(self, extents: dict[int, Extent], uses: dict[int, tuple[int, ...]]) -> None:
        self.extents = extents
        self.uses = uses
        """For each index, the extents that it uses. Those that `extents` lacks are dropped."""

    def needed(self, parts: Iterable[Slice], dead: Container[int] = ()) -> list[int]:
        """Return the extents of some slices, and those that their indexes use and are not dead."""
        found = list(dict.fromkeys(part.extent for part in parts if part.extent != HOLE))
        seen = set(found)
        for number in found:
            for used in self.uses.get(number, ()):
                if used not in seen and used in self.extents and used not in dead:
                    seen.add(used)
                    found.append(used)
        return found

    def leading_to(self, wanted: Iterable[int]) -> set[int]:
        """Return the indexes that use some extents, directly or through other indexes."""
        reached = set(wanted)
        while more := {
            index
            for index, used in self.uses.items()
            if index not in reached and not reached.isdisjoint(used)
        }:
            reached |= more
        return reached & self.uses.keys()

    def fields(
        self, parts: Sequence[Slice], dead: Container[int]
    ) -> tuple[tuple[Extent, ...], tuple[Slice, ...]]:
        """Return the extents and the layout of an entry with these slices."""
        places = {number: place for place, number in enumerate(self.needed(parts, dead))}
        named = {n: place + INDEXED if n in self.uses else place for n, place in places.items()}
        layout = [Slice(named.get(part.extent, HOLE), part.first, part.size) for part in parts]
        for index, place in places.items():
            used = self.uses.get(index, ())
            layout += [Slice(named[index], places.get(each, place) - place, 0) for each in used]
        return tuple(self.extents[number] for number in places), tuple(layout)


def sources_of(entry: Entry, numbers: Sequence[int] = ()) -> tuple[Sources, list[Slice]]:
    """Return the extents and slices of a file. Extents have these `numbers`, or their places."""
    numbers = numbers or range(len(entry.extents))
    parts: list[Slice] = []
    rows: dict[int, list[int]] = {}
    for part in entry.slices:
        place = part.extent - INDEXED if part.extent >= INDEXED else part.extent
        if part.size:
            parts.append(Slice(HOLE if place == HOLE else numbers[place], part.first, part.size))
        elif part.extent >= INDEXED:
            used = numbers[place + part.first] if part.first else DROPPED
            rows.setdefault(place, []).append(used)
    uses: dict[int, tuple[int, ...]] = {}
    for place, row in rows.items():
        # A joined file may have an index twice, and may have dropped other extents of each.
        uses[numbers[place]] = tuple(map(max, row, uses.get(numbers[place], row), strict=False))
    return Sources(dict(zip(numbers, entry.extents, strict=True)), uses), parts


def used_by(parts: Iterable[Slice]) -> tuple[int, ...]:
    """Return the extents that an index of some slices uses."""
    return tuple(dict.fromkeys(part.extent for part in parts if part.extent != HOLE))


def encode_index(parts: Iterable[Slice], uses: Sequence[int]) -> Iterator[bytes]:
    """Give the bytes of an index, a block at a time."""
    positions = {number: position for position, number in enumerate(uses)} | {HOLE: HOLE}
    block, start = bytearray(), 0
    for part in parts:
        block += RECORD.pack(start, start + part.size, positions[part.extent], part.first)
        start += part.size
        if len(block) == BLOCK_BYTES:
            yield bytes(block)
            block.clear()
    yield bytes(block)


class IndexReader:
    """Looks up slices in indexes. `read` returns the bytes of an extent between two places."""

    def __init__(self, read: Callable[[Extent, int, int], Awaitable[memoryview]]) -> None:
        self._read = read
        self._pages: dict[tuple[bytes, int], bytes] = {}
        """By the extent's id and the block's number. The first was used longest ago."""

    async def expand(
        self, sources: Sources, parts: Iterable[Slice], opened: Container[int] | None = None
    ) -> list[Slice]:
        """Return the same bytes with no slice of the indexes `opened`; by default, of any.

        Raises the errors of a read.
        """
        opened = sources.uses if opened is None else opened
        found: list[Slice] = []
        waiting = list(parts)[::-1]
        while waiting:
            part = waiting.pop()
            if part.extent in opened:
                waiting += (await self._first_slices(sources, part))[::-1]
                continue
            if (part.extent >= 0 and part.extent not in sources.extents) or part.extent == DROPPED:
                raise FileDamaged("the file's entry lacks an extent that its index names")
            found.append(part)
            if not len(found) % SLICES_AT_ONCE:
                await asyncio.sleep(0)
        return found

    async def _first_slices(self, sources: Sources, part: Slice) -> list[Slice]:
        """Return what one block says about the beginning of a slice, and then the rest of it."""
        page = await self._page_at(sources.extents[part.extent], part.first)
        starts = range(0, len(page), RECORD.size)
        record = bisect_right(starts, part.first, key=lambda at: RECORD.unpack_from(page, at)[0])
        uses, place, last = sources.uses[part.extent], part.first, part.first + part.size
        found: list[Slice] = []
        for start, end, used, first in RECORD.iter_unpack(memoryview(page)[starts[record - 1] :]):
            size = min(end, last) - place
            is_hole = used == HOLE
            found.append(
                Slice(HOLE, 0, size) if is_hole else Slice(uses[used], first + place - start, size)
            )
            place += size
            if place == last:
                return found
        return [*found, Slice(part.extent, place, last - place)]

    async def _page_at(self, index: Extent, place: int) -> bytes:
        low, high = 0, -(-index.size // BLOCK_BYTES)
        while low < high:
            middle = (low + high) // 2
            page = await self._page(index, middle)
            if place < RECORD.unpack_from(page)[0]:
                high = middle
            elif place >= RECORD.unpack_from(page, len(page) - RECORD.size)[1]:
                low = middle + 1
            else:
                return page
        raise FileDamaged("the file's entry names a place that its index lacks")

    async def _page(self, index: Extent, number: int) -> bytes:
        page = self._pages.pop((index.id, number), None)
        if page is None:
            first = number * BLOCK_BYTES
            page = bytes(await self._read(index, first, min(first + BLOCK_BYTES, index.size)))
        self._pages[index.id, number] = page
        if len(self._pages) > PAGES_MAX:
            del self._pages[next(iter(self._pages))]
        return page
