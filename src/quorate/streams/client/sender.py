"""`Sender`: collects messages into batches, and appends each batch once.

Each shard has one request in flight. What comes meanwhile forms the next batches, so nothing waits
for a timer. A retry repeats the batch's sequence. After a failure, a new epoch fences that batch:
it can't land behind later ones. In a Kafka, a partition can fail alone. So there a slow request
holds up only those of its partitions that have no answer yet.

A partition whose batches fill up faster than they are answered sends several at once, unless it is
in a Kafka. If any of them is not simply appended, they go back to the queue with their sequences,
and leave one at a time.

A batch that is refused for what only some of its messages may have caused is sent again in halves.
The refusal may be that of a retry, after a first try that was appended. So the parts keep the
batch's epoch and sequence until one is appended, and the broker refuses them if it has the whole.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final, NamedTuple, TypeAlias

from quorate.codecs.kafka.batches import HEADER_BYTES, BatchBuilder, Headers, records_of
from quorate.errors import CLIENT_CLOSED, OutcomeUnknown, QuorateError, Unavailable
from quorate.runtime.concurrency.tasks import TaskScope, ended
from quorate.streams.client.broker import Broker
from quorate.streams.client.outcomes import error_of
from quorate.streams.client.partitioner import partition_of
from quorate.streams.client.topic_ids import is_in_kafka
from quorate.streams.commands import Append, Code, Written
from quorate.streams.topics import Partition, TopicRecord

BATCH_BYTES: Final = 1024 * 1024
"""A batch takes no further message beyond this size."""
REQUEST_BYTES: Final = 1024 * 1024
STICKY_BYTES: Final = 32 * 1024
"""Messages without a key go to one partition until their batch has left, or has this size."""
STREAMED_MAX: Final = 4
"""A partition remembers a producer's last five batches, so it knows a retry of any of these."""
SLOW_SECONDS: Final = 0.25
SEQUENCES: Final = 1 << 31
EPOCH_MAX: Final = (1 << 15) - 1

Outgoing: TypeAlias = tuple[bytes | None, bytes | None, Headers, int, int | None, int]
"""Key, value, headers, time, the partition if one is named, and a bound of the encoded size."""


class Position(NamedTuple):
    """The position of a message in its topic."""

    partition: int
    offset: int


class _Batch:
    """Messages for one partition, and who waits for which of them."""

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.builder = BatchBuilder()
        self.waiters: list[tuple[int, asyncio.Future[Position]]] = []
        self.counted = 0
        self.is_in_doubt = False
        """Whether it is queued again after a try that may have appended it."""

    def halves(self) -> tuple[_Batch, _Batch]:
        """Return two batches with its messages, which take no further ones."""
        first, second, middle = _Batch(0), _Batch(0), self.builder.count // 2
        for place, (_, time, key, value, headers) in enumerate(records_of(self.builder.build())):
            half = first if place < middle else second
            half.builder.add(key, value, headers, time)
        first.waiters = [(place, each) for place, each in self.waiters if place < middle]
        second.waiters = [(at - middle, each) for at, each in self.waiters if at >= middle]
        first.counted = self.counted // 2
        second.counted = self.counted - first.counted
        first.is_in_doubt = second.is_in_doubt = self.is_in_doubt
        return first, second


class _Lane:
    """The batches of one partition that have not left yet."""

    def __init__(self, partition: Partition, shard: int) -> None:
        self.partition = partition
        self.shard = shard
        self.batches: deque[_Batch] = deque()
        self.is_busy = False
        """Whether one of its batches is on its way."""
        self.producer = -1
        self.epoch = self.sequence = 0
        self.doubted = 0
        """How many of the next messages are of a refused batch that the broker may yet have."""
        self.to_fence = -1
        """The producer of a direct call whose outcome is unknown. The lane goes on as that one."""


