"""How long to wait for a database whose machine may have vanished."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

SILENCE_SECONDS: Final = 5.0
"""A server that is silent for so long is given up. It may only be slow, as with a large backlog:
so the next try gets twice the time, and each answer takes a little of that back."""
SILENCE_SECONDS_MAX: Final = 60.0


class Patience:
    """The time that the next statement gets."""

    def __init__(self, least: float) -> None:
        self._least = least
        self.seconds = least

    @contextmanager
    def trying(self) -> Iterator[None]:
        """Learn from how the statement in a `with` ends."""
        now = asyncio.get_running_loop().time
        began = now()
        try:
            yield
        except Exception:
            if now() - began > self.seconds / 2:
                self.seconds = min(2 * self.seconds, SILENCE_SECONDS_MAX)
            raise
        self.seconds = max(0.99 * self.seconds, self._least)
