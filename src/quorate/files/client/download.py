"""Reads the bytes of a file from the nodes, and checks them."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import aclosing, suppress
from functools import partial
from itertools import islice
from typing import Any, Final, NamedTuple, TypeAlias

from quorate.errors import FileDamaged, QuorateError, Unavailable
from quorate.files.checksums import are_right
from quorate.files.client.chunk_router import ChunkRouter
from quorate.files.entries import BLOCK_BYTES, CHUNK_BYTES, HOLE, Entry, Extent
from quorate.files.requests import PIECE_BYTES, ChunkBlocks, ReadChunk

WINDOW: Final = 4
"""How many pieces are on their way at a time."""
HEDGE_SHARE: Final = 1 / 3
"""After this part of the timeout, the next copy is read too: a live node's disk may hang."""

NEAR_BYTES: Final = 4 * BLOCK_BYTES
"""How much is read for a small part, since others of it may be needed soon."""
NEAR_MAX: Final = 128
"""How many of these are kept."""

Source: TypeAlias = Extent | bytes | None
"""Bytes on the nodes, bytes in memory, or a hole."""


class Place(NamedTuple):
    """Some bytes of a source."""

    source: Source
    first: int
    last: int
    """The place after the last byte."""


async def read_pieces(
    router: ChunkRouter, entry: Entry, start: int = 0, end: int | None = None
) -> AsyncGenerator[bytes | memoryview, None]:
    """Give the bytes of a file from `start` to `end`, in order, with a part of 1 MiB at most.

    The next parts are fetched while the caller works with one. Raises FileDamaged if no node has a
    good copy, and Unavailable if none that has one can be reached.
    """
    end = entry.size if end is None else end
    places = list(_places(entry, start, end))
    if len(places) == 1 and end - start <= BLOCK_BYTES:
        # Nothing needs to be fetched ahead, so it takes no task.
        for place in _ranges(places, router.read_bytes):
            yield await _read(router, *place)
        return
    async with aclosing(fetch(router, places)) as pieces:
        async for piece in pieces:
            yield piece


async def fetch(
    router: ChunkRouter, places: Iterable[Place]
) -> AsyncGenerator[bytes | memoryview, None]:
    """Give the bytes of some places, as `read_pieces` does."""
    ranges = _ranges(places, router.read_bytes)
    coming: deque[asyncio.Task[bytes | memoryview]] = deque()
    try:
        while True:
            for source, first, last in islice(ranges, WINDOW - len(coming)):
                coming.append(asyncio.create_task(_read(router, source, first, last)))
            if not coming:
                return
            data = await coming.popleft()
            for start in range(0, len(data), PIECE_BYTES):
                yield data[start : start + PIECE_BYTES]
    finally:
        for task in coming:
            task.cancel()


class SmallReads:
    """Reads many small parts of extents, with one request for those that are near each other."""

    def __init__(self, router: ChunkRouter) -> None:
        self._router = router
        self._read: dict[tuple[bytes, int], memoryview] = {}
        """What was read, by extent and number. The first is the oldest."""

    async def read(self, extent: Extent, first: int, last: int) -> bytes:
        """Return some bytes of an extent."""
        parts = []
        while first < last:
            number, skipped = divmod(first, NEAR_BYTES)
            begin = first - skipped
            key = extent.id, number
            if key not in self._read:
                if len(self._read) >= NEAR_MAX:
                    del self._read[next(iter(self._read))]
                end = min(begin + NEAR_BYTES, extent.size)
                self._read[key] = await _read_extent(self._router, extent, begin, end)
            stop = min(last, begin + NEAR_BYTES)
            parts.append(self._read[key][skipped : stop - begin])
            first = stop
        return b"".join(parts)


def _places(entry: Entry, start: int, end: int) -> Iterator[Place]:
    """Give what the bytes from `start` to `end` of a file are."""
    begin = 0
    for part in entry.slices:
        first, last = max(0, start - begin), min(part.size, end - begin)
        if first < last:
            source = None if part.extent == HOLE else entry.extents[part.extent]
            yield Place(source, part.first + first, part.first + last)
        begin += part.size


def _ranges(places: Iterable[Place], size: int) -> Iterator[Place]:
    """Cut places into those that one request each can read."""
    for source, first, last in places:
        begin = first
        while begin < last:
            stop = min(last, (begin // size + 1) * size)
            yield Place(source, begin, stop)
            begin = stop


async def _read(router: ChunkRouter, source: Source, start: int, end: int) -> bytes | memoryview:
    if isinstance(source, Extent):
        return await _read_extent(router, source, start, end)
    return bytes(end - start) if source is None else source[start:end]


async def _read_extent(router: ChunkRouter, extent: Extent, start: int, end: int) -> memoryview:
    """Read a range within one piece from any node that has it."""
    chunk, offset = divmod(start, CHUNK_BYTES)
    first = offset // BLOCK_BYTES * BLOCK_BYTES
    needed = end - start + offset - first
    # Whole blocks, as only these can be checked.
    size = -(-needed // BLOCK_BYTES) * BLOCK_BYTES
    holders = extent.holders(chunk)
    # Readers of different files spread over the nodes.
    turn = extent.id[-1] % max(1, len(holders))
    ordered = sorted((*holders[turn:], *holders[:turn]), key=partial(_costs, router))
    until = asyncio.get_running_loop().time() + router.timeout

    async def read(node: int) -> memoryview:
        answer = await router.ask(
            node, lambda number: ReadChunk(number, extent.id, chunk, first, size), until=until
        )
        assert isinstance(answer, ChunkBlocks)
        if len(answer.data) < needed or not are_right(answer.data, answer.sums):
            # Let the node see the damage, so that it reports it and fetches a good copy.
            with suppress(QuorateError):
                again = partial(ReadChunk, file=extent.id, chunk=chunk, offset=first, size=size)
                await router.ask(node, partial(again, verify=True), until=until)
            raise FileDamaged("a part of the file is damaged in all its copies")
        return answer.data[offset - first : needed]

    return await _first_copy(read, ordered, router.timeout * HEDGE_SHARE)


async def _first_copy(
    read: Callable[[int], Coroutine[Any, Any, memoryview]], nodes: Sequence[int], hedge: float
) -> memoryview:
    """Read from one node after the other, without waiting longer than `hedge` seconds for each.

    A slow node is not given up: the others may be slower. Raises the last error.
    """
    if not nodes:
        raise Unavailable("the file has no copy on any node")
    if len(nodes) == 1:
        return await read(nodes[0])
    others: asyncio.Task[memoryview] | None = None

    def ask_others() -> None:
        nonlocal others
        others = asyncio.create_task(_first_copy(read, nodes[1:], hedge))
        others.add_done_callback(stop_waiting)

    def stop_waiting(task: asyncio.Task[memoryview]) -> None:
        if not task.cancelled() and task.exception() is None and is_waiting:
            waiting.reschedule(0)

    is_waiting = True
    timer = asyncio.get_running_loop().call_later(hedge, ask_others)
    try:
        with suppress(QuorateError, TimeoutError):
            async with asyncio.timeout(None) as waiting:
                return await read(nodes[0])
        is_waiting = False
        timer.cancel()
        return await (others or _first_copy(read, nodes[1:], hedge))
    finally:
        is_waiting = False
        timer.cancel()
        if others is not None:
            others.cancel()


def _costs(router: ChunkRouter, node: int) -> tuple[bool, bool]:
    """Return what is smaller for the nodes to ask first."""
    return not router.is_usable(node), not router.is_near(node)
