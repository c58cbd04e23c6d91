"""One database on a node: its Raft group, its SQLite file, and copies of it for nodes that lag.

The file is the state up to its last checkpoint, and the log has the rest, so no snapshots are
written while all members keep up. A member that needs older entries than the leader's log has
gets a copy of the file, which is made then. So does every new member: after a recovery, the file
has rows that no entry of the log has.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from typing import Any, Final

import msgspec

from quorate.errors import DiskFull, QuorateError
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.requests import Failed
from quorate.node.data_directory import SNAPSHOTS, raft_from
from quorate.protocol.raft import Message, RaftConfig, Role, SnapshotIdentity
from quorate.protocol.raft.membership import (
    AddLearner,
    Configuration,
    bootstrap,
    decode_configuration,
    encode_configuration,
)
from quorate.protocol.raft.messages import EntryKind
from quorate.protocol.raft.snapshots import sends_snapshot
from quorate.protocol.raft.step import ChunkLoaded, LoadChunk, RoleChange, SnapshotTaken
from quorate.runtime.host import Journal, RaftGroup, RaftMailbox
from quorate.runtime.host.snapshots import DISK_FULL_RETRY_SECONDS, GroupSnapshots, identity_of
from quorate.runtime.ports import Background, Ports, ReplicatedMachine
from quorate.runtime.snapshots import SnapshotMeta, SnapshotStore
from quorate.runtime.tasks import TaskScope
from quorate.runtime.wal import RecoveredGroup
from quorate.sql.catalogue import Place
from quorate.sql.members import member_of, next_change
from quorate.sql.requests import DatabaseRequest
from quorate.sql.server.replica import (
    Base,
    Replica,
    Sync,
    file_in,
    newest_file,
    next_file,
    read_parts,
    remove,
    write_base,
    write_parts,
)
from quorate.sql.server.service import DatabaseService
from quorate.sql.server.write_queue import Tell

COPY: Final = "copy"
NOT_MADE: Final = 0
"""The checksum of a snapshot that is a promise: the file is copied when a member needs it."""

CHANGE_SECONDS: Final = 0.2
"""How often the leader looks whether the next change of members is possible."""

FIGURES: Final = {
    "usable": "1 if the copy of the database on this node can be used.",
    "is_leader": "1 on the node that leads the database.",
    "committed_index": "The last entry of the database's log that is committed.",
    "applied_index": "The last entry that is in this node's copy.",
    "size_bytes": "What the copy takes on the disk.",
    "requests_total": "Requests of clients for the database.",
}
"""The metrics of a copy, with what they say."""

logger = logging.getLogger("quorate.sql")


class GroupLog:
    """The log of a database's group. `address_of(node)` returns a node's address.

    `older` are the nodes that don't know prepared transactions.
    """

    def __init__(
        self,
        group: RaftGroup,
        journal: Journal,
        address_of: Callable[[int], str],
        older: Collection[int],
    ) -> None:
        self._group = group
        self._journal = journal
        self._address_of = address_of
        self._older = older
        self.propose = group.propose
        self.read = group.read

    def hand_over(self) -> None:
        """Let another node lead, if there is one."""
        self._group.transfer(0)

    def entries(self, start: int, end: int) -> Sequence[tuple[int, bytes]] | None:
        """Return the entries from `start` to `end`, or None if the first one is gone."""
        log = self._group.raft.core.log
        if start < log.first_index:
            return None
        found = log.between(start, end)
        return [(each.index, each.data) for each in found if each.kind is EntryKind.NORMAL]

    @property
    def leads(self) -> bool:
        """Whether this node leads."""
        return self._group.raft.role is Role.LEADER

    @property
    def may_write(self) -> bool:
        """Whether it leads, and has everything that earlier leaders committed."""
        raft = self._group.raft
        return raft.ready and self._group.applied_index >= raft.core.term_start

    @property
    def cannot_prepare(self) -> str:
        """The address of a member that does not know prepared transactions yet, or ""."""
        members = self._group.raft.configuration.members
        return next((self._address_of(each.id) for each in members if each.id in self._older), "")

    @property
    def is_full(self) -> bool:
        """Whether the disk has no room for new entries."""
        return self._journal.refuses

    @property
    def leader_address(self) -> str:
        """The address of the leader, or ""."""
        leader = self._group.raft.leader
        return self._address_of(leader) if leader else ""


class DatabaseMachine(ReplicatedMachine):
    """Hands the committed entries to the service, which applies them in its own thread."""

    service: DatabaseService

    def pack(self, submissions: Sequence[Any], wall_ms: int) -> bytes:  # noqa: ARG002  the entry has the time
        """Return the entry: the service proposes one at a time."""
        (entry,) = submissions
        assert isinstance(entry, bytes)
        return entry

    def apply(self, index: int, data: bytes) -> Sequence[Any]:
        """Hand over one entry."""
        self.service.arrived(index, data)
        return (None,)

    def capture(self) -> Iterator[bytes]:
        """Not used: `DatabaseSnapshots` copies the file."""
        raise NotImplementedError

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Not used: `DatabaseSnapshots` replaces the file."""
        raise NotImplementedError


