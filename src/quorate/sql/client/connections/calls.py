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
from typing import Any, Final

from quorate.engines.cluster.direct_call import DirectCall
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

INTERRUPTED: Final = "interrupted"


class Calls:
    """The calls of one connection."""

    def __init__(self, state: ClientState) -> None:
        self._state = state
        self.mutex = asyncio.Lock()
        self._running: asyncio.Task[Any] | None = None
        self._shielded: set[asyncio.Task[Any]] = set()
        """Calls that go on although their callers were cancelled."""
        self.turns = 0
        """Rises with each call, so that another thread sees whether its plan still holds."""
        self.direct: DirectCall[Any] | None = None
        """The call that another thread has sent on a direct line, until it has ended."""
        self._unfinished = 0

    @property
    def is_idle(self) -> bool:
        """Whether no call is under way. Any thread may ask."""
        return not (self._unfinished or self._shielded or self.direct)

    async def shield[Result](self, call: Callable[[], Coroutine[Any, Any, Result]]) -> Result:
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

    async def shield_to_commit[Result](
        self, call: Callable[[], Coroutine[Any, Any, Result]]
    ) -> Result:
        """Do the same, but after a cancellation wait for a commit that is under way."""
        try:
            return await self.shield(call)
        except asyncio.CancelledError:
            if self._state.is_committing:
                await self.settle(stops=False)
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
        self._unfinished += 1
        self.turns += 1
        try:
            if (direct := self.direct) is not None and not direct.is_current:
                await direct.go_on()
            async with self.mutex:
                if self._state.unread is not None:
                    unread, self._state.unread = self._state.unread(), None
                    if unread is not None:
                        with self.interruptible():
                            await unread.spool()
                yield
        finally:
            self._unfinished -= 1

    def defer_until_recall(self, action: Callable[[], None]) -> bool:
        """If another thread waits on the line, let the loop take over, and call `action` then."""
        direct = self.direct
        if direct is None or direct.is_recalled or direct.adopt() is None:
            return False
        direct.on_recall = action
        return True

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
        if not self.defer_until_recall(self.interrupt) and self._running is not None:
            self._running.cancel(INTERRUPTED)

    def _forget_shielded(self, task: asyncio.Task[Any]) -> None:
        self._shielded.discard(task)
        if not task.cancelled():
            task.exception()  # its caller has had another error
