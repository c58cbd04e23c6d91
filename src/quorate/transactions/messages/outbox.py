"""The messages that one transaction sends to topics. Before the decision they become parts.

A part is one batch for one partition. It names its topic by name, since a restore changes the id.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Final, NamedTuple

from quorate.codecs.kafka.batches import BatchBuilder
from quorate.errors import InvalidRequest, LimitExceeded
from quorate.ledger.ledger import PART_RESERVE_BYTES, Ledger
from quorate.ledger.records import KAFKA_TOPIC, TOPIC, Part, PartKind
from quorate.protocol.commit import PartState
from quorate.store.port import Store
from quorate.streams.client.destination import Destination, GivenHeaders, misfit
from quorate.streams.client.partitioner import partition_of
from quorate.streams.client.sender import BATCH_BYTES, Outgoing
from quorate.streams.topics import Partition, TopicRecord
from quorate.transactions.messages.producers import Producer, Producers

ID_HEADER: Final = "quorate-id"
"""The same for both copies of a message, if Kafka has forgotten its producer between them."""


class _Pending(NamedTuple):
    number: int
    destination: Destination
    message: Outgoing
    order: str
    run: int
    """Counts how often the receiver has changed within the order. Only one run shares batches."""


class _Batch(NamedTuple):
    first: _Pending
    target: str
    partition: Partition
    builder: BatchBuilder


class Outbox:
    """Collects the messages of one transaction."""

    def __init__(self, store: Store, ledger: Ledger, producers: Producers) -> None:
        self._store = store
        self._ledger = ledger
        self._id = ledger.id
        self._producers = producers
        self._own_producers: list[Producer] = []
        self._batch_counts: Counter[Partition] = Counter()
        self._pending: dict[int, _Pending] = {}
        self._runs: dict[str, tuple[int, str]] = {}

    def add(
        self,
        number: int,
        destination: Destination,
        arguments: tuple[object, ...],
        fields: tuple[bytes | str | None, GivenHeaders | None],
        order: str,
    ) -> None:
        """Encode a message with its key and headers. Raises InvalidRequest."""
        if len(arguments) != 1:
            raise InvalidRequest(
                "a topic takes one value; pass the rest by keyword: key=..., headers=..."
            )
        if destination.context.store is not self._store:
            raise InvalidRequest("a transaction can only send to the topics of its own client")
        message = destination.encode(arguments[0], *fields, None, None)
        if not destination.context.broker.capabilities.exactly_once_sends:
            headers = [*message[2], (ID_HEADER, f"{self._id}-{number}")]
            message = destination.encode(arguments[0], fields[0], headers, None, None)
        if message[5] > (limit := self._store.limits_value_bytes - 2 * PART_RESERVE_BYTES):
            raise LimitExceeded(
                f"the message is {message[5]} bytes, but the limit in a transaction is {limit}"
            )
        run = self.note_receiver(order, destination.name)
        self._pending[number] = _Pending(number, destination, message, order, run)

    def remove(self, number: int) -> None:
        """Drop a message."""
        del self._pending[number]

    def note_receiver(self, order: str, topic: str = "") -> int:
        """Note who gets the next message of an order, and return the number of its run."""
        run, last = self._runs.get(order, (0, topic))
        run += bool(order) and last != topic
        self._runs[order] = run, topic
        return run

    async def parts(self) -> dict[int, Part]:
        """Return the parts by their numbers. Missing topics are created. Raises QuorateError."""
        topics: dict[str, TopicRecord] = {}
        for each in self._pending.values():
            if each.destination.name not in topics:
                # Not from the cache: after the decision, it is too late for a refusal.
                topics[each.destination.name], _ = await each.destination.create()
            if (error := misfit(topics[each.destination.name], each.message)) is not None:
                raise error
        return {
            batch.first.number: Part(
                PartKind.MESSAGE,
                PartState.DONE,
                confirm=batch.target,
                arguments=await self._built(batch),
                order=batch.first.order,
                exact=True,
            )
            for batch in self._batches(topics)
        }

    async def _built(self, batch: _Batch) -> bytes:
        broker = batch.first.destination.context.broker
        if broker.capabilities.exactly_once_sends:
            return batch.builder.build()
        index = self._batch_counts[batch.partition]
        self._batch_counts[batch.partition] += 1
        if index == len(self._own_producers):
            self._own_producers.append(await self._producers.take(broker, self._ledger))
        producer = self._own_producers[index]
        sequence = producer.sequences[batch.partition]
        producer.sequences[batch.partition] += batch.builder.count
        return batch.builder.build(producer.id, 0, sequence)

    def _batches(self, topics: dict[str, TopicRecord]) -> Iterable[_Batch]:
        batches: list[_Batch] = []
        last: dict[str, _Batch] = {}
        room = min(BATCH_BYTES, self._store.limits_value_bytes - 2 * PART_RESERVE_BYTES)
        for each in self._pending.values():
            key, value, headers, time, _, size = each.message
            topic = topics[each.destination.name]
            index = partition_of(self._id.encode() if key is None else key, len(topic.shards))
            kind = KAFKA_TOPIC if each.destination.context.kafka else TOPIC
            target = f"{kind}{topic.name}/{index}"
            batch = last.get(target)
            if (
                batch is None
                or (batch.first.order, batch.first.run) != (each.order, each.run)
                or batch.builder.size + size > min(room, topic.settings.batch_bytes)
            ):
                batch = last[target] = _Batch(each, target, topic.partition(index), BatchBuilder())
                batches.append(batch)
            batch.builder.add(key, value, headers, time)
        return batches
