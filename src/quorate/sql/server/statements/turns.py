"""Lets the slow queries of a process take turns, so that they leave a core to the event loop.

Otherwise the loop would wait for a core, and for Python's lock, which a query takes for each page
that it reads. A lower priority does not help, since such a thread holds that lock longer.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from threading import Event, Lock
from typing import Final

from quorate.platforms.processes import cpu_count

STUCK_SECONDS: Final = 0.1
"""A longer turn holds nobody up: one step of SQLite may count a table, or call a function."""


class Turns:
    """The turns of some threads, in the order in which they ask. Any thread may use it."""

    def __init__(self, at_once: int, now: Callable[[], float] = time.monotonic) -> None:
        self._at_once = at_once
        self._now = now
        self._lock = Lock()
        self._running: dict[object, float] = {}
        """Who has a turn, and since when."""
        self._waiting: dict[object, Event] = {}

    def take(self, who: object, gives_up: Callable[[], bool]) -> None:
        """End a turn, and block until the next one, or until `gives_up` returns True."""
        admitted = Event()
        with self._lock:
            self._running.pop(who, None)
            self._waiting[who] = admitted
            self._admit()
        while not gives_up() and not admitted.wait(STUCK_SECONDS):
            with self._lock:
                self._admit()

    def leave(self, who: object) -> None:
        """End a turn, or the wait for one."""
        if who in self._waiting or who in self._running:
            with self._lock:
                self._running.pop(who, None)
                self._waiting.pop(who, None)
                self._admit()

    def _admit(self) -> None:
        now = self._now()
        busy = sum(now - since < STUCK_SECONDS for since in self._running.values())
        for who in list(self._waiting)[: max(self._at_once - busy, 0)]:
            self._running[who] = now  # first, since `leave` looks without the lock
            self._waiting.pop(who).set()


TURNS: Final = Turns(max(cpu_count() - 1, 1))
"""It belongs to the process, as the cores do."""
