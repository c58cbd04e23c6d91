"""Makes new copies of chunks that have too few good ones.

A chunk needs more copies if a node was away when it was written, was removed, or gives all its data
to others. The first node of a file that is up gets them made, and then replaces the file's entry.
What this node itself has lost, or has damaged, it gets from another one. Law: a source is compared
with its checksums before it is copied, and an entry is replaced only if nobody has changed it.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable, Coroutine, Iterator, Sequence
from typing import Any, Final

import msgspec

from quorate.files.entries import COPIES, Entry, Extent, encode_entry, extent_of, name_in
from quorate.files.messages import ReplaceEntry
from quorate.files.requests import PIECE_BYTES
from quorate.files.server.chunk_store import Claim
from quorate.files.server.copies import Copies
from quorate.files.server.garbage import all_entries, entry_in
from quorate.files.server.service import FileService, Place
from quorate.files.sums import are_right
from quorate.kv.machine import KeyValueMachine
from quorate.runtime.tasks import result_of
from quorate.store.types import KeyValue, Operation

LOOK_SECONDS: Final = 1.0
"""How often a node looks whether other nodes may have chunks now."""
LOOKS_PER_MEND: Final = 5
"""Every so many looks, it tries to mend what lacks copies."""
LACKING_MAX: Final = 10_000
"""If more files lack copies, no node can leave. Fewer are looked at one by one."""
AT_ONCE: Final = 16
"""How many files are mended at the same time."""
SCRUB_SECONDS: Final = 7 * 24 * 3600.0
"""How often a node reads all its chunks."""
SCRUB_PAUSE: Final = 4
"""After each piece, the scrub rests for this many times as long as it took to read it."""


class Cluster(msgspec.Struct, frozen=True):
    """What a repair has to know of the cluster."""

    node: int
    """This node."""
    holders: Callable[[], Sequence[int]]
    """Returns the nodes that may have chunks."""
    is_up: Callable[[int], bool]
    replace: Callable[[ReplaceEntry], None]
    """Lets the store's leader replace an entry."""
    commit: Callable[[list[Operation]], Coroutine[Any, Any, bool]]
    """Changes the store if this node leads it; else it returns False."""
    members: Callable[[], Sequence[int]]
    """Returns the members, without those whose removal is in this node's log."""


