"""`Producer`: sends many messages in batches, without waiting for each."""

from __future__ import annotations

import asyncio
from datetime import datetime
from types import TracebackType
from typing import Final, Generic, Self

from quorate.errors import InvalidRequest, OutcomeUnknown, QuorateError
from quorate.runtime.interpreter.process_bound import OwningProcess, not_picklable
from quorate.streams.client.destination import Destination, GivenHeaders, misfit
from quorate.streams.client.outcomes import TopicGoneError
from quorate.streams.client.sender import Outgoing, Sender
from quorate.streams.client.values import Value

PENDING_BYTES_MAX: Final = 8 * 1024 * 1024
YIELD_BYTES: Final = 128 * 1024
"""After so many bytes `send` lets other tasks run, among them those that send the batches."""


@not_picklable
class Producer(Generic[Value]):
    """Sends messages exactly once and in order for each partition, even across failovers.

    Use it in an `async with` block, which waits for all messages at the end. After an error it
    sends nothing more, so each partition has a prefix of its messages, with no gaps. Every later
    call raises that error, which is OutcomeUnknown if the last messages may have been appended.
    """

    def __init__(self, destination: Destination, compression: int) -> None:
        self._destination = destination
        self._compression = compression
        self._sender: Sender | None = None
        self._error: QuorateError | None = None
        self._unyielded = 0
        self._turn = asyncio.Lock()
        self._process = OwningProcess()

    async def send(
        self,
        value: Value | None,
        *,
        key: bytes | str | None = None,
        headers: GivenHeaders | None = None,
        time: datetime | None = None,
        partition: int | None = None,
    ) -> None:
        """Queue a message, as for `Topic.send`. Waits only while 8 MiB are unacknowledged."""
        self._process.check()
        message = self._destination.encode(value, key, headers, time, partition)
        if self._turn.locked() or not self.takes(message):
            async with self._turn:
                await self.prepare(message)
                self.add(message)
        else:
            self.add(message)
        self._unyielded += message[5]
        if self._unyielded > YIELD_BYTES:
            self._unyielded = 0
            await asyncio.sleep(0)

    async def flush(self) -> None:
        """Wait until a majority has all queued messages on disk."""
        self._process.check()
        async with self._turn:
            await self._drain(0)
        self._check()

    def takes(self, message: Outgoing, queued: int = 0) -> bool:
        """Return whether `add` may follow without `prepare`. Any thread may ask."""
        sender = self._sender
        if sender is None or self._error is not None:
            return False
        if not (sender.pending_bytes or queued or self._destination.is_recent):
            return False
        has_room = sender.pending_bytes + queued < PENDING_BYTES_MAX
        return has_room and misfit(sender.topic, message) is None

    async def prepare(self, message: Outgoing) -> None:
        """Look up the topic, and wait for buffer space. Raises if the message can't be sent."""
        self._check()
        destination, sender = self._destination, self._sender
        if sender is not None:
            # A busy producer does not wait for the lookup. None creates its topic a second time.
            known = destination.known(however_old=sender.pending_bytes > 0)
            if known is None and await destination.find() is None:
                self._failed(TopicGoneError(f"the topic {destination.name!r} was deleted"))
                self._check()
        topic = await destination.for_message(message, anew=sender is None)
        if self._sender is None:
            self._sender = self._destination.new_sender(topic, self._compression)
            self._sender.on_failure = self._failed
            self._destination.context.closers[self.close] = None
        elif topic.id == self._sender.topic.id:
            self._sender.topic = topic
        elif (error := misfit(self._sender.topic, message)) is not None:
            raise error
        await self._drain(PENDING_BYTES_MAX * 3 // 4)
        self._check()

    def add(self, message: Outgoing) -> None:
        """Queue a message that the producer takes. After an error it is dropped."""
        sender = self._sender
        assert sender is not None
        if self._error is None:
            if not sender.pending_bytes:  # new partitions can't reorder a key's messages now
                topic = self._destination.known()
                sender.topic = topic if topic and topic.id == sender.topic.id else sender.topic
            sender.add(message)

    async def close(self) -> None:
        """Wait for all messages like `flush`, and stop accepting new ones."""
        try:
            await self.flush()
        finally:
            self._destination.context.closers.pop(self.close, None)
            self._error = self._error or InvalidRequest("the producer is closed")

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            await self.close()
        except QuorateError as failure:
            if failure is not error:
                raise

    async def _drain(self, pending_bytes: int) -> None:
        sender = self._sender
        while sender is not None and sender.pending_bytes > pending_bytes:
            sender.progress.clear()
            await sender.progress.wait()

    def _check(self) -> None:
        if self._error is not None:
            raise self._error

    def _failed(self, error: QuorateError) -> None:
        is_first = self._error is None
        if is_first or isinstance(error, OutcomeUnknown):
            self._error = error
        if is_first and self._sender is not None:
            self._sender.fail_queued(error)
