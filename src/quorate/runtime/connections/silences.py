"""Finds the clients that have promised signs of life, and give none. Their connections are open."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.runtime.concurrency.idle_timer import IdleTimer

SILENCE_SECONDS: Final = 60.0
SIGN_SECONDS: Final = 10.0
"""How often a client gives a sign of life, and how often its node looks for one."""


class Silences:
    """Calls `on_silent` once for each watched client that is not heard for `SILENCE_SECONDS`."""

    def __init__(self, on_silent: Callable[[object], None]) -> None:
        self._on_silent = on_silent
        self._timers: dict[object, IdleTimer] = {}

    def watch(self, client: object) -> None:
        """Begin to count a client's silence, from now."""
        self.forget(client)
        timer = IdleTimer(
            SIGN_SECONDS, SILENCE_SECONDS / SIGN_SECONDS, partial(self._expire, client)
        )
        self._timers[client] = timer
        timer.start()

    def heard(self, client: object) -> None:
        """Note a sign of life, if the client is watched."""
        if client in self._timers:
            self.watch(client)

    def forget(self, client: object) -> None:
        """Stop watching a client."""
        if timer := self._timers.pop(client, None):
            timer.stop()

    def _expire(self, client: object) -> None:
        del self._timers[client]
        self._on_silent(client)