class Repair:
    """The repairs by one node. Call `begin`, and `close` at the end."""

    def __init__(
        self,
        cluster: Cluster,
        machine: Callable[[], KeyValueMachine],
        service: FileService,
        copies: Copies,
    ) -> None:
        self._cluster = cluster
        self._machine = machine
        self._service = service
        self._copies = copies
        copies.on_damage = self._replace_damaged
        self._lacking: dict[bytes, None] = {}
        """The keys of files that lack a copy, or have one in the wrong place."""
        self._holders: tuple[int, ...] = ()
        self._looked_for: tuple[int, ...] = ()
        """The holders for which all files were looked at."""
        self._tasks: list[asyncio.Task[None]] = []

    def begin(self) -> None:
        """Start to look for files that lack copies, and for damage."""
        for work, name in ((self._mend_all(), "files-repair"), (self._scrub(), "files-scrub")):
            self._tasks.append(asyncio.get_running_loop().create_task(work, name=name))

    def close(self) -> None:
        """Stop."""
        for task in self._tasks:
            task.cancel()

    def changed(self, version: KeyValue) -> None:
        """Look at a file or directory, which may be new."""
        entry = entry_in(version)
        if entry is not None and (self._lacks(entry) or next(self._missing(entry), None)):
            self._lacking[version.key] = None

    def why_stay(self, node: int) -> str:
        """Return why a node can't leave the cluster now, or "".

        Copies are made after a node has left. If others leave before that, files may be lost.
        """
        if self._looked_for != tuple(self._cluster.holders()) or len(self._lacking) > LACKING_MAX:
            return "copies of files have to be made first: try again in a moment"
        for key in self._lacking:
            version = self._machine().history.live.get(key)
            entry = None if version is None else entry_in(version)
            for extent in () if entry is None else entry.extents:
                for row in map(extent.holders, range(extent.chunks)):
                    if node in row and (why := self._why_needed(node, row)):
                        return f"{why} of the file {name_in(key)!r}: try again later, or delete it"
        return ""

    def _why_needed(self, node: int, row: Sequence[int]) -> str:
        """Return why a node must stay that has one of too few copies, or ""."""
        others = [each for each in row if each in self._holders and each != node]
        if not any(map(self._is_up, others)):
            return "it has the only copy"
        # The disks of others may fail before there are enough copies again.
        return "it has one of too few copies" if self._is_up(node) else ""

    async def _mend_all(self) -> None:
        mend_at = 0
        for look in itertools.count():
            holders = tuple(self._cluster.holders())
            if holders != self._looked_for:
                self._holders = holders
                await self._look_at_all()
                self._looked_for = holders
                mend_at = look
            if look >= mend_at:
                mend_at = look + LOOKS_PER_MEND
                lacking = list(self._lacking)
                for start in range(0, len(lacking), AT_ONCE):
                    await asyncio.gather(*map(self._mend, lacking[start : start + AT_ONCE]))
            await asyncio.sleep(LOOK_SECONDS)

    async def _look_at_all(self) -> None:
        """Find the files that lack a copy, here or elsewhere."""
        async for found in all_entries(self._machine().history):
            for version in found:
                self.changed(version)

    def _missing(self, entry: Entry) -> Iterator[tuple[Place, Sequence[int]]]:
        """Iterate over the chunks that this node should have and does not, and who has them."""
        own = self._cluster.node
        for extent in entry.extents:
            for chunk in range(extent.chunks) if own in extent.nodes else ():
                holders = extent.holders(chunk)
                if own in holders and not self._service.store.has(extent.id, chunk):
                    yield (extent.id, chunk), holders

    async def _get(self, place: Place, holders: Sequence[int], version: KeyValue) -> None:
        claim = Claim(0, version.mod_revision, version.key)
        for node in holders:
            if node != self._cluster.node and await self._copies.fetch(place, node, claim):
                # The entry lists this node already.
                self._service.unpublished.pop(place[0], None)
                return

    def _lacks(self, entry: Entry) -> bool:
        """Return whether a chunk has too few copies, or one where none should be."""
        wanted = min(COPIES, len(self._holders))
        return any(
            len(row) < wanted or not set(row) <= set(self._holders)
            for extent in entry.extents
            for row in map(extent.holders, range(extent.chunks))
        )

    async def _mend(self, key: bytes) -> None:
        """Get what this node lacks of a file, and make more copies if that is its task."""
        version = self._machine().history.live.get(key)
        entry = None if version is None else entry_in(version)
        if version is None or entry is None:
            del self._lacking[key]
            return
        for place, holders in list(self._missing(entry)):
            await self._get(place, holders, version)
        if not self._lacks(entry):
            now = self._machine().history.live.get(key)
            unchanged = now is not None and now.mod_revision == version.mod_revision
            if unchanged and next(self._missing(entry), None) is None:
                del self._lacking[key]
            return
        nodes = dict.fromkeys(node for extent in entry.extents for node in extent.nodes)
        if next(filter(self._is_up, nodes), 0) != self._cluster.node:
            return
        extents = tuple([await self._mended(extent, version) for extent in entry.extents])
        if extents != entry.extents:
            written = entry.written or version.mod_revision
            value = encode_entry(msgspec.structs.replace(entry, extents=extents, written=written))
            self._cluster.replace(ReplaceEntry(key, version.mod_revision, value))

    async def _mended(self, extent: Extent, version: KeyValue) -> Extent:
        """Return an extent with the copies that could be made."""
        rows = []
        for chunk in range(extent.chunks):
            row = extent.holders(chunk)
            right = [node for node in row if node in self._holders]
            others = [node for node in self._holders if node not in row and self._is_up(node)]
            sources = list(filter(self._is_up, row))
            for node in others:
                if len(right) < COPIES and await self._copy(
                    (extent.id, chunk), node, sources, version
                ):
                    right.append(node)
            # As long as no holders are known, all copies stay.
            enough = len(right) >= min(COPIES, len(self._holders)) > 0
            rows.append(tuple(right) if enough else tuple(dict.fromkeys((*row, *right))))
        return extent_of(extent.id, extent.size, rows)

    async def _copy(
        self, place: Place, node: int, sources: Sequence[int], version: KeyValue
    ) -> bool:
        """Let a node get a chunk from one of those that should have it. Return whether it did."""
        for source in sources:
            if node not in self._cluster.holders() or not self._is_up(node):
                return False  # it has left meanwhile
            key, revision = version.key, version.mod_revision
            done = await self._copies.place(node, place, source, key, revision)
            if done is not False:
                return bool(done)
        return False

    def _is_up(self, node: int) -> bool:
        return node == self._cluster.node or self._cluster.is_up(node)

    async def _scrub(self) -> None:
        """Read all chunks now and then, and replace the damaged ones."""
        loop = asyncio.get_running_loop()
        while True:
            await asyncio.sleep(SCRUB_SECONDS)
            for stored in self._service.store.stored():
                place = stored.file, stored.chunk
                for offset in range(0, stored.size, PIECE_BYTES):
                    begun = loop.time()
                    if not await self._is_good(place, offset):
                        self._replace_damaged(place)
                        break
                    await asyncio.sleep((loop.time() - begun) * SCRUB_PAUSE)

    def _replace_damaged(self, place: Place) -> None:
        """Let the next scan find that a copy is missing, and get a good one."""
        self._service.store.mark_damaged(*place)
        self._looked_for = ()

    async def _is_good(self, place: Place, offset: int) -> bool:
        def read(done: Callable[[bool], None]) -> None:
            self._service.read(
                place,
                offset,
                PIECE_BYTES,
                lambda found, error: done(error is None and (found is None or are_right(*found))),
            )

        return await result_of(read)
