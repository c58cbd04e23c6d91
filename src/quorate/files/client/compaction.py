"""Writes parts of a file anew, so that its entry stays small and its extents hold little garbage.

Each step is paid for by earlier changes, so over a long run the bytes that are moved stay within a
small multiple of those that were written or cut off:

1. If the extents are three times as large as what the file shows, those that are more than half
   garbage are emptied. That moves less than it frees.
2. When a new extent has many others of about its size, they become one. A byte is moved once for
   each factor of `FAN_IN` by which its extent grows.
3. If there are many slices, tiny neighbours are joined, and the rest goes into an index, together
   with the older indexes that are not much larger.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import (
    AsyncGenerator,
    Awaitable,
    Callable,
    Container,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from itertools import accumulate
from typing import Final, NamedTuple, TypeAlias

from quorate.files.client.indexes import (
    RECORD,
    IndexReader,
    Sources,
    encode_index,
    sources_of,
    used_by,
)
from quorate.files.client.layout import Layout
from quorate.files.entries import HOLE, Entry, Slice

SPACE_FACTOR: Final = 3
SPARE_BYTES: Final = 64 * 1024
"""So much garbage is not worth a step."""
FAN_IN: Final = 32
LEAST_CLASS_BYTES: Final = 1024
"""All smaller extents count as of one size."""
LARGE_BYTES: Final = 1024 * 1024
EXTENTS_MAX: Final = 128
"""Large extents are merged only in a file with more. An entry has about 60 bytes for each."""
SLICES_MAX: Final = 512
"""How many slices an entry may have beyond one for each extent. It has 12 bytes for each."""
TINY_BYTES: Final = 256
"""Smaller slices are joined with their like."""
GROWTH: Final = 1.25
"""The indexes are searched for garbage whenever the extents have grown by this factor."""
SAMPLES: Final = 16
"""And whenever a cut takes one of so many bytes, which are spread evenly over the extents."""

Pieces: TypeAlias = AsyncGenerator[bytes | memoryview]


class ExtentIO(NamedTuple):
    """Where a compaction reads and writes."""

    pieces: Callable[[Sequence[Slice]], Pieces]
    """Gives the bytes of slices, which are of no index."""
    store: Callable[[Pieces], Awaitable[int]]
    """Writes a new extent, adds it to the file's sources, and returns its number."""


def is_crowded(layout: Layout, slack: int = 1) -> bool:
    """Return whether an entry should not have so many slices."""
    if len(layout) <= slack * SLICES_MAX:
        return False
    return len(layout) - len({part.extent for _, part in layout}) > slack * SLICES_MAX


