"""Reads the bytes of a file from the nodes, and checks them."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import aclosing, suppress
from functools import partial
from itertools import islice
from typing import Any, Final, NamedTuple, TypeAlias

from quorate.errors import DiskFull, FileDamaged, InvalidRequest, QuorateError, Unavailable
from quorate.files.checksums import are_right
from quorate.files.client.chunk_router import ChunkRouter
from quorate.files.client.indexes import IndexReader, sources_of
from quorate.files.entries import BLOCK_BYTES, CHUNK_BYTES, HOLE, INDEXED, Entry, Extent, Slice
from quorate.files.requests import PIECE_BYTES, ChunkBlocks, ReadChunk
from quorate.runtime.interpreter.process_bound import InheritedError

WINDOW: Final = 4
"""How many pieces are on their way at a time."""
HEDGE_SHARE: Final = 1 / 3
"""After this part of the timeout, the next copy is read too: a live node's disk may hang."""

SMALL_BYTES: Final = 4 * BLOCK_BYTES
"""Smaller parts of a file are read in groups, with one request for those near each other."""
GROUP_MAX: Final = 256
INDEXED_BYTES: Final = 16 * PIECE_BYTES
"""For so much of a file at a time, a reader looks up the slices."""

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
) -> AsyncGenerator[bytes | memoryview]:
    """Give the bytes of a file from `start` to `end`, in order, with a part of 1 MiB at most.

    The next parts are fetched while the caller works with one. Raises FileDamaged if no node has a
    good copy, and Unavailable if none that has one can be reached.
    """
    end = entry.size if end is None else end
    if not entry.layout and len(entry.extents) == 1 and end - start <= BLOCK_BYTES:
        # Nothing needs to be fetched ahead, so it takes no task.
        whole = Place(entry.extents[0], start, min(end, entry.size))
        for place in _ranges([whole], router.read_bytes):
            yield await _read(router, *place)
        return
    async with aclosing(_places(router, entry, start, end)) as windows:
        async for places in windows:
            async with aclosing(fetch(router, places)) as pieces:
                async for piece in pieces:
                    yield piece


async def _places(
    router: ChunkRouter, entry: Entry, start: int, end: int
) -> AsyncGenerator[list[Place]]:
    """Give what the bytes from `start` to `end` of a file are, some at a time."""
    parts = list(_between(entry.slices, start, end))
    if all(part.extent < INDEXED for part in parts):
        extents = entry.extents
        yield [
            place_of(None if each.extent == HOLE else extents[each.extent], each) for each in parts
        ]
        return
    sources, parts = sources_of(entry)
    for first in range(start, min(end, entry.size), INDEXED_BYTES):
        some = _between(parts, first, min(end, first + INDEXED_BYTES))
        found = await indexes_of(router).expand(sources, some)
        yield [place_of(sources.extents.get(each.extent), each) for each in found]


def _between(parts: Iterable[Slice], start: int, end: int) -> Iterator[Slice]:
    begin = 0
    for part in parts:
        first, last = max(0, start - begin), min(part.size, end - begin)
        if first < last:
            yield Slice(part.extent, part.first + first, last - first)
        begin += part.size


def place_of(source: Source, part: Slice) -> Place:
    """Return the bytes of a slice, given those of its extent."""
    return Place(source, part.first, part.first + part.size)


def indexes_of(router: ChunkRouter) -> IndexReader:
    """Return the reader of indexes that all users of a router share."""
    if router.indexes is None:
        router.indexes = IndexReader(partial(_read_extent, router))
    return router.indexes


async def fetch(router: ChunkRouter, places: Iterable[Place]) -> AsyncGenerator[bytes | memoryview]:
    """Give the bytes of some places, as `read_pieces` does."""
    groups = _groups(_ranges(places, router.read_bytes))
    coming: deque[asyncio.Task[bytes | memoryview]] = deque()
    try:
        while True:
            for group in islice(groups, WINDOW - len(coming)):
                read = _read(router, *group[0]) if len(group) == 1 else _read_group(router, group)
                coming.append(asyncio.create_task(read))
            if not coming:
                return
            data = await coming.popleft()
            for start in range(0, len(data), PIECE_BYTES):
                yield data[start : start + PIECE_BYTES]
    finally:
        for task in coming:
            task.cancel()


