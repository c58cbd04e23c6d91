"""Where a consumer starts: at an end of the topic, at offsets, or at a time."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Literal, TypeAlias

from quorate.errors import InvalidRequest
from quorate.streams.client.broker import Broker
from quorate.streams.client.destination import milliseconds
from quorate.streams.client.outcomes import inspect_all
from quorate.streams.requests import NO_TIME
from quorate.streams.topics import TopicRecord

Start: TypeAlias = Literal["earliest", "latest"] | int | datetime | Mapping[int, int]
"""An offset counts for each partition. A mapping has offsets by partition."""


def check_start(start: object) -> None:
    """Raise InvalidRequest for what is no `Start`."""
    if isinstance(start, datetime):
        milliseconds(start)
        return
    numbers = (*start, *start.values()) if isinstance(start, Mapping) else (start,)
    if start not in ("earliest", "latest") and not all(type(e) is int and e >= 0 for e in numbers):
        raise InvalidRequest(
            'a position must be "earliest", "latest", an offset, a datetime, or offsets by '
            f"partition, not {start!r:.60}"
        )


def is_earliest(start: Start, index: int) -> bool:
    """Return whether a partition is read from its first message."""
    return start == "earliest" or (isinstance(start, Mapping) and index not in start)


async def offsets_at(
    broker: Broker, topic: TopicRecord, indexes: Sequence[int], start: Start, since: float = 0.0
) -> list[int]:
    """Return the offset of a position in each of some partitions.

    With `since`, a time of the loop, "latest" is where the partitions ended then.
    """
    if isinstance(start, int):
        return [start] * len(indexes)
    time = milliseconds(start) if isinstance(start, datetime) else NO_TIME
    found = await inspect_all(broker, topic, indexes, time, since if start == "latest" else 0.0)
    if isinstance(start, Mapping):
        if unknown := [index for index in start if index >= len(topic.shards)]:
            raise InvalidRequest(f"the topic {topic.name!r} has no partition {unknown[0]}")
        return [start.get(index, info.start) for index, info in zip(indexes, found, strict=True)]
    if start == "earliest":
        return [info.start for info in found]
    return [min(info.found[0], info.stable) if info.found else info.stable for info in found]


async def check_reached(
    broker: Broker, topic: TopicRecord, indexes: Sequence[int], offsets: Sequence[int]
) -> None:
    """Raise InvalidRequest for an offset beyond the end of its partition."""
    found = await inspect_all(broker, topic, indexes)
    for index, offset, info in zip(indexes, offsets, found, strict=True):
        if offset > info.end:
            partition = topic.partition(index)
            raise InvalidRequest(f"{partition} ends at the offset {info.end}, before {offset}")
