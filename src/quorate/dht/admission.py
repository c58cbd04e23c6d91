"""Limits how many operations on serial maps a client or a node runs at once.

Thousands at once would hold the event loops of all their owners for seconds. They would all time
out and be sent again, and the store and the databases would lose their leaders meanwhile.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from typing import Final

RUNNING_MAX: Final = 256
STUCK_SECONDS: Final = 1.0
"""An operation that runs this long gives up its place: it may wait for owners that are down."""


class Admission:
    """Begins up to `RUNNING_MAX` operations at once, and the others later, in their order."""

    def __init__(self) -> None:
        self._running: dict[object, float] = {}
        """When each has begun."""
        self._waiting: OrderedDict[object, Callable[[], None]] = OrderedDict()
        self._next: asyncio.Handle | None = None

    def try_begin(self, operation: object) -> bool:
        """Give an operation a place if one is free; return whether it got one."""
        if self._waiting or len(self._running) >= RUNNING_MAX:
            return False
        self._running[operation] = asyncio.get_running_loop().time()
        return True

    def wait(self, operation: object, begin: Callable[[], None]) -> None:
        """Call `begin` once the operation has a place."""
        self._waiting[operation] = begin
        if self._next is None:
            self._admit_soon()

    def ended(self, operation: object) -> None:
        """Forget an operation that runs or waits."""
        self._running.pop(operation, None)
        if self._waiting:
            self._waiting.pop(operation, None)
            self._admit_soon()

    def close(self) -> None:
        """Begin none of those that wait."""
        self._waiting.clear()
        if self._next is not None:
            self._next.cancel()

    def _admit_soon(self) -> None:
        if self._next is not None:
            self._next.cancel()
        self._next = asyncio.get_running_loop().call_soon(self._admit)

    def _admit(self) -> None:
        loop = asyncio.get_running_loop()
        now = loop.time()
        self._running = {each: at for each, at in self._running.items() if now - at < STUCK_SECONDS}
        self._next = loop.call_later(STUCK_SECONDS / 4, self._admit)
        # Counted first, so that those which end at once don't make this turn longer.
        room = RUNNING_MAX - len(self._running)
        while self._waiting and room:
            operation, begin = self._waiting.popitem(last=False)
            self._running[operation], room = now, room - 1
            begin()
        if not self._waiting:
            self._next.cancel()
            self._next = None
