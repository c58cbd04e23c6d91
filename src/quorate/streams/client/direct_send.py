"""A message that a blocking caller sends in its own thread, as a producer of its own."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from quorate.codecs.kafka.batches import BatchBuilder
from quorate.engines.cluster.direct_call import DirectCall
from quorate.engines.cluster.direct_line import REQUEST_BYTES_MAX, OpenLine
from quorate.errors import OutcomeUnknown
from quorate.streams.client.cluster_broker import ClusterBroker
from quorate.streams.client.destination import Destination, misfit
from quorate.streams.client.outcomes import TopicGoneError, error_of
from quorate.streams.client.sender import SEQUENCES, Outgoing, Position, Sender
from quorate.streams.commands import Append, Code
from quorate.streams.requests import Write, WriteDone


def plan_send(
    destination: Destination, message: Outgoing, anew: Callable[[], Awaitable[Position]]
) -> DirectSend | None:
    """Return the call for a message, or None if the loop has to send it (`anew`)."""
    context, topic = destination.context, destination.settled
    sender, broker = context.senders.get(destination.name), context.broker
    if topic is None or sender is None or sender.topic != topic:
        return None
    if message[5] >= REQUEST_BYTES_MAX or misfit(topic, message) is not None:
        return None
    assert isinstance(broker, ClusterBroker)
    index = sender.partition_alone(message)
    if not sender.is_settled(index) or (line := broker.take_line(topic.shards[index])) is None:
        return None
    return DirectSend(line, broker, sender, index, message, anew)


class DirectSend(DirectCall[Position]):
    """One message. It borrows the producer that direct calls have for its partition."""

    def __init__(
        self,
        line: OpenLine,
        broker: ClusterBroker,
        sender: Sender,
        index: int,
        message: Outgoing,
        anew: Callable[[], Awaitable[Position]],
    ) -> None:
        self._broker, self._sender, self._index, self._anew = broker, sender, index, anew
        # If it is not given back, the next call begins as another producer.
        known = sender.direct_producers.pop(index, None)
        producer, sequence = known or (broker.producer_id(), 0)
        self._next = producer, (sequence + 1) % SEQUENCES
        batch, topic = BatchBuilder(), sender.topic
        batch.add(*message[:4])
        self._append = Append(topic.partition(index), batch.build(producer, 0, sequence))
        super().__init__(line, Write(line.next_id(), topic.shards[index], (self._append,)))

    async def on_loop(self) -> Position:
        """Return the position of the message. Raises as `Topic.send`."""
        try:
            (outcome,) = await self._broker.write(self.request.shard, [self._append])
            if outcome.code is Code.OK:
                self._sender.direct_producers[self._index] = self._next
                return Position(self._index, outcome.offset)
            error = error_of(self._append.partition, outcome.code, outcome.message)
            if outcome.code is not Code.OUT_OF_SEQUENCE and not isinstance(error, TopicGoneError):
                raise error
        except OutcomeUnknown:
            self._sender.fence_producer(self._index, self._next[0])
            raise
        return await self._anew()

    def _accept(self, answer: Any) -> None:
        if type(answer) is WriteDone and answer.outcomes[0].code is Code.OK:
            self.result = Position(self._index, answer.outcomes[0].offset)
            self._sender.direct_producers[self._index] = self._next
            self.is_accepted = True
