"""Lists topics and consumer groups, with their offsets and their lag."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from datetime import timedelta
from typing import Final

import msgspec

from quorate.errors import InvalidRequest, PermissionDenied, Unavailable
from quorate.recipes.changes import read_range
from quorate.store.accounts import Access, HasAccounts
from quorate.store.compare import mod_revision, version
from quorate.store.port import Store
from quorate.store.types import (
    Compare,
    CompareOperator,
    CompareTarget,
    Delete,
    KeyValue,
    Range,
    prefix_end,
    prefix_range,
)
from quorate.streams import offsets
from quorate.streams.client.broker import Broker
from quorate.streams.client.context import StreamContext
from quorate.streams.client.outcomes import TopicGoneError, inspect_all
from quorate.streams.client.topic_ids import counts_in, names_topic
from quorate.streams.requests import PartitionInfo
from quorate.streams.topics import UNLIMITED, TopicRecord

KEEP_MS_MAX: Final = timedelta.max // timedelta(milliseconds=1)
"""Kafka's users write the largest number for no limit."""


class PartitionRange(msgspec.Struct, frozen=True):
    """The messages that a partition has."""

    start: int
    """The offset of the first."""
    end: int
    """The offset that the next one gets."""
    size_bytes: int


class TopicInfo(msgspec.Struct, frozen=True):
    """A topic, with the settings of `client.topic`."""

    name: str
    partitions: tuple[PartitionRange, ...]
    keep: timedelta | None
    keep_bytes: int | None
    compact: bool
    message_bytes: int
    is_unavailable: bool = False
    """In a listing: whether one of its shards is unreachable. If so, `partitions` is empty."""


class GroupOffset(msgspec.Struct, frozen=True):
    """How far a group has come in a partition."""

    topic: str
    partition: int
    offset: int
    """That of its next message."""
    lag: int
    """How many offsets it has still to read."""


class GroupInfo(msgspec.Struct, frozen=True):
    """A consumer group."""

    name: str
    members: tuple[str, ...]
    """The host and process id of each Quorate consumer."""
    has_kafka_members: bool
    offsets: tuple[GroupOffset, ...]
    unavailable: tuple[str, ...] = ()
    """Its topics whose shards are unreachable. They are left out of `offsets` and `lag`."""
    elsewhere: tuple[str, ...] = ()
    """Its topics that are in Kafka while this client uses the cluster, or vice versa. They are also
    left out.
    """

    @property
    def lag(self) -> int:
        """The total lag over all its partitions."""
        return sum(each.lag for each in self.offsets)


async def info_of(context: StreamContext, topic: TopicRecord) -> TopicInfo:
    """Return what users see of a topic."""
    return _info(topic, await inspect_all(context.broker, topic))


def _info(topic: TopicRecord, found: Sequence[PartitionInfo]) -> TopicInfo:
    settings = topic.settings
    return TopicInfo(
        topic.name,
        tuple(PartitionRange(each.start, each.end, each.size_bytes) for each in found),
        timedelta(milliseconds=settings.keep_ms) if 0 <= settings.keep_ms <= KEEP_MS_MAX else None,
        None if settings.keep_bytes == UNLIMITED else settings.keep_bytes,
        settings.compact,
        settings.batch_bytes,
        is_unavailable=not found,
    )


async def _states(broker: Broker, topics: Sequence[TopicRecord]) -> dict[str, list[PartitionInfo]]:
    """Return the partitions of the topics that still exist; none for an unavailable one."""
    probes = {shard: (each, index) for each in topics for index, shard in enumerate(each.shards)}
    asked = (inspect_all(broker, topic, [index]) for topic, index in probes.values())
    answers = await asyncio.gather(*asked, return_exceptions=True)  # they share one timeout
    down = {shard for shard, e in zip(probes, answers, strict=True) if isinstance(e, Unavailable)}
    states = {}
    for topic in topics:
        with suppress(TopicGoneError):
            is_up = down.isdisjoint(topic.shards)
            states[topic.name] = await inspect_all(broker, topic) if is_up else []
    return states


async def list_topics(
    context: StreamContext, names: Sequence[str] | None = None
) -> list[TopicInfo]:
    """Return those of the topics that exist, and that the user may use."""
    topics = (await context.broker.describe(names)).topics
    states = await _states(context.broker, topics)
    return [_info(each, states[each.name]) for each in topics if each.name in states]


