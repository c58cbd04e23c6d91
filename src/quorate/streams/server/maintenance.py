"""The background work of one copy of a shard: retention, deletion, compaction, repair, scrubs."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from quorate.errors import DiskFull, FileDamaged, SnapshotDamaged, StorageFailed
from quorate.hosting.host import Host
from quorate.hosting.scrub import paced
from quorate.kv.commands import Refusal
from quorate.runtime.concurrency.tasks import result_of
from quorate.store.backup_keys import RUNNING
from quorate.store.types import prefix_end
from quorate.streams.commands import Command, Drop, Forget, Trim, Written
from quorate.streams.requests import SERVICE, UPGRADE_VERSION
from quorate.streams.server.catalog import Catalog
from quorate.streams.server.compaction import Compaction, is_due
from quorate.streams.server.compaction_lags import CompactionLags
from quorate.streams.server.future_marks import FutureMarks
from quorate.streams.server.messages import Trimmed
from quorate.streams.server.replica import ShardReplica
from quorate.streams.server.space import Space
from quorate.streams.server.state_file import STATE
from quorate.streams.topics import UNLIMITED, Partition, TopicRecord

TICK_SECONDS: Final = 1.0
FLUSH_SECONDS: Final = 10.0
"""How often the tails of compacted topics go to the disk, where compaction sees them."""
RETRY_SECONDS: Final = 5.0
TRIMMED_SECONDS: Final = 5.0
"""How often a member with a full disk is told what it can delete."""
SCRUB_BYTES: Final = 1024 * 1024
FORGET_MAX: Final = 10_000
FAILURES_MAX: Final = 3

logger = logging.getLogger("quorate.streams")


class Maintenance:
    """It runs in the replica's scope, where a disk that keeps failing gives the copy up."""

    def __init__(self, host: Host, catalog: Catalog, space: Space, replica: ShardReplica) -> None:
        self._host = host
        self._catalog = catalog
        self._space = space
        self._number = int(replica.name)
        self._is_state_damaged = False
        self._lags: dict[Partition, CompactionLags] = {}
        self._future = FutureMarks(host.time, host.ports.clock)
        self._replica = replica
        self._storage = replica.storage
        self._shard = replica.storage.shard
        for seconds, work in (
            (TICK_SECONDS, self._delete_files),
            (TICK_SECONDS, self._lead),
            (TICK_SECONDS, self._repair),
            (TICK_SECONDS, self._compact),
            (FLUSH_SECONDS, self._flush),
            (TRIMMED_SECONDS, self._tell_full_members),
        ):
            replica.scope.spawn(self._repeat(seconds, work), "shard-maintenance")

    async def _repeat(self, seconds: float, work: Callable[[], Awaitable[None]]) -> None:
        while True:
            await asyncio.sleep(seconds)
            try:
                await work()
            except (DiskFull, SnapshotDamaged) as error:
                logger.warning(
                    "maintenance of topic shard %d failed, and will be retried: %s",
                    self._number,
                    error,
                )
                await asyncio.sleep(RETRY_SECONDS)

    async def _delete_files(self) -> None:
        if self._storage.failures >= FAILURES_MAX:
            raise StorageFailed(f"{FAILURES_MAX} writes of its segments have failed in a row")
        # The store names the deleted topics, so this does not wait for a log on a full disk.
        deleted = self._replica.backfill.deleted = set(self._catalog.deleted(self._number))
        for topic_id in sorted(deleted.intersection(each.topic_id for each in self._shard.logs)):
            self._shard.drop(topic_id)
        await self._storage.sweep()

    async def _lead(self) -> None:
        # Only the store's current state may delete: a starting node replays old settings.
        if not (self._replica.log.may_write and self._due() and await self._catalog.is_current()):
            return
        commands = self._due()
        propose = partial(self._replica.submit, commands, is_own=True)
        outcomes: Sequence[Written] | Refusal = await result_of(propose) if commands else ()
        if not isinstance(outcomes, Refusal):
            for command in commands:
                if isinstance(command, Drop):
                    self._catalog.report_dropped(self._number, command.topic_id)

    def _due(self) -> list[Command]:
        machine, store = self._shard.machine, self._host.machine
        now_ms = self._host.time.passed_ms
        commands: list[Command] = [Drop(each) for each in self._catalog.deleted(self._number)]
        self._future.update(machine.partitions)
        for partition, state in machine.partitions.items():
            if state.marks and (topic := self._catalog.topic_of(partition)) is not None:
                settings, log = topic.settings, self._shard.logs.get(partition)
                is_compacted = settings.compact or (
                    log is not None and log.stored.cleaned > state.start
                )
                keep_bytes = UNLIMITED if is_compacted else settings.keep_bytes
                offset = state.expired(now_ms, settings.keep_ms, keep_bytes)
                offset = max(offset, self._future.expired(partition, state, settings.keep_ms))
                if keep_bytes != settings.keep_bytes and log is not None:
                    # The machine does not know what compaction has left.
                    offset = max(offset, min(log.beyond(settings.keep_bytes), state.stable))
                if offset > state.start:
                    commands.append(Trim(partition, offset))
        gone = [
            key
            for key, (_, _, revision) in machine.onces.items()
            if revision <= store.revision and key not in store.history.live
        ]
        return [*commands, Forget(tuple(gone[:FORGET_MAX]), store.revision)] if gone else commands

    async def _repair(self) -> None:
        if self._is_state_damaged:
            async with self._storage.lock:
                await self._storage.save()
            self._is_state_damaged = False
            self._host.damage.healed(SERVICE, self._replica.name, STATE)
        # Until the store is current, the missing files of a deleted topic look like damage.
        if self._host.replay.is_over():
            await self._replica.repair()
            if self._replica.lacks_room_to_repair:  # each try takes the last space for a moment
                await asyncio.sleep(RETRY_SECONDS)

    async def _tell_full_members(self) -> None:
        host, log = self._host, self._replica.log
        for node in filter(self._space.is_full, log.members if log.may_write else ()):
            if node != host.node_id and (host.peers.version(node, SERVICE) or 0) >= UPGRADE_VERSION:
                states = self._shard.machine.partitions.items()
                starts = [(partition, each.start) for partition, each in states if each.start]
                host.post(node, Trimmed(log.group, starts))

    async def _flush(self) -> None:
        logs = self._shard.logs.items()
        topics = (self._catalog.topic_of(partition) for partition, log in logs if log.tail)
        if any(topic is not None and topic.settings.compact for topic in topics):
            await self._storage.flush()

    async def _compact(self) -> None:
        try:
            await self._compact_all()
        except DiskFull:
            await self._storage.settle()  # it deletes what was replaced so far
            raise
        await self._storage.settle()

    async def _compact_all(self) -> None:
        self._lags = {each: own for each, own in self._lags.items() if each in self._shard.logs}
        for partition, log in list(self._shard.logs.items()):
            topic = self._catalog.topic_of(partition)
            if topic is None or not topic.settings.compact:
                continue
            if self._shard.logs.get(partition) is log:
                with suppress(FileDamaged):
                    await self._compact_one(partition, topic)

    async def _compact_one(self, partition: Partition, topic: TopicRecord) -> None:
        host, settings, log = self._host, topic.settings, self._shard.logs[partition]
        now_ms = host.time.passed_ms
        state, is_overdue = self._shard.state(partition), False
        bound = state.stable
        if settings.compact_after_ms or settings.compact_within_ms != UNLIMITED:
            lags = self._lags.setdefault(partition, CompactionLags())
            ripe, is_overdue = lags.check(
                state, log.stored.cleaned, settings, now_ms, host.time.stamp_ms
            )
            bound = min(bound, ripe)
        if not is_due(log, bound, now_ms, settings.tombstone_ms, is_overdue=is_overdue):
            return
        is_current = await self._catalog.is_current()
        # A backup has fixed its ends: a later message must not replace one before them.
        is_saved = self._host.machine.history.count(RUNNING, prefix_end(RUNNING))
        if is_current and not is_saved and self._catalog.topic_of(partition) == topic:
            async with self._replica.backfill.turn:
                if self._shard.logs.get(partition) is log:
                    tombstone_ms = settings.tombstone_ms
                    await Compaction(self._storage, partition, tombstone_ms, host).run(bound)

    async def scrub(self) -> None:
        """Read all files, slowly, so that damage is repaired while other copies are intact."""
        if text := await paced(self._storage.check_state()):
            self._is_state_damaged = True
            self._host.damage.found(SERVICE, self._replica.name, STATE, text)
        for partition, log in list(self._shard.logs.items()):
            for segment in log.stored.segments:
                offset = segment.base
                with suppress(FileDamaged):
                    while offset < segment.end:
                        reading = self._shard.read(partition, offset, segment.end, SCRUB_BYTES)
                        _, offset = await paced(reading)
        self._replica.report_damage()
