"""The hand-written parts of the blocking topics, by which no message waits for the loop."""

from __future__ import annotations

import asyncio
import atexit
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from datetime import datetime
from functools import partial
from types import TracebackType
from typing import Any, Generic, Self

from quorate.client.direct import DirectCalls, call_directly
from quorate.client.portal import Portal, WholeOrError
from quorate.errors import InvalidRequest, QuorateError
from quorate.recipes.claim import DEFAULT_TTL_SECONDS
from quorate.runtime.concurrency.tasks import shielded
from quorate.runtime.interpreter.process_bound import not_picklable
from quorate.streams.client import in_hand, values
from quorate.streams.client.cluster_broker import ClusterBroker
from quorate.streams.client.consumer import PAGE, Consumer, Subscription
from quorate.streams.client.destination import GivenHeaders
from quorate.streams.client.direct_send import plan_send
from quorate.streams.client.message import Message
from quorate.streams.client.positions import Start
from quorate.streams.client.producer import Producer
from quorate.streams.client.sender import Outgoing, Position
from quorate.streams.client.topic import Compression, Topic
from quorate.streams.client.values import Value


@not_picklable
class SyncProducer(Generic[Value]):
    """Sends messages exactly once and in order for each partition, even across failovers.

    Use it in a `with` block, which waits for all messages at the end. After an error it sends
    nothing more, so each partition has a prefix of its messages, with no gaps. Every later call
    raises that error, which is OutcomeUnknown if the last messages may have been appended.
    """

    def __init__(self, portal: Portal, topic: Topic[Value], wrapped: Producer[Value]) -> None:
        self._portal = portal
        self._wrapped = wrapped
        self._encode = topic.destination.encode
        self._queue: deque[Outgoing] = deque()
        """Messages on their way to the loop."""
        self._queued_bytes = 0
        self._is_posted = False
        self._closes_at_exit = False
        self._closing: asyncio.Task[None] | None = None

    def send(
        self,
        value: Value | None,
        *,
        key: bytes | str | None = None,
        headers: GivenHeaders | None = None,
        time: datetime | None = None,
        partition: int | None = None,
    ) -> None:
        """Queue a message, as for `Topic.send`. Waits only while 8 MiB are unacknowledged."""
        message = self._encode(value, key, headers, time, partition)
        takes = self._closes_at_exit and self._wrapped.takes(message, self._queued_bytes)
        if not takes or not self._portal.is_open:
            self._portal.call(lambda: self._wrapped.prepare(message))
            if not self._closes_at_exit:
                atexit.register(self._close_at_exit)
                self._closes_at_exit = True
        try:
            self._queue.append(message)
            self._queued_bytes += message[5]
            if not self._is_posted:
                self._is_posted = True
                self._portal.post(self._hand_over)
        except BaseException:
            self._portal.post(self._hand_over)  # else this and all later messages would stay here
            raise

    def flush(self) -> None:
        """Wait until a majority has all queued messages on disk."""
        self._portal.run(self._hand_over)
        self._portal.call(self._wrapped.flush)

    def close(self) -> None:
        """Wait for all messages like `flush`, and stop accepting new ones."""
        try:
            self._portal.finish(self._close)
        except QuorateError:
            atexit.unregister(self._close_at_exit)
            raise
        atexit.unregister(self._close_at_exit)

    async def _close(self) -> None:
        """Close it once, so that a call after an interrupted one gets the true outcome."""
        if self._closing is None:
            self._hand_over()
            self._closing = asyncio.create_task(self._wrapped.close())
        await shielded(self._closing)

    def _close_at_exit(self) -> None:
        if self._portal.is_open:  # else the client has closed it, or this is a forked process
            self.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            self.close()
        except QuorateError as failure:
            # A generator may be collected where nobody can wait.
            if failure is not error and not (kind is GeneratorExit and not self._portal.can_wait):
                raise

    def _hand_over(self) -> None:
        self._is_posted, self._queued_bytes = False, 0
        for _ in range(len(self._queue)):
            self._wrapped.add(self._queue.popleft())


