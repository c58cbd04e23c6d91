"""The hand-written parts of the blocking topics, by which no message waits for the loop."""

from __future__ import annotations

import atexit
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime
from types import TracebackType
from typing import Any, Generic, Self

from quorate.client.portal import Portal
from quorate.errors import InvalidRequest, QuorateError
from quorate.recipes.claim import DEFAULT_TTL_SECONDS
from quorate.streams.client import in_hand
from quorate.streams.client.consumer import PAGE, Consumer, Subscription
from quorate.streams.client.destination import GivenHeaders
from quorate.streams.client.message import Message
from quorate.streams.client.positions import Start
from quorate.streams.client.producer import Producer
from quorate.streams.client.sender import Outgoing
from quorate.streams.client.topic import Compression, Topic
from quorate.streams.client.values import Value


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
        if not self._wrapped.takes(message, self._queued_bytes) or not self._portal.is_open:
            self._portal.call(lambda: self._wrapped.prepare(message))
            atexit.unregister(self._close_at_exit)
            atexit.register(self._close_at_exit)
        self._queue.append(message)
        self._queued_bytes += message[5]
        if not self._is_posted:
            self._is_posted = True
            self._portal.post(self._hand_over)

    def flush(self) -> None:
        """Wait until a majority has all queued messages on disk."""
        self._portal.run(self._hand_over)
        self._portal.call(self._wrapped.flush)

    def close(self) -> None:
        """Wait for all messages like `flush`, and stop accepting new ones."""
        atexit.unregister(self._close_at_exit)
        self._portal.run(self._hand_over)
        self._portal.call(self._wrapped.close)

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
            if failure is not error:
                raise

    def _hand_over(self) -> None:
        self._is_posted, self._queued_bytes = False, 0
        for _ in range(len(self._queue)):
            self._wrapped.add(self._queue.popleft())


class TopicBody(Generic[Value]):
    """Gives producers and iterators."""

    _portal: Portal
    _wrapped: Topic[Value]

    def producer(self, *, compression: Compression = "none") -> SyncProducer[Value]:
        """Return a producer for `with`, which sends many messages without waiting for each."""
        made = self._portal.run(lambda: self._wrapped.producer(compression=compression))
        return SyncProducer(self._portal, self._wrapped, made)

    def consume(
        self,
        *,
        group: str | None = None,
        start: Start = "earliest",
        partitions: Sequence[int] | None = None,
        wait: bool = True,
        skip_lost: bool = False,
        ttl: float = DEFAULT_TTL_SECONDS,
    ) -> Iterator[Message[Value]]:
        """Iterate over the messages; see `Topic.consume`. A thread keeps the membership alive."""
        wanted = Subscription(group, start, partitions, wait, skip_lost, ttl)
        with self._consumer(wanted) as consumer:
            while self._portal.call(consumer.advance):
                yield from consumer.each()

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
    ) -> Iterator[list[Message[Value]]]:
        """Iterate like `consume`, in lists of up to `size` messages that are available."""
        if type(size) is not int or size < 1:
            raise InvalidRequest(f"the batch size must be at least 1, not {size!r}")
        wanted = Subscription(group, start, partitions, wait, skip_lost, ttl)
        with self._consumer(wanted) as consumer:
            while self._portal.call(lambda: consumer.advance(size)):
                yield consumer.take(size)

    def follow(self, database: Any, table: str, *, wait: bool = True) -> None:
        """Stream a table into the topic as JSON: first its rows, then each change exactly once.

        A message's key holds the primary key, and its value holds `op`, `before` and `after`. It
        resumes where the last follower stopped, and several followers may run at once. If the
        database no longer has the changes since then, all rows are appended again. Without `wait`,
        it returns once it has caught up. Raises InvalidRequest unless the table exists and has a
        primary key.
        """
        source = getattr(database, "_wrapped", database)
        self._portal.call(lambda: self._wrapped.follow(source, table, wait=wait))

    @contextmanager
    def _consumer(self, wanted: Subscription) -> Iterator[Consumer]:
        portal = self._portal
        consumer = portal.run(lambda: Consumer(self._wrapped.destination, wanted))
        in_hand.enter(consumer)
        try:
            yield consumer
        finally:
            if portal.is_own_thread:  # the garbage collector has found the iterator
                consumer.close_soon()
            elif portal.is_open:
                portal.call(consumer.close)
