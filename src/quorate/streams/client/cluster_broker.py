"""Sends a client's requests about streams to the nodes of a cluster."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from quorate.engines.cluster.direct_line import OpenLine
from quorate.engines.cluster.group_recovery import GroupRecovery, recover_group
from quorate.engines.cluster.pool import AnyNode, LeaderOf, NodePool, Retry
from quorate.errors import OutcomeUnknown
from quorate.runtime.ports import Clock, Randomness
from quorate.streams.client.broker import Broker
from quorate.streams.commands import Append, ClientCommand, Trim, Written, after_doubt
from quorate.streams.requests import (
    FETCH_BYTES_MAX,
    WAIT_SECONDS_MAX,
    AlterTopic,
    CreateTopic,
    DeleteTopic,
    DescribeTopics,
    Fetch,
    Fetched,
    Inspect,
    PartitionInfo,
    Read,
    RecoverShard,
    StreamAnswer,
    TopicsDescribed,
    Write,
)
from quorate.streams.topics import Partition, SettingsChange, TopicRecord, TopicSettings

RANDOM_BITS: Final = 32
TELL_SECONDS: Final = 1.0
"""How long a deletion waits for nodes to learn of it."""


def producer_id(clock: Clock, randomness: Randomness) -> int:
    """Return a random id. Later ones are higher, so partitions know whom they never forgot."""
    return (clock.wall() // 2_000_000_000) << RANDOM_BITS | randomness.bits(RANDOM_BITS)


class ClusterBroker(Broker):
    """The streams of a cluster. Its methods are those of `Broker`."""

    ANSWERS: Final = StreamAnswer

    def __init__(self, pool: NodePool, clock: Clock) -> None:
        self.timeout = pool.timeout
        self._pool = pool
        self._clock = clock
        self._shards: defaultdict[int, LeaderOf] = defaultdict(LeaderOf)
        self._cluster = LeaderOf()

    async def describe(self, names: Sequence[str] | None = None) -> TopicsDescribed:
        """Ask any node, which asks the store first."""
        wanted = None if names is None else tuple(names)
        answer: TopicsDescribed = await self._pool.call(
            AnyNode(), lambda number: DescribeTopics(number, wanted)
        )
        return answer

    async def create(
        self, name: str, partitions: int, settings: TopicSettings
    ) -> tuple[TopicRecord, bool]:
        """Ask the store's leader."""
        token = self._pool.randomness.bits(53)
        answer = await self._change(CreateTopic(0, name, partitions, settings, token), Retry.READ)
        return answer.topics[0], answer.topics[0].token == token

    async def alter(
        self, name: str, *, partitions: int = 0, settings: SettingsChange | None = None
    ) -> TopicRecord:
        """Ask the store's leader."""
        answer = await self._change(AlterTopic(0, name, partitions, settings), Retry.SAFE)
        await self._tell_all(name)
        return answer.topics[0]

    async def _change(self, request: CreateTopic | AlterTopic, retry: Retry) -> TopicsDescribed:
        """Send a change with the store's revision, so that its late copy undoes no later one."""
        until = self._pool.deadline()
        doubts: list[None] = []
        while True:
            revision = (await self.describe([request.name])).revision
            answer: TopicsDescribed = await self._pool.call(
                self._cluster,
                partial(_numbered, replace(request, revision=revision)),
                retry=retry,
                until=until,
                on_doubt=lambda: doubts.append(None),
            )
            if not answer.is_stale:
                return answer
            if doubts and isinstance(request, AlterTopic):
                if _is_altered(answer.topics[0], request):
                    return answer
                raise OutcomeUnknown(
                    f"the topic {request.name!r} was changed, perhaps after this call took effect"
                )

    async def delete(self, name: str) -> bool:
        """Ask the store's leader."""
        found = (await self.describe([name])).topics
        topic_id = found[0].id if found else 0  # without the right, this asks for the refusal
        await self._pool.call(
            self._cluster, lambda number: DeleteTopic(number, name, topic_id), retry=Retry.SAFE
        )
        await self._tell_all(name)
        return bool(found)

    async def recover(self, shard: int, *, force: bool) -> GroupRecovery | None:
        """Ask the node with the best copy."""
        remedy = "delete its topics, and restore them from a backup"
        return await recover_group(
            self._pool, RecoverShard, str(shard), title=f"shard {shard}", remedy=remedy, force=force
        )

    async def _tell_all(self, name: str) -> None:
        """Let all nodes that can be reached learn of a change, which followers hear of late."""
        until = asyncio.get_running_loop().time() + min(TELL_SECONDS, self.timeout)
        await self._pool.call_all(lambda number: DescribeTopics(number, (name,)), until=until)

    async def write(
        self, shard: int, commands: Sequence[ClientCommand], *, retries: bool = True
    ) -> Sequence[Written]:
        """Ask the shard's leader."""
        doubts: list[None] = []
        answer = await self._pool.call(
            self._shards[shard],
            lambda number: Write(number, shard, tuple(commands)),
            retry=Retry.SAFE if retries else Retry.NEVER,
            on_doubt=lambda: doubts.append(None),
        )
        outcomes: list[Written] = answer.outcomes
        return [
            after_doubt(outcome) if doubts and isinstance(command, Append | Trim) else outcome
            for command, outcome in zip(commands, outcomes, strict=True)
        ]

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
        """Ask the shard's leader."""
        wait = min(wait, WAIT_SECONDS_MAX)
        answer = await self._pool.call(
            self._shards[shard],
            lambda id_: Fetch(id_, shard, tuple(reads), wait, min_bytes, max_bytes, committed),
            until=self._pool.deadline() + wait,
        )
        fetched: list[Fetched] = answer.partitions
        return fetched

    async def inspect(
        self, shard: int, partitions: Sequence[tuple[Partition, int]]
    ) -> Sequence[PartitionInfo]:
        """Ask the shard's leader, which asks a majority first."""
        answer = await self._pool.call(
            self._shards[shard], lambda number: Inspect(number, shard, tuple(partitions))
        )
        found: list[PartitionInfo] = answer.partitions
        return found

    async def inspect_since(
        self, shard: int, partitions: Sequence[tuple[Partition, int]], since: float
    ) -> Sequence[PartitionInfo]:
        """Tell the leader how long ago that was: connecting may have taken seconds."""
        now = asyncio.get_running_loop().time

        def make(number: int) -> Inspect:
            return Inspect(number, shard, tuple(partitions), age_ms=int((now() - since) * 1000))

        found: list[PartitionInfo] = (await self._pool.call(self._shards[shard], make)).partitions
        return found

    def is_moving(self) -> bool:
        """Return whether a connection has had a backlog that advanced a moment ago."""
        return self._pool.is_moving()

    async def producers(
        self, shard: int, partitions: Sequence[tuple[Partition, int]]
    ) -> Sequence[PartitionInfo]:
        """Return the state of partitions as `inspect` does, with the producers that they know."""
        answer = await self._pool.call(
            self._shards[shard],
            lambda number: Inspect(number, shard, tuple(partitions), wants_producers=True),
        )
        found: list[PartitionInfo] = answer.partitions
        return found

    async def in_sync(self, shard: int) -> tuple[str, tuple[int, ...]]:
        """Return the leader's address, and the nodes that keep up; none from earlier releases."""
        route = self._shards[shard]
        answer = await self._pool.call(route, lambda number: Inspect(number, shard, ()))
        return route.leader, answer.in_sync

    async def leader_of(self, shard: int) -> str:
        """Return the node that has just answered as the leader."""
        return (await self.in_sync(shard))[0]

    async def new_producer(self) -> int:
        """Return an id without asking anybody."""
        return self.producer_id()

    def producer_id(self) -> int:
        """Do the same in any thread."""
        return producer_id(self._clock, self._pool.randomness)

    def take_line(self, shard: int) -> OpenLine | None:
        """Return the direct line to a shard's leader, if it is free. Any thread may call it."""
        route = self._shards.get(shard)
        return None if route is None else self._pool.take_line(route.leader)

    async def close(self) -> None:
        """Close the connections."""
        await self._pool.close()


def _numbered(request: CreateTopic | AlterTopic, number: int) -> CreateTopic | AlterTopic:
    return replace(request, id=number)


def _is_altered(topic: TopicRecord, request: AlterTopic) -> bool:
    """Return whether a topic is as a request wants it."""
    wanted = request.settings.applied_to(topic.settings) if request.settings else topic.settings
    return wanted == topic.settings and request.partitions in (0, len(topic.shards))
