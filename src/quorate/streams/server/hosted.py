"""`Streams`: topics as a service of a node. A few Raft groups, the shards, carry all partitions."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import ClassVar, Final

import msgspec

from quorate.errors import QuorateError
from quorate.hosting.groups.copies import group_in
from quorate.hosting.groups.groups import Groups
from quorate.hosting.groups.replica import Base, GroupKind
from quorate.hosting.groups.routing import NO_LEADER
from quorate.hosting.groups.service import GroupService
from quorate.hosting.host import Host
from quorate.hosting.service import Caller
from quorate.hosting.status import ReplicaSet, ServiceStatus
from quorate.kv.accounts import Rights
from quorate.kv.refusals import refusal_of
from quorate.kv.requests import Failed
from quorate.kv.versions import HOSTING, RECOVERY_VERSION
from quorate.protocol.raft.messages import AppendRequest
from quorate.runtime.concurrency.tasks import ended
from quorate.runtime.monitoring.prometheus import Metric, counter, gauge
from quorate.store.types import prefix_end
from quorate.streams.commands import Append
from quorate.streams.coordinator.keys import ROOT as KAFKA_KEYS
from quorate.streams.coordinator.keys import local_keys
from quorate.streams.offsets import GROUPS
from quorate.streams.requests import (
    SERVICE,
    VERSION,
    AlterTopic,
    CreateTopic,
    DeleteTopic,
    DescribeTopics,
    Fetch,
    FetchDone,
    Inspect,
    RecoverShard,
    ShardRequest,
    StreamRequest,
    TopicRequest,
    TopicsDescribed,
    Write,
    encode_fetched,
)
from quorate.streams.server.catalog import Catalog
from quorate.streams.server.lag import lag_metrics
from quorate.streams.server.leader import ShardLeader, all_unknown, partitions_of, topic_in
from quorate.streams.server.maintenance import TICK_SECONDS, Maintenance
from quorate.streams.server.messages import (
    AskRange,
    RangeSent,
    SpaceLeft,
    StreamMessage,
    TopicDropped,
    Trimmed,
)
from quorate.streams.server.recovery import Seed, ShardFiles, write_seed
from quorate.streams.server.replica import ShardReplica
from quorate.streams.server.rights import check_recovery, check_request, may_use
from quorate.streams.server.segments import BLOCK_BYTES
from quorate.streams.server.space import Space

FULL: Final = "its disk is too full for messages"
NAMED_MAX: Final = 5


class Streams(GroupService[ShardReplica]):
    """The shards of one node. The health names each shard by its number."""

    name = SERVICE
    kind = GroupKind(SERVICE, 1, "shard", has_own_log=True)
    files = ShardFiles
    unit = "partitions"
    version = VERSION
    requests: ClassVar[Mapping[type, str]] = {
        Write: "produce",
        **dict.fromkeys((Fetch, Inspect, DescribeTopics, CreateTopic, AlterTopic, DeleteTopic), ""),
        RecoverShard: "",
    }
    waiting_reads = (Fetch, RecoverShard)
    direct_requests = (Write,)
    messages = (AskRange, RangeSent, TopicDropped, SpaceLeft, Trimmed)
    bulk_messages = (RangeSent,)

    def __init__(self, host: Host, groups: Groups) -> None:
        super().__init__(host, groups)
        self.all.on_change = self._begin_to_watch
        self.catalog = Catalog(host, self.all)
        self._space = Space(host, self._unwritten)
        self._running: dict[ShardReplica, tuple[ShardLeader, Maintenance]] = {}
        self._is_watching = False
        self._scrubbed_ms = 0
        self._opened: dict[str, None] = {}
        """The shards that have or had a copy here. Its damage ends with a copy."""

    def new_replica(self, host: Host, directory: str) -> ShardReplica:
        """Return a copy of a shard, which heals the damage of an earlier one."""
        group = group_in(directory)
        name = next(name for name, place in self.all.places.items() if place.group == group)
        host.damage.healed_all(SERVICE, name)
        self._opened[name] = None
        return ShardReplica(host, directory, name, on_start=self._started)

    def _started(self, replica: ShardReplica) -> None:
        self._running[replica] = (
            ShardLeader(self.host, self.catalog, self._space, replica),
            Maintenance(self.host, self.catalog, self._space, replica),
        )
        copy = self.all.hosted[replica.log.group]
        copy.on_discard = replica.storage.shard.release_tails

        def may_take(size: int) -> bool:
            # A new copy knows no voters before its first snapshot.
            return self._space.follows(replica.log.voters or copy.place.nodes, size)

        def takes_entries(request: AppendRequest) -> bool:
            return may_take(sum(len(each.data) for each in request.entries))

        replica.backfill.may_take, copy.takes_entries = may_take, takes_entries

    def _begin_to_watch(self) -> None:
        """Start the background work with the first shard, so that other clusters have none."""
        if self.all.places and not self._is_watching:
            self._is_watching = True
            self.host.scope.spawn(self._space.run(), "streams-space")
            self.host.scope.spawn(self._collect_shards(), "streams-shards")
            self.host.scope.spawn(self._wait_for_kafka(), "streams-timeouts")

    async def _collect_shards(self) -> None:
        while True:
            await asyncio.sleep(TICK_SECONDS)
            self._running = {e: parts for e, parts in self._running.items() if not e.is_closed}
            for name in [each for each in self._opened if self.all.copy_of(each) is None]:
                del self._opened[name]
                self.host.damage.healed_all(SERVICE, name)
            await self.catalog.collect_shards()

    async def _wait_for_kafka(self) -> None:
        """Start the timeouts of Kafka's clients at the first trace of one, to stay small."""

        def has_trace() -> bool:
            machines = (each.storage.shard.machine for each in self.open_replicas())
            is_open = any(e.open for machine in machines for e in machine.partitions.values())
            return is_open or next(local_keys(self.host.machine, KAFKA_KEYS), None) is not None

        while not has_trace():  # noqa: ASYNC110  the machines have no event for it
            await asyncio.sleep(TICK_SECONDS)
        from quorate.streams.coordinator.timeouts import Timeouts

        await Timeouts(self.host, self.catalog, self.open_replicas).run()

    async def scrub(self) -> None:
        """Read the files of all copies."""
        for replica in self.open_replicas():
            if not replica.is_closed:
                await ended(replica.scope.spawn(self._running[replica][1].scrub(), "shard-scrub"))
        self._scrubbed_ms = self.host.time.now_ms

    def _unwritten(self) -> int:
        return sum(each.storage.shard.tail_bytes for each in self.open_replicas())

    def authorize(self, request: StreamRequest, rights: Rights) -> None:
        """Check the rights to all topics that a request names."""
        if isinstance(request, RecoverShard):
            check_recovery(self._topics_in(request.name), rights)
        else:
            check_request(request, rights)

    def may_see(self, name: str, rights: Rights) -> bool:
        """Return whether a user may use all topics of a shard, since its faults name them."""
        return all(may_use(topic, rights) for topic in self._topics_in(name))

    def change_in(self, request: StreamRequest) -> dict[str, str] | None:
        """Return how a request changes a whole topic."""
        if isinstance(request, CreateTopic | AlterTopic | DeleteTopic):
            verb = type(request).__name__.removesuffix("Topic").lower()
            return {"action": f"{verb} topic", "name": request.name}
        if isinstance(request, RecoverShard) and request.force:
            return {"action": "recover shard", "name": request.name}
        return None

    def encode(self, response: object) -> tuple[bytes, memoryview, bytes] | None:
        """Send the large batches of a single partition without copying them."""
        if isinstance(response, FetchDone) and len(response.partitions) == 1:
            is_large = len(response.partitions[0].batches) >= BLOCK_BYTES
            return encode_fetched(response) if is_large else None
        return None

    def adds_data(self, request: StreamRequest) -> bool:
        """Return whether a request makes a topic. `Space` decides about batches."""
        return isinstance(request, CreateTopic)

    def serve(self, request: StreamRequest, caller: Caller) -> None:
        """Carry out a client's request here, or say where it has to go."""
        if isinstance(request, DescribeTopics):
            self.all.refresh(partial(self._describe, request, caller))
        elif isinstance(request, Write | Fetch | Inspect):
            self.route(str(request.shard), request, caller)
        elif isinstance(request, RecoverShard):
            self.recovery.serve(request, caller)
        else:
            self.host.scope.spawn(self._change(request, caller), "change-topic")

    def _describe(self, request: DescribeTopics, caller: Caller, is_current: bool) -> None:  # noqa: FBT001  a callback
        if not is_current:
            caller.reply(Failed(request.id, NO_LEADER))
            return
        names, catalog = request.names, self.catalog
        found = catalog.topics() if names is None else filter(None, map(catalog.topic, names))
        topics = tuple(each for each in found if may_use(each.name, caller.rights))
        denied = tuple(name for name in names or () if not may_use(name, caller.rights))
        revision = self.host.machine.history.revision
        caller.reply(TopicsDescribed(request.id, topics, denied, revision))

    async def _change(self, request: TopicRequest, caller: Caller) -> None:
        try:
            answer = await self.catalog.change(request)
        except QuorateError as error:
            leader = self.host.address_of(self.host.store.leader)
            caller.reply(Failed(request.id, refusal_of(error), leader))
        else:
            caller.reply(answer)

    def knows(self, request: ShardRequest) -> bool:
        """Return whether this node's store has the topics and the keys that a request names."""
        if isinstance(request, Write):
            keys = self.host.machine.history.live
            for command in request.commands:
                if isinstance(command, Append) and command.once and command.once not in keys:
                    return False
        return all(topic_in(self.catalog, request.shard, each) for each in partitions_of(request))

    def serve_here(self, request: ShardRequest, replica: ShardReplica, caller: Caller) -> None:
        """Carry out a request, if this node leads the shard."""
        self._running[replica][0].serve(request, caller.reply)

    def serve_lost(self, name: str, request: ShardRequest, caller: Caller) -> None:
        """Refuse a request. Once the shard's topics are deleted, its partitions are unknown."""
        if self._topics_in(name):
            super().serve_lost(name, request, caller)
        else:
            caller.reply(all_unknown(request))

    def serve_missing(self, name: str, request: ShardRequest, caller: Caller) -> None:
        """Answer as for a lost shard: a restored store may have topics without their shards."""
        self.serve_lost(name, request, caller)

    async def seed(self, replica: ShardReplica, directory: str, base: Base) -> Sequence[str]:
        """Copy all segments. Running clients go on behind the messages that may be lost."""
        host, number = self.host, int(replica.name)
        partitions = [
            topic.partition(index)
            for topic in self.catalog.topics()
            for index, shard in enumerate(topic.shards)
            if shard == number
        ]
        # A node of an earlier release would refuse the producers' next batches, and so differ.
        may_skip = replica.log.may_upgrade(HOSTING, RECOVERY_VERSION)
        seed = Seed(directory, base, partitions, self.catalog.deleted(number), may_skip)
        async with replica.backfill.turn, replica.storage.lock:  # its files stay as they are
            entries = replica.log.entries_after(0)
            return await host.bulk.run(write_seed, host.ports, replica.directory, entries, seed)

    def received(self, sender: int, message: StreamMessage) -> None:
        """Handle a message of another node."""
        if isinstance(message, SpaceLeft):
            self._space.received(sender, message)
        elif isinstance(message, TopicDropped):
            if self.host.store.leads:
                self.catalog.report_dropped(message.shard, message.topic_id)
        elif (copy := self.all.hosted.get(message.group)) is None or copy.trouble:
            if isinstance(message, AskRange):
                self.host.post(sender, RangeSent(message.group, message.number))
        elif isinstance(message, RangeSent):
            copy.replica.backfill.received(message)
        elif isinstance(message, Trimmed):
            copy.replica.storage.trimmed = dict(message.starts)
        else:
            copy.replica.scope.spawn(self._send_range(sender, message, copy.replica), "send-range")

    async def _send_range(self, node: int, request: AskRange, replica: ShardReplica) -> None:
        self.host.post(node, await replica.backfill.answer(request))

    def status(self) -> ServiceStatus:
        """Return the state of this node's copies."""
        status, blocked, unusable = self.all.status(), {}, {}
        if self._space.is_full(self.host.node_id):
            for replica in self.open_replicas():
                if reason := self._space.why_full(replica.log.voters):
                    blocked[replica.name] = reason
                else:
                    unusable[replica.name] = FULL
        return msgspec.structs.replace(
            status,
            unusable=status.unusable | unusable,
            blocked=blocked,
            full=tuple(blocked),
            last_scrub_ms=self._scrubbed_ms if self.all.hosted else 0,
        )

    async def replica_sets(self, statuses: Mapping[int, ServiceStatus]) -> Iterable[ReplicaSet]:
        """Return the nodes of each shard. One that topics name and the cluster lacks has none."""
        counts = Counter(str(shard) for topic in self.catalog.topics() for shard in topic.shards)
        sets = [
            msgspec.structs.replace(each, count=each.count * (counts[each.name] or 1))
            for each in self.all.replica_sets(statuses)
            # One without topics is guarded for the next topic. If it is down, nobody misses it.
            if each.name in counts or self.catalog.is_up(self.all.places[each.name])
        ]
        lost = sorted(counts.keys() - self.all.places.keys())
        return [*sets, *(ReplicaSet(name, (), 1, 1, 0, 0, counts[name]) for name in lost)]

    def _topics_in(self, shard: str) -> list[str]:
        return [each.name for each in self.catalog.topics() if shard in map(str, set(each.shards))]

    def title(self, name: str, count: int) -> str:
        """Return what messages call a shard: they name its topics."""
        if not name:
            return super().title(name, count)
        topics = self._topics_in(name)
        named = ", ".join(map(repr, topics[:NAMED_MAX]))
        more = f" and {len(topics) - NAMED_MAX} more" if len(topics) > NAMED_MAX else ""
        return f"shard {name}" + (f", with partitions of {named}{more}" if topics else "")

    def remedy(self, name: str) -> str:  # noqa: ARG002  the same for all shards
        """Return what brings the topics of a shard back, or gives them up."""
        return (
            "if its nodes are permanently lost, run quorate topic recover for one of its topics; "
            "or quorate topic drop for each, and restore them with quorate backup restore PLACE "
            "--topic NAME"
        )

    def metrics(self, *, names: bool) -> Iterator[Metric]:
        """Return the metrics of the shards on this node."""
        copies = self.open_replicas()
        leaders = [self._running[each][0] for each in copies]
        yield gauge("quorate_shards", "Topic shards with a replica on this node.", len(copies))
        leads = sum(each.log.leads for each in copies)
        yield gauge("quorate_shards_led", "Shards that this node leads.", leads)
        size = sum(each.size_bytes for each in copies)
        yield gauge("quorate_streams_size_bytes", "The size of the messages on this node.", size)
        produced = sum(each.appended_bytes for each in leaders)
        yield counter("quorate_produced_bytes_total", "Batches produced to this node.", produced)
        fetched = sum(each.fetched_bytes for each in leaders)
        yield counter("quorate_fetched_bytes_total", "Batches consumed from this node.", fetched)
        led = {
            int(name): copy.replica.storage.shard
            for name in self.all.places
            if (copy := self.all.copy_of(name)) and not copy.trouble and copy.replica.log.leads
        }
        keys = self.host.machine.history.live_ascending(GROUPS, prefix_end(GROUPS))
        yield from lag_metrics(keys, self.catalog, led, names=names)