class Sender:
    """Sends to one topic. `on_failure` gets the error of each batch that fails."""

    def __init__(self, broker: Broker, scope: TaskScope, topic: TopicRecord, codec: int) -> None:
        self.topic = topic
        """It may be replaced by a later record with the same id."""
        self.pending_bytes: int = 0
        self.on_failure: Callable[[QuorateError], None] = lambda _: None
        self.progress: asyncio.Event = asyncio.Event()
        """Set whenever a request has ended."""
        self.direct_producers: dict[int, tuple[int, int]] = {}
        """By partition: the producer and next sequence of direct calls, while none uses them."""
        self._broker = broker
        self._scope = scope
        self._codec = codec
        self._producer = -1
        self._batch_bytes = BATCH_BYTES
        self._is_stopped = False
        self._lanes: dict[int, _Lane] = {}
        self._due: dict[int, dict[_Lane, None]] = {}
        """For each shard that is being served, its lanes with batches."""
        self._sticky = self._sticky_bytes = 0

    def add(self, message: Outgoing, waiter: asyncio.Future[Position] | None = None) -> None:
        """Queue a message that fits into a batch of the topic."""
        key, value, headers, time, index, size = message
        if index is None:
            count = len(self.topic.shards)
            if count == 1:
                index = 0
            else:
                index = self._next_sticky(size) if key is None else partition_of(key, count)
        lane = self._lanes.get(index) or self._new_lane(index)
        batch = lane.batches[-1] if lane.batches else self._new_batch(lane)
        # The bound of each message's size also keeps the batch below the limit of records.
        if batch.counted + size > batch.limit and batch.counted:
            batch = self._new_batch(lane)
        if waiter is not None:
            batch.waiters.append((batch.builder.count, waiter))
        batch.builder.add(key, value, headers, time)
        batch.counted += size
        self.pending_bytes += size

    def partition_alone(self, message: Outgoing) -> int:
        """Return the partition for a message that shares no batch. Any thread may ask."""
        key, index, count = message[0], message[4], len(self.topic.shards)
        if index is not None:
            return index
        if key is not None:
            return partition_of(key, count)
        self._sticky += 1
        return self._sticky % count

    def is_settled(self, index: int) -> bool:
        """Return whether no earlier batch can still reach a partition. Any thread may ask."""
        lane = self._lanes.get(index)
        if lane is None:
            return True
        is_fencing = lane.to_fence >= 0 or (lane.epoch > 0 and not lane.sequence)
        return not (is_fencing or lane.is_busy or lane.batches)

    def fence_producer(self, index: int, producer: int) -> None:
        """Keep the last message of a direct call from landing behind later ones."""
        (self._lanes.get(index) or self._new_lane(index)).to_fence = producer

    def start_at(self, number: int) -> None:
        """Choose where messages without a key begin, so that short-lived programs spread them."""
        self._sticky = number

    def fail_queued(self, reason: QuorateError, lanes: Iterable[_Lane] | None = None) -> None:
        """Fail the batches that have not left, of some lanes or of all."""
        error = Unavailable(f"the message was not sent, because an earlier one failed: {reason}")
        self._is_stopped |= lanes is None
        for lane in self._lanes.values() if lanes is None else lanes:
            if lane.doubted and lanes is not None:
                self._fence(lane)
            while lane.batches:
                is_certain = not isinstance(reason, OutcomeUnknown)
                self._fail(lane.batches.popleft(), reason if is_certain else error)

    def _next_sticky(self, size: int) -> int:
        count = len(self.topic.shards)
        lane = self._lanes.get(self._sticky % count)
        self._sticky_bytes += size
        if lane is None or not lane.batches or self._sticky_bytes > STICKY_BYTES:
            self._sticky, self._sticky_bytes = self._sticky + 1, size
        return self._sticky % count

    def _new_lane(self, index: int) -> _Lane:
        lane = self._lanes[index] = _Lane(self.topic.partition(index), self.topic.shards[index])
        return lane

    def _new_batch(self, lane: _Lane) -> _Batch:
        self._make_due(lane)
        limit = min(self._batch_bytes, self.topic.settings.batch_bytes - HEADER_BYTES)
        lane.batches.append(batch := _Batch(limit))
        return batch

    def _make_due(self, lane: _Lane) -> None:
        if lane.shard not in self._due:
            self._scope.spawn(self._serve(lane.shard), "topic-send")
            self._due[lane.shard] = {}
        self._due[lane.shard][lane] = None

    def _lanes_of(self, shard: int) -> list[_Lane]:
        return [lane for lane in self._lanes.values() if lane.shard == shard]

    async def _serve(self, shard: int) -> None:
        taken: dict[int, tuple[_Lane, _Batch]] = {}
        try:
            while taken := self._take(self._due[shard]):
                if not is_in_kafka(self.topic.id):
                    await self._request(shard, taken)
                    continue
                request = self._scope.spawn(self._request(shard, taken), "topic-send")
                with suppress(TimeoutError):
                    async with asyncio.timeout(SLOW_SECONDS):
                        await ended(request)
        except BaseException:
            self._give_up(taken, OutcomeUnknown(CLIENT_CLOSED))
            self.fail_queued(Unavailable(CLIENT_CLOSED), self._lanes_of(shard))
            raise
        finally:
            del self._due[shard]

    def _take(self, due: dict[_Lane, None]) -> dict[int, tuple[_Lane, _Batch]]:
        taken, size = [], 0
        for lane in list(due):
            if size >= REQUEST_BYTES:
                break
            del due[lane]
            if lane.batches and not lane.is_busy:
                lane.is_busy = True
                taken.append((lane, lane.batches.popleft()))
                size += taken[-1][1].builder.size
        return dict(enumerate(taken))

    async def _request(self, shard: int, taken: dict[int, tuple[_Lane, _Batch]]) -> None:
        """Send batches. Each leaves `taken` when it has its outcome."""
        try:
            await self._write(shard, taken)
        except QuorateError as error:
            self._give_up(taken, error)
            if not is_in_kafka(self.topic.id):
                self.fail_queued(error, self._lanes_of(shard))
        finally:
            if taken:
                self._give_up(taken, OutcomeUnknown(CLIENT_CLOSED))

    def _give_up(self, taken: dict[int, tuple[_Lane, _Batch]], error: QuorateError) -> None:
        """Fail batches that have no outcome, and those behind them."""
        failed = list(taken.values())
        taken.clear()
        for lane, batch in failed:
            lane.is_busy = False
            self._fence(lane)
            self._fail(batch, error)
        self.fail_queued(error, [lane for lane, _ in failed])
        self.progress.set()

    async def _write(self, shard: int, taken: dict[int, tuple[_Lane, _Batch]]) -> None:
        if self._producer < 0:
            self._producer = await self._broker.new_producer()
        sent = list(taken.values())
        for lane, batch in sent:
            if lane.to_fence >= 0 and not (lane.doubted or batch.is_in_doubt):
                lane.producer, lane.epoch, lane.sequence, lane.to_fence = lane.to_fence, 1, 0, -1
            elif lane.producer < 0:
                lane.producer = self._producer
            elif lane.epoch > EPOCH_MAX:
                lane.producer, lane.epoch = await self._broker.new_producer(), 0

        def on_outcome(place: int, outcome: Written) -> None:
            lane, batch = taken.pop(place)
            lane.is_busy = False
            self._settle(lane, batch, outcome)
            # Only right after an append: a partition takes any sequence of a producer that it has
            # forgotten, and so could take a batch without the one before.
            if outcome.code is Code.OK and self._may_stream(lane):
                lane.is_busy = True
                self._scope.spawn(self._stream(lane), "topic-send")
            elif lane.batches:
                self._make_due(lane)
            self.progress.set()

        commands = [self._command(lane, batch, lane.sequence) for lane, batch in sent]
        # Parts share a sequence, so one must not be appended and then refused at its retry.
        retries = not any(lane.doubted for lane, _ in sent)
        await self._broker.append(shard, commands, on_outcome, retries=retries)

    def _may_stream(self, lane: _Lane) -> bool:
        """Return whether the first batch of a lane is full, and may leave beside earlier ones."""
        is_full = len(lane.batches) > 1 and not lane.batches[0].is_in_doubt
        return is_full and not is_in_kafka(self.topic.id)

    async def _stream(self, lane: _Lane) -> None:
        """Send a lane's full batches, several at once, for as long as all are appended."""
        sent: deque[tuple[_Batch, asyncio.Task[Written | QuorateError]]] = deque()
        sequence = lane.sequence
        error: QuorateError | None = Unavailable(CLIENT_CLOSED)
        try:
            while True:
                while len(sent) < STREAMED_MAX and self._may_stream(lane):
                    batch = lane.batches.popleft()
                    append = self._append(lane.shard, self._command(lane, batch, sequence))
                    sent.append((batch, self._scope.spawn(append, "topic-send")))
                    sequence = (sequence + batch.builder.count) % SEQUENCES
                if not sent:
                    break
                outcome = await sent[0][1]
                if isinstance(outcome, QuorateError) or outcome.code is not Code.OK:
                    break
                self._settle(lane, sent.popleft()[0], outcome)
                self.progress.set()
            outcomes = [await task for _, task in sent]
            error = next((each for each in outcomes if isinstance(each, QuorateError)), None)
        finally:
            is_in_doubt = any(_may_be_appended(task) for _, task in sent)
            for batch, _ in reversed(sent):
                batch.limit, batch.is_in_doubt = 0, is_in_doubt
                lane.batches.appendleft(batch)
            lane.is_busy = False
            if sent and self._is_stopped:
                error = error or Unavailable("the producer has stopped after an error")
            if error is not None:
                self._fence(lane, str(error))
                self.fail_queued(error, [lane])
            elif lane.batches:
                self._make_due(lane)
            self.progress.set()

    async def _append(self, shard: int, command: Append) -> Written | QuorateError:
        outcomes: dict[int, Written] = {}
        try:
            await self._broker.append(shard, [command], outcomes.__setitem__, retries=True)
        except QuorateError as error:
            return error
        return outcomes[0]

    def _settle(self, lane: _Lane, batch: _Batch, outcome: Written) -> None:
        if outcome.code is Code.OUT_OF_SEQUENCE and lane.sequence and not lane.doubted:
            # A recovery has lost earlier batches. A new epoch begins without them.
            lane.batches.appendleft(batch)
            self._fence(lane)
        elif outcome.code is not Code.OK:
            self._refused(lane, batch, outcome)
        else:
            lane.doubted = 0
            lane.sequence = (lane.sequence + batch.builder.count) % SEQUENCES
            self.pending_bytes -= batch.counted
            for place, waiter in batch.waiters:
                if not waiter.done():
                    waiter.set_result(Position(lane.partition.index, outcome.offset + place))

    def _refused(self, lane: _Lane, batch: _Batch, outcome: Written) -> None:
        """Queue the halves of a batch if they may fare better, or else fail it."""
        code, count = outcome.code, batch.builder.count
        # Kafka may hide its limit. Our own topics say this also if they have too many producers.
        is_too_large = code is Code.TOO_LARGE and is_in_kafka(self.topic.id)
        is_partial = is_too_large or code in (Code.INVALID_TIMESTAMP, Code.INVALID_RECORD)
        if is_partial and count > 1 and not self._is_stopped:
            if is_too_large:
                self._batch_bytes = min(self._batch_bytes, batch.builder.size // 2)
            lane.doubted = lane.doubted or count
            lane.batches.extendleft(reversed(batch.halves()))
            return
        error = error_of(lane.partition, code, outcome.message)
        if lane.doubted and code is Code.OUT_OF_SEQUENCE:
            error = OutcomeUnknown(
                f"{lane.partition} refused a batch that it may already have stored"
            )
        failed, lane.doubted = [batch], max(lane.doubted - count, 0)
        while lane.doubted > 0 and lane.batches and not is_partial:
            failed.append(lane.batches.popleft())
            lane.doubted -= failed[-1].builder.count
        if not lane.doubted:
            self._fence(lane)
        for each in failed:
            self._fail(each, error)

    def _command(self, lane: _Lane, batch: _Batch, sequence: int) -> Append:
        encoded = batch.builder.build(lane.producer, lane.epoch, sequence, self._codec)
        if len(encoded) > batch.builder.size:  # compression has made it larger
            encoded = batch.builder.build(lane.producer, lane.epoch, sequence)
        return Append(lane.partition, encoded)

    def _fence(self, lane: _Lane, reason: str = "an earlier batch was refused") -> None:
        lane.epoch, lane.sequence, lane.doubted = lane.epoch + 1, 0, 0
        # Under a new epoch, the partition would not know that it has them.
        for batch in [each for each in lane.batches if each.is_in_doubt]:
            if batch in lane.batches:  # the failure of one may have stopped the producer
                lane.batches.remove(batch)
                self._fail(batch, Unavailable(reason))

    def _fail(self, batch: _Batch, error: QuorateError) -> None:
        if batch.is_in_doubt and not isinstance(error, OutcomeUnknown):
            error = OutcomeUnknown(f"an earlier try may have appended the message: {error}")
        self.pending_bytes -= batch.counted
        for _, waiter in batch.waiters:
            if not waiter.done():
                waiter.set_exception(error)
        self.on_failure(error)


def _may_be_appended(attempt: asyncio.Task[Written | QuorateError]) -> bool:
    if not attempt.done() or attempt.cancelled():
        return True
    outcome = attempt.result()
    return (
        outcome.may_have_happened if isinstance(outcome, QuorateError) else outcome.code is Code.OK
    )
