"""The bandwidth of a simulated link, and the queue in front of it.

Connections share a wire fairly, as those of TCP do: they take turns, one packet each. Between them
and the wire is a router's queue, which they keep full. So a small message on an idle connection
waits for that queue and one turn, and on a busy connection for all that was written before it.
"""

from __future__ import annotations

from collections import deque
from typing import Final, Protocol

from quorate.simulation.scheduler import MILLISECOND, SECOND, Scheduler

PACKET_BYTES_MIN: Final = 4096
PACKET_NS: Final = 4 * MILLISECOND
"""Fast wires carry packets that take this long, so that a run needs fewer events."""


class Sender(Protocol):
    """One direction of a connection."""

    def send_packet(self, wire: Wire) -> bool:
        """Give the wire at most `packet_bytes`. Return whether more is waiting."""


class Wire:
    """One direction of a machine's link, with `mbit` megabits a second."""

    def __init__(self, scheduler: Scheduler, mbit: float, queue_ns: int) -> None:
        self.mbit = mbit
        self.packet_bytes = max(PACKET_BYTES_MIN, int(mbit * 125_000 * PACKET_NS / SECOND))
        self.carried_bytes = 0
        self._scheduler = scheduler
        self._queue_ns = queue_ns
        self._free_at = 0
        self._senders: deque[Sender] = deque()

    def carry(self, size: int) -> int:
        """Put a packet into the queue. Return when it will have left."""
        self.carried_bytes += size
        self._free_at = max(self._free_at, self._scheduler.now) + int(size * 8_000 / self.mbit)
        return self._free_at

    def add(self, sender: Sender) -> None:
        """Give turns to a connection until it has nothing more to send."""
        self._senders.append(sender)
        if len(self._senders) == 1:
            self._fill_queue()

    def _fill_queue(self) -> None:
        senders = self._senders
        while senders and self._free_at - self._queue_ns <= self._scheduler.now:
            if senders[0].send_packet(self):
                senders.rotate(-1)
            else:
                senders.popleft()
        if senders:
            self._scheduler.at(self._free_at - self._queue_ns, self._fill_queue)


class Uplink:
    """How one machine is connected: a wire in each direction, and the delay of either."""

    def __init__(self, scheduler: Scheduler, mbit: float, delay_ns: int, queue_ns: int) -> None:
        self.delay_ns = delay_ns
        self.inward = Wire(scheduler, mbit, queue_ns)
        self.outward = Wire(scheduler, mbit, queue_ns)
