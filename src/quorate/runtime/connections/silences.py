"""Finds the clients that have promised signs of life, and give none. Their connections are open."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

SILENCE_SECONDS: Final = 60.0
SIGN_SECONDS: Final = 10.0
"""How often a client gives a sign of life, and how often its node looks for one."""


class Silences:
    """Calls `on_silent` once for each watched client that is not heard for `SILENCE_SECONDS`."""

    def __init__(self, on_silent: Callable[[object], None]) -> None:
        self._on_silent = on_silent
        self._timers: dict[object, asyncio.TimerHandle] = {}

    def watch(self, client: object) -> None:
        """Begin to count a client's silence, from now."""
        self.forget(client)
        self._count(client, 0.0)

    def heard(self, client: object) -> None:
        """Note a sign of life, if the client is watched."""
        if client in self._timers:
            self.watch(client)

    def forget(self, client: object) -> None:
        """Stop watching a client."""
        if timer := self._timers.pop(client, None):
            timer.cancel()

    def _count(self, client: object, seconds: float) -> None:
        # In steps, so that a pause of this process is not blamed on the client.
        if seconds < SILENCE_SECONDS:
            later = asyncio.get_running_loop().call_later
            self._timers[client] = later(SIGN_SECONDS, self._count, client, seconds + SIGN_SECONDS)
        else:
            del self._timers[client]
            self._on_silent(client)
