"""Serves the writes and reads of a shard, on the node that leads it."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

import msgspec

from quorate.codecs.kafka.batches import stamp_of
from quorate.errors import Unavailable
from quorate.hosting.groups.batcher import BUSY, QUEUED_BYTES_MAX
from quorate.hosting.host import Host
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.requests import Failed
from quorate.runtime.concurrency.tasks import result_of
from quorate.runtime.host import ReadAnswer
from quorate.streams.commands import Append, ClientCommand, Code, Load, Written, size_of
from quorate.streams.requests import (
    WAIT_SECONDS_MAX,
    WRITE_BYTES_MAX,
    Fetch,
    FetchDone,
    Fetched,
    Inspect,
    Inspected,
    PartitionInfo,
    ShardRequest,
    Write,
    WriteDone,
)
from quorate.streams.server.catalog import Catalog
from quorate.streams.server.replica import ShardReplica
from quorate.streams.server.space import Space
from quorate.streams.server.validation import UNKNOWN, checked
from quorate.streams.topics import PARTITIONS_MAX, Partition, TopicRecord

SLICE_NS: Final = 10_000_000
"""So long batches are checked in one turn. Those of compacted topics have to be unpacked."""
IN_SYNC_ENTRIES: Final = 100
"""A copy that lacks more of the committed entries is not reported as in sync."""
DAMAGED: Final = Refusal(
    RefusalCode.UNAVAILABLE, "messages are damaged here, and no other member has sent them yet"
)
NO_TOPIC: Final = Written(Code.UNKNOWN_PARTITION, message=UNKNOWN)
BEHIND: Final = Refusal(RefusalCode.OUTCOME_UNKNOWN, "this node's store is behind")


def partitions_of(request: ShardRequest) -> list[Partition]:
    """Return the partitions that a request names."""
    if isinstance(request, Write):
        return [command.partition for command in request.commands]
    if isinstance(request, Fetch):
        return [read.partition for read in request.reads]
    return [partition for partition, _ in request.partitions]


def topic_in(catalog: Catalog, shard: int, partition: Partition) -> TopicRecord | None:
    """Return a partition's topic, if the partition exists and is in this shard."""
    topic = catalog.topic_of(partition)
    if topic is None or not 0 <= partition.index < len(topic.shards):
        return None
    return topic if topic.shards[partition.index] == shard else None


def all_unknown(request: ShardRequest) -> Any:
    """Return the answer to a request none of whose partitions exists."""
    count, code = len(partitions_of(request)), Code.UNKNOWN_PARTITION
    if isinstance(request, Write):
        return WriteDone(request.id, [Written(code, message=UNKNOWN)] * count)
    if isinstance(request, Fetch):
        return FetchDone(request.id, [Fetched(code, message=UNKNOWN)] * count)
    return Inspected(request.id, [PartitionInfo(code, message=UNKNOWN)] * count)


def _with_stamp(outcome: Written, command: ClientCommand) -> Written:
    time_ms = stamp_of(command.batch) if isinstance(command, Append) else -1
    return outcome if time_ms < 0 else msgspec.structs.replace(outcome, time_ms=time_ms)


