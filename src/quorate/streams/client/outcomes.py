"""Turns what a broker says of one partition into the errors of the client."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial

from quorate.errors import FileDamaged, InvalidRequest, LimitExceeded, OutcomeUnknown, QuorateError
from quorate.streams.client.broker import Broker
from quorate.streams.commands import Code
from quorate.streams.requests import NO_TIME, PartitionInfo
from quorate.streams.topics import Partition, TopicRecord


class TopicGoneError(InvalidRequest):
    """A topic was deleted while it was in use."""


def error_of(partition: Partition, code: Code, message: str) -> QuorateError:
    """Return the error for a code other than OK."""
    if code is Code.UNKNOWN_PARTITION:
        return TopicGoneError(f"the topic {partition.topic!r} was deleted")
    if code is Code.IN_DOUBT:
        return OutcomeUnknown(f"{partition}: {message}")
    kind = {Code.TOO_LARGE: LimitExceeded, Code.STORAGE: FileDamaged}.get(code, InvalidRequest)
    return kind(f"{partition}: {message}")


async def inspect_all(
    broker: Broker,
    topic: TopicRecord,
    indexes: Sequence[int] | None = None,
    time: int = NO_TIME,
    since: float = 0.0,
) -> list[PartitionInfo]:
    """Return the state of some partitions of a topic, or of all. Raises their errors."""
    wanted = range(len(topic.shards)) if indexes is None else indexes
    by_shard: dict[int, list[int]] = {}
    for index in wanted:
        by_shard.setdefault(topic.shards[index], []).append(index)
    inspect = partial(broker.inspect_since, since=since) if since else broker.inspect
    asked = (inspect(s, [(topic.partition(i), time) for i in e]) for s, e in by_shard.items())
    answers = await asyncio.gather(*asked, return_exceptions=True)
    found: dict[int, PartitionInfo] = {}
    for own, answer in zip(by_shard.values(), answers, strict=True):
        if isinstance(answer, BaseException):
            raise answer
        found.update(zip(own, answer, strict=True))
    for index, info in found.items():
        if info.code is not Code.OK:
            raise error_of(topic.partition(index), info.code, info.message)
    return [found[index] for index in wanted]
