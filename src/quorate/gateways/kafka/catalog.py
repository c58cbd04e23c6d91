"""Finds the topics that requests name. As in Kafka, a missing right hides whether one exists."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from itertools import islice
from typing import Final

from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.errors import InvalidRequest, Unavailable
from quorate.gateways.kafka.callers import Caller, Right
from quorate.node.node import Node
from quorate.streams.coordinator.errors import RefusedError
from quorate.streams.coordinator.keys import local_keys
from quorate.streams.offsets import decode_committed, offsets_prefix
from quorate.streams.server.hosted import Streams
from quorate.streams.topics import Partition, TopicRecord, check_name

DOWN_SECONDS: Final = 0.5
ID_BYTES: Final = 8
_ID_END: Final = b"\0Quorate"
"""Fills our id of a topic up to Kafka's 16 bytes."""


def uuid_of(topic: TopicRecord) -> bytes:
    """Return the id of a topic for Kafka's clients."""
    return topic.id.to_bytes(ID_BYTES) + _ID_END


class Topics(dict[str, TopicRecord | ErrorCode]):
    """Some topics by name, or why each can't be used."""

    def locate(self, name: str, index: int) -> tuple[int, Partition] | ErrorCode:
        """Return a partition and its shard."""
        topic = self[name]
        if isinstance(topic, ErrorCode):
            return topic
        if not 0 <= index < len(topic.shards):
            return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        return topic.shards[index], topic.partition(index)


class Catalog:
    """The topics in this node's copy of the store. It catches up before it refuses anything."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._streams = node.service(Streams)
        self._local = self._streams.catalog
        self._names: dict[bytes, str] = {}
        self._names_revision = -1

    @property
    def is_upgraded(self) -> bool:
        """Whether all nodes speak version 2 of the protocol of transactions."""
        return self._local.is_upgraded

    async def catch_up(self) -> bool:
        """Wait until this node has all that the store has committed. False: it has no leader."""
        return await self._local.is_current()

    def all_local(self) -> list[TopicRecord]:
        """Return all topics that this node knows. Some may have changed since."""
        return self._local.topics()

    def has_namesake(self, group: str, topic: str) -> bool:
        """Return whether a group has offsets in a topic of this name in the user's own Kafka."""
        found = local_keys(self._node.machine, offsets_prefix(group, topic))
        # All offsets of a topic are in one place, so the first one tells.
        return any(decode_committed(each.value).is_in_kafka for each in islice(found, 1))

    def nodes_of(self, shard: int) -> tuple[int, ...]:
        """Return the nodes that should have a copy of a shard."""
        place = self._streams.all.places.get(str(shard))
        return () if place is None else tuple(place.nodes)

    def is_alive(self, node: int) -> bool:
        """Return whether a node answers this one."""
        return self._streams.host.peers.is_alive(node)

    def seems_down(self, shard: int) -> bool:
        """Return whether most copies of a shard don't answer this node, while the store works."""
        nodes = self.nodes_of(shard)
        alive = sum(map(self.is_alive, nodes))
        return bool(nodes and self._node.leader) and 2 * alive <= len(nodes)

    def patience(self, shard: int, wait: float = 0.0) -> AbstractAsyncContextManager[None]:
        """Return a context that soon raises Unavailable if a shard seems down, and is.

        A request for it holds up the connection, and with that the partitions of other shards.
        """
        return _within(wait + DOWN_SECONDS) if self.seems_down(shard) else nullcontext()

    def is_silent(self, node: int) -> bool:
        """Return whether a node has stopped answering without closing its connections."""
        return self._streams.host.peers.is_silent(node)

    async def find(self, caller: Caller, wanted: Iterable[tuple[str, int]], right: Right) -> Topics:
        """Return the topics of some partitions. Shards refuse the id of one that is gone."""
        highest: dict[str, int] = {}
        for name, index in wanted:
            highest[name] = max(highest.get(name, 0), index)
        topics = self._look_up(caller, highest, right)
        doubtful = [e for e, at in highest.items() if isinstance(topics.locate(e, at), ErrorCode)]
        if doubtful and await self.catch_up():
            topics.update(self._look_up(caller, doubtful, right))
        else:
            topics.update(dict.fromkeys(doubtful, ErrorCode.NOT_LEADER_OR_FOLLOWER))
        return topics

    async def names_of(self, uuids: Iterable[bytes]) -> dict[bytes, str | ErrorCode]:
        """Return the name of the topic with each id."""
        found = {each: self._name_of(each) for each in uuids}
        unknown = ErrorCode.UNKNOWN_TOPIC_ID
        if not all(found.values()):
            if not await self.catch_up():
                unknown = ErrorCode.NOT_LEADER_OR_FOLLOWER
            if self._names_revision != self._node.machine.revision:
                self._names_revision = self._node.machine.revision
                self._names = {uuid_of(each): each.name for each in self._local.topics()}
        return {each: name or self._name_of(each) or unknown for each, name in found.items()}

    def _name_of(self, uuid: bytes) -> str:
        topic = self._local.topic(self._names.get(uuid, ""))
        return topic.name if topic is not None and uuid_of(topic) == uuid else ""

    def _look_up(self, caller: Caller, names: Iterable[str], right: Right) -> Topics:
        return Topics(
            (name, self._local.topic(name) or ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
            if caller.may_use_topic(name, right)
            else (name, _denied(caller, name))
            for name in names
        )


def _denied(caller: Caller, name: str) -> ErrorCode:
    code = ErrorCode.TOPIC_AUTHORIZATION_FAILED
    caller.origin.record("denied", reason=_PROBLEMS[code].format(name=name[:300]))
    return code


@asynccontextmanager
async def _within(seconds: float) -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError:
        raise Unavailable("a majority of the partition's replicas are not responding") from None


async def describe(caller: Caller, names: Iterable[str] | None) -> Topics:
    """Ask the cluster for the current state of topics; with None, of all that the user may use."""
    topics = Topics(dict.fromkeys(names or (), ErrorCode.UNKNOWN_TOPIC_OR_PARTITION))
    if topics or names is None:
        async with caller.client() as client:
            described = await client.streams.broker.describe(None if names is None else [*topics])
        topics.update({name: _denied(caller, name) for name in described.denied})
        topics.update({each.name: each for each in described.topics})
    return topics


def check_topic_name(name: str) -> None:
    """Raise RefusedError unless a topic can have a name."""
    try:
        check_name(name)
    except InvalidRequest as error:
        raise RefusedError(ErrorCode.INVALID_TOPIC_EXCEPTION, str(error)) from None


def told_apart(name: str, topic: TopicRecord | ErrorCode) -> TopicRecord | ErrorCode:
    """Return a topic or its error, for requests that tell an invalid name from an unused one."""
    if topic is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
        try:
            check_topic_name(name)
        except RefusedError as error:
            return error.code
    return topic


async def existing(caller: Caller, name: str, right: Right) -> TopicRecord:
    """Return the current state of a topic. Raises RefusedError if it or the right is missing."""
    topic = (await describe(caller, [name]))[name]
    if not caller.may_use_topic(name, right):
        topic = ErrorCode.TOPIC_AUTHORIZATION_FAILED
    if isinstance(topic, ErrorCode):
        raise RefusedError(topic, _PROBLEMS[topic].format(name=name[:300]))
    return topic


_PROBLEMS: Mapping[ErrorCode, str] = {
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION: "there is no topic {name!r}",
    ErrorCode.TOPIC_AUTHORIZATION_FAILED: "this user has no permission on topics/{name}/",
}
