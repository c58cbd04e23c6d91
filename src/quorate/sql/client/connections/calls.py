"""Runs the calls of a connection one after the other, and handles their interruption."""

from __future__ import annotations

import asyncio
from collections.abc import (
    AsyncIterator,
    Callable,
    Coroutine,
    Iterator,
)
from contextlib import asynccontextmanager, contextmanager
from typing import Any, Final, TypeVar

from quorate.errors import (
    StatementFailed,
)
from quorate.runtime.concurrency.tasks import ended, shielded
from quorate.sql.client.connections.state import (
    ClientState,
)
from quorate.sql.requests import (
    INTERRUPT,
)

Result = TypeVar("Result")
INTERRUPTED: Final = "interrupted"


class Calls:
    """The calls of one connection."""

    def __init__(self, state: ClientState) -> None:
        self._state = state
        self.mutex = asyncio.Lock()
        self._running: asyncio.Task[Any] | None = None
        self._shielded: set[asyncio.Task[Any]] = set()
        """Calls that go on although their callers were cancelled."""

    async def shield(self, call: Callable[[], Coroutine[Any, Any, Result]]) -> Result:
        """Await a call. In a transaction, it goes on if this is cancelled."""
        if self._state.transaction is None:
            return await call()
        task = asyncio.get_running_loop().create_task(call())
        try:
            return await shielded(task)
        except asyncio.CancelledError:
            self._shielded.add(task)
            task.add_done_callback(self._forget_shielded)
            raise

    async def settle(self, *, stops: bool) -> None:
        """Wait for the calls that went on without their callers. A rollback `stops` them."""
        if stops:
            self.cancel_shielded()
        for task in list(self._shielded):
            await ended(task)

    def cancel_shielded(self) -> None:
        """Cancel those calls, except a commit: it would still arrive, but could be overtaken."""
        for task in () if self._state.is_committing else self._shielded:
            task.cancel()

    @asynccontextmanager
    async def exclusive(self) -> AsyncIterator[None]:
        """Wait for the other calls. Fetch the rest of a result that somebody may still read."""
        async with self.mutex:
            if self._state.unread is not None:
                unread, self._state.unread = self._state.unread(), None
                if unread is not None:
                    with self.interruptible():
                        await unread.spool()
            yield

    @contextmanager
    def interruptible(self) -> Iterator[None]:
        """Let `interrupt` make the body raise StatementFailed."""
        self._running = asyncio.current_task()
        try:
            yield
        except asyncio.CancelledError as error:
            if self._running is None or error.args != (INTERRUPTED,):
                raise
            self._running.uncancel()
            raise StatementFailed(INTERRUPTED, INTERRUPT) from error
        finally:
            self._running = None

    def interrupt(self) -> None:
        """Let the call that runs now fail."""
        if self._running is not None:
            self._running.cancel(INTERRUPTED)

    def _forget_shielded(self, task: asyncio.Task[Any]) -> None:
        self._shielded.discard(task)
        if not task.cancelled():
            task.exception()  # its caller has had another error
