"""Keeps the right number of good copies of each chunk, on the right nodes.

The first live replica of a file coordinates its repair: it lets other nodes fetch the chunks, and
then replaces the file's entry. What a node has lost, it fetches itself, or hands over to another
node if it can't store it. Invariants: a source is compared with its checksums before it is copied,
an entry is replaced only if nobody has changed it, and a copy is given up only for verified ones.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable, Coroutine, Iterator, Sequence
from functools import cache
from hashlib import blake2b
from typing import Any, Final

import msgspec

from quorate.errors import StorageError
from quorate.files.entries import Entry, Extent, encode_entry, extent_of
from quorate.files.messages import ReplaceEntry
from quorate.files.requests import SERVICE
from quorate.files.server.chunk_store import Claim
from quorate.files.server.copies import Copies
from quorate.files.server.garbage_collector import SLICE, all_entries, entry_in
from quorate.files.server.health import label
from quorate.files.server.inventory import Group, Inventory, Replicas
from quorate.files.server.service import FileService, Place
from quorate.hosting.damage import DamageLog
from quorate.hosting.store_view import StoreState
from quorate.protocol.placement import PlacedNode
from quorate.protocol.placement.choice import choose
from quorate.store.types import KeyValue, Operation

POLL_SECONDS: Final = 1.0
"""How often a node follows the store, and checks whether the placement has changed."""
POLLS_PER_REPAIR: Final = 5
"""While the placement stays the same, files are repaired on every fifth poll."""
CONCURRENT_FILES: Final = 16


class Cluster(msgspec.Struct, frozen=True):
    """What a repair has to know of the cluster."""

    node: int
    """This node."""
    holders: Callable[[], Sequence[PlacedNode]]
    """Returns the nodes that may have chunks."""
    is_up: Callable[[int], bool]
    """Returns whether a node answers. This one does."""
    replace: Callable[[ReplaceEntry], None]
    """Lets the store's leader replace an entry."""
    commit: Callable[[list[Operation]], Coroutine[Any, Any, bool]]
    """Changes the store if this node leads it; else it returns False."""
    members: Callable[[], Sequence[int]]
    """Returns the members, without those whose removal is in this node's log."""
    copies: Callable[[str], int]
    """Returns how many copies the files of a top directory should have on today's holders."""


