"""A timeout for somebody else's progress, which a pause of this process does not use up.

After SIGSTOP, a long garbage collection or a suspended machine, a plain timer fires before the
event loop has read what arrived meanwhile. This one counts ticks, and a pause costs only one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable


class IdleTimer:
    """Calls `on_expired` after `ticks` ticks in a row without progress, and then stops.

    A tick takes `tick_seconds`. At each, `has_progressed()` is asked, and `on_idle` then gets the
    number of idle ticks so far. Both may stop the timer.
    """

    def __init__(
        self,
        tick_seconds: float,
        ticks: float,
        on_expired: Callable[[], object] = lambda: None,
        *,
        has_progressed: Callable[[], bool] = lambda: False,
        on_idle: Callable[[int], object] = lambda _: None,
    ) -> None:
        self._tick_seconds = tick_seconds
        self._ticks = ticks
        self._on_expired = on_expired
        self._has_progressed = has_progressed
        self._on_idle = on_idle
        self._handle: asyncio.TimerHandle | None = None
        self.idle_ticks = 0

    @property
    def is_running(self) -> bool:
        """Whether another tick will come."""
        return self._handle is not None

    def start(self) -> None:
        """Count from now. A timer that runs already begins anew."""
        self.stop()
        self.idle_ticks = 0
        self._schedule()

    def stop(self) -> None:
        """Count no more. `idle_ticks` keeps its value."""
        if self._handle is not None:
            self._handle.cancel()
            self._handle = None

    def tick(self) -> None:
        """Count a tick now. The timer calls this by itself."""
        if self._handle is None:
            return
        self.stop()
        self._schedule()
        if self._has_progressed():
            self.idle_ticks = 0
        elif self.is_running:
            self.idle_ticks += 1
            if self.idle_ticks < self._ticks:
                self._on_idle(self.idle_ticks)
            else:
                self.stop()
                self._on_expired()

    def _schedule(self) -> None:
        self._handle = asyncio.get_running_loop().call_later(self._tick_seconds, self.tick)
