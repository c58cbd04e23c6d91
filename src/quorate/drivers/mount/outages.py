"""Lets the calls of a hard mount wait through an outage, until a signal stops their program.

Invariant: waiting doubles nothing. A call is repeated from its beginning only while it has changed
nothing; from then on, `persist` repeats the step that failed. An editor finds out by itself whether
its last commit has happened. Names are changed by a client without a timeout, whose writes happen
once however often they are sent.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import signal
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from contextvars import ContextVar
from typing import Final

from quorate.drivers.mount.metadata import error
from quorate.errors import OutcomeUnknown, Unavailable
from quorate.files.client.in_doubt import HistoryGone
from quorate.files.client.upload import PermitEnded
from quorate.platforms import fuse

ENDLESS_SECONDS: Final = 7 * 24 * 3600.0
"""The timeout of the client that changes names. PostgreSQL takes at most 24 days."""
PAUSE_SECONDS: Final = 0.25
"""The time between two tries, and between two looks at the signals of a program."""
STOPPING: Final = (signal.SIGKILL, signal.SIGINT, signal.SIGTERM, signal.SIGQUIT)
"""The signals that end a wait. Linux adds SIGKILL to any other one that ends the process."""

logger: logging.Logger = logging.getLogger("quorate.mount")


class Patience:
    """The wait of one call, which `thread` has made."""

    def __init__(self, thread: int) -> None:
        self.is_over = False
        self._thread = thread
        self._is_signalled = False
        self._limits: list[asyncio.Timeout] = []
        self._next_look: asyncio.TimerHandle | None = None

    def signalled(self) -> None:
        """End the wait as soon as the program is told to stop.

        The kernel reports only the first signal, and that may be a timer's or a child's.
        """
        self._is_signalled = True
        self.watch()

    def watch(self) -> None:
        """End the wait as soon as the program is seen to be stopped or gone."""
        if self._next_look is None:
            self._next_look = asyncio.get_running_loop().call_later(PAUSE_SECONDS, self._look)

    def _look(self) -> None:
        self._next_look = None
        try:
            is_stopped = fuse.has_pending_signal(self._thread, STOPPING) or fuse.has_died(
                self._thread
            )
        except OSError:  # it may only be hidden, and then any signal has to count
            is_stopped = self._is_signalled or _is_gone(self._thread)
        if is_stopped:
            self.end()
        else:
            self.watch()

    def end(self) -> None:
        """Let the call fail instead of waiting any longer."""
        self.is_over = True
        if self._next_look is not None:
            self._next_look.cancel()
        for limit in self._limits:
            if not limit.expired():
                limit.reschedule(0)

    @asynccontextmanager
    async def cancelling(self) -> AsyncIterator[None]:
        """Cancel a block when the wait ends, and raise TimeoutError."""
        async with asyncio.timeout(0 if self.is_over else None) as limit:
            self._limits.append(limit)
            try:
                yield
            finally:
                self._limits.remove(limit)


patience_of_call: Final[ContextVar[Patience | None]] = ContextVar("patience", default=None)
"""None unless the mount is hard."""


async def persist[Result](step: Callable[[], Awaitable[Result]]) -> Result:
    """Run a step that may be repeated. On a hard mount, repeat it until the cluster answers."""
    patience, is_logged = patience_of_call.get(), False
    while True:
        try:
            return await step()
        except (Unavailable, OutcomeUnknown) as trouble:
            is_final = isinstance(trouble, (PermitEnded, HistoryGone))
            if patience is None or patience.is_over or is_final:
                raise
            if not is_logged:
                logger.warning("a call is waiting for the cluster: %s", trouble)
            is_logged = True
            await asyncio.sleep(PAUSE_SECONDS)
            if patience.is_over:
                raise


async def once[Result](change: Awaitable[Result]) -> Result:
    """Wait for a change that must not be repeated. Raises EIO if its outcome stays unknown."""
    if (patience := patience_of_call.get()) is None:
        return await change
    try:
        async with patience.cancelling():
            return await change
    except OutcomeUnknown as trouble:
        logger.warning(
            "a change may or may not have happened, so its call fails with EIO: %s", trouble
        )
        raise error(errno.EIO) from trouble


def _is_gone(thread: int) -> bool:
    """Return whether a thread exists no more. One in another namespace has the number 0."""
    try:
        with suppress(PermissionError):
            os.getpgid(thread)
    except ProcessLookupError:
        return True
    return False
