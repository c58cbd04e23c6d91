"""Notices a call to the disk that does not return, in whichever thread it is made."""

from __future__ import annotations

import math
from collections.abc import Callable
from itertools import count
from threading import get_ident
from typing import Final

from quorate.runtime.concurrency.idle_timer import IdleTimer

TICK_SECONDS: Final = 2.0
HANG_TICKS: Final = 5
HANGS: Final = f"its disk has not answered for {TICK_SECONDS * HANG_TICKS:g} s"


class PendingIo:
    """The calls to some files that have not returned. Make each within `with`, in any thread."""

    def __init__(self) -> None:
        self.calls: dict[int, int] = {}
        """By thread, a number that no other call has."""
        self._numbers = count()

    def __enter__(self) -> None:
        self.calls[get_ident()] = next(self._numbers)

    def __exit__(self, *_: object) -> None:
        self.calls.pop(get_ident(), None)

    def run[Result](self, function: Callable[..., Result], *arguments: object) -> Result:
        """Make a call that does nothing but use the disk."""
        with self:
            return function(*arguments)


class IoWatch:
    """Watches until it is closed. Calls `on_hang` at each tick while a call hangs."""

    def __init__(self, pending: PendingIo, on_hang: Callable[[], None]) -> None:
        self._pending = pending
        self._on_hang = on_hang
        self._seen: set[int] = set()
        """The calls that have been pending at every tick since the last progress."""
        self._timer = IdleTimer(
            TICK_SECONDS, math.inf, has_progressed=self._has_progressed, on_idle=self._on_idle
        )
        self._timer.start()

    @property
    def hangs(self) -> bool:
        """Whether one call has been pending for `HANG_TICKS`."""
        return self._timer.idle_ticks >= HANG_TICKS

    def close(self) -> None:
        """Stop watching."""
        self._timer.stop()

    def _has_progressed(self) -> bool:
        pending = set(self._pending.calls.copy().values())
        stuck = self._seen & pending
        self._seen = stuck or pending
        return not stuck

    def _on_idle(self, _: int) -> None:
        if self.hangs:
            self._on_hang()
