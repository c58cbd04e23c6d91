"""The topics of the cluster, as keys of the store. Only the store's leader changes them.

A shard exists while a topic has partitions in it. Each member that can hold data may lead one.

Dropping a topic leaves a key for each of its shards, which tells the nodes to delete their files.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, Final

import msgspec

from quorate.errors import (
    DiskFull,
    InvalidRequest,
    NotLeader,
    QuorateError,
    QuotaExceeded,
    Unavailable,
)
from quorate.hosting.groups.catalogue import Catalogue, Place
from quorate.hosting.groups.group_set import GroupSet
from quorate.hosting.host import Host
from quorate.kv.commands import Refusal
from quorate.kv.refusals import error_of
from quorate.runtime.concurrency.tasks import result_of
from quorate.store.types import Delete, DeleteRange, Operation, Put, prefix_end
from quorate.streams import offsets
from quorate.streams.requests import (
    SERVICE,
    SETTINGS_VERSION,
    AlterTopic,
    CreateTopic,
    DeleteTopic,
    TopicRequest,
    TopicsDescribed,
)
from quorate.streams.server.messages import TopicDropped
from quorate.streams.topics import (
    DELETED,
    TOPICS,
    Partition,
    TopicRecord,
    check_name,
    check_partitions,
    check_settings,
    decode_topic,
    encode_topic,
    no_topic,
    spread,
)

SHARDS_MAX: Final = 16
"""A topic uses no more, however large the cluster is: each costs heartbeats and requests."""
OPERATIONS_MAX: Final = 100
SLICE: Final = 1_000
"""How many keys are read in one turn of the event loop."""
CREATION_POLL_SECONDS: Final = 0.005
CREATION_POLLS: Final = 400
DELETIONS_MAX: Final = 1_000


class Catalog:
    """The topics as this node's store has them, which may be late."""

    def __init__(self, host: Host, shards: GroupSet[Any]) -> None:
        self._host = host
        self._shards = shards
        self._decoded: dict[str, tuple[int, TopicRecord | None]] = {}
        self._turn = asyncio.Lock()
        self._load: Counter[int] = Counter()
        self._load_of = (0, -1)
        """The term and the number of topics for which `_load` holds."""
        self._deletions: dict[str, int] = {}
        """By topic: the revision of its last deletion by this leader."""
        self._deletions_since = (0, 0)
        """The term and the revision since which `_deletions` is complete."""

    async def is_current(self) -> bool:
        """Wait until this node has all that the store has committed. False: it has no leader."""
        return await result_of(self._shards.refresh)

    def topic(self, name: str) -> TopicRecord | None:
        """Return a topic, if it exists."""
        found = self._host.machine.history.live.get(TOPICS + name.encode())
        if found is None:
            self._decoded.pop(name, None)
            return None
        revision, topic = self._decoded.get(name, (0, None))
        if revision != found.mod_revision:
            try:
                topic = decode_topic(found.value)
            except msgspec.DecodeError:  # the key was not written by a node
                topic = None
            self._decoded[name] = found.mod_revision, topic
        return topic

    def topic_of(self, partition: Partition) -> TopicRecord | None:
        """Return a partition's topic, unless that is deleted."""
        topic = self.topic(partition.topic)
        return topic if topic is not None and topic.id == partition.topic_id else None

    def topics(self) -> list[TopicRecord]:
        """Return all topics, by name."""
        return list(self._topics())

    def _topics(self) -> Iterator[TopicRecord]:
        names = (name.decode(errors="replace") for name in self._names(TOPICS))
        return filter(None, map(self.topic, names))

    def _partitions(self) -> Counter[int]:
        """Return how many partitions each shard has. A leader counts them only once."""
        if self._load_of != self._load_key():
            self._load = Counter(shard for each in self._topics() for shard in each.shards)
            self._load_of = self._load_key()
        return self._load

    def _load_key(self) -> tuple[int, int]:
        host = self._host
        return host.store.term, host.machine.history.count(TOPICS, prefix_end(TOPICS))

    def deleted(self, shard: int) -> list[int]:
        """Return the ids of the deleted topics that a shard may still have."""
        return [int(each) for each in self._names(DELETED + b"%d/" % shard) if each.isdigit()]

    def _names(self, prefix: bytes) -> Iterator[bytes]:
        for found in self._host.machine.history.live_ascending(prefix, prefix_end(prefix)):
            yield found.key.removeprefix(prefix)

    def report_dropped(self, shard: int, topic_id: int) -> None:
        """Let the store's leader forget a deletion that a shard has committed."""
        host = self._host
        if host.store.leader == host.node_id:
            host.store.propose([Delete(DELETED + b"%d/%d" % (shard, topic_id))])
        elif host.store.leader:
            host.post(host.store.leader, TopicDropped(shard, topic_id))

    async def change(self, request: TopicRequest) -> TopicsDescribed:
        """Create, alter or delete a topic, and return what it is then. Raises QuorateError."""
        check_name(request.name)
        async with self._turn:
            if not self._host.store.leads or not await self.is_current():
                raise NotLeader("this node does not lead the cluster")
            topic = self.topic(request.name)
            if isinstance(request, DeleteTopic):
                if topic is not None and topic.id == request.topic_id:
                    await self._delete(topic)
                return TopicsDescribed(request.id)
            if topic is None and isinstance(request, AlterTopic):
                raise no_topic(request.name)
            if topic is not None and isinstance(request, CreateTopic):
                return TopicsDescribed(request.id, (topic,))
            # This may be the late copy of a request that was answered.
            if request.revision is not None and request.revision < self._changed_at(request.name):
                return TopicsDescribed(request.id, (topic,) if topic else (), is_stale=True)
            if isinstance(request, CreateTopic):
                return TopicsDescribed(request.id, (await self._create(request),))
            assert topic is not None
            return TopicsDescribed(request.id, (await self._alter(topic, request),))

    def _changed_at(self, name: str) -> int:
        """Return a revision after which a topic was not created, altered or deleted."""
        history, term = self._host.machine.history, self._host.store.term
        if found := history.live.get(TOPICS + name.encode()):
            return found.mod_revision
        if self._deletions_since[0] != term:
            self._deletions, self._deletions_since = {}, (term, history.revision)
        return self._deletions.get(name, self._deletions_since[1])

    async def _create(self, request: CreateTopic) -> TopicRecord:
        host = self._host
        check_settings(request.settings)
        members = host.store.configuration.identifiers
        if older := host.peers.older(members, SERVICE, 1):
            address = host.address_of(older[0])
            raise InvalidRequest(f"topics require all nodes to be upgraded, and {address} is not")
        empty = TopicRecord(request.name, host.ports.randomness.bits(53), (), token=request.token)
        return await self._save(None, empty, request.partitions, request.settings)

    async def _alter(self, topic: TopicRecord, request: AlterTopic) -> TopicRecord:
        settings = (
            request.settings.applied_to(topic.settings) if request.settings else topic.settings
        )
        check_settings(settings)
        return await self._save(topic, topic, request.partitions or len(topic.shards), settings)

    async def _save(
        self, old: TopicRecord | None, topic: TopicRecord, partitions: int, settings: Any
    ) -> TopicRecord:
        if settings.needs_upgrade and not (old and old.settings.needs_upgrade):
            self._check_upgraded()
        term = self._host.store.term
        taken = self._partitions()
        self._load_of = (0, -1)  # until the outcome is known
        check_partitions(partitions, len(topic.shards), taken.total())
        more = partitions - len(topic.shards)
        added = spread(more, await self._shards_for(more, taken), taken) if more else ()
        new = msgspec.structs.replace(topic, shards=topic.shards + added, settings=settings)
        # Another leader may have changed topics and shards meanwhile.
        is_unchanged = self._host.store.term == term and self.topic(new.name) == old
        put = Put(TOPICS + new.name.encode(), encode_topic(new))
        if not is_unchanged:
            raise Unavailable("the change of the topic was not saved: try again")
        await self._host.store.require_commit([put])
        if self.topic(new.name) != new:
            raise QuotaExceeded("the store is not accepting new keys: see quorate status")
        taken.update(added)
        self._load_of = term, self._load_key()[1]
        return new

    def _check_upgraded(self) -> None:
        host = self._host
        if older := host.peers.older(
            host.store.configuration.identifiers, SERVICE, SETTINGS_VERSION
        ):
            address = host.address_of(older[0])
            raise InvalidRequest(
                f"these settings require all nodes to be upgraded, and {address} is not"
            )
        if host.settings.keep_formats:
            raise InvalidRequest("these settings need new formats: start without keep_formats")

    @property
    def is_upgraded(self) -> bool:
        """Whether each member has said that it has `SETTINGS_VERSION`, and it may be used."""
        host = self._host
        told = (host.peers.version(e, SERVICE) or 0 for e in host.store.configuration.identifiers)
        return min(told, default=0) >= SETTINGS_VERSION and not host.settings.keep_formats

    async def _shards_for(self, partitions: int, taken: Counter[int]) -> list[int]:
        """Return the shards that can take new partitions, after creating those that are missing."""
        holders = len(self._host.placement.voting_holders())
        wanted = min(max(holders, 1), SHARDS_MAX, taken.total() + partitions)
        places = {name: e for name, e in self._shards.places.items() if self._takes_partitions(e)}
        usable = [int(name) for name in await self._shards.with_majority(places)]
        while len(usable) < wanted and len(set(usable) - set(taken)) < partitions:
            if self._host.journal.is_short:  # its copies could not be opened
                if usable:
                    break
                raise DiskFull("the disk is too full for a new topic: free some space")
            known = {*taken, *map(int, self._shards.places)}
            usable.append(next(each for each in range(1, len(known) + 2) if each not in known))
            await self._create_shard(str(usable[-1]))
        return usable

    def is_up(self, place: Place) -> bool:
        """Return whether a majority of a shard's nodes is alive."""
        return self._shards.is_majority_up(place.nodes)

    def _takes_partitions(self, place: Place) -> bool:
        # A shard that keeps a removed node may have lost its majority while it was changing.
        members = self._host.store.configuration.identifiers
        return self.is_up(place) and all(node in members for node in place.nodes)

    async def _create_shard(self, name: str) -> None:
        self._shards.create(name)
        for _ in range(CREATION_POLLS):
            if name in self._shards.places:
                return
            await asyncio.sleep(CREATION_POLL_SECONDS)
        raise Unavailable("a shard for the topic was not created: try again")

    async def _delete(self, topic: TopicRecord) -> None:
        shards = sorted(set(topic.shards))
        marks = [Put(DELETED + b"%d/%d" % (shard, topic.id), b"") for shard in shards]
        await self._host.store.require_commit([Delete(TOPICS + topic.name.encode()), *marks])
        if self.topic(topic.name) is not None:
            raise QuotaExceeded("the store is not accepting new keys: see quorate status")
        if len(self._deletions) >= DELETIONS_MAX:
            self._deletions, self._deletions_since = {}, (0, 0)
        self._deletions[topic.name] = self._host.machine.history.revision
        # Offsets that stay after a crash have the old topic's id, so nobody uses them.
        own: dict[str, list[bytes]] = {}
        in_kafka: set[str] = set()
        start, end = offsets.GROUPS, prefix_end(offsets.GROUPS)
        while some := list(islice(self._host.machine.history.live_ascending(start, end), SLICE)):
            for each in some:
                group, kind, name, _ = offsets.parse_key(each.key)
                if not group or (kind, name) != ("offsets", topic.name):
                    continue
                if offsets.decode_committed(each.value).is_in_kafka:
                    in_kafka.add(group)
                else:
                    own.setdefault(group, []).append(each.key)
            start = some[-1].key + b"\0"
            await asyncio.sleep(0)
        # Offsets in a Kafka's topic of the same name stay.
        whole = sorted(own.keys() - in_kafka)
        await self._delete_prefixes([offsets.offsets_prefix(e, topic.name) for e in whole])
        await self._commit_all([Delete(key) for e in sorted(in_kafka) for key in own.get(e, ())])
        await self._delete_unused()

    async def _delete_prefixes(self, prefixes: Sequence[bytes]) -> None:
        await self._commit_all([DeleteRange(each, prefix_end(each)) for each in prefixes])

    async def _commit_all(self, deletions: Sequence[Operation]) -> None:
        for at in range(0, len(deletions), OPERATIONS_MAX):
            await self._host.store.commit(deletions[at : at + OPERATIONS_MAX])

    async def collect_shards(self) -> None:
        """Delete the shards whose last topic was deleted, if this node leads the store."""
        if self._host.store.leads and self._unused():
            async with self._turn:
                with suppress(QuorateError):
                    await self._delete_unused()

    def _unused(self) -> list[int]:
        """Return the shards without topics that a deletion names. Others may have unknown data."""
        named = {int(e) for name in self._names(DELETED) if (e := name.split(b"/")[0]).isdigit()}
        for topic in self._topics() if named else ():
            named.difference_update(topic.shards)
            if not named:
                break
        return sorted(named)

    async def _delete_unused(self) -> None:
        def edit(catalogue: Catalogue) -> Catalogue:
            for shard in self._unused():
                if str(shard) in catalogue.places:
                    catalogue = catalogue.without(str(shard))
            return catalogue

        if self._unused():
            refusal: Refusal | None = await result_of(partial(self._shards.planner.edit, edit))
            if refusal is not None:
                raise error_of(refusal)
            gone = [shard for shard in self._unused() if str(shard) not in self._shards.places]
            await self._delete_prefixes([DELETED + b"%d/" % shard for shard in gone])
