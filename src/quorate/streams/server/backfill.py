"""Fetches ranges of partitions from other members: for a new copy, or a damaged segment.

What has arrived is saved as it comes, so the work survives restarts and changes of the leader.

A tombstone must not be lost while an older message of its key stays. So segments of two nodes are
mixed only if both have removed tombstones up to the same offset. Otherwise that part is fetched
anew.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from quorate.codecs.kafka.batches import split
from quorate.errors import DiskFull, FileDamaged, SnapshotDamaged, Unavailable
from quorate.hosting.host import Host
from quorate.streams.server.machine import ShardMachine
from quorate.streams.server.messages import AskRange, RangeSent
from quorate.streams.server.partition_log import PartitionLog, window
from quorate.streams.server.segments import RangeDamaged, Segment
from quorate.streams.server.storage import Extension, ShardStorage
from quorate.streams.topics import Partition

RANGE_BYTES: Final = 2 * 1024 * 1024
WRITE_BYTES: Final = 8 * 1024 * 1024
"""So much is collected for one sync."""
PARTITIONS_AT_ONCE: Final = 8
"""They share `WRITE_BYTES`. One after the other, each would cost a round trip."""
ANSWER_SECONDS: Final = 2.0
"""How long a member may send nothing."""
RETRY_SECONDS: Final = 0.2


class Backfill:
    """Both sides of it, for one copy. `donors()` are the other members that are up."""

    def __init__(
        self,
        storage: ShardStorage,
        donors: Callable[[], Sequence[int]],
        group: Callable[[], int],
        host: Host,
    ) -> None:
        self.deleted: set[int] = set()
        """The ids of topics whose batches are gone here, although the machine still has them."""
        self.lost: set[int] = set()
        """The damaged segments that no member which has answered can replace."""
        self.may_take: Callable[[int], bool] = lambda _: True
        """Returns whether the disk has room for so many more bytes of a later state."""
        self._unindexable: set[int] = set()
        self._storage = storage
        self._shard = storage.shard
        self._donors = donors
        self._group = group
        self._post, self._peers = host.post, host.peers
        self._fetching = 0
        """How many partitions are being caught up."""
        self._donor = 0
        # Answers to an earlier process must not be taken for those to this one.
        self._number = host.ports.randomness.bits(48)
        self._answers: dict[int, asyncio.Future[RangeSent]] = {}
        self.turn = asyncio.Lock()
        """Compaction takes it too, since it changes which tombstones are gone."""

    async def answer(self, request: AskRange) -> RangeSent:
        """Return what this copy has of a range."""
        partition, shard = request.partition, self._shard
        if partition.topic_id in self.deleted or partition.topic_id in shard.machine.dropped:
            return RangeSent(request.group, request.number, request.end)
        log = shard.logs.get(partition) or PartitionLog()
        limit = min(request.end, max(log.end, shard.state(partition).start))
        if request.offset >= limit:
            return RangeSent(request.group, request.number)
        most = min(request.max_bytes, WRITE_BYTES) or RANGE_BYTES
        try:
            data, reached = await shard.read(partition, request.offset, limit, most)
        except RangeDamaged as error:
            until = min(error.end, request.end)
            return RangeSent(request.group, request.number, damaged_until=until)
        return RangeSent(request.group, request.number, reached, data, log.stored.purged)

    def received(self, sent: RangeSent) -> None:
        """Take another member's answer."""
        waiting = self._answers.pop(sent.number, None)
        if waiting is not None and not waiting.done():
            waiting.set_result(sent)

    async def borrow(
        self, partition: Partition, offset: int, limit: int, max_bytes: int
    ) -> tuple[bytes, int]:
        """Read as `Shard.read` does, but from another member where this copy is damaged.

        Nothing is written. Raises RangeDamaged if the members that are up have lost the batches
        too, and Unavailable if none has sent them for another reason.
        """
        try:
            return await self._shard.read(partition, offset, limit, max_bytes)
        except RangeDamaged as error:
            sent = await self._fetch(partition, offset, limit, RANGE_BYTES)
            if sent.reached > offset:
                data, reached = window(sent.batches, offset, limit, max_bytes)
                return data, sent.reached if reached is None else reached
            if not sent.damaged_until:
                raise Unavailable(f"no member has sent {partition}") from error
            end = min(error.end or limit, sent.damaged_until)
            raise RangeDamaged(str(error), end) from error

    async def catch_up(self, machine: ShardMachine) -> None:
        """Fetch all batches of a later state. After DiskFull or SnapshotDamaged, call it again."""
        async with self.turn:
            await self._storage.flush()
            left = deque(machine.partitions)
            fetchers = [self._catch_up(machine, left) for _ in range(PARTITIONS_AT_ONCE)]
            for error in await asyncio.gather(*fetchers, return_exceptions=True):
                if error is not None:
                    raise error
            await self._repair()

    async def _catch_up(self, machine: ShardMachine, left: deque[Partition]) -> None:
        self._fetching += 1
        try:
            while left:
                partition = left.popleft()
                state = machine.partitions[partition]
                log = self._shard.logs.setdefault(partition, PartitionLog())
                while (offset := max(log.end, state.start)) < state.end:
                    if self._shard.logs.get(partition) is not log:
                        break  # the topic was deleted
                    await self._extend(partition, log, offset, state.end)
        finally:
            left.clear()  # after a failure, the others only finish their partitions
            self._fetching -= 1

    async def _extend(self, partition: Partition, log: PartitionLog, offset: int, end: int) -> None:
        storage = self._storage
        if not self.may_take(0):
            raise DiskFull("the disk is too full for the messages that this node lacks")
        batches, reached, lost_until = await self._collect(partition, log, offset, end)
        size = sum(map(len, batches))
        self.may_take(size)  # they have come, so they are written
        if reached == offset and not lost_until:
            raise SnapshotDamaged(f"no member has sent {partition}")
        async with storage.lock:
            if log.tail or log.end > offset or self._shard.logs.get(partition) is not log:
                raise SnapshotDamaged("the copy has changed meanwhile")
            if log.end < offset:  # all that it has is trimmed
                log.replace(0, offset, ())
            if reached > offset:
                segment = storage.next_segment(partition, offset)
                storage.put(log, *await storage.write([Extension(segment, batches, reached)]))
            else:  # a member that comes back may still have it, and the rest needs its copies
                lost = storage.new_segment(offset)
                storage.put(log, Segment(lost.number, offset, lost_until, is_damaged=True))
            await storage.changed(log.stored.segments[-1:], size)

    async def repair(self, *, is_alone: bool) -> None:
        """Replace the damaged segments that another member has, or that only lack an index.

        Raises DiskFull.
        """
        async with self.turn:
            with suppress(SnapshotDamaged):
                await (self._read_again() if is_alone else self._repair())
                await self._rebuild_indexes()

    async def _read_again(self) -> None:
        """Try each damaged segment once more: the error of a disk may pass."""
        for partition, segment in self._storage.damaged():
            if segment.number not in self.lost:
                self.lost.add(segment.number)
                offset = segment.base
                with suppress(FileDamaged):
                    while offset < segment.end:
                        reading = self._shard.read(partition, offset, segment.end, RANGE_BYTES)
                        _, offset = await reading
                    self.lost.remove(segment.number)
                    if log := self._shard.logs.get(partition):
                        log.mark(segment.base, segment.end, is_damaged=False)

    async def _repair(self) -> None:
        tried: set[int] = set()
        while found := [each for each in self._storage.damaged() if each[1].number not in tried]:
            for partition, segment in found:
                tried.add(segment.number)
                if (log := self._shard.logs.get(partition)) is not None:
                    await self._replace(partition, log, segment)
        await self._storage.settle()

    async def _replace(self, partition: Partition, log: PartitionLog, old: Segment) -> None:
        storage, purged = self._storage, None
        new = storage.new_segment(old.base)
        try:
            while new.end < old.end:
                batches, reached, lost_until = await self._collect(partition, log, new.end, old.end)
                if lost_until and reached == new.end:  # its own damage may be elsewhere
                    try:
                        own, reached = await self._shard.read(
                            partition, reached, lost_until, RANGE_BYTES
                        )
                        batches = split(own)
                    except FileDamaged:
                        self.lost.add(old.number)
                if reached <= new.end or purged not in (None, log.stored.purged):
                    return
                purged = log.stored.purged
                (new,) = await storage.write([Extension(new, batches, reached)])
            await self._exchange(partition, log, old, new)
        finally:
            await self._discard_unused(log, new)

    async def _rebuild_indexes(self) -> None:
        """Try that once for each segment that no member has."""
        for partition, segment in self._storage.damaged():
            number, log = segment.number, self._shard.logs.get(partition)
            if number in self.lost and number not in self._unindexable and log is not None:
                self.lost.remove(number)  # until this ends, nobody may be told to skip it
                with suppress(FileDamaged):
                    if not segment.is_stale and await self._rebuild(partition, log, segment):
                        continue
                self._unindexable.add(number)
                self.lost.add(number)

    async def _rebuild(self, partition: Partition, log: PartitionLog, old: Segment) -> bool:
        """Copy a segment whose batches prove to be intact, which gives it a new index."""
        storage, files = self._storage, self._storage.segments
        if not await storage.read_files(files.has_only_lost_its_index, old):
            return False
        new = storage.new_segment(old.base)
        try:
            while new.size < old.size:
                batches, reached = await storage.read_files(
                    files.read_without_index, old, new.size, new.end, WRITE_BYTES
                )
                (new,) = await storage.write([Extension(new, batches, reached)])
            if (new.end, new.max_time) != (old.end, old.max_time):
                return False
            await self._exchange(partition, log, old, new)
        finally:
            await self._discard_unused(log, new)
        await storage.settle()
        return True

    async def _exchange(
        self, partition: Partition, log: PartitionLog, old: Segment, new: Segment
    ) -> None:
        async with self._storage.lock:
            now = log.segment_of(old.base) if self._shard.logs.get(partition) is log else None
            if now is not None and (now.number, now.end) == (old.number, old.end):
                self._storage.put(log, new)
                log.stored.cleaned = min(log.stored.cleaned, old.base)
                await self._storage.changed([new, old], new.size)

    async def _discard_unused(self, log: PartitionLog, new: Segment) -> None:
        if new.blocks and all(each.number != new.number for each in log.stored.segments):
            await self._storage.discard([new])

    async def _collect(
        self, partition: Partition, log: PartitionLog, offset: int, end: int
    ) -> tuple[list[bytes], int, int]:
        """Return batches from `offset` on, how far they reach, and how far all are damaged then."""
        batches: list[bytes] = []
        size, most = 0, WRITE_BYTES // max(self._fetching, 1)
        while offset < end and size < most // 2:
            sent = await self._fetch(partition, offset, end, most - size)
            if sent.reached <= offset:
                return batches, offset, sent.damaged_until
            if sent.purged != log.stored.purged:
                if size:
                    break
                log.mark(0, max(sent.purged, log.stored.purged), is_stale=True)
                log.stored.purged = sent.purged
            batches += split(sent.batches)
            offset, size = sent.reached, size + len(sent.batches) + 1
        return batches, offset, 0

    async def _fetch(self, partition: Partition, offset: int, end: int, most: int) -> RangeSent:
        """Ask each member once, the last one that had something first."""
        damaged_until = []
        for node in sorted(self._donors(), key=lambda node: node != self._donor):
            self._number += 1
            number = self._number
            answered: asyncio.Future[RangeSent] = asyncio.get_running_loop().create_future()
            self._answers[number] = answered
            self._post(node, AskRange(self._group(), number, partition, offset, end, most))
            try:
                sent = await self._peers.bulk_answer(node, answered, ANSWER_SECONDS)
            finally:
                self._answers.pop(number, None)
            if sent is None:
                damaged_until.append(0)
                continue
            if sent.reached > offset:
                self._donor = node
                return sent
            damaged_until += [sent.damaged_until] if sent.damaged_until else []
        await asyncio.sleep(RETRY_SECONDS)
        return RangeSent(0, 0, damaged_until=min(damaged_until, default=0))
