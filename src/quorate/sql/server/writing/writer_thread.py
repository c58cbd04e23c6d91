"""The thread that writes to a copy. While it has nothing to do, the event loop may write."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.runtime.ports import Background, Clock, Done

SLOW_NS: Final = 50_000_000
PAUSE_NS: Final = 10_000_000_000
"""After a call on the loop that was slow, as writes to a busy disk are, the thread gets them."""


class WriterThread(Background):
    """Runs calls in order, some of them on the loop. `on_idle` is called after the last one."""

    def __init__(self, thread: Background, clock: Clock) -> None:
        self.on_idle: Callable[[], None] = lambda: None
        self._thread = thread
        self._loop = asyncio.get_running_loop()
        self._now = clock.monotonic  # that of the loop stands still during a call
        self._calls = self._paused_until = 0
        self._deferred: tuple[Done, Callable[[], object]] | None = None

    @property
    def is_idle(self) -> bool:
        """Whether all calls have ended."""
        return not self._calls

    def start(self, done: Done, function: Callable[..., object], *arguments: object) -> None:
        """Run a call in the thread. Raises RuntimeError after `close`."""
        self._pass_on()
        self._thread.start(partial(self._ended, done), function, *arguments)
        self._calls += 1

    def defer(self, done: Done, function: Callable[[], object]) -> None:
        """Run a brief call on the loop, after the answers of this turn have left.

        The thread has to be idle. If it gets another call meanwhile, it runs both.
        """
        assert self.is_idle
        if self._now() < self._paused_until:
            self.start(done, function)
            return
        self._calls, self._deferred = 1, (done, function)
        self._loop.call_soon(self._loop.call_soon, self._run_deferred)

    def close(self) -> None:
        """Wait for the running calls, then end."""
        self._pass_on()
        self._thread.close()

    def _pass_on(self) -> None:
        if self._deferred is not None:
            (done, function), self._deferred = self._deferred, None
            self._thread.start(partial(self._ended, done), function)

    def _run_deferred(self) -> None:
        if self._deferred is not None:
            (done, function), self._deferred = self._deferred, None
            began, result, error = self._now(), None, None
            try:
                result = function()
            except Exception as raised:  # noqa: BLE001  the caller gets it
                error = raised
            if self._now() - began > SLOW_NS:
                self._paused_until = self._now() + PAUSE_NS
            self._ended(done, result, error)

    def _ended(self, done: Done, result: object, error: BaseException | None) -> None:
        self._calls -= 1
        done(result, error)
        if not self._calls:
            self.on_idle()


def ignore(_: object, __: BaseException | None) -> None:
    """Do nothing with the end of a call."""
