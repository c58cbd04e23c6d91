"""Checks that all copies of files exist and are undamaged."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Final, NamedTuple

from quorate.errors import QuorateError
from quorate.files.client.chunk_router import ChunkRouter
from quorate.files.client.tree import HIDDEN, Path, Tree
from quorate.files.entries import CHUNK_BYTES, COPIES, KEPT, Entry, Extent, Kind
from quorate.files.requests import PIECE_BYTES, ChunkBlocks, DescribeDisk, DiskState, ReadChunk
from quorate.files.sums import are_right

AT_ONCE: Final = 64
"""How many files are looked at together."""
TRIES: Final = 3
"""How often a file is looked at that changes meanwhile."""


class NodeDisk(NamedTuple):
    """The disk space of a node's files, in bytes."""

    node: int
    total: int
    free: int
    used: int
    """What the node has of files, also of those that were just removed."""
    chunks: int
    """The number of pieces of up to 64 MiB that this consists of."""


class CopyProblem(NamedTuple):
    """A file that lacks a good copy of a part of it."""

    path: str
    node: int
    """The node that should have the copy, or 0 if too few are to have one."""
    reason: str


class CopyReport(NamedTuple):
    """What a check of files found."""

    files: int
    copies: int
    """How many pieces of up to 64 MiB are on the nodes, with all their copies."""
    problems: list[CopyProblem]
    surplus: int
    """How many more the nodes have: of removed files, and of some that are being written.

    0 unless all files were checked, without a problem.
    """


async def disks_of(router: ChunkRouter) -> list[NodeDisk]:
    """Return the disk space of all nodes that have files. Raises Unavailable if one is down."""

    async def ask(node: int) -> NodeDisk:
        state = await router.ask(node, DescribeDisk)
        assert isinstance(state, DiskState)
        return NodeDisk(node, state.total, state.free, state.used, state.chunks)

    return list(await asyncio.gather(*map(ask, await router.nodes_for(b"", 0))))


class Check:
    """One check. With `read`, all copies are read and compared with their checksums."""

    def __init__(self, tree: Tree, router: ChunkRouter, *, read: bool) -> None:
        self._tree = tree
        self._router = router
        self._read = read
        self._wanted = 0
        self._seen: set[bytes] = set()
        """What several files may have in common."""
        self._files = 0
        self._copies = 0

    async def run(self, path: Path) -> CopyReport:
        """Look at a file, or at all that are in a directory."""
        self._wanted = min(COPIES, len(await self._router.nodes_for(b"", 0)))
        problems: list[CopyProblem] = []
        async for files in self._pages(path):
            for found in await asyncio.gather(*(self._check(*each) for each in files)):
                problems += found
        surplus = 0
        if not path and not problems:
            stored = sum(disk.chunks for disk in await disks_of(self._router))
            surplus = max(0, stored - self._copies)
        return CopyReport(self._files, self._copies, problems, surplus)

    async def _pages(self, path: Path) -> AsyncIterator[list[tuple[Path, Entry]]]:
        """Iterate over all files, some at a time."""
        found = await self._tree.find(path)
        if found is not None and found.entry.kind is not Kind.DIRECTORY:
            yield [(path, found.entry)]
            return
        waiting = [] if found is None else [(path, found.entry.id)]
        if not path:
            waiting.append(((HIDDEN, "removed"), KEPT))
        while waiting:
            above, directory = waiting.pop()
            async for page in self._tree.pages(directory, after="", size=AT_ONCE):
                entries = [((*above, name), each.entry) for name, each in page]
                yield [each for each in entries if each[1].kind is not Kind.DIRECTORY]
                waiting += [(at, each.id) for at, each in entries if each.kind is Kind.DIRECTORY]

    async def _check(self, path: Path, entry: Entry) -> list[CopyProblem]:
        """Return what one file lacks."""
        self._files += 1
        new = [each for each in entry.extents if each.id not in self._seen]
        if entry.shared:
            self._seen.update(each.id for each in new)
        found: list[CopyProblem] = []
        name = "/".join(path).replace("\0", r"\0")  # of what is hidden
        for _ in range(TRIES):
            found = [
                problem
                for extent in new
                for chunk in range(extent.chunks)
                for problem in await self._check_chunk(name, extent, chunk)
            ]
            now = await self._tree.find(path) if found else None
            if not found or now is None or now.entry == entry:
                break
            entry = now.entry
            new = list(entry.extents)
        self._copies += sum(
            len(extent.holders(chunk)) for extent in new for chunk in range(extent.chunks)
        )
        return found

    async def _check_chunk(self, path: str, extent: Extent, chunk: int) -> list[CopyProblem]:
        holders = extent.holders(chunk)
        reasons = await asyncio.gather(*(self._trouble(node, extent, chunk) for node in holders))
        found = [
            CopyProblem(path, node, reason)
            for node, reason in zip(holders, reasons, strict=True)
            if reason
        ]
        if len(holders) < self._wanted:
            copies = f"{len(holders)} of {self._wanted} copies"
            found.append(CopyProblem(path, 0, f"only {copies} were made so far"))
        return found

    async def _trouble(self, node: int, extent: Extent, chunk: int) -> str:
        """Return what is wrong with a copy, or ""."""
        size = min(CHUNK_BYTES, extent.size - chunk * CHUNK_BYTES) if self._read else 0
        place = 0
        try:
            while True:
                answer = await self._router.ask(
                    node,
                    lambda number, place=place: ReadChunk(  # type: ignore[misc]  # bound now
                        number, extent.id, chunk, place, PIECE_BYTES if size else 0
                    ),
                )
                assert isinstance(answer, ChunkBlocks)
                if not are_right(answer.data, answer.sums):
                    return "the copy is damaged"
                place += len(answer.data)
                if place >= size:
                    return ""
                if not answer.data:
                    return "the copy is too short"
        except QuorateError as error:
            return str(error)