class Compaction:
    """Compacts a changed file. After an error, `layout` and `dead` have the steps that were made.

    `before` is the version that was changed, and `new` are the extents that it lacks.
    """

    def __init__(
        self, layout: Layout, sources: Sources, dead: set[int], new: Container[int], before: Entry
    ) -> None:
        self.layout = layout
        self.dead = set(dead)
        """The extents that indexes use, but of which the file shows nothing."""
        self._sources = sources
        self._new = new
        self._before = before

    def is_due(self) -> bool:
        """Return whether `run` has anything to do."""
        return is_crowded(self.layout) or any(self._similar()) or self.may_waste_space()

    async def run(self, disks: ExtentIO, indexes: IndexReader) -> None:
        """Make all steps. Raises the errors of reads and writes."""
        if self._has_grown_wasteful() or await self._has_cut_much(indexes):
            await self._free_space(disks, indexes)
        while similar := self._to_merge():
            opened = self._sources.leading_to(similar)
            await self._empty(disks, similar, await self._expanded(indexes, opened))
        if is_crowded(self.layout):
            await self._write_index(disks, indexes)

    def _parts(self) -> list[Slice]:
        return [part for _, part in self.layout]

    async def _expanded(self, indexes: IndexReader, opened: Container[int]) -> list[Slice]:
        return await indexes.expand(self._sources, self._parts(), opened)

    def _sizes(self) -> tuple[dict[int, int], dict[int, int]]:
        """Return the sizes of the extents with data, and those of the indexes."""
        data: dict[int, int] = {}
        indexes: dict[int, int] = {}
        for number in self._sources.needed(self._parts(), self.dead):
            kind = indexes if number in self._sources.uses else data
            kind[number] = self._sources.extents[number].size
        return data, indexes

    def may_waste_space(self) -> bool:
        """Return whether it may be time to look for garbage."""
        return self._has_grown_wasteful() or self._has_cut_an_index()

    def _has_grown_wasteful(self) -> bool:
        data, indexes = self._sizes()
        stored = sum(data.values()) + sum(indexes.values())
        if _is_wasteful(stored, sum(_live_bytes(self._parts()).values())):
            return True
        if not indexes:
            return False
        # Only the indexes know how much of them is holes, and reading them must be seldom.
        earlier = sum(extent.size for extent in self._before.extents)
        return int(math.log(stored, GROWTH)) > int(math.log(earlier + 1, GROWTH))

    def _has_cut_an_index(self) -> bool:
        return self.layout.size < self._before.size and bool(self._sizes()[1])

    async def _has_cut_much(self, indexes: IndexReader) -> bool:
        """Return whether this cut pays for a search of all indexes. Only what it cuts off is read.

        Entries keep no sum of earlier cuts, so samples have to tell how much has gone.
        """
        if not self._has_cut_an_index():
            return False
        sources, parts = sources_of(self._before)
        end = Layout(parts).between(self.layout.size, self._before.size)
        cut = await indexes.expand(sources, (part for _, part in end))
        data = {n: each.size for n, each in sources.extents.items() if n not in sources.uses}
        starts = dict(zip(data, accumulate(data.values(), initial=0), strict=False))
        step = sum(data.values()) // SAMPLES + 1
        return any(
            -(starts[part.extent] + part.first) % step < part.size
            for part in cut
            if part.extent != HOLE
        )

    async def _free_space(self, disks: ExtentIO, indexes: IndexReader) -> None:
        flat = await self._expanded(indexes, self._sources.uses)
        live = _live_bytes(flat)
        self.dead |= self._sizes()[0].keys() - live.keys()
        data, index_sizes = self._sizes()
        if sum(index_sizes.values()) > SPACE_FACTOR * RECORD.size * len(flat):
            self.layout = Layout(flat)
        if _is_wasteful(sum(data.values()), sum(live.values())):
            sparse = {number for number, size in data.items() if 2 * live[number] < size}
            await self._empty(disks, sparse, flat)

    def _similar(self) -> Iterator[tuple[list[int], bool]]:
        """Give each new extent with many of its class that are not much larger, smallest first.

        The second value says whether they are large.
        """
        data, _ = self._sizes()
        if len(data) < FAN_IN:
            return
        for size in sorted(size for number, size in data.items() if number in self._new):
            if size >= LARGE_BYTES and len(data) <= EXTENTS_MAX:
                return
            least, most = _class_of(size)
            most = min(most, max(2 * size, LEAST_CLASS_BYTES))
            similar = sorted((other, n) for n, other in data.items() if least <= other < most)
            if len(similar) >= FAN_IN:
                yield [number for _, number in similar], size >= LARGE_BYTES

    def _to_merge(self) -> set[int]:
        """Return the extents to merge next.

        Only the change that completes a set merges it. Otherwise all who write at the same time
        would, and each change of a file that was joined from many parts.
        """
        for similar, are_large in self._similar():
            if not len(similar) % FAN_IN or (not are_large and len(similar) > 2 * EXTENTS_MAX):
                return set(similar[:FAN_IN] if are_large else similar)
        return set()

    async def _empty(self, disks: ExtentIO, extents: set[int], parts: Sequence[Slice]) -> None:
        """Move what the file shows of some extents. `parts` are the file, with all their slices."""
        moves = [each for each in _placed(parts) if each[1].extent in extents]
        self.layout = await _moved(disks, self.layout, moves)
        self.dead |= extents

    async def _write_index(self, disks: ExtentIO, indexes: IndexReader) -> None:
        count, opened = len(self.layout), set[int]()
        for size, number in sorted((size, number) for number, size in self._sizes()[1].items()):
            if size // RECORD.size <= 2 * count:
                count += size // RECORD.size
                opened.add(number)
        parts = await self._expanded(indexes, opened)
        layout = await _moved(disks, Layout(parts), self._tiny_runs(parts))
        if 2 * len(layout) > SLICES_MAX:
            parts = [part for _, part in layout]
            uses = used_by(parts)
            number = await disks.store(_each(encode_index(parts, uses)))
            self._sources.uses[number] = uses
            layout = Layout([Slice(number, 0, layout.size)])
        self.layout = layout

    def _tiny_runs(self, parts: Sequence[Slice]) -> list[tuple[int, Slice]]:
        indexes = self._sources.uses
        tiny = [False, *(p.size < TINY_BYTES and p.extent not in indexes for p in parts), False]
        return [
            each
            for place, each in enumerate(_placed(parts), 1)
            if tiny[place] and (tiny[place - 1] or tiny[place + 1])
        ]


def sparse_extents(layout: Layout, sizes: Mapping[int, int], spare: int) -> set[int]:
    """Return which of some extents to empty: none, unless they waste over `spare` bytes."""
    live = _live_bytes(part for _, part in layout if part.extent in sizes)
    if not _is_wasteful(sum(sizes.values()) - spare, sum(live.values())):
        return set()
    return {number for number, size in sizes.items() if 2 * live[number] < size}


async def emptied(disks: ExtentIO, layout: Layout, extents: Container[int]) -> Layout:
    """Return a layout of the same bytes without some extents, which no index may use."""
    return await _moved(disks, layout, [each for each in layout if each[1].extent in extents])


def _is_wasteful(stored: int, live: int) -> bool:
    return stored > SPACE_FACTOR * live + SPARE_BYTES


def _class_of(size: int) -> tuple[int, int]:
    """Return the least size of a class, and that of the next one."""
    least, most = 0, LEAST_CLASS_BYTES
    while most <= size:
        least, most = most, most * FAN_IN
    return least, most


def _live_bytes(parts: Iterable[Slice]) -> Counter[int]:
    live: Counter[int] = Counter()
    for part in parts:
        if part.extent != HOLE:
            live[part.extent] += part.size
    return live


def _placed(parts: Sequence[Slice]) -> Iterator[tuple[int, Slice]]:
    """Give the slices of a file with the places where they begin."""
    return zip(accumulate((part.size for part in parts), initial=0), parts, strict=False)


async def _moved(disks: ExtentIO, layout: Layout, moves: Sequence[tuple[int, Slice]]) -> Layout:
    """Write some slices into one new extent, in the file's order. Return the layout with it."""
    if not moves:
        return layout
    number = await disks.store(disks.pieces([part for _, part in moves]))
    after, first = Layout(), 0
    for start, part in moves:
        after.extend(each for _, each in layout.between(after.size, start))
        after.extend([Slice(number, first, part.size)])
        first += part.size
    after.extend(each for _, each in layout.between(after.size, layout.size))
    return after


async def _each(blocks: Iterable[bytes]) -> Pieces:
    for block in blocks:
        yield block
