"""The rule by which deadlines follow progress: time in a backlog does not count as waiting.

A connection has a backlog while a ping is overdue, and other bytes keep coming: the ping is behind
data that is moving. `SilenceDetector` finds that out. Connecting to a distant node counts as a
backlog too: through a tunnel and with TLS it takes up to ten round trips, and a call may need two.
"""

from __future__ import annotations

import asyncio
import math
from typing import Final, Protocol

BACKLOGS_MAX: Final = 2
"""A call waits for so many backlogs after its deadline: one holds its request, and one its answer.

Without a limit, other calls' data would keep a call alive that no node is going to answer."""
MOMENT_SECONDS: Final = 2.5
"""A ping shows a backlog within this time, if the round trip is below a second."""
FAR_SECONDS: Final = 0.05
"""A node counts as distant if the round trip to it is longer."""


class Overdue(Protocol):
    """A call whose deadline has come."""

    last_backlog: float
    """The last backlog that it waits for. It is infinite until its first deadline."""


class Progress:
    """The backlogs of one link, whose calls may wait for `timeout` seconds.

    `whole` learns of each advance too. It stands for all links of a pool.
    """

    def __init__(self, timeout: float, whole: Progress | None = None) -> None:
        self._whole = whole or self
        self.moved_at: float = -math.inf
        """When a backlog has last advanced, by the loop's clock."""
        self.backlogs: int = 0
        """How many have ended."""
        self._timeout = timeout

    @property
    def is_moving(self) -> bool:
        """Whether a backlog has advanced a moment ago."""
        return asyncio.get_running_loop().time() - self.moved_at < MOMENT_SECONDS

    def note(self) -> None:
        """Note that a backlog has advanced."""
        self.moved_at = self._whole.moved_at = asyncio.get_running_loop().time()

    def note_connection(self, round_trip: float) -> None:
        """Note that a new connection is ready for requests."""
        if round_trip > 2 * FAR_SECONDS:
            self.backlogs += 1
            self.note()

    def extension(self, call: Overdue) -> float:
        """Return how many more seconds a call gets. With 0 or less, it ends."""
        call.last_backlog = min(call.last_backlog, self.backlogs + BACKLOGS_MAX)
        if self.backlogs > call.last_backlog:
            return 0.0
        return self.moved_at + self._timeout - asyncio.get_running_loop().time()