class Repair:
    """The repairs by one node. Run `scan` and `run`."""

    def __init__(
        self,
        cluster: Cluster,
        machine: StoreState,
        inventory: Inventory,
        service: FileService,
        copies: Copies,
        damage: DamageLog,
    ) -> None:
        self.lost: dict[bytes, list[Place]] = {}
        """The chunks that this node should have and does not, by the key of their file."""
        self.lost_in: dict[bytes, str] = {}
        """The top directory of each of these files."""
        self.is_scanned = False
        """Whether `lost` has all that was lost before the last `rescan`."""
        self._damage = damage
        self._cluster = cluster
        self._machine = machine
        self._inventory = inventory
        self._service = service
        self._copies = copies
        self._needs_scan = True

    def rescan(self) -> None:
        """Compare all files with this node's chunks soon: some were lost, or are back."""
        self._needs_scan, self.is_scanned = True, False

    async def scan(self) -> None:
        """Keep `lost` up to date, also while repairs take long."""
        self._inventory.on_file = self._note
        while True:
            async with self._inventory.current():
                pass
            if self._needs_scan:
                self._needs_scan = False
                async for found in all_entries(self._machine.history):
                    for version in found:
                        if self._inventory.group_of(version.key) is not None:
                            self._note(version.key, entry_in(version))
                self.is_scanned = not self._needs_scan
            await asyncio.sleep(POLL_SECONDS)

    async def run(self) -> None:
        """Repair what this node has lost, and the files that it coordinates."""
        due, seen = 0, None
        for poll in itertools.count():
            now = tuple(self._cluster.holders()), self._cluster.copies("")
            if poll >= due or now != seen:
                due, seen = poll + POLLS_PER_REPAIR, now
                keys = list(dict.fromkeys([*self.lost, *await self._misplaced()]))
                for start in range(0, len(keys), CONCURRENT_FILES):
                    await asyncio.gather(*map(self._repair, keys[start : start + CONCURRENT_FILES]))
            await asyncio.sleep(POLL_SECONDS)

    def _note(self, key: bytes, entry: Entry | None) -> None:
        group, before = self._inventory.group_of(key), self.lost_in.get(key)
        places = [place for place, _ in self._missing(entry)] if entry and group else []
        top = label(group.top) if group and places else None
        damaged = [place for place in places if self._service.store.is_damaged(*place)]
        if before is not None and (before != top or not damaged):
            self._damage.healed(SERVICE, before, key)
        if top is not None:
            self.lost[key], self.lost_in[key] = places, top
            for file, chunk in damaged[:1]:
                text = f"its copy of the chunk {file.hex()}-{chunk} is damaged, or gone"
                self._damage.found(SERVICE, top, key, text)
        elif before is not None:
            del self.lost[key], self.lost_in[key]

    def _missing(self, entry: Entry) -> Iterator[tuple[Place, Sequence[int]]]:
        """Iterate over the chunks that this node should have and does not, and who has them."""
        own = self._cluster.node
        for extent in entry.extents:
            for chunk in range(extent.chunks) if own in extent.nodes else ():
                holders = extent.holders(chunk)
                if own in holders and not self._has((extent.id, chunk)):
                    yield (extent.id, chunk), holders

    def _has(self, place: Place) -> bool:
        try:
            return self._service.store.has(*place)
        except StorageError:
            return False  # its row is damaged

    async def _misplaced(self) -> list[bytes]:
        """Return the files that this node coordinates, and that should be on other nodes."""

        @cache
        def is_right(replicas: Replicas, copies: int) -> bool:
            return self._target(b"", replicas, copies) == replicas

        wrong: set[Group] = set()
        copies_of = cache(self._cluster.copies)
        async with self._inventory.current():
            for number, group in enumerate(self._inventory.groups, 1):
                is_own = any(self._cluster.node in each for each in group.replicas)
                if is_own and not all(is_right(e, copies_of(group.top)) for e in group.replicas):
                    wrong.add(group)
                if not number % SLICE:
                    await asyncio.sleep(0)
            return await self._inventory.files_in(wrong)

    def _target(
        self, file: bytes, row: Sequence[int], copies: int, refusing: Sequence[int] = ()
    ) -> Replicas:
        """Return where a chunk belongs that is on the nodes `row`, if some can't store it."""
        holders = self._cluster.holders()
        # A hash in the place of a load spreads the copies without knowing the other nodes' disks.
        rank = {each.identifier: _rank(file, each.identifier) for each in holders}
        keep = sorted(set(row).difference(refusing), key=lambda node: (rank.get(node, 0), node))
        available = [node for node in rank if node not in refusing and self._cluster.is_up(node)]
        return choose(holders, copies, keep=keep, load=rank, available=available)

    async def _repair(self, key: bytes) -> None:
        """Fetch what this node lacks of a file, and move its copies if that is its task."""
        version = self._machine.history.live.get(key)
        entry = None if version is None else entry_in(version)
        group = self._inventory.group_of(key)
        if version is None or entry is None or group is None:
            self._note(key, None)
            return
        for place, holders in list(self._missing(entry)):
            await self._fetch(place, holders, version)
        now = self._machine.history.live.get(key)
        if now is None or now.mod_revision != version.mod_revision:
            return
        self._note(key, entry)
        nodes = dict.fromkeys(node for extent in entry.extents for node in extent.nodes)
        coordinates = next(filter(self._cluster.is_up, nodes), 0) == self._cluster.node
        if not coordinates and key not in self.lost:
            return
        copies = self._cluster.copies(group.top)
        extents = tuple([await self._repaired(each, version, copies) for each in entry.extents])
        if extents != entry.extents:
            async with self._inventory.current():
                # A directory above the file may have moved meanwhile, or got another number.
                group = self._inventory.group_of(key)
            if group is not None and self._cluster.copies(group.top) <= copies:
                written = entry.written or version.mod_revision
                new = msgspec.structs.replace(entry, extents=extents, written=written)
                self._cluster.replace(ReplaceEntry(key, version.mod_revision, encode_entry(new)))

    async def _fetch(self, place: Place, holders: Sequence[int], version: KeyValue) -> None:
        """Fetch a chunk whose entry lists this node already."""
        claim = Claim(0, version.mod_revision, version.key)
        if not self._service.store.is_writable:
            return
        for node in filter(self._cluster.is_up, holders):
            if node != self._cluster.node and await self._copies.fetch(place, node, claim):
                self._service.unpublished.pop(place[0], None)
                return
        # The error that made it count as damaged may have passed.
        if await self._copies.verify(place):
            self._service.store.mark_intact(*place)

    async def _repaired(self, extent: Extent, version: KeyValue, copies: int) -> Extent:
        """Return an extent with the copies that could be made, and without needless ones."""
        rows = [extent.holders(chunk) for chunk in range(extent.chunks)]
        after = [
            await self._moved((extent.id, chunk), row, version, copies)
            for chunk, row in enumerate(rows)
        ]
        return extent if after == rows else extent_of(extent.id, extent.size, after)

    async def _moved(
        self, place: Place, row: tuple[int, ...], version: KeyValue, copies: int
    ) -> tuple[int, ...]:
        """Copy a chunk to where it belongs, and return the nodes that its entry should list."""
        own = self._cluster.node
        has_lost = own in row and not self._has(place)
        refusing = [own] if has_lost else []
        sources = [node for node in row if node not in refusing and self._cluster.is_up(node)]
        made: list[int] = []
        while True:
            target = self._target(place[0], row, copies, refusing)
            node = next((each for each in target if each not in (*row, *made)), None)
            if node is None:
                break
            (made if await self._copy(place, node, sources, version) else refusing).append(node)
        both = (*row, *made)
        # Also as long as no holders are known, all copies stay.
        if not 0 < copies <= len(target):
            return both
        leaving = [node for node in row if node not in target and node in self._cluster.members()]
        if len(leaving) > len(set(made).intersection(target)):
            # Fewer copies will be left, so those must be good.
            for node in (each for each in target if each not in made):
                others = [each for each in sources if each != node]
                if not await self._copy(place, node, others or [node], version):
                    return both
        return tuple(node for node in both if node in target)

    async def _copy(
        self, place: Place, node: int, sources: Sequence[int], version: KeyValue
    ) -> bool:
        """Let a node verify its copy of a chunk, or fetch one. Return whether it has a good one."""
        key, revision = version.key, version.mod_revision
        for source in sources:
            holders = [each.identifier for each in self._cluster.holders()]
            if node not in holders or not self._cluster.is_up(node):
                return False  # it has left meanwhile
            if node == self._cluster.node:
                done: bool | None = await self._copies.fetch(place, source, Claim(0, revision, key))
            else:
                done = await self._copies.place(node, place, source, key, revision)
            if done is not False:
                return bool(done)
        return False


def _rank(file: bytes, node: int) -> int:
    return int.from_bytes(blake2b(file + node.to_bytes(8), digest_size=4).digest())
