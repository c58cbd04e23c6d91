"""A link for large data. It sends only as much as its window allows, and queues the rest."""

from __future__ import annotations

import asyncio
from typing import Final

from quorate.runtime.transport.handshake import Role, Welcome
from quorate.runtime.transport.link import Link, LinkEvents
from quorate.runtime.transport.link_end import MOVING_TICKS
from quorate.runtime.transport.send_queue import SendQueue

POLL_SECONDS: Final = 0.005
"""How often a link checks for room if no receipt will tell it."""
BLIND_WINDOW_BYTES: Final = 2 * 1024 * 1024
"""So much may wait for the socket if the other node is too old to send receipts."""
MEASURE_SECONDS: Final = 10.0
"""A link that is full for so long runs empty once, to see whether its round trip has changed."""
BURST_SECONDS: Final = 0.05
FRAGMENT_BYTES_MIN: Final = 16 * 1024


class RateLimit:
    """Lets several links together send `bytes_per_second`."""

    def __init__(self, bytes_per_second: float) -> None:
        self.burst_bytes = int(bytes_per_second * BURST_SECONDS)
        self._rate = bytes_per_second
        self._paid_until = 0.0

    def spend(self, size: int, now: float) -> float:
        """Count bytes that were sent. Return when the link may go on."""
        self._paid_until = max(self._paid_until, now - BURST_SECONDS) + size / self._rate
        return self._paid_until


class DataLink(Link):
    """Frames wait while it connects, and are dropped when its connection ends."""

    role = Role.BULK

    def __init__(
        self, node_id: int, address: str, events: LinkEvents, limit: RateLimit | None = None
    ) -> None:
        super().__init__(node_id, address, events)
        self.queue = SendQueue()
        self._limit = limit
        self._resumes_at = 0.0
        self._timer: asyncio.TimerHandle | None = None

    @property
    def queued_bytes(self) -> int:
        """How many bytes the operating system has not taken yet."""
        return super().queued_bytes + self.queue.size

    @property
    def has_more(self) -> bool:
        """Whether frames are waiting."""
        return self.queue.size > 0

    @property
    def is_moving(self) -> bool:
        """Whether frames take longer than on the empty link, but do advance."""
        is_full = self.has_more or self.window.is_late(self._loop.time())
        return is_full and self.is_up and self.has_receipts and self.silent_ticks < MOVING_TICKS

    def fits(self, size: int) -> bool:
        """Return whether a frame may be sent at once, and whole."""
        is_free = not self.queue.size and self._limit is None
        return is_free and self._has_room() and size <= self.window.size // 2

    def up(self, welcome: Welcome) -> None:
        """Send what has waited."""
        del welcome
        self.go_on()

    def down(self) -> None:
        """Drop what waits: after the frames that were lost, a follower would refuse it."""
        self.queue.clear()

    def go_on(self) -> None:
        """Send as much of the queue as the window and the rate limit allow."""
        queue, window, limit = self.queue, self.window, self._limit
        if not queue.size or self.connection is None:
            return
        now = self._loop.time()
        if self.has_receipts and now - window.measured_at > MEASURE_SECONDS:
            if window.sent != window.marked:
                self.mark()
            if window.awaits_receipt:
                return
            self.mark()
            window.measured_at = now
        most = window.size // 4 if limit is None else min(window.size // 4, limit.burst_bytes)
        most = max(most, FRAGMENT_BYTES_MIN) if self.has_receipts else queue.size
        while queue.size and self._has_room() and now >= self._resumes_at:
            head, data = queue.take(most)
            self.write(head, data)
            if limit is not None:
                self._resumes_at = limit.spend(len(data), now)
        if not queue.size and self.has_said_more:
            self.mark()
        self.connection.flush()
        if queue.size and self._timer is None and (self._resumes_at > now or not self.has_receipts):
            self._timer = self._loop.call_later(
                max(self._resumes_at - now, POLL_SECONDS), self._on_timer
            )

    def _has_room(self) -> bool:
        connection, window = self.connection, self.window
        if connection is None or not connection.is_open:
            return False
        if self.has_receipts:
            return window.sent - window.confirmed < window.size
        return connection.queued < BLIND_WINDOW_BYTES

    def _on_timer(self) -> None:
        self._timer = None
        self.go_on()
