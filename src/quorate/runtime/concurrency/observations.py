"""Tells whether a process may have learned of a write since some moment.

A local replica of a database must not answer with an older state than its program knows of. The
program learns of writes by its own requests to databases, and by getting a lock.
"""

from __future__ import annotations

from typing import Final


class Observations:
    """The observations of some clients. Any thread may use it."""

    def __init__(self) -> None:
        self.last = object()
        """Replaced by each one. A counter could go back, if two threads raise it together."""

    def record(self) -> None:
        """Record that a write may have become known. Call it before the program can act on that."""
        self.last = object()


OF_PROCESS: Final = Observations()
"""Those of all clients, except simulated ones."""
