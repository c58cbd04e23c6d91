"""Appends the batches of committed transactions to their topics.

A shard appends a batch once while the key of its part exists, and never afterwards. So any process
may retry it at any time. Kafka recognizes a batch by its producer: see `producers`.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable

from quorate.codecs.kafka import batches
from quorate.errors import (
    CLIENT_CLOSED,
    InvalidRequest,
    OutcomeUnknown,
    QuorateError,
    UnsupportedByEngine,
)
from quorate.ledger.records import KAFKA_TOPIC, Part, part_key, partition_in
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.streams.client.destination import Destination
from quorate.streams.client.outcomes import error_of
from quorate.streams.client.sender import REQUEST_BYTES
from quorate.streams.client.streams import Streams
from quorate.streams.client.values import codec_for
from quorate.streams.commands import Append, Code, Written
from quorate.transactions.call import Call
from quorate.transactions.messages.producers import Producers


class TopicRelay:
    """Sends for one client. The batches of a transaction for one shard share requests."""

    def __init__(self, streams: Callable[[], Streams], scope: TaskScope) -> None:
        self.producers: Producers = Producers()
        self._streams = streams
        self._scope = scope
        self._queues: dict[tuple[str, int], deque[tuple[Append, asyncio.Future[Written]]]] = {}

    def lack(self, part: Part) -> str:
        """Return why this client can't send a part, or an empty text."""
        try:
            has_kafka = bool(self._streams().context.kafka)
        except UnsupportedByEngine:
            has_kafka = False
        if part.confirm.startswith(KAFKA_TOPIC) == has_kafka:
            return ""
        if has_kafka:
            return "its topic is in the cluster. Start a worker without streams=..."
        return 'its topic is in Kafka. Start a worker with streams="kafka://..."'

    async def send(self, call: Call, part: Part) -> None:
        """Append a part's batch, unless that was done. Raises InvalidRequest without its topic."""
        name, index = partition_in(part)
        destination = Destination(self._streams().context, name, codec_for(bytes), None, {})
        topic = destination.known() or await destination.find()
        batch, key = part.arguments, part_key(call.transaction, call.part)
        while topic is not None:
            # A topic that was created anew may have fewer partitions.
            partition = topic.partition(index % len(topic.shards))
            append = Append(partition, batch, key)
            outcome = await self._write((call.transaction, topic.shards[partition.index]), append)
            if outcome.code is Code.OK:
                return
            if outcome.code is Code.OUT_OF_SEQUENCE and batch is part.arguments:
                if await destination.context.store.get(key) is None:
                    return  # another process has sent it, and its producer has gone on
                batch = _without_producer(batch)  # Kafka has forgotten that, or the topic is new
                continue
            before = topic
            if outcome.code is not Code.UNKNOWN_PARTITION or (
                (topic := await destination.find()) == before
            ):
                raise error_of(partition, outcome.code, outcome.message)
        raise InvalidRequest(f"the topic {name!r} was deleted before it got these messages")

    def _write(self, route: tuple[str, int], append: Append) -> asyncio.Future[Written]:
        if route not in self._queues:
            self._scope.spawn(self._serve(route), name="transaction-topic")
            self._queues[route] = deque()
        written: asyncio.Future[Written] = asyncio.get_running_loop().create_future()
        self._queues[route].append((append, written))
        return written

    async def _serve(self, route: tuple[str, int]) -> None:
        queue = self._queues[route]
        failure: QuorateError = OutcomeUnknown(CLIENT_CLOSED)
        try:
            while queue:
                appends, size = [], 0
                for append, _ in queue:
                    if size < REQUEST_BYTES:
                        appends.append(append)
                        size += len(append.batch)
                for outcome in await self._streams().broker.write(route[1], appends):
                    if not (written := queue.popleft()[1]).done():
                        written.set_result(outcome)
        except QuorateError as error:
            failure = error
        finally:
            del self._queues[route]
            for _, written in queue:
                if not written.done():
                    written.set_exception(failure)


def _without_producer(batch: bytes) -> bytes:
    header = batches.header_of(batch)._replace(producer=batches.NO_PRODUCER, epoch=-1, sequence=-1)
    return batches.assemble(header, batch[batches.HEADER_BYTES :])
