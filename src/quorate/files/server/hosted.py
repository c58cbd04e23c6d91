"""`Files`: the chunks of files as a service of a node.

Invariant: in a cluster without files, nodes do nothing for files. The first chunk opens their
storage.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import ClassVar, Final

from quorate.errors import QuorateError, StorageError, TableDamaged
from quorate.files.entries import ENTRIES, WRITERS, Entry, left_key
from quorate.files.messages import FILE_MESSAGES, FileMessage, Piece, ReplaceEntry, Shared
from quorate.files.requests import (
    FILE_REQUESTS,
    SERVICE,
    SHARES,
    ChunkBlocks,
    ChunkRequest,
    ChunkWritten,
    DropChunks,
    FilePath,
    FileRequest,
    FileResponse,
    LocateFile,
    ReadChunk,
    SharePiece,
    TakePiece,
    WriteChunk,
    encode_blocks,
)
from quorate.files.server.chunk_store import DiskChunks, has_space
from quorate.files.server.copies import Copies
from quorate.files.server.departures import Departures
from quorate.files.server.disks import Disk, directories_of, failed_directories
from quorate.files.server.garbage_collector import GarbageCollector, entry_in
from quorate.files.server.health import NEW_FILES, ReplicaCount, chunk_name, for_new_files
from quorate.files.server.inventory import Inventory
from quorate.files.server.recovery import CHUNKS, FILES, TABLE, recover_files
from quorate.files.server.repair import Cluster, Repair
from quorate.files.server.rights import check_file
from quorate.files.server.scrubber import Scrubber
from quorate.files.server.service import FileService, Place, Tell
from quorate.files.server.watched_table import WatchedTable
from quorate.hosting.groups.groups import Groups
from quorate.hosting.host import Host
from quorate.hosting.recovery import ServiceRecovery, Survivors
from quorate.hosting.replication import COPIES
from quorate.hosting.service import Caller, Service
from quorate.hosting.status import ALL, ReplicaSet, ServiceStatus
from quorate.kv.accounts import Rights
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.requests import Failed
from quorate.protocol.placement import PlacedNode
from quorate.runtime.concurrency.tasks import ended
from quorate.runtime.disk.disk_errors import OutOfResources
from quorate.runtime.disk.free_space import is_getting_short
from quorate.runtime.ports import Ports, Space
from quorate.store.health import FULL, DiskHealth
from quorate.store.types import Compare, CompareOperator, CompareTarget, Put, prefix_end

REPLAY_POLL_SECONDS: Final = 0.1
POLL_SECONDS: Final = 5.0
"""How often a node without open storage checks whether the cluster has files."""
TABLE_POLL_SECONDS: Final = 1.0
RETRY_SECONDS: Final = 5.0
"""The pause of background work after an error of the disk."""
LOST_MAX: Final = 1_000
"""How many files a status lists. If a node lacks more, their whole top directories are suspect."""

logger: logging.Logger = logging.getLogger("quorate.files")


class Files(Service):
    """The files of one node."""

    name = SERVICE
    unit = "files"
    version = SHARES
    requests: ClassVar[Mapping[type, str]] = {
        **dict.fromkeys(FILE_REQUESTS, ""),
        **dict.fromkeys((WriteChunk, SharePiece, TakePiece), "file_write"),
        ReadChunk: "file_read",
    }
    messages = FILE_MESSAGES
    bulk_messages = (Piece,)
    unordered_messages = (Shared,)

    def __init__(self, host: Host, groups: Groups) -> None:
        super().__init__(host, groups)
        self._directory = f"{host.directory}/{FILES}"
        self._disks = [
            Disk(host.ports, number, path, host.settings.name, host.directory)
            for number, path in enumerate(host.settings.file_disks, 1)
        ]
        """The disks for large chunks, if those are not to be in the node's directory."""
        self._cluster = Cluster(
            host.node_id,
            holders=self._holders,
            is_up=host.peers.is_alive,
            replace=self._replace_entry,
            commit=host.store.commit,
            members=self._staying_members,
            copies=self._copies_of,
        )
        self._machine = host.machine
        self._ports = host.ports
        self._scope = host.scope
        self._inventory = Inventory(host.machine)
        self._counted = -1
        """The revision of the last replica sets."""
        self._store: DiskChunks | None = None
        self._service: FileService | None = None
        self._garbage: GarbageCollector | None = None
        self._copies: Copies | None = None
        self._repair: Repair | None = None
        self._scrubber: Scrubber | None = None
        self._departures: Departures | None = None
        self._opening: asyncio.Task[None] | None = None
        self._tasks: list[asyncio.Task[None]] = []
        self._disks_changed = asyncio.Event()
        self._trouble = ""
        """Why the storage could not be opened."""
        self._closed = False
        self._waiting: list[tuple[ChunkRequest, Tell]] = []
        """Requests that came while the storage was opened."""
        self._early: list[tuple[int, FileMessage]] = []
        """The same for messages."""

    def start(self) -> None:
        """Open the storage if there is one: it may have chunks that nobody needs any more.

        If the disk was replaced, there is none, and the node has to get all its chunks anew.
        """
        for disk in self._disks:
            disk.on_change = self._disk_changed
            self._supervise(disk.watch, disk.use)
        if self._ports.files.exists(self._directory):
            self._open()
        self._supervise(self._wait_for_files, "files-wait")

    def authorize(self, request: FileRequest, rights: Rights) -> None:
        """Check the rights for chunks. Those for names are checked by the store."""
        check_file(request, rights, self._machine)

    def may_see(self, name: str, rights: Rights) -> bool:
        """Return whether a user may read a top directory."""
        if name == NEW_FILES:
            return True
        is_granted = name.encode("utf-8", "surrogateescape") in rights.directories
        return is_granted or rights.readable.covers(ENTRIES, prefix_end(ENTRIES))

    def serve(self, request: FileRequest, caller: Caller) -> None:
        """Carry out a client's request."""
        if isinstance(request, LocateFile):
            self._scope.spawn(self._locate(request, caller), "files-locate")
        elif isinstance(request, DropChunks) and self._machine.guarded_by(request.file):
            caller.reply(ChunkWritten(request.id))  # it was published a moment ago
        elif isinstance(request, TakePiece) and self._copies is not None:
            self._scope.spawn(self._copies.write_shared(request, caller.reply), "files-take")
        elif self._service is not None:
            if isinstance(request, SharePiece) and self._copies is not None:
                self._copies.shared.keep(request)
            self._service.serve(request, caller.reply)
        else:
            self._waiting.append((request, caller.reply))
            self._open()

    async def _locate(self, request: LocateFile, caller: Caller) -> None:
        found, rights = await self._inventory.locate(request), caller.rights
        if found.names and rights is not None and not rights.root:
            top = found.names[0].decode("utf-8", "surrogateescape")
            if not self.may_see(top, rights):
                found = FilePath(found.id, found.revision, ())
        caller.reply(found)

    def encode(self, response: FileResponse) -> tuple[bytes, memoryview, bytes] | None:
        """Send the bytes of a chunk without copying them."""
        if isinstance(response, ChunkBlocks) and response.data:
            return encode_blocks(response)
        return None

    def title(self, name: str, count: int) -> str:
        """Return what messages call some files of a top directory."""
        if name == NEW_FILES:
            return "writing files"
        files = "1 file" if count == 1 else f"{count} files"
        return f"{files} in {name!r}" if name else files

    def disks(self) -> Sequence[DiskHealth]:
        """Return the results of the last probes.

        The data directory's disk is among them while it has space for the log, but not for chunks.
        """
        if self._disks or self._store is None or self.host.journal.is_short:
            return [disk.health for disk in self._disks]
        # Other faults of this disk are for the node to report.
        with suppress(OSError):
            space = self._ports.files.space(self._directory)
            if not has_space(space):
                return [DiskHealth(FILES, self._directory, space.free, space.total, FULL)]
        return ()

    def _refusal(self) -> dict[str, str]:
        """Return why this node takes no new chunks, as a part of its status; empty if it does."""
        faults = {disk.fault for disk in self.disks()}
        if not faults or "" in faults:
            return {}
        return {NEW_FILES: "no space for files" if FULL in faults else "no file disk is working"}

    def status(self) -> ServiceStatus:
        """Return the size of this node's chunks, and which it lacks."""
        if self._store is None:
            return ServiceStatus(
                unusable={ALL: self._trouble} if self._trouble else self._refusal()
            )
        lost = self._repair.lost if self._repair is not None else {}
        listed = islice(lost.items(), LOST_MAX)
        tops = self._repair.lost_in.values() if self._repair is not None else ()
        fault = f"it is missing copies of {len(lost)} files"
        lacking = dict.fromkeys(islice(tops, LOST_MAX, None), fault)
        return ServiceStatus(
            self._store.used_bytes,
            unusable=lacking | self._refusal(),
            last_scrub_ms=self._scrubber.finished_ms if self._scrubber is not None else 0,
            lost={key: tuple(map(chunk_name, places)) for key, places in listed},
        )

    async def replica_sets(self, statuses: Mapping[int, ServiceStatus]) -> Iterable[ReplicaSet]:
        """Return the nodes of all files, by top directory."""
        if not self._has_names():
            self._counted = self._machine.revision
            return ()
        holders = self._holders() or self.host.placement.voting_holders()
        census = ReplicaCount(statuses, self._copies_of, [each.identifier for each in holders])
        async with self._inventory.current():
            sets = await census.run(self._inventory, self._entry_at)
            self._counted = self._inventory.revision
        if takers := [each.identifier for each in self._holders()]:
            sets.append(for_new_files(takers, min(self.host.replication.copies, len(takers))))
        return sets

    @classmethod
    def recover(cls, survivors: Survivors) -> ServiceRecovery:
        """Copy the chunks that the node lacks, and list it in the entries of their files."""
        return recover_files(survivors)

    @classmethod
    def disk_directories(
        cls, ports: Ports, directory: str, name: str, disks: Sequence[str]
    ) -> Sequence[str]:
        """Return a node's directories on its file disks."""
        return directories_of(ports.files, directory, name, disks)

    def on_removed(self, node: int) -> None:
        """Fence a removed member: the first file may have come after `Departures` was asked."""
        if self.are_used:
            self.host.store.propose([Put(left_key(node), b"")])

    def removal_blocker(self, node: int) -> str:
        """Fence a member before it leaves. Return why it has to wait for that, or ""."""
        if not self.are_used:
            return ""
        if self._departures is None:
            self._departures = self._begin_departures()
        return self._departures.removal_blocker(node, self._counted)

    async def scrub(self) -> None:
        """Read all chunks. After an error of the disk, it goes on where it was."""
        if self._opening is not None:
            await ended(self._opening)
        if self._scrubber is not None and (task := self._supervise(self._scrubber.scrub, "scrub")):
            await ended(task)

    def received(self, sender: int, message: FileMessage) -> None:
        """Process a message of another node. The first one may open the storage."""
        if isinstance(message, ReplaceEntry):
            self._cluster.replace(message)
        elif self._copies is not None:
            self._copies.received(sender, message)
        else:
            self._early.append((sender, message))
            self._open()

    async def close(self) -> None:
        """Stop, and close the storage."""
        self._closed = True
        if self._opening is not None:
            await self._opening
        for task in self._tasks:
            task.cancel()
        for task in self._tasks:
            await ended(task)
        for disk in self._disks:
            disk.close()
        # Threads that wait for a disk that hangs would keep the node from stopping.
        if self._service is not None and not any(disk.hangs for disk in self._disks):
            self._service.close()

    def _supervise(
        self, work: Callable[[], Awaitable[None]], name: str
    ) -> asyncio.Task[None] | None:
        """Run background work. It starts again after a disk's error; others stop the node."""

        async def run() -> None:
            while True:
                try:
                    return await work()
                except (StorageError, OSError) as error:
                    logger.error("%s failed, and is restarting: %s", name, error)  # noqa: TRY400  a traceback would not help
                await asyncio.sleep(RETRY_SECONDS)
                self._recheck()

        if self._closed:
            return None
        self._tasks = [
            *(each for each in self._tasks if not each.done()),
            self._scope.spawn(run(), name),
        ]
        return self._tasks[-1]

    def _recheck(self) -> None:
        """Compare this node's chunks with the files again, in both directions."""
        if self._repair is not None and self._garbage is not None:
            self._repair.rescan()
            self._garbage.sweep_soon()

    def _disk_changed(self) -> None:
        if self._store is not None:
            self._store.failed = failed_directories(self._disks)
        self._disks_changed.set()

    async def _follow_disks(self) -> None:
        assert self._service is not None
        while True:
            await self._disks_changed.wait()
            self._disk_changed()
            self._disks_changed.clear()
            try:
                await self._service.rescan()
            except OutOfResources:
                self._disks_changed.set()  # for the next run
                raise
            self._recheck()

    def _damaged(self, place: Place) -> None:
        assert self._store is not None
        try:
            if not self._store.has(*place):
                return
        except TableDamaged:
            return  # its salvage finds out what is lost
        logger.error(
            "the chunk %s-%d is damaged or unreadable; it will be restored from another copy, if "
            "there is one",
            place[0].hex(),
            place[1],
        )
        self._store.mark_damaged(*place)
        if self._repair is not None:
            self._repair.rescan()

    def _entry_at(self, key: bytes) -> Entry | None:
        version = self._machine.history.live.get(key)
        return None if version is None else entry_in(version)

    def _copies_of(self, top: str) -> int:
        """Return how many copies the files of a top directory should have on today's nodes."""
        copies = self._inventory.copies.get(top) or self.host.replication.copies
        if self.host.peers.older(self._staying_members(), self.name, 1):
            copies = max(copies, COPIES)  # they would make the dropped ones again
        return min(copies, len(self._holders() or self.host.placement.voting_holders()))

    def _staying_members(self) -> tuple[int, ...]:
        members = self.host.store.configuration
        return (*members.voters, *members.learners)

    def _holders(self) -> list[PlacedNode]:
        """Return the nodes that may have chunks."""
        placement = self.host.placement
        placed = () if placement.view is None else placement.view.wanted
        return [each for each in placed if each.weight and placement.is_member(each.identifier)]

    def _replace_entry(self, message: ReplaceEntry) -> None:
        """Replace a file's entry, or ask the leader to do it. Nothing happens if it has changed."""
        leader = self.host.store.leader
        if leader != self.host.node_id:
            if leader:
                self.host.post(leader, message)
            return
        unchanged = Compare(
            message.key, CompareTarget.MOD_REVISION, CompareOperator.EQUAL, message.revision
        )
        live = self._machine.history.live.get(message.key)
        lease = 0 if live is None else live.lease  # of a file that was removed while it was open
        self.host.store.propose([Put(message.key, message.value, lease)], [unchanged])

    async def _wait_for_files(self) -> None:
        """Open the storage soon after the first file appears in the cluster."""
        while self._service is None:
            if self._has_names():
                self._open()
            await asyncio.sleep(POLL_SECONDS)

    @property
    def are_used(self) -> bool:
        """Whether the cluster has files, or a client is writing the first one."""
        return self._has_names() or self._has_names(WRITERS)

    def _has_names(self, prefix: bytes = ENTRIES) -> bool:
        entries = self._machine.history.live_ascending(prefix, prefix_end(prefix))
        return next(entries, None) is not None

    def _open(self) -> None:
        if self._opening is None and not self._closed:
            self._opening = self._scope.spawn(self._begin(), "files-open")

    async def _begin(self) -> None:
        files, directory = self._ports.files, self._directory

        damage: list[str] = []

        def open_store() -> tuple[DiskChunks, WatchedTable]:
            files.make_directory(directory)
            table = WatchedTable(self.host.open_table(f"{directory}/{TABLE}"))
            directories = (*(disk.directory for disk in self._disks), f"{directory}/{CHUNKS}")
            opened = partial(DiskChunks, files, table, directories, len(self._disks) or 1, failed)
            try:
                with suppress(TableDamaged):
                    return opened(), table
                damage.append(table.damage)
                table.salvage()
                return opened(), table
            except BaseException:
                table.close()
                raise

        for disk in self._disks:
            await disk.probed.wait()
        self._disks_changed.clear()
        failed = failed_directories(self._disks)
        thread = self._ports.background("quorate-files-open")
        refusal = Refusal(RefusalCode.UNAVAILABLE, "the node's files can't be opened")
        try:
            store, table = await thread.run(open_store)
        except (QuorateError, OSError) as error:
            logger.error("the files in %s can't be opened: %s", directory, error)  # noqa: TRY400  a traceback would not help
            refusal = Refusal(refusal.code, f"{refusal.message}: {error}")
            self._opening, self._trouble = None, refusal.message
            self._early.clear()  # their senders ask again
        else:
            self._begin_service(store, table, is_salvaged=bool(damage))
        finally:
            thread.close()
        for text in damage:
            self.host.damage.found(SERVICE, ALL, TABLE, text)
        waiting, self._waiting = self._waiting, []
        for request, tell in waiting:
            if self._service is not None:
                self._service.serve(request, tell)
            else:
                tell(Failed(request.id, refusal))

    def _begin_service(self, store: DiskChunks, table: WatchedTable, *, is_salvaged: bool) -> None:
        for path, count in () if is_salvaged else store.unknown.items():
            logger.warning(
                "%s has %d chunks that %s does not list, and they are left alone: to use them "
                "after a restore, stop the node and move the old %s directory here",
                *(path, count, self._directory, FILES),
            )
        self._store = store
        self._service = FileService(store, self._ports.background, self._ports.clock)
        self._service.on_damage = self._damaged
        self._service.copies = lambda: self.host.replication.copies
        self._service.shrink()
        self._begin_copies(self._service)
        self._supervise(self._follow_disks, "files-disks")
        self._supervise(partial(self._watch_table, self._service, table), "files-table")
        self._supervise(self._begin_work, "files-start")

    async def _watch_table(self, service: FileService, table: WatchedTable) -> None:
        """Salvage the table when it is damaged. That is healed once the lost chunks are back."""
        while True:
            if table.damage:
                self.host.damage.found(SERVICE, ALL, TABLE, table.damage)
                await service.salvage(table)
            if table.gaps:
                await service.rescan()
                self._recheck()
            elif self._repair is not None and self._repair.is_scanned and not self._repair.lost:
                self.host.damage.healed(SERVICE, ALL, TABLE)
            await asyncio.sleep(TABLE_POLL_SECONDS)

    def _begin_copies(self, service: FileService) -> None:
        self._copies = Copies(service, self.host.post, self._scope, self.host.peers)
        self._scrubber = Scrubber(service, self._copies, lambda: self.host.time.now_ms)
        self._supervise(self._scrubber.run, "files-progress")
        early, self._early = self._early, []
        for sender, message in early:
            self._copies.received(sender, message)

    async def _begin_work(self) -> None:
        """Start garbage collection and repair, which must not act on old states of the store."""
        while not self.host.replay.is_over():  # noqa: ASYNC110  this happens once, at the start
            await asyncio.sleep(REPLAY_POLL_SECONDS)
        service = self._service
        assert service is not None
        assert self._copies is not None
        self._garbage = GarbageCollector(
            self._cluster.node,
            lambda: self._machine,
            service,
            self._cluster.commit,
            lambda: self.host.time.passed_ms,
            members=self._cluster.members,
            lost_revisions=self.host.lost_revisions,
        )
        self._garbage.is_short_of_space = self._is_short_of_space
        self._garbage.is_getting_short = self._is_getting_short
        self._repair = Repair(
            self._cluster, self._machine, self._inventory, service, self._copies, self.host.damage
        )
        self._supervise(self._garbage.run, "files-garbage")
        self._supervise(self._repair.scan, "files-scan")
        self._supervise(self._repair.run, "files-repair")
        self._departures = self._departures or self._begin_departures()

    def _begin_departures(self) -> Departures:
        departures = Departures(self._cluster, self._machine, self._scope)
        self._supervise(departures.run, "files-fences")
        return departures

    def _is_short_of_space(self) -> bool:
        assert self._store is not None
        return self.host.journal.is_short or self._store.is_full or bool(self._refusal())

    def _is_getting_short(self) -> bool:
        disks = (Space(each.health.total_bytes, each.health.free_bytes) for each in self._disks)
        return self.host.journal.is_getting_short or any(map(is_getting_short, disks))