class DatabaseSnapshots(GroupSnapshots):
    """Lets the log go that the file replaces, and copies the file when a member needs it."""

    def __init__(self, database: HostedDatabase, store: SnapshotStore, **options: Any) -> None:
        super().__init__(database.group, store, **options)
        self._database = database
        self._copies = False

    async def take(self) -> SnapshotMeta:
        """Make the file durable up to the last entry, as a snapshot that is a promise."""
        self._grown_bytes = 0
        meta = self._position()
        size = await self._database.service.mark(Base(meta.index, meta.term, meta.configuration))
        promise = msgspec.structs.replace(meta, size=size, checksum=NOT_MADE)
        await self._compact(promise)
        if not sends_snapshot(self._group.raft.core):
            await self._background.run(self._store.clear)
        return promise

    async def _load(self, load: LoadChunk) -> None:
        if load.snapshot.checksum != NOT_MADE:
            await super()._load(load)
            return
        if not self._copies:
            self._copies = True
            try:
                await self._make_copy()
            except DiskFull as error:
                self._log.error(f"a member waits for a copy of the database: {error}")
                await asyncio.sleep(DISK_FULL_RETRY_SECONDS)
            finally:
                self._copies = False
        # Without data, Raft looks again what the member needs, and finds the copy.
        group = self._group
        group.step(ChunkLoaded(group.now, load.node, load.snapshot, load.offset, b""))

    async def _make_copy(self) -> None:
        """Write a real snapshot. It may have entries after its index, which are skipped later."""
        meta = self._position()
        path = f"{self._database.directory}/{COPY}"
        await self._database.service.copy(path, self._background)
        written = await self._background.run(self._write_copy, meta, path)
        group = self._group
        first = group.raft.core.log.first_index
        group.step(SnapshotTaken(group.now, identity_of(written), first))

    def _write_copy(self, meta: SnapshotMeta, path: str) -> SnapshotMeta:
        writer = self._store.begin(meta)
        try:
            for part in read_parts(path):
                writer.write(part)
            return writer.commit()
        finally:
            remove(path)

    async def _restore(self, meta: SnapshotMeta) -> None:
        if meta.index > self._group.applied_index:
            await self._database.replace_file(meta, self._store.read_chunks(meta))
            self._restored(meta)