def _ranges(places: Iterable[Place], size: int) -> Iterator[Place]:
    """Cut places into those that one request each can read."""
    for source, first, last in places:
        begin = first
        while begin < last:
            stop = min(last, (begin // size + 1) * size)
            yield Place(source, begin, stop)
            begin = stop


def _groups(ranges: Iterable[Place]) -> Iterator[list[Place]]:
    """Gather small ranges that follow each other."""
    group: list[Place] = []
    size = 0
    for place in ranges:
        more = place.last - place.first
        if group and (more >= SMALL_BYTES or size >= PIECE_BYTES or len(group) == GROUP_MAX):
            yield group
            group, size = [], 0
        if more >= SMALL_BYTES:
            yield [place]
        else:
            group.append(place)
            size += more
    if group:
        yield group


async def _read_group(router: ChunkRouter, group: Sequence[Place]) -> bytes:
    """Read small ranges. Whole blocks are sent anyway, so near ones share a request."""
    found: list[bytes | memoryview] = [b""] * len(group)
    stored: list[tuple[bytes, int, int, Extent]] = []
    for number, (source, first, last) in enumerate(group):
        if isinstance(source, Extent):
            stored.append((source.id, first, number, source))
        else:
            found[number] = await _read(router, source, first, last)
    requests: list[tuple[Extent, list[int]]] = []
    last_read, end = (b"", 0), 0
    for name, first, number, extent in sorted(stored, key=lambda each: each[:3]):
        if (name, first // router.read_bytes) != last_read or first > end + BLOCK_BYTES:
            requests.append((extent, []))
        requests[-1][1].append(number)
        last_read, end = (name, first // router.read_bytes), group[number].last

    async def take_requests() -> None:
        while requests:
            extent, numbers = requests.pop()
            begin, stop = group[numbers[0]].first, max(group[each].last for each in numbers)
            data = await _read_extent(router, extent, begin, stop)
            for each in numbers:
                found[each] = bytes(data[group[each].first - begin : group[each].last - begin])

    tasks = [asyncio.create_task(take_requests()) for _ in requests[:WINDOW]]
    try:
        await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()
    return b"".join(found)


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
        try:
            answer = await router.ask(
                node, lambda number: ReadChunk(number, extent.id, chunk, first, size), until=until
            )
        except InheritedError:
            raise
        except (InvalidRequest, DiskFull) as error:
            # The refusals have no code for a failed read, so nodes report it with these.
            raise FileDamaged(
                f"a part of the file is lost: node {node:x} can't read its copy: {error}"
            ) from error
        assert isinstance(answer, ChunkBlocks)
        if len(answer.data) < needed or not are_right(answer.data, answer.sums):
            # Let the node see the damage, so that it reports it and fetches a good copy.
            with suppress(QuorateError):
                again = partial(ReadChunk, file=extent.id, chunk=chunk, offset=first, size=size)
                await router.ask(node, partial(again, verify=True), until=until)
            raise FileDamaged("a part of the file is damaged in all its copies")
        return answer.data[offset - first : needed]

    return await _first_copy(read, ordered, router)


async def _first_copy(
    read: Callable[[int], Coroutine[Any, Any, memoryview]],
    nodes: Sequence[int],
    router: ChunkRouter,
) -> memoryview:
    """Read from one node after the other, and wait only a part of the timeout for each.

    A slow node is not given up: the others may be slower. Raises the last error.
    """
    if not nodes:
        raise Unavailable("the file has no copy on any node")
    if len(nodes) == 1:
        return await read(nodes[0])
    others: asyncio.Task[memoryview] | None = None
    timer: asyncio.TimerHandle

    def ask_others() -> None:
        nonlocal others, timer
        if (due := router.moved_at + hedge) > loop.time():
            timer = loop.call_at(due, ask_others)  # a second copy would only share the full link
            return
        others = asyncio.create_task(_first_copy(read, nodes[1:], router))
        others.add_done_callback(stop_waiting)

    def stop_waiting(task: asyncio.Task[memoryview]) -> None:
        if not task.cancelled() and task.exception() is None and is_waiting:
            waiting.reschedule(0)

    is_waiting, loop, hedge = True, asyncio.get_running_loop(), router.timeout * HEDGE_SHARE
    timer = loop.call_later(hedge, ask_others)
    try:
        with suppress(QuorateError, TimeoutError):
            async with asyncio.timeout(None) as waiting:
                return await read(nodes[0])
        is_waiting = False
        timer.cancel()
        return await (others or _first_copy(read, nodes[1:], router))
    finally:
        is_waiting = False
        timer.cancel()
        if others is not None:
            others.cancel()


def _costs(router: ChunkRouter, node: int) -> tuple[bool, bool]:
    """Return what is smaller for the nodes to ask first."""
    return not router.is_usable(node), not router.is_near(node)