async def list_groups(context: StreamContext, name: str | None = None) -> list[GroupInfo]:
    """Return one group, or all that the user may read, with their offsets in its topics."""
    if name is None:
        keys = await _readable_keys(context.store)
    else:
        keys, _ = await read_range(context.store, prefix_range(offsets.group_prefix(name)))
    parsed = [(*offsets.parse_key(each.key), each.value) for each in keys]
    names = sorted({topic for _, kind, topic, _, _ in parsed if kind == "offsets"})
    topics = {each.name: each for each in (await context.broker.describe(names)).topics}
    states = await _states(context.broker, list(topics.values()))
    members: dict[str, list[str]] = {group: [] for group, *_ in parsed}
    found: dict[str, list[GroupOffset]] = {group: [] for group in members}
    down: dict[str, dict[str, None]] = {group: {} for group in members}
    elsewhere: dict[str, dict[str, None]] = {group: {} for group in members}
    in_kafka = bool(context.kafka)
    for group, kind, of, rest, value in parsed:
        if kind == "members":
            members[group].append(value.decode(errors="replace"))
        elif kind == "offsets" and offsets.decode_committed(value).is_in_kafka != in_kafka:
            elsewhere[group][of] = None
        elif kind == "offsets" and states.get(of) == []:
            down[group][of] = None
        elif kind == "offsets" and rest.isdigit() and int(rest) < len(states.get(of, ())):
            committed, state = offsets.decode_committed(value), states[of][int(rest)]
            if counts_in(committed, topics[of].id):
                lag = max(state.end - max(committed.offset, state.start), 0)
                found[group].append(GroupOffset(of, int(rest), committed.offset, lag))
    kafka = {group for group, kind, *_ in parsed if kind == "kafka"}
    return [
        GroupInfo(
            group,
            tuple(members[group]),
            group in kafka,
            tuple(sorted(own, key=_place)),
            tuple(down[group]),
            tuple(elsewhere[group]),
        )
        for group, own in sorted(found.items())
    ]


async def _readable_keys(store: Store) -> list[KeyValue]:
    """Return the keys of all groups that the user may read. The store refuses a wider range."""
    every = prefix_range(offsets.GROUPS)
    try:
        return (await read_range(store, every))[0]
    except PermissionDenied:
        if not isinstance(store, HasAccounts):
            raise
        roles = (await store.accounts.list()).roles
    found: dict[bytes, KeyValue] = {}
    last = prefix_end(offsets.GROUPS)
    for right in (each for role in roles for each in role.permissions):
        end = right.start + b"\0" if right.end is None else right.end or last
        start, end = max(right.start, offsets.GROUPS), min(end, last)
        if right.access is not Access.WRITE and start < end:
            found |= {each.key: each for each in (await read_range(store, Range(start, end)))[0]}
    return [found[key] for key in sorted(found)]


def _place(offset: GroupOffset) -> tuple[str, int]:
    return offset.topic, offset.partition


def has_no_keys(prefix: bytes) -> Compare:
    """Return the condition that no key has a prefix."""
    return Compare(prefix, CompareTarget.VERSION, CompareOperator.EQUAL, 0, prefix_end(prefix))


def is_idle(group: str, topic: str = "") -> list[Compare]:
    """Return the conditions that a group has no consumer: of one topic, or at all."""
    members = offsets.members_prefix(group, topic)
    return [has_no_keys(members), version(offsets.kafka_key(group)) == 0]


async def delete_offsets(
    store: Store, topic: str, later_id: int | None = None, *, in_kafka: bool = False
) -> None:
    """Delete the offsets of the user's groups in a topic, except those of a later one with this id.

    The topic is gone already, so groups that the user may not change are no reason to fail.
    """
    keys: list[KeyValue] = []
    with suppress(PermissionDenied):
        keys = await _readable_keys(store)
    for found in keys:
        if offsets.parse_key(found.key)[1:3] != ("offsets", topic):
            continue
        committed = offsets.decode_committed(found.value)
        is_later = later_id is not None and names_topic(committed, later_id)
        if committed.is_in_kafka == in_kafka and not is_later:
            is_unchanged = mod_revision(found.key) == found.mod_revision
            with suppress(PermissionDenied):
                await store.commit(when=[is_unchanged], then=[Delete(found.key)])


async def offsets_elsewhere(context: StreamContext, group: str, topic: str) -> list[bytes]:
    """Return the keys of a group's offsets in a topic of this name that is in the other place."""
    found, _ = await read_range(context.store, prefix_range(offsets.offsets_prefix(group, topic)))
    in_kafka = bool(context.kafka)
    return [e.key for e in found if offsets.decode_committed(e.value).is_in_kafka != in_kafka]


def in_use(group: str) -> InvalidRequest:
    """Return the error for a change of a group that has consumers."""
    return InvalidRequest(f"the group {group!r} has active consumers: stop them first")