class HostedDatabase:
    """A database on this node. Call `open` first."""

    def __init__(  # noqa: PLR0913  assembled in one place, `HostedDatabases`
        self,
        node: int,
        place: Place,
        directory: str,
        recovered: RecoveredGroup | None,
        *,
        journal: Journal,
        mailbox: RaftMailbox,
        ports: Ports,
        bulk: Background,
        raft: RaftConfig,
        address_of: Callable[[int], str],
        older: Collection[int],
        snapshot_entries: int,
        log_number: int,
        cluster: int,
        on_broken: Callable[[], None],
        on_joining: Callable[[], None],
        on_left: Callable[[], None],
        on_fatal: Callable[[BaseException], None],
    ) -> None:
        self.place = place
        self.directory = ports.local.directory(directory)
        """Where the files of SQLite are."""
        self._directory = directory
        self._founders = place.founders
        self.trouble = "the database is being opened: try again"
        """Why it can't be used now; empty if it can."""
        self.is_broken = False
        """Whether this copy has to be made anew."""
        self.group: RaftGroup
        self.service: DatabaseService
        self._snapshots: DatabaseSnapshots
        self._file = ""
        """The path of the SQLite file."""
        self._node = node
        self._recovered = recovered
        self._journal = journal
        self._mailbox = mailbox
        self._ports = ports
        self._bulk = bulk
        self._scope = TaskScope(lambda _, error: None if self._closed else on_fatal(error))
        """The tasks of this copy. They must end before its files are deleted."""
        self._raft = raft
        self._address_of = address_of
        self._older = older
        self._snapshot_entries = snapshot_entries
        self._log_number = log_number
        self._cluster = cluster
        self._on_broken = on_broken
        self._on_joining = on_joining
        self._on_left = on_left
        self._requests = 0
        self._joining: set[int] = set()
        """Nodes that wait to become members."""
        self._machine = DatabaseMachine()
        self._changing: asyncio.TimerHandle | None = None
        self._closed = False

    def open(self) -> None:
        """Begin to open the file and to take part in the group. `trouble` says if that fails."""
        self._scope.spawn(self._try_to_open(), name="open-database")

    async def _try_to_open(self) -> None:
        try:
            await self._open()
        except (QuorateError, OSError) as error:
            self._broken(error)

    def serve(
        self, request: DatabaseRequest, tell: Tell, owner: object, *, may_write: bool
    ) -> None:
        """Carry out a client's request."""
        self._requests += 1
        if self.trouble:
            tell(Failed(request.id, Refusal(RefusalCode.UNAVAILABLE, self.trouble)))
        else:
            self.service.serve(request, tell, owner, may_write=may_write)

    @property
    def leader(self) -> int:
        """The node that leads the database, or 0 if this is unknown."""
        return 0 if self.trouble else self.group.raft.leader

    def figures(self) -> dict[str, float]:
        """Return the values of `FIGURES` for this copy, as far as it has them."""
        if self.trouble:
            return {"usable": 0, "requests_total": self._requests}
        raft = self.group.raft
        return {
            "usable": 1,
            "is_leader": float(raft.leader == self._node),
            "committed_index": raft.commit_index,
            "applied_index": self.service.applied,
            "size_bytes": self.disk_bytes,
            "requests_total": self._requests,
        }

    @property
    def disk_bytes(self) -> int:
        """What this node's copy takes on its disk, or -1 if it can't be used."""
        return -1 if self.trouble else self.service.disk_bytes

    def received(self, sender: int, message: Message) -> None:
        """Process a message of the group."""
        if not self.trouble:
            self.group.receive(sender, message)

    def knows(self, node: int) -> bool:
        """Return False if it is certain that a node does not belong to the group."""
        if self.trouble or not self.group.raft.leader:
            return True
        core = self.group.raft.core
        return (
            core.configuration_index > core.commit
            or core.configuration.member(node) is not None
            or not core.configuration.members
        )

    @property
    def settled_on(self) -> tuple[int, ...]:
        """The members of the group, if this node leads it and they don't change; else ()."""
        if self.trouble or not self.group.raft.ready:
            return ()
        core = self.group.raft.core
        settled = core.configuration_index <= core.commit and not core.configuration.joint
        return core.configuration.voters if settled and not core.configuration.learners else ()

    def move(self, place: Place) -> None:
        """Change the members of the group to those of `place`, step by step, if this node leads."""
        self.place = place
        self._change_members()

    def joins(self, node: int) -> None:
        """Note that a node waits to become a member, with an empty log."""
        if not self.trouble and self.group.raft.configuration.member(node) is None:
            self._joining.add(node)
            self._change_later()

    def disk_full(self) -> None:
        """Let another node lead, because this one's disk is full."""
        if not self.trouble:
            self.group.transfer(0)
            self.service.update()

    def disconnected(self, node: int) -> None:
        """Tell the group that the connection to a node ended."""
        if not self.trouble:
            self.group.disconnected(node)

    def left(self, owner: object) -> None:
        """Take back the open transactions of a client that is gone."""
        if not self.trouble:
            self.service.left(owner)

    def close(self) -> None:
        """Stop to take part, and close the file."""
        self._closed = True
        if self._changing is not None:
            self._changing.cancel()
        if not self.trouble:
            self.trouble = "the node stops"
            self._journal.on_pinned.pop(self._log_number, None)
            self.group.transfer(0)
            self.group.close()
            self.service.close()

    async def end_tasks(self) -> None:
        """Cancel the snapshots and copies that are being made. Call it after `close`."""
        await self._scope.close()

    async def delete(self) -> None:
        """Close the database, and delete its files and its part of the log."""
        logger.info("this node has no copy of the database of group %d any more", self.place.group)
        self.close()
        await self.end_tasks()
        await self._bulk.run(partial(shutil.rmtree, ignore_errors=True), self.directory)
        last = self._last_entry()
        if last is not None:
            self._journal.replace(self._log_number, *last)

    def _last_entry(self) -> tuple[int, int] | None:
        """Return index and term of the last entry in the node's log, or None if there is none."""
        if self._recovered is not None:  # it was never opened
            entries, snapshot = self._recovered.entries, self._recovered.snapshot
            return (entries[-1].index, entries[-1].term) if entries else snapshot
        if not hasattr(self, "group"):
            return None
        log = self.group.raft.core.log
        return log.last_index, log.last_term

    def _change_members(self) -> None:
        """Propose the next change of members. A new member votes once it has the whole log."""
        if self.trouble or not self.group.raft.ready:
            return
        core = self.group.raft.core
        now, wanted = core.configuration, self.place.nodes
        if set(wanted) == set(now.voters) and not now.learners:
            return
        change = next_change(
            now, wanted, self._joining, lambda node: core.progress[node].match >= core.commit
        )
        if change is None:
            self._change_later()
        elif isinstance(change, AddLearner) and not core.log.base_index:
            # Otherwise the new member would build its copy from the log alone.
            self._snapshots.drop_log_start()
            self._change_later()
        else:
            self._joining.discard(getattr(change, "id", 0))
            self.group.change(change, lambda _: self._change_later())

    def _change_later(self) -> None:
        if self._changing is None and not self._closed:
            loop = asyncio.get_running_loop()
            self._changing = loop.call_later(CHANGE_SECONDS, self._change_again)

    def _change_again(self) -> None:
        self._changing = None
        self._change_members()

    async def replace_file(self, meta: SnapshotMeta, parts: Iterable[bytes]) -> None:
        """Go on with the file of another node. Raises SnapshotDamaged and StorageError."""
        path = next_file(self._file, meta.index)
        base = Base(meta.index, meta.term, meta.configuration)
        sync = self._ports.local.sync
        await self._bulk.run(_write_file, path, base, parts, sync)
        replica = await self._bulk.run(Replica, path, sync, self._cluster)
        self.service.close()
        self._serve_from(replica)

    async def _open(self) -> None:
        replica = await self._bulk.run(self._open_file)
        base = replica.base
        raft, note = raft_from(
            self._recovered,
            (base.index, base.term),
            self._log_number,
            node=self._node,
            at=self._ports.clock.monotonic(),
            jitter=partial(self._ports.randomness.uniform, 0.0, 1.0),
            config=self._raft,
            configuration=_configuration(base),
            snapshot=_promise(base, replica.size_bytes) if base.index else None,
        )
        self._recovered = None
        if note is not None:
            self._journal.submit(note, _nothing)
        group = self.group = RaftGroup(
            self.place.group,
            raft,
            self._machine,
            journal=self._journal,
            mailbox=self._mailbox,
            clock=self._ports.clock,
            applied_index=base.index,
            log_number=self._log_number,
        )
        group.applied_term = base.term
        group.snapshots = self._snapshots = DatabaseSnapshots(
            self,
            SnapshotStore(self._ports.files, f"{self._directory}/{SNAPSHOTS}"),
            journal=self._journal,
            background=self._bulk,
            scope=self._scope,
            after_entries=self._snapshot_entries,
        )
        group.on_role = self._role_changed
        group.on_applied = self._applied
        group.on_fatal = self._broken
        self._serve_from(replica)
        self.trouble = ""
        group.start()
        self._ask_to_join()

    def _applied(self) -> None:
        self.service.update()
        core = self.group.raft.core
        removed = core.configuration.members and core.configuration.member(self._node) is None
        done = core.configuration_index <= core.commit
        if removed and done and self._node not in self.place.nodes:
            self._on_left()

    def _role_changed(self, _: RoleChange) -> None:
        self.service.update()
        self._change_later()

    def _ask_to_join(self) -> None:
        """Tell the members that this node is there, until they know it."""
        if self.trouble or self.group.raft.configuration.members:
            return
        if self._node in self.place.nodes:
            self._on_joining()
            asyncio.get_running_loop().call_later(CHANGE_SECONDS, self._ask_to_join)
        elif not self.group.raft.core.log.last_index:
            self._on_left()  # the catalogue gave this copy up before it got any data

    def _open_file(self) -> Replica:
        """Open the newest file, or create the first one. This blocks."""
        self._ports.files.make_directory(self._directory)
        remove(f"{self.directory}/{COPY}")
        path = newest_file(self.directory) or file_in(self.directory, 0)
        replica = Replica(path, self._ports.local.sync, self._cluster)
        if not replica.base.configuration and self._node in self._founders:
            # The catalogue forgets founders that leave, but the log begins with all of them.
            members = bootstrap(map(member_of, self._founders))
            replica.base = Base(configuration=encode_configuration(members))
            write_base(path, replica.base, self._ports.local.sync)
        return replica

    def _serve_from(self, replica: Replica) -> None:
        self._file = replica.path
        self.service = self._machine.service = DatabaseService(
            replica,
            GroupLog(self.group, self._journal, self._address_of, self._older),
            clock=self._ports.clock,
            thread=self._ports.background("quorate-sql"),
            new_thread=lambda: self._ports.background("quorate-sql-query"),
            on_broken=self._broken,
        )

    def _broken(self, error: BaseException) -> None:
        """Stop this copy. The other nodes go on without it."""
        logger.error("a copy of a database stops: %s", error, exc_info=error)
        self.close()
        self.trouble = f"this node's copy of the database can't be used: {error}"
        self.is_broken = True
        self._on_broken()


def _configuration(base: Base) -> Configuration:
    # A node that joins later learns the members from them.
    return decode_configuration(base.configuration) if base.configuration else bootstrap(())


def _promise(base: Base, size: int) -> SnapshotIdentity:
    return SnapshotIdentity(base.index, base.term, size, NOT_MADE, base.configuration)


def _write_file(path: str, base: Base, parts: Iterable[bytes], sync: Sync) -> None:
    write_base(path, base, sync)
    write_parts(path, parts, sync)


def _nothing() -> None:
    """Do nothing."""
