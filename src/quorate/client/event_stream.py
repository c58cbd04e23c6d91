"""`EventStream`: the events of a watch, one after the other."""

from __future__ import annotations

import asyncio
import sys
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from types import TracebackType
from typing import Final, Self

from quorate.errors import Unavailable
from quorate.runtime.concurrency.stopping import stopping_after
from quorate.runtime.concurrency.tasks import ended
from quorate.runtime.interpreter.process_bound import OwningProcess, not_picklable
from quorate.store.port import Watch
from quorate.store.types import Event, WatchBatch

TIMEOUT_SECONDS: Final = 10.0
AT_ONCE: Final = 1000
"""How many events that have arrived are taken at once."""


@not_picklable
class EventStream:
    """The events of a watch: `async for event in stream`.

    Use `async with` to close it afterwards. Once the block starts, every later change will be seen.
    No event is missed between two loops, or after a deadline expires. With a `timeout`, a loop ends
    after that many seconds without an event, and the next loop resumes where it stopped.
    """

    def __init__(
        self,
        watch: Watch,
        timeout: float | None = None,
        patience: float = TIMEOUT_SECONDS,
        is_moving: Callable[[], bool] | None = None,
    ) -> None:
        self._is_moving = is_moving
        self._watch = watch
        self._timeout = timeout
        self._patience = patience
        self._batches = aiter(watch)
        self._events: deque[Event] = deque()
        self._next: asyncio.Task[WatchBatch | None] | None = None
        self._loop = asyncio.get_running_loop()
        self._closed = False
        self._process = OwningProcess()

    @property
    def revision(self) -> int:
        """The last revision whose events have all been returned."""
        if self._events:
            return self._events[0].kv.mod_revision - 1
        if self._next is not None and self._next.done() and (batch := self._next.result()):
            return batch.revision - 1
        return self._watch.revision

    async def started(self) -> None:
        """Wait until the watch is established. Raises Unavailable if no node answers."""
        started = getattr(self._watch, "started", None)
        if started is None:
            return
        try:
            async with asyncio.timeout(self._patience):
                await started()
        except TimeoutError as error:
            raise Unavailable(
                f"the watch could not start within {self._patience:g} s: no node answered"
            ) from error

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        self._process.check()
        while not self._events:
            self._take_arrived()
            if not self._events and not await self._wait():
                raise StopAsyncIteration
        return self._events.popleft()

    def _take_arrived(self) -> None:
        """Take what has arrived already, which needs no task."""
        arrived = getattr(self._watch, "arrived", None)
        if arrived is not None and self._next is None:
            for batch in arrived(AT_ONCE):
                self._events.extend(batch.events)

    async def _wait(self) -> bool:
        """Wait for the next batch. Return False at the end, or after `timeout` seconds."""
        if self._next is None:
            # A task of its own, since a cancelled call must not end the watch.
            self._next = asyncio.create_task(_next_of(self._batches))
        async with stopping_after(self._timeout, self._is_moving):
            await ended(waiting := self._next)
        if not waiting.done():
            return False
        task, self._next = self._next, None
        batch = task.result()
        if batch is not None:
            self._events.extend(batch.events)
        return batch is not None

    async def __aenter__(self) -> Self:
        await self.started()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """Stop watching. In a forked child it does nothing: the watch is the parent's."""
        if not self._process.is_current:
            return
        self._closed = True
        waiting, self._next = self._next, None
        await _close(self._watch, waiting)

    def __del__(self, is_exiting: Callable[[], bool] = sys.is_finalizing) -> None:
        # A loop that ended with `break` leaves the watch open, and its events would pile up.
        # At exit, Python may have cleared the globals of all our modules.
        if not is_exiting() and not self._closed and self._process.is_current:
            with suppress(RuntimeError):  # the event loop is closed
                self._loop.call_soon_threadsafe(_begin_to_close, self._watch, self._next)


async def _next_of(batches: AsyncIterator[WatchBatch]) -> WatchBatch | None:
    return await anext(batches, None)


async def _close(watch: Watch, waiting: asyncio.Task[WatchBatch | None] | None) -> None:
    if waiting is not None:
        waiting.cancel()
        await ended(waiting)
    await watch.close()


def _begin_to_close(watch: Watch, waiting: asyncio.Task[WatchBatch | None] | None) -> None:
    task = asyncio.get_running_loop().create_task(_close(watch, waiting))
    _closing.add(task)
    task.add_done_callback(_closing.discard)


_closing: Final[set[asyncio.Task[None]]] = set()
"""Event loops don't keep their tasks alive."""
