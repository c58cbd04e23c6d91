"""`Worker`: runs a handler for many messages at once, but for each key in order.

A partition's offset moves only behind messages that are finished. So after a crash, some finished
ones may come again.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Any, Final, NamedTuple

from quorate.errors import OutcomeUnknown, Unavailable
from quorate.runtime.concurrency.backoff import backoffs
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.interpreter.callbacks import finished
from quorate.runtime.interpreter.user_code import exits_as_errors
from quorate.streams.client.consumer import Consumer
from quorate.streams.client.message import Assignment, Message

WAITING_PER_HANDLER: Final = 64
WAITING_BYTES_MAX: Final = 16 * 1024 * 1024
"""These bound how far it reads past a message that takes long."""
PAUSE_SECONDS_MAX: Final = 60.0
POLL_SECONDS: Final = 0.25

logger = logging.getLogger("quorate.client")


class Handling(NamedTuple):
    """The arguments of `Topic.work`."""

    handler: Callable[[Message[Any]], object]
    concurrency: int
    tries: int
    backoff: float
    set_aside: Callable[[Message[Any], Exception], Awaitable[None]] | None


class Worker:
    """Works off a consumer's messages."""

    def __init__(self, consumer: Consumer, handling: Handling) -> None:
        self._consumer = consumer
        self._handling = handling
        self._scope = TaskScope(lambda _, error: consumer.fail(error))
        self._slots = asyncio.Semaphore(handling.concurrency)
        functions = handling.handler, type(handling.handler).__call__
        self._uses_threads = not any(map(inspect.iscoroutinefunction, functions))
        self._threads = ThreadPoolExecutor(handling.concurrency, "quorate-work")
        self._chains: dict[object, deque[Message[Any]]] = {}
        """The unfinished messages of each key. A task works on the first."""
        self._unfinished: dict[Assignment, OrderedDict[int, None]] = {}
        self._running: dict[Assignment, int] = {}
        """How many messages of each partition are in a chain."""
        self._begun: dict[Assignment, int] = {}
        """The highest offset in each partition that a handler has got; -1 once one is left out."""
        self._count = self._bytes = 0
        self._has_failed = False

    async def run(self) -> None:
        """Work until the consumer is finished, fails, or this is cancelled."""
        consumer, limit = self._consumer, self._handling.concurrency * WAITING_PER_HANDLER
        try:
            while self._count or not consumer.is_finished:
                consumer.news.clear()
                consumer.check()
                has_room = self._count < limit and self._bytes < WAITING_BYTES_MAX
                # A few slow keys can fill the room. Idle handlers then serve the other partitions.
                is_idle = not has_room and len(self._chains) < self._handling.concurrency
                consumer.fetcher.pause(self._running if is_idle else ())
                room = limit - self._count if has_room else int(is_idle)
                messages = self._take(room) if room else []
                for message in messages:
                    self._queue(message)
                for assignment in consumer.fetcher.assignments.values():
                    consumer.note(assignment, is_busy=assignment in self._running)
                if not messages and (self._count or not consumer.is_finished):
                    await consumer.news.wait()
        finally:
            await self._scope.close()
            # Its partitions must not go to another member while a thread still works on them.
            if self._uses_threads:
                await asyncio.to_thread(self._threads.shutdown)

    def _take(self, count: int) -> list[Message[Any]]:
        """Return messages. An error of a partition waits until those before it are finished."""
        with suppress(*((Exception,) if self._count else ())):
            return [each for run in self._consumer.fetcher.take(count) for each in run]
        return []

    def _queue(self, message: Message[Any]) -> None:
        assignment = message.assignment
        assignment.is_concurrent = True
        self._unfinished.setdefault(assignment, OrderedDict())[message.offset] = None
        self._running[assignment] = self._running.get(assignment, 0) + 1
        self._count += 1
        self._bytes += len(message.data or b"")
        key = message if message.key is None else (message.partition, message.key)
        if key not in self._chains:
            self._chains[key] = deque()
            self._scope.spawn(self._work_off(key), "topic-work")
        self._chains[key].append(message)

    async def _work_off(self, key: object) -> None:
        chain = self._chains[key]
        while chain:
            self._end(chain[0], is_finished=await self._handle(chain[0]))
            chain.popleft()
        del self._chains[key]

    def _end(self, message: Message[Any], *, is_finished: bool) -> None:
        assignment, unfinished = message.assignment, self._unfinished[message.assignment]
        if is_finished:
            del unfinished[message.offset]
        else:
            assignment.is_leaving = True
            self._begun[assignment] = -1
        assignment.done = next(iter(unfinished), assignment.delivered)
        self._running[assignment] -= 1
        if not self._running[assignment]:
            del self._running[assignment], self._unfinished[assignment]
            self._begun.pop(assignment, None)
        self._count -= 1
        self._bytes -= len(message.data or b"")
        self._consumer.news.set()

    async def _handle(self, message: Message[Any]) -> bool:
        """Return False if the partition has gone to another member first."""
        handling = self._handling
        pauses = backoffs(handling.backoff, PAUSE_SECONDS_MAX)
        for attempt, pause in zip(range(1, handling.tries + 1), pauses, strict=False):
            async with self._slots:
                if self._consumer.should_yield:
                    await self._consumer.yield_loop()
                if not self._may_begin(message, is_retry=attempt > 1):
                    return False
                try:
                    await self._call(message)
                except Exception as error:
                    message._forget_value()  # noqa: SLF001  the handler may have changed it
                    if attempt == handling.tries:
                        if handling.set_aside is None:
                            self._has_failed = True
                            raise
                        return await self._set_aside(message, error)
                    logger.warning("%r will be retried in %g s: %r", message, pause, error)
                else:
                    return True
            await _pause(pause, message.assignment)
        return False

    def _may_begin(self, message: Message[Any], *, is_retry: bool) -> bool:
        """Before a handover it fills the gaps, or the next owner would repeat what follows them."""
        assignment, begun = message.assignment, self._begun.get(message.assignment, -1)
        if self._has_failed:
            return False
        if assignment.is_active:
            self._begun[assignment] = max(begun, message.offset)
            return True
        is_owned = self._consumer.fetcher.assignments.get(message.partition) is assignment
        return is_owned and assignment.is_leased and not is_retry and message.offset < begun

    async def _call(self, message: Message[Any]) -> None:
        handler = self._handling.handler
        with exits_as_errors():
            if self._uses_threads:
                call = partial(copy_context().run, _in_thread, handler, message)
                result = await asyncio.get_running_loop().run_in_executor(self._threads, call)
            else:
                result = handler(message)
            if result is not None:
                await finished(result, "work(): handler")

    async def _set_aside(self, message: Message[Any], error: Exception) -> bool:
        assert self._handling.set_aside is not None
        logger.error("moving %r to the dead letter topic", message, exc_info=error)
        while message.assignment.is_active:
            with suppress(Unavailable, OutcomeUnknown):
                await self._handling.set_aside(message, error)
                return True
            await asyncio.sleep(POLL_SECONDS)
        return False


def _in_thread(handler: Callable[[Message[Any]], object], message: Message[Any]) -> object:
    try:
        return handler(message)
    except StopIteration as error:  # no future takes it
        raise RuntimeError(f"the function raised {error!r}") from error


async def _pause(seconds: float, assignment: Assignment) -> None:
    """Wait, but don't hold up the handover of the partition."""
    while seconds > 0 and assignment.is_active:
        await asyncio.sleep(min(seconds, POLL_SECONDS))
        seconds -= POLL_SECONDS