class _DirectTopic(Topic[Value]):
    """The twin of a topic, whose `send` blocks: see `direct.py`."""

    def __init__(self, portal: Portal, original: Topic[Value]) -> None:
        self.destination = original.destination
        self._portal = portal

    async def _append(self, message: Outgoing) -> Position:
        on_loop = partial(Topic._append, self, message)  # noqa: SLF001  of its base
        if (call := plan_send(self.destination, message, on_loop)) is not None:
            return call_directly(self._portal, call, goes_on=True)
        return self._portal.call(on_loop, goes_on=True)


class TopicBody(DirectCalls[Topic[Value]], Generic[Value]):
    """Gives producers and iterators, and lets a caller send a message in its own thread."""

    def _make_twin(self) -> Topic[Value] | None:
        destination = self._wrapped.destination
        broker, codec = destination.context.broker, destination.codec
        # A user's codec need not be thread safe.
        if type(broker) is not ClusterBroker or type(codec).__module__ != values.__name__:
            return None
        self._timeout = broker.timeout
        return _DirectTopic(self._portal, self._wrapped)

    def producer(self, *, compression: Compression = "none") -> SyncProducer[Value]:
        """Return a producer for `with`, which sends many messages without waiting for each."""
        made = self._portal.run(lambda: self._wrapped.producer(compression=compression))
        return SyncProducer(self._portal, self._wrapped, made)

    def consume(  # noqa: PLR0913  all are keywords
        self,
        *,
        group: str | None = None,
        start: Start = "earliest",
        partitions: Sequence[int] | None = None,
        wait: bool = True,
        skip_lost: bool = False,
        ttl: float = DEFAULT_TTL_SECONDS,
        timeout: float | None = None,
    ) -> Iterator[Message[Value]]:
        """Iterate over the messages; see `Topic.consume`. A thread keeps the membership alive."""
        wanted = Subscription(group, start, partitions, wait, skip_lost, ttl, timeout)
        return WholeOrError(self._consumed(wanted, PAGE, Consumer.each))

    def batches(  # noqa: PLR0913  those of `consume`, and a size
        self,
        size: int = PAGE,
        *,
        group: str | None = None,
        start: Start = "earliest",
        partitions: Sequence[int] | None = None,
        wait: bool = True,
        skip_lost: bool = False,
        ttl: float = DEFAULT_TTL_SECONDS,
        timeout: float | None = None,
    ) -> Iterator[list[Message[Value]]]:
        """Iterate like `consume`, in lists of up to `size` messages that are available."""
        if type(size) is not int or size < 1:
            raise InvalidRequest(f"the batch size must be at least 1, not {size!r}")
        wanted = Subscription(group, start, partitions, wait, skip_lost, ttl, timeout)
        return WholeOrError(self._consumed(wanted, size, lambda each: [each.take(size)]))

    def follow(
        self, database: Any, table: str, *, wait: bool = True, timeout: float | None = None
    ) -> None:
        """Stream a table into the topic as JSON: first its rows, then each change exactly once.

        A message's key holds the primary key, and its value holds `op`, `before` and `after`. It
        resumes where the last follower stopped, and several followers may run at once. If the
        database no longer has the changes since then, all rows are appended again. Without `wait`,
        it returns once it has caught up, and in any case after `timeout` seconds. Raises
        InvalidRequest unless the table exists and has a primary key.
        """
        source = getattr(database, "_wrapped", database)
        self._portal.call(lambda: self._wrapped.follow(source, table, wait=wait, timeout=timeout))

    def _consumed[Item](
        self, wanted: Subscription, size: int, take: Callable[[Consumer], Iterable[Item]]
    ) -> Generator[Item]:
        portal = self._portal

        async def begin() -> Consumer:
            return Consumer(self._wrapped.destination, wanted)

        consumer = portal.call(begin, Consumer.close)
        try:
            in_hand.enter(consumer)
            while portal.call(lambda: consumer.advance(size)):
                yield from take(consumer)
            portal.release(consumer.close)
        except BaseException:
            portal.release(consumer.close)
            raise
