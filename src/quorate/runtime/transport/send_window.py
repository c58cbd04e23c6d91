"""How many bytes a link may have on their way: enough to fill it, and little more.

What is on its way can't be overtaken, whether it is in a socket's buffer, a proxy or a router. So
the sender puts marks between its frames, the receiver answers each, and the window follows the rate
and the round trip that these answers show (as in Cardwell et al., "BBR", 2016).
"""

from __future__ import annotations

from collections import deque
from typing import Final, NamedTuple

WINDOW_BYTES_MIN: Final = 64 * 1024
WINDOW_BYTES_FIRST: Final = 256 * 1024
WINDOW_BYTES_MAX: Final = 16 * 1024 * 1024
QUEUE_SECONDS: Final = 0.1
"""A frame may wait so long, and half a round trip, behind those before it."""
SHORTEST_SECONDS: Final = 0.0001
MARKS_MAX: Final = 1_024


class _Mark(NamedTuple):
    position: int
    at: float
    confirmed: int
    """What had arrived when it was sent."""
    is_alone: bool


class SendWindow:
    """The window of one connection. Positions count its bytes, and times are in seconds."""

    def __init__(self) -> None:
        self.size = WINDOW_BYTES_FIRST
        self.sent = self.marked = self.confirmed = 0
        self.round_trip = 0.0
        """Of the empty link."""
        self.measured_at = 0.0
        """When the link was last empty, so that a longer round trip would have shown."""
        self._marks: deque[_Mark] = deque(maxlen=MARKS_MAX)

    @property
    def awaits_receipt(self) -> bool:
        """Whether a mark has not been answered yet."""
        return bool(self._marks)

    @property
    def usual_seconds(self) -> float:
        """How long a receipt takes at most, if the window fits the link."""
        return 1.5 * self.round_trip + QUEUE_SECONDS

    def is_late(self, now: float) -> bool:
        """Return whether a mark has been on its way for longer than the empty link would take."""
        return bool(self._marks) and now - self._marks[0].at > self.round_trip + QUEUE_SECONDS / 2

    def mark(self, size: int, now: float) -> int:
        """Note a mark of `size` bytes, and return its position."""
        self.sent += size
        self.marked = self.sent
        self._marks.append(_Mark(self.sent, now, self.confirmed, is_alone=not self._marks))
        return self.sent

    def confirm(self, position: int, now: float) -> None:
        """Take the receipt of a mark. Those of earlier marks may be missing."""
        marks, mark = self._marks, None
        while marks and marks[0].position <= position:
            mark = marks.popleft()
        if mark is None:
            return
        self.confirmed = mark.position
        took, arrived = max(now - mark.at, SHORTEST_SECONDS), mark.position - mark.confirmed
        if mark.is_alone and arrived < WINDOW_BYTES_MIN // 2:
            self.round_trip, self.measured_at = took, now
        elif took < self.round_trip:
            self.round_trip = took
        fitting = WINDOW_BYTES_MIN + int(arrived / took * self.usual_seconds)
        # A link that was not used to the full says nothing about its limit.
        is_full = took > self.usual_seconds
        self.size = min(fitting if is_full else max(fitting, self.size), WINDOW_BYTES_MAX)
