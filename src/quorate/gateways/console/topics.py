"""Topics: which there are, their latest messages, and the lag of consumer groups."""

from __future__ import annotations

from typing import Any, ClassVar, Final

from quorate.client.async_client import AsyncClient
from quorate.codecs.kafka import batches
from quorate.gateways.console.calls import Call, shown_text, told
from quorate.node.monitoring.timeline import Timeline
from quorate.streams.client.outcomes import error_of, inspect_all
from quorate.streams.commands import Code
from quorate.streams.requests import Read
from quorate.streams.topics import LARGE_BATCH_BYTES, no_topic

MESSAGES: Final = 20
SHOWN_BYTES: Final = 2_000
HEADERS: Final = 10


class ListTopics(Call, frozen=True):
    """Return the topics that the user may use."""

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Return their settings and sums."""
        return [
            {
                "name": each.name,
                "partitions": "unavailable" if each.is_unavailable else len(each.partitions),
                "offsets": told(sum(part.end - part.start for part in each.partitions)),
                "bytes": sum(part.size_bytes for part in each.partitions),
                "keep": None if each.keep is None else each.keep.total_seconds(),
                "keepBytes": each.keep_bytes,
                "compact": each.compact,
            }
            for each in await client.list_topics()
        ]


class ListConsumerGroups(Call, frozen=True):
    """Return the consumer groups."""

    fresh: ClassVar[float] = 1.0

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Return a row for each topic of a group."""
        return [
            {
                "group": group.name,
                "topic": topic,
                "consumers": "Kafka's" if group.has_kafka_members else len(group.members),
                "lag": "unavailable"
                if topic in group.unavailable
                else told(sum(each.lag for each in group.offsets if each.topic == topic)),
            }
            for group in await client.list_consumer_groups()
            for topic in dict.fromkeys(
                (*(each.topic for each in group.offsets), *group.unavailable)
            )
        ]


class ShowMessages(Call, frozen=True):
    """Return the latest messages of a partition."""

    name: str
    partition: int

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Return their beginnings, the newest first. One request bounds what a node unpacks."""
        topic, broker = await client.topic(self.name).destination.find(), client.streams.broker
        if topic is None:
            raise no_topic(self.name)
        index = self.partition % len(topic.shards)
        (info,) = await inspect_all(broker, topic, [index])
        first = max(info.start, info.stable - MESSAGES)
        (found,) = await broker.fetch(topic.shards[index], [Read(topic.partition(index), first)])
        if found.code is not Code.OK:
            raise error_of(topic.partition(index), found.code, found.message)
        rows = [row for each in batches.split(found.batches)[:MESSAGES] for row in _rows(each)]
        return [row for row in reversed(rows) if int(row["offset"]) >= first][:MESSAGES]


class DeleteTopic(Call, frozen=True):
    """Delete a topic."""

    name: str

    async def run(self, client: AsyncClient, timeline: Timeline) -> Any:  # noqa: ARG002  for others
        """Return whether it existed."""
        return await client.topic(self.name).drop()


def _rows(batch: bytes) -> list[dict[str, Any]]:
    try:
        records = batches.records_of(batch, LARGE_BATCH_BYTES)[-MESSAGES:]
    except ValueError as error:
        return [{"offset": told(batches.place_of(batch, 0)[1] - 1), "error": str(error)}]
    return [
        {
            "offset": told(offset),
            "time": told(time),
            "key": _text(key),
            "value": _text(value),
            "headers": [(_text(name.encode()), _text(data)) for name, data in headers[:HEADERS]],
        }
        for offset, time, key, value, headers in records
    ]


def _text(data: bytes | None) -> str | None:
    return shown_text(data, SHOWN_BYTES)
