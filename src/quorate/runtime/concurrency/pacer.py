"""Spreads small pieces of work over the turns of an event loop, however many come at once."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from quorate.runtime.concurrency.tasks import end_of

PER_TURN: Final = 500


class Pacer:
    """Lets `PER_TURN` pieces run in each turn, and the others later, in their order."""

    def __init__(self) -> None:
        self._room = PER_TURN
        self._waiting: deque[Callable[[], None]] = deque()

    def run(self, piece: Callable[[], None]) -> None:
        """Call `piece` now, or in a later turn."""
        if not self._room:
            self._waiting.append(piece)
            return
        if self._room == PER_TURN:
            asyncio.get_running_loop().call_soon(self._next_turn)
        self._room -= 1
        piece()

    async def turn(self) -> None:
        """Return when the caller may do one piece."""
        await end_of(self.run)

    def _next_turn(self) -> None:
        self._room = PER_TURN
        while self._waiting and self._room:
            self.run(self._waiting.popleft())
