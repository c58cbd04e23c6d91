"""Keeps a slow node from delaying writes: once enough others have a piece, it gets little time.

Then it counts as dead for a while. It is not named as a holder, and gets its copies by repair.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Final

from quorate.runtime.concurrency.backoff import backoff
from quorate.runtime.concurrency.idle_timer import IdleTimer

GRACE_SECONDS: Final = 0.25
GRACE_FACTOR: Final = 2
"""The others get `GRACE_SECONDS` more, or so many times as long as the majority took."""
TICKS: Final = 5
AVOID_SECONDS: Final = 1.0
AVOID_SECONDS_MAX: Final = 16.0
"""How long a late node is avoided. That doubles each time that it is soon late again."""


class LateNodes:
    """The nodes that were late a moment ago."""

    def __init__(self) -> None:
        self._avoided: dict[int, tuple[float, float]] = {}
        """Until when each is avoided, by the loop's clock, and for how long."""

    def __contains__(self, node: int) -> bool:
        found = self._avoided.get(node)
        return found is not None and asyncio.get_running_loop().time() < found[0]

    def add(self, node: int) -> None:
        """Avoid a node for a while."""
        now = asyncio.get_running_loop().time()
        until, seconds = self._avoided.get(node, (-math.inf, 0.0))
        if now >= until:
            is_again = now < until + AVOID_SECONDS_MAX
            seconds = backoff(seconds, AVOID_SECONDS_MAX, 1) if is_again else AVOID_SECONDS
            self._avoided[node] = now + seconds, seconds


class Grace:
    """The time of one piece, from now. Calls `on_end` when the nodes that lack it are late."""

    def __init__(self, on_end: Callable[[], None]) -> None:
        self._on_end = on_end
        self._loop = asyncio.get_running_loop()
        self._begun = self._loop.time()
        self._timer: IdleTimer | None = None

    def begin(self) -> None:
        """Note that enough nodes have the piece. Only the first call counts."""
        if self._timer is None:
            seconds = max(GRACE_SECONDS, GRACE_FACTOR * (self._loop.time() - self._begun))
            self._timer = IdleTimer(seconds / TICKS, TICKS, self._on_end)
            self._timer.start()

    def restart(self) -> None:
        """Leave out the time so far, because the piece is sent anew."""
        self._begun = self._loop.time()

    def close(self) -> None:
        """Stop counting."""
        if self._timer is not None:
            self._timer.stop()
