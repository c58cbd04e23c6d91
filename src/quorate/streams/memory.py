"""The streams of `memory:`: one shard without Raft and without files. It never compacts."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

import msgspec

from quorate.errors import CLIENT_CLOSED, LimitExceeded, Unavailable
from quorate.runtime.concurrency.loop_local import LoopLocal
from quorate.runtime.ports import Ports
from quorate.store.port import Store
from quorate.streams import topics
from quorate.streams.client.broker import Broker
from quorate.streams.client.cluster_broker import producer_id
from quorate.streams.client.listing import delete_offsets
from quorate.streams.commands import (
    Append,
    ClientCommand,
    Code,
    Command,
    Drop,
    Entry,
    Forget,
    Trim,
    Written,
    size_of,
)
from quorate.streams.requests import (
    FETCH_BYTES_MAX,
    WAIT_SECONDS_MAX,
    WRITE_BYTES_MAX,
    Fetch,
    Fetched,
    PartitionInfo,
    Read,
    TopicsDescribed,
)
from quorate.streams.server.shard import Shard
from quorate.streams.server.validation import UNKNOWN, checked
from quorate.streams.topics import Partition, SettingsChange, TopicRecord, TopicSettings

SHARD: Final = 1


class _Space:
    """The topics that clients of one name share."""

    def __init__(self) -> None:
        self.topics: dict[str, TopicRecord] = {}
        self.shard = Shard()


_named: LoopLocal[_Space] = LoopLocal()


class MemoryBroker(Broker):
    """A `Broker` in this process. Those of one `name` and event loop share their topics."""

    def __init__(self, store: Store, name: str, ports: Ports, *, timeout: float) -> None:
        self.timeout = timeout
        space = _Space()
        if name:
            space = _named.of_running_loop().setdefault(name, space)
        self._topics, self._shard = space.topics, space.shard
        self._store = store
        self._ports = ports
        self._closed = False

    async def describe(self, names: Sequence[str] | None = None) -> TopicsDescribed:
        """Return those of the topics that exist."""
        await self._turn()
        found = map(self._topics.get, sorted(self._topics) if names is None else names)
        return TopicsDescribed(0, tuple(filter(None, found)))

    async def create(
        self, name: str, partitions: int, settings: TopicSettings
    ) -> tuple[TopicRecord, bool]:
        """Return a topic, and whether it is new."""
        topics.check_name(name)
        await self._turn()
        if name in self._topics:
            return self._topics[name], False
        empty = TopicRecord(name, self._ports.randomness.bits(53), ())
        return self._save(empty, partitions, settings), True

    async def alter(
        self, name: str, *, partitions: int = 0, settings: SettingsChange | None = None
    ) -> TopicRecord:
        """Add partitions, or change the settings."""
        await self._turn()
        topic = self._topics.get(name)
        if topic is None:
            raise topics.no_topic(name)
        wanted = settings.applied_to(topic.settings) if settings else topic.settings
        return self._save(topic, partitions or len(topic.shards), wanted)

    def _save(self, topic: TopicRecord, partitions: int, settings: TopicSettings) -> TopicRecord:
        topics.check_settings(settings)
        total = sum(len(each.shards) for each in self._topics.values())
        topics.check_partitions(partitions, len(topic.shards), total)
        new = msgspec.structs.replace(topic, shards=(SHARD,) * partitions, settings=settings)
        self._topics[topic.name] = new
        return new

    async def delete(self, name: str) -> bool:
        """Delete a topic with the offsets of its groups."""
        await self._turn()
        topic = self._topics.pop(name, None)
        if topic is None:
            return False
        self._apply(Drop(topic.id))
        await delete_offsets(self._store, name, in_kafka=False)
        return True

    async def write(
        self,
        shard: int,  # noqa: ARG002  there is one
        commands: Sequence[ClientCommand],
        *,
        retries: bool = True,  # noqa: ARG002  nothing gets lost
    ) -> Sequence[Written]:
        """Apply commands in order."""
        await self._turn()
        if (size := sum(map(size_of, commands))) > WRITE_BYTES_MAX:
            raise LimitExceeded(f"the request is {size} bytes, but the limit is {WRITE_BYTES_MAX}")
        return [await self._write(command) for command in commands]

    async def _write(self, command: ClientCommand) -> Written:
        if isinstance(command, Append) and command.once:
            known = list(self._shard.machine.onces)[:2]
            self._apply(Forget(tuple([e for e in known if not await self._store.get(e)]), 0))
            if await self._store.get(command.once) is None:
                return Written()
        topic = self._expire(command.partition)
        if topic is None:
            return Written(Code.UNKNOWN_PARTITION, message=UNKNOWN)
        judged = checked(command, topic.settings, self._ports.clock.wall() // 1_000_000)
        return judged if isinstance(judged, Written) else self._apply(judged)

    async def fetch(
        self,
        shard: int,
        reads: Sequence[Read],
        *,
        wait: float = 0.0,
        min_bytes: int = 1,
        max_bytes: int = FETCH_BYTES_MAX,
        committed: bool = True,
    ) -> Sequence[Fetched]:
        """Return batches, as the request `Fetch` says."""
        request = Fetch(0, shard, tuple(reads), wait, min_bytes, max_bytes, committed)
        loop = asyncio.get_running_loop()
        until = loop.time() + min(wait, WAIT_SECONDS_MAX)
        while True:
            await self._turn()
            exist = [self._expire(read.partition) is not None for read in reads]
            if not all(exist) or self._shard.has_enough(request) or loop.time() >= until:
                break
            await self._shard.wait(request, until)
        unknown = Fetched(Code.UNKNOWN_PARTITION, message=UNKNOWN)
        results = zip(await self._shard.fetch(request), exist, strict=True)
        return [result if exists else unknown for result, exists in results]

    async def inspect(
        self,
        shard: int,  # noqa: ARG002  there is one
        partitions: Sequence[tuple[Partition, int]],
    ) -> Sequence[PartitionInfo]:
        """Return the state of partitions."""
        await self._turn()
        exist = [self._expire(partition) is not None for partition, _ in partitions]
        unknown = PartitionInfo(Code.UNKNOWN_PARTITION, message=UNKNOWN)
        results = zip(await self._shard.inspect(partitions), exist, strict=True)
        return [result if exists else unknown for result, exists in results]

    async def leader_of(self, shard: int) -> str:  # noqa: ARG002  there is one
        """Return "": there are no nodes."""
        return ""

    async def new_producer(self) -> int:
        """Return an id for a producer."""
        return producer_id(self._ports.clock, self._ports.randomness)

    async def close(self) -> None:
        """Fail further calls."""
        self._closed = True
        self._shard.wake_all()

    async def _turn(self) -> None:
        """Let other tasks run, as a request to a node does."""
        await asyncio.sleep(0)
        if self._closed:
            raise Unavailable(CLIENT_CLOSED)

    def _apply(self, command: Command) -> Written:
        return self._shard.apply(Entry(self._ports.clock.wall() // 1_000_000, [command]))[0]

    def _expire(self, partition: Partition) -> TopicRecord | None:
        """Apply the retention of a partition, and return its topic if it exists."""
        topic = self._topics.get(partition.topic)
        if (
            not topic
            or topic.id != partition.topic_id
            or partition.index not in range(len(topic.shards))
        ):
            return None
        state, now_ms = self._shard.state(partition), self._ports.clock.wall() // 1_000_000
        offset = state.expired(now_ms, topic.settings.keep_ms, topic.settings.keep_bytes)
        if offset > state.start:
            self._apply(Trim(partition, offset))
        return topic
