"""`ShardReplica`: one node's copy of a shard, as `Groups` hosts it. The leader proposes here."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import Final, TypeAlias

from quorate.errors import DiskFull, SnapshotDamaged, StorageError
from quorate.hosting.groups.batcher import Batcher
from quorate.hosting.groups.replica import Base, GroupLog
from quorate.hosting.host import Host
from quorate.kv.commands import Refusal
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.disk.io_watch import HANGS, IoWatch
from quorate.streams.commands import (
    Command,
    Entry,
    Upgrade,
    Written,
    decode_entry,
    encode_entry,
    size_of,
)
from quorate.streams.requests import SERVICE, UPGRADE_VERSION
from quorate.streams.server.backfill import Backfill
from quorate.streams.server.machine import ShardMachine
from quorate.streams.server.segments import Segment
from quorate.streams.server.state_file import STATE
from quorate.streams.server.storage import ShardStorage
from quorate.streams.topics import Partition

TAIL_BYTES_MAX: Final = 64 * 1024 * 1024
"""Producers wait while so much is not in segments yet."""
FLUSH_RETRY_SECONDS: Final = 1.0
COMMAND_BYTES: Final = 100

Answer: TypeAlias = Callable[[Sequence[Written] | Refusal], None]


class ShardReplica:
    """A copy in `directory`. It has no threads and no files before `open`."""

    wants_replacement = is_damaged = differs = False
    """Damaged segments are replaced one by one: another copy may be damaged elsewhere."""
    needs_lead = lacks_space = False

    def __init__(
        self, host: Host, directory: str, name: str, *, on_start: Callable[[ShardReplica], None]
    ) -> None:
        self.name = name
        """That of its shard."""
        self._on_start = on_start
        self.storage: ShardStorage
        self.backfill: Backfill
        self.log: GroupLog
        self.scope = TaskScope(self._failed)
        """Its reads and its maintenance. They end with it."""
        self.batcher: Batcher[Sequence[Command], Written]
        self._io_watch: IoWatch | None = None
        self.is_closed = False
        self.lacks_room_to_repair = False
        """Whether the last repair has ended at a full disk."""
        self._host = host
        self.directory = directory
        self._on_broken: Callable[[BaseException], None] = host.fail
        self._applied = 0
        self._logged = 0
        """The last entry that the log had at the start."""
        self._reported: dict[int, str] = {}
        """The damaged segments that the node's damage log has."""
        self._is_installing = False
        self._outcomes: Sequence[Written] = ()
        self._leads = self._is_flushing = False

    @property
    def base(self) -> Base:
        """Where the log goes on."""
        return self.storage.base

    @property
    def size_bytes(self) -> int:
        """The size of its batches."""
        return self.storage.size_bytes

    @property
    def fault(self) -> str:
        """Its first damaged segment, that it lacks batches of a snapshot, a hang, or ""."""
        if self._io_watch is not None and self._io_watch.hangs:
            return HANGS
        for each in self.storage.damaged():
            return _damage_in(*each)
        return "its copy is catching up" if self._is_installing else ""

    @property
    def are_all_up(self) -> bool:
        """Whether each member can be asked for what this copy has lost."""
        return all(map(self._host.peers.is_alive, self.log.members))

    @property
    def last_write_ms(self) -> int:
        """The time of the last entry in its log."""
        entry = self.log.last_proposal()
        return decode_entry(entry).time_ms if entry else 0

    def report_damage(self) -> None:
        """Tell the node which segments are damaged now."""
        # A file that is missing at the start may be trimmed by an entry that is not applied yet.
        if self.log.applied_index < self._logged and self.log.entries_after(self._applied):
            return
        damage, found = self._host.damage, self.storage.damaged()
        now = {e.number: _damage_in(partition, e) for partition, e in found if e.is_damaged}
        for number, text in now.items():
            damage.found(SERVICE, self.name, number, text)
        for number in sorted(self._reported.keys() - now.keys()):
            damage.healed(SERVICE, self.name, number)
        self._reported = now

    async def open(self, founders: bytes) -> None:
        """Read the state file, or create it."""
        host = self._host
        self.storage = ShardStorage(host.ports, self.directory, host.settings.segment_bytes)
        try:
            await self.storage.open(founders)
        except BaseException as error:
            self.storage.close()
            if isinstance(error, StorageError) and not isinstance(error, DiskFull):
                host.damage.found(SERVICE, self.name, STATE, str(error))
            raise
        self._applied = self.base.index
        self.backfill = Backfill(self.storage, self._donors, lambda: self.log.group, host)

    def start(self, log: GroupLog, on_broken: Callable[[BaseException], None]) -> None:
        """Begin to serve."""
        self.log, self._on_broken = log, on_broken
        self.batcher = Batcher(log, self)
        self._logged = max((index for index, _ in log.entries_after(self._applied)), default=0)
        self._io_watch = IoWatch(self.storage.pending_io, log.hand_over)
        self._on_start(self)

    def apply(self, index: int, entry: bytes) -> None:
        """Apply a committed entry."""
        if index > self._applied:
            self._applied, self._is_installing = index, False
            self._outcomes = self.storage.shard.apply(decode_entry(entry))

    def update(self) -> None:
        """Go on with waiting proposals, and end waiting fetches if the lead is lost."""
        if self._leads and not self.log.leads:
            self.storage.shard.wake_all()
        self._leads = self.log.leads
        self.batcher.update()

    async def checkpoint(self, base: Base) -> int:
        """Move the tails into segments, and save the machine."""
        image = self.storage.shard.machine.capture()
        await self.storage.checkpoint(base, image)
        self.batcher.update()
        return len(image)

    async def export[Result](self, write: Callable[[Iterable[bytes]], Result]) -> Result:
        """Export the machine alone. The other node fetches the batches."""
        return await self._host.bulk.run(write, [self.storage.shard.machine.capture()])

    async def install(self, base: Base, parts: Iterable[bytes]) -> None:
        """Fetch all batches of a state, and only then take it: until then the copy has no say."""
        image, shard = await self._host.bulk.run(b"".join, parts), self.storage.shard
        machine = await self._host.bulk.run(ShardMachine, image, lambda *_: None)
        self._is_installing = True
        self.report_damage()
        await self.backfill.catch_up(machine)
        if self._applied >= base.index:
            raise SnapshotDamaged("the log has overtaken the snapshot")
        await self.storage.checkpoint(base, image)
        if self._applied < base.index:
            self._applied = base.index
            shard.restore(image)
        self._is_installing = False
        for partition in [each for each in shard.logs if each not in shard.machine.partitions]:
            shard.drop(partition.topic_id)

    def close(self) -> None:
        """Fail what waits, and close the files."""
        self.is_closed = True
        if self._io_watch is not None:
            self._io_watch.close()
        self.batcher.close()
        self.scope.cancel()
        self.storage.close()

    def submit(self, commands: Sequence[Command], answer: Answer, *, is_own: bool = False) -> None:
        """Add commands to the next entry. See `Batcher.submit`."""
        size = sum(size_of(each) + COMMAND_BYTES for each in commands)
        self.batcher.submit(commands, answer, size=size, outcomes=len(commands), is_own=is_own)

    def may_propose(self, write: Sequence[Command]) -> bool:
        """Return False for batches while the tails are too large, and begin to flush these."""
        if self.storage.shard.tail_bytes <= TAIL_BYTES_MAX or not any(map(size_of, write)):
            return True
        if not self._is_flushing:
            self._is_flushing = True
            self.scope.spawn(self._make_room(), "shard-flush")
        return False

    def pack(self, writes: Sequence[Sequence[Command]]) -> bytes:
        """Return the entry for the commands of some requests."""
        commands = [command for each in writes for command in each]
        if not self.storage.shard.machine.is_upgraded and self.log.may_upgrade(
            SERVICE, UPGRADE_VERSION
        ):
            commands.append(Upgrade())
        return encode_entry(Entry(self._host.time.stamp_ms, commands))

    def outcomes(self) -> Sequence[Written]:
        """Return those of the entry that was applied last."""
        return self._outcomes

    async def _make_room(self) -> None:
        """Flush the tails. Checkpoints follow new entries, so none may come while these wait."""
        try:
            await self.storage.flush()
        except DiskFull, SnapshotDamaged:
            await asyncio.sleep(FLUSH_RETRY_SECONDS)
        self._is_flushing = False
        self.batcher.update()

    async def repair(self) -> bool:
        """Replace damaged segments. Return False if some are left that a member may still have."""
        self.report_damage()
        if not self._reported and not self.storage.damaged():
            self.lacks_room_to_repair = False
            return True
        try:
            await self.backfill.repair(is_alone=len(self.log.members) == 1)
        except DiskFull:
            self.lacks_room_to_repair = True
        else:
            self.lacks_room_to_repair = False
        self.report_damage()
        damaged = {segment.number for _, segment in self.storage.damaged()}
        return not damaged or (self.are_all_up and damaged <= self.backfill.lost)

    def _donors(self) -> list[int]:
        host = self._host
        # A new copy does not know the members before it has its first snapshot.
        others = set(self.log.members or host.store.configuration.identifiers)
        alive = filter(host.peers.is_alive, sorted({*others, self.log.leader} - {host.node_id, 0}))
        # The leader is asked last: it has the most to do.
        return sorted(alive, key=lambda node: node == self.log.leader)

    def _failed(self, _: str, error: BaseException) -> None:
        if not self.is_closed:
            self._on_broken(error)


def _damage_in(partition: Partition, segment: Segment) -> str:
    return f"its copy of {partition} is damaged at the offsets {segment.base} to {segment.end}"
