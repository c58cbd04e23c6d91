"""Checks that all copies of files exist and are undamaged."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Final, NamedTuple

from quorate.errors import Compacted, PathMissing, PermissionDenied, QuorateError, Unavailable
from quorate.files.checksums import are_right
from quorate.files.client.chunk_router import ChunkRouter
from quorate.files.client.tree import HIDDEN, Found, Path, Tree, shown
from quorate.files.entries import CHUNK_BYTES, ENTRIES, KEPT, REMOVED_FROM, Entry, Extent, Kind
from quorate.files.requests import PIECE_BYTES, ChunkBlocks, DescribeDisk, DiskState, ReadChunk
from quorate.protocol.placement import PlacedNode
from quorate.protocol.placement.choice import choose
from quorate.store.types import Range, prefix_end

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
    """The space that files use on the node, including files that were just removed."""
    chunks: int
    """The number of chunks, each up to 64 MiB, that the node stores."""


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
    """The number of chunk replicas on the nodes, or of objects in an object store."""
    problems: list[CopyProblem]
    surplus: int
    """The number of extra chunks, which belong to removed files or to writes in progress.

    This is 0 unless all files were checked and no problem was found.
    """


async def disks_of(router: ChunkRouter, *, skip_down: bool = False) -> list[NodeDisk]:
    """Return the disk space of all nodes that have files. Raises Unavailable if one is down."""

    async def ask(node: int) -> NodeDisk | Unavailable:
        try:
            state = await router.ask(node, DescribeDisk)
        except Unavailable as error:
            if skip_down:
                return error
            raise
        assert isinstance(state, DiskState)
        return NodeDisk(node, state.total, state.free, state.used, state.chunks)

    answers = await asyncio.gather(*map(ask, await router.nodes_for(b"", 0)))
    disks = [each for each in answers if isinstance(each, NodeDisk)]
    if not disks and answers and isinstance(answers[0], Unavailable):
        raise answers[0]
    return disks


class Check:
    """One check. With `read`, all copies are read and compared with their checksums."""

    def __init__(self, tree: Tree, router: ChunkRouter, *, read: bool) -> None:
        self._tree = tree
        self._router = router
        self._read = read
        self._default = 0
        self._nodes: tuple[PlacedNode, ...] = ()
        self._own: dict[str, int] = {}
        """The top directories' own numbers of copies."""
        self._removed: dict[str, Entry] = {}
        self._counted: set[bytes] = set()
        """The extents that several files may have in common."""
        self._intact: set[bytes] = set()
        self._files = 0
        self._copies = 0

    async def run(self, path: Path) -> CopyReport:
        """Look at a file, or at all that are in a directory."""
        self._default, self._nodes = await self._router.layout(fresh=True)
        problems: list[CopyProblem] = []
        async for files in self._pages(path):
            for found in await asyncio.gather(*(self._check(*each) for each in files)):
                problems += found
        surplus = 0
        if not path and not problems and await self._sees_all():
            surplus = max(0, await self._stored() - self._copies)
        return CopyReport(self._files, self._copies, problems, surplus)

    async def _stored(self) -> int:
        """Return how many copies there are, with or without a name."""
        return sum(disk.chunks for disk in await disks_of(self._router))

    def _copies_of(self, extent: Extent) -> int:
        return sum(len(extent.holders(chunk)) for chunk in range(extent.chunks))

    async def _wanted(self, path: Path, entry: Entry) -> int:
        """Return how many copies a file should have."""
        top = path[0] if len(path) > 1 else ""
        if top == HIDDEN:
            # What is in a removed directory does not say where that was.
            before = self._removed.get(path[2], entry).attributes.get(REMOVED_FROM, b"")
            top = before.partition(b"/")[0].decode("utf-8", "surrogateescape")
        if top and top not in self._own:
            self._own[top] = await self._tree.own_copies((top,), fresh=True)
        return min(self._own.get(top) or self._default, len(self._nodes))

    async def _sees_all(self) -> bool:
        """Return False if the user's rights hide some files, whose chunks are no surplus."""
        try:
            await self._tree.store.range(Range(ENTRIES, prefix_end(ENTRIES), 1))
        except PermissionDenied:
            return False
        return True

    async def _pages(self, path: Path) -> AsyncIterator[list[tuple[Path, Entry]]]:
        """Iterate over all files, some at a time."""
        found = await self._tree.find(path)
        if found is not None and found.entry.kind is not Kind.DIRECTORY:
            yield [(path, found.entry)]
            return
        if found is None:
            raise PathMissing(f"{shown(path)} does not exist")
        waiting = [(path, found.entry.id)]
        if not path:
            waiting.append(((HIDDEN, "removed"), KEPT))
        while waiting:
            above, directory = waiting.pop()
            async for page in self._names(directory):
                entries = [((*above, name), each.entry) for name, each in page]
                if directory == KEPT:
                    self._removed.update((name, each.entry) for name, each in page)
                yield [each for each in entries if each[1].kind is not Kind.DIRECTORY]
                waiting += [(at, each.id) for at, each in entries if each.kind is Kind.DIRECTORY]

    async def _names(self, directory: bytes) -> AsyncIterator[list[tuple[str, Found]]]:
        """Iterate over a directory, also for longer than the store keeps its history."""
        after = ""
        while True:
            with suppress(Compacted):
                async for page in self._tree.pages(directory, after=after, size=AT_ONCE):
                    yield page
                    after = page[-1][0] if page else after
                return

    async def _check(self, path: Path, entry: Entry) -> list[CopyProblem]:
        """Return what one file lacks."""
        self._files += 1
        new = [each for each in entry.extents if each.id not in self._intact]
        found: list[CopyProblem] = []
        name = "/".join(path).replace("\0", r"\0")  # of what is hidden
        wanted = await self._wanted(path, entry)
        for _ in range(TRIES):
            found = [
                problem
                for extent in new
                for chunk in range(extent.chunks)
                for problem in await self._check_chunk(name, extent, chunk, wanted)
            ]
            now = await self._tree.find(path) if found else None
            if now is None and path[0] != HIDDEN:
                found = []  # it was removed meanwhile, and so were its bytes
            if not found or now is None or now.entry == entry:
                break
            entry = now.entry
            new = list(entry.extents)
        self._copies += sum(self._copies_of(each) for each in new if each.id not in self._counted)
        if entry.shared:
            self._counted.update(each.id for each in new)
            self._intact.update(() if found else (each.id for each in new))
        return found

    async def _check_chunk(
        self, path: str, extent: Extent, chunk: int, wanted: int
    ) -> list[CopyProblem]:
        holders = extent.holders(chunk)
        reasons = await asyncio.gather(*(self._trouble(node, extent, chunk) for node in holders))
        found = [
            CopyProblem(path, node, reason)
            for node, reason in zip(holders, reasons, strict=True)
            if reason
        ]
        if len(holders) < wanted:
            copies = f"{len(holders)} of {wanted} copies"
            found.append(CopyProblem(path, 0, f"only {copies} copies have been made so far"))
        elif not self._is_spread(holders, wanted):
            found.append(CopyProblem(path, 0, "its copies are not spread over the zones yet"))
        return found

    def _is_spread(self, holders: tuple[int, ...], wanted: int) -> bool:
        """Return False if the zones ask for another node. Nodes that are leaving say nothing."""
        nodes = {each.identifier for each in self._nodes}
        target = choose(self._nodes, wanted, keep=holders, load={}, available=nodes)
        return not nodes.issuperset(holders) or set(target).issubset(holders)

    async def _trouble(self, node: int, extent: Extent, chunk: int) -> str:
        """Return what is wrong with a copy, or ""."""
        size = min(CHUNK_BYTES, extent.size - chunk * CHUNK_BYTES) if self._read else 0
        place = 0
        try:
            while True:
                answer = await self._router.ask(
                    node,
                    lambda number, place=place: ReadChunk(  # type: ignore[misc]  # bound now
                        number, extent.id, chunk, place, PIECE_BYTES if size else 0, verify=True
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
