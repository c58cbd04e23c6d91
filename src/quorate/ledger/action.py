"""Tracks a step's action in the process that runs it, so that its undo waits for its end."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager


class Action:
    """It runs from the step's beginning until its last try has ended, also one that timed out."""

    def __init__(
        self, *, keeps_result: bool, check: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        self.check: Callable[[], Awaitable[None]] | None = check
        """Raises TransactionLost if others have cancelled the step's transaction."""
        self.keeps_result: bool = keeps_result
        """Whether an undo or a confirm takes the result."""
        self.unrecorded: list[object] = []
        """What it has returned, if that came too late for the record or can't be stored."""
        self.is_stopped: bool = False
        """Whether no further try may begin."""
        self.may_run_elsewhere: bool = False
        """Whether a service may still work on a try whose answer nobody has got."""
        self._running = 0
        self._counted = 0
        self._ended: asyncio.Event | None = None

    @property
    def is_running(self) -> bool:
        """Whether it may still act."""
        return self._running > 0

    @property
    def late_tries(self) -> int:
        """How many tries still run although nobody waits for them."""
        return self._running - self._counted

    def begin(self) -> None:
        """Note that the step, or a thread of it, has begun."""
        self._running += 1

    def end(self) -> None:
        """Note that one of these has ended."""
        self._running -= 1
        if not self._running and self._ended is not None:
            self._ended.set()

    @contextmanager
    def counted(self) -> Iterator[None]:
        """Let it run while the body does."""
        self.begin()
        self._counted += 1
        try:
            yield
        finally:
            self._counted -= 1
            self.end()

    async def stop(self) -> None:
        """Let no further try begin, and wait for those that run."""
        self.is_stopped = True
        await self.wait()

    async def wait(self) -> None:
        """Wait for the tries that run."""
        if self._running:
            if self._ended is None or self._ended.is_set():
                self._ended = asyncio.Event()
            await self._ended.wait()