class ShardLeader:
    """Answers the requests for one copy, once the node's store has what they name."""

    def __init__(self, host: Host, catalog: Catalog, space: Space, replica: ShardReplica) -> None:
        self.appended_bytes = self.fetched_bytes = 0
        self._host = host
        self._catalog = catalog
        self._space = space
        self._replica = replica
        self._shard = replica.storage.shard
        self._checking = asyncio.Lock()
        self._unchecked: Counter[int] = Counter()
        """By topic, the bytes of the writes that wait for `_checking`."""

    def serve(self, request: ShardRequest, reply: Callable[[Any], None]) -> None:
        """Carry out a request, or say where the leader is."""
        if not self._replica.log.may_write:
            self._replica.log.read(lambda _: None)  # it may be resting, while its leader is gone
            reply(self._redirect(request))
        elif len(partitions_of(request)) > 2 * PARTITIONS_MAX:
            refusal = Refusal(RefusalCode.LIMIT_EXCEEDED, "the request names too many partitions")
            reply(Failed(request.id, refusal))
        elif isinstance(request, Write):
            self._write(request, reply)
        else:
            task = self._replica.scope.spawn(self._read(request, reply), "shard-read")
            task.add_done_callback(partial(self._redirect_if_failed, request, reply))

    async def _read(self, request: Fetch | Inspect, reply: Callable[[Any], None]) -> None:
        # Not from the task's callback: a turn later, the consumer would wait behind the producer.
        reading = self._fetch(request) if isinstance(request, Fetch) else self._inspect(request)
        reply(await reading or self._redirect(request))

    def _redirect_if_failed(
        self, request: ShardRequest, reply: Callable[[Any], None], task: asyncio.Task[None]
    ) -> None:
        if task.cancelled() or task.exception():
            reply(self._redirect(request))

    def _redirect(self, request: ShardRequest) -> Failed:
        return Failed(request.id, self._replica.log.not_leader, self._replica.log.leader_address)

    def _write(self, request: Write, reply: Callable[[Any], None]) -> None:
        size = sum(map(size_of, request.commands))
        topics = Counter({each.partition.topic_id: size + 1 for each in request.commands})
        waiting = max((self._unchecked[topic] for topic in topics), default=0)
        if (refusal := BUSY if waiting > QUEUED_BYTES_MAX else self._admit(size)) is not None:
            reply(Failed(request.id, refusal))
            return
        found: list[ClientCommand | Written] = []
        if not waiting and self._check_some(request, found):
            self._submit(request, found, reply)
        else:
            self._unchecked += topics
            task = self._replica.scope.spawn(self._check_rest(request, found), "shard-check")
            task.add_done_callback(partial(self._checked, request, found, reply, topics))

    def _check_some(self, request: Write, found: list[ClientCommand | Written]) -> bool:
        """Check the next commands for a slice of time. Return whether they were the last."""
        now = self._host.ports.clock.monotonic
        until, now_ms = now() + SLICE_NS, self._host.time.stamp_ms
        for command in request.commands[len(found) :]:
            topic = topic_in(self._catalog, request.shard, command.partition)
            found.append(NO_TOPIC if topic is None else checked(command, topic.settings, now_ms))
            if now() >= until:
                break
        return len(found) == len(request.commands)

    async def _check_rest(self, request: Write, found: list[ClientCommand | Written]) -> None:
        """Go on in slices. Later writes to its topics wait behind it, and others don't."""
        now = asyncio.get_running_loop().time
        async with self._checking:
            while len(found) < len(request.commands):
                begun = now()
                self._check_some(request, found)
                await asyncio.sleep(now() - begun)

    def _checked(
        self,
        request: Write,
        found: list[ClientCommand | Written],
        reply: Callable[[Any], None],
        topics: Counter[int],
        task: asyncio.Task[None],
    ) -> None:
        self._unchecked -= topics
        if task.cancelled() or task.exception():
            reply(self._redirect(request))
        else:
            self._submit(request, found, reply)

    def _submit(
        self, request: Write, found: list[ClientCommand | Written], reply: Callable[[Any], None]
    ) -> None:
        judged = [each if isinstance(each, Written) else self._judge(each) for each in found]
        commands = [each for each in judged if not isinstance(each, Written)]
        answer = partial(self._written, request, judged, reply)
        if commands:
            self._replica.submit(commands, answer)
        else:
            answer(())

    def _admit(self, size: int) -> Refusal | None:
        if size > WRITE_BYTES_MAX:
            message = f"the request is {size} bytes, but the limit is {WRITE_BYTES_MAX}"
            return Refusal(RefusalCode.LIMIT_EXCEEDED, message, WRITE_BYTES_MAX)
        if self._replica.log.is_full and not self._space.stand_in(self._replica.log.voters):
            return Refusal(RefusalCode.STORAGE, "the disk is full: delete a topic, or other data")
        if self._replica.batcher.is_full:
            return BUSY
        log = self._replica.log
        refusal = self._space.take(log.voters, size) if size else None
        if refusal is not None and (other := self._space.stand_in(log.voters)):
            log.hand_over(other)
        self.appended_bytes += 0 if refusal else size
        return refusal

    def _judge(self, command: ClientCommand) -> ClientCommand | Written:
        store = self._host.machine
        if isinstance(command, Append) and command.once and command.once not in store.history.live:
            return Written()
        if isinstance(command, Load) or (isinstance(command, Append) and command.once):
            command = msgspec.structs.replace(command, revision=store.revision)
        return command

    def _written(
        self,
        request: Write,
        judged: Sequence[ClientCommand | Written],
        reply: Callable[[Any], None],
        outcomes: Sequence[Written] | Refusal,
    ) -> None:
        if isinstance(outcomes, Refusal):
            reply(Failed(request.id, outcomes, self._replica.log.leader_address))
        elif any(each.code is Code.STALE for each in outcomes):
            reply(Failed(request.id, BEHIND, self._replica.log.leader_address))
        else:
            applied = iter(outcomes)
            merged = [
                e if isinstance(e, Written) else _with_stamp(next(applied), e) for e in judged
            ]
            reply(WriteDone(request.id, merged))

    async def _is_confirmed(self) -> bool:
        """Return whether a majority still follows: a resting leader may have been cut off."""
        return await result_of(self._replica.log.confirm) is ReadAnswer.READY

    async def _fetch(self, request: Fetch) -> FetchDone | Failed | None:
        loop, shard = asyncio.get_running_loop(), self._shard
        until = loop.time() + (min(request.wait, WAIT_SECONDS_MAX) if request.wait > 0 else 0.0)
        while not shard.has_enough(request) and loop.time() < until and self._all_exist(request):
            await shard.wait(request, until)
            if not self._replica.log.leads:
                return None
        results = await shard.fetch(request)
        is_beyond = any(e.code is Code.OUT_OF_RANGE for e in results)
        if is_beyond or not any(each.batches for each in results):
            if not await self._is_confirmed():
                return None
            results = await shard.fetch(request)
        if any(each.code is Code.STORAGE for each in results):
            again = await self._fetch_despite_damage(request, results)
            if again is None:
                return Failed(request.id, DAMAGED)
            results = again
        self.fetched_bytes += sum(len(each.batches) for each in results)
        unknown = Fetched(Code.UNKNOWN_PARTITION, message=UNKNOWN)
        return FetchDone(request.id, self._only_existing(request, results, unknown))

    async def _fetch_despite_damage(
        self, request: Fetch, before: Sequence[Fetched]
    ) -> list[Fetched] | None:
        """Fetch again, with the help of the other members. Return None if the client must retry.

        Only what no member has is reported as damaged, since a consumer may then skip it.
        """
        replica = self._replica
        is_known = not replica.lacks_room_to_repair and await replica.repair()
        if replica.lacks_room_to_repair:
            # Another leader would be no way out: its copy may be damaged as well.
            with suppress(Unavailable):
                results = await self._shard.fetch(request, replica.backfill.borrow)
                if replica.are_all_up or all(each.code is not Code.STORAGE for each in results):
                    return results
            return None
        results = await self._shard.fetch(request)
        for old, new in zip(before, results, strict=True):
            if new.code is Code.STORAGE and not (is_known and old.message == new.message):
                if is_known:  # a repair has not helped, so the disk itself fails
                    replica.log.step_aside()
                return None
        return results

    async def _inspect(self, request: Inspect) -> Inspected | Failed | None:
        arrived_ms = self._host.time.stamp_ms
        if not await self._is_confirmed():
            return None
        results = await self._shard.inspect(request.partitions)
        if request.age_ms > 0:
            period = arrived_ms - request.age_ms, self._host.time.stamp_ms
            found = self._shard.appended_between(*period)
            results = [
                msgspec.structs.replace(info, found=found.get(partition))
                for partition, info in zip(partitions_of(request), results, strict=True)
            ]
        if any(each.code is Code.STORAGE for each in results):
            replica = self._replica
            if not replica.lacks_room_to_repair:
                await replica.repair()
            source = replica.backfill.borrow if replica.lacks_room_to_repair else None
            try:
                results = await self._shard.inspect(request.partitions, source)
            except Unavailable:
                return Failed(request.id, DAMAGED)
        unknown = PartitionInfo(Code.UNKNOWN_PARTITION, message=UNKNOWN)
        if request.wants_producers:
            known = self._shard.machine.producers_of(partitions_of(request))
            results = [
                msgspec.structs.replace(info, producers=tuple(known[partition]))
                for partition, info in zip(partitions_of(request), results, strict=True)
            ]
        return Inspected(
            request.id, self._only_existing(request, results, unknown), self._in_sync()
        )

    def _in_sync(self) -> tuple[int, ...]:
        host, log = self._host, self._replica.log
        near = set(log.followers_within(IN_SYNC_ENTRIES)).intersection(log.voters)
        return host.node_id, *filter(host.peers.is_alive, sorted(near - {host.node_id}))

    def _all_exist(self, request: Fetch) -> bool:
        return all(topic_in(self._catalog, request.shard, e.partition) for e in request.reads)

    def _only_existing[Result](
        self, request: ShardRequest, results: Iterable[Result], unknown: Result
    ) -> list[Result]:
        dropped = self._shard.machine.dropped
        return [
            result
            if topic_in(self._catalog, request.shard, each) and each.topic_id not in dropped
            else unknown
            for each, result in zip(partitions_of(request), results, strict=True)
        ]
