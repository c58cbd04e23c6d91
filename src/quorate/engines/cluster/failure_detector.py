"""The rule by which a client leaves a node: it owes an answer, is pinged, and stays silent.

A node answers a ping from its event loop, however long its statements and disks take. So slow nodes
are waited for, and frozen ones are left after two seconds and two round trips. Pings also show
whether the connection has a backlog (`progress.py`), and whether a large write is still on its way
to the other nodes.

Any byte from the node counts as an answer. A node that was left is tried last until it accepts a
new connection.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Container
from contextlib import suppress
from typing import Final

from quorate.engines.cluster.progress import Progress
from quorate.errors import QuorateError
from quorate.kv.requests import AskStatus, Status, encode
from quorate.runtime.concurrency.idle_timer import IdleTimer
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.transport.connection import Connection, ignore_frames, ignore_loss
from quorate.runtime.transport.dialer import Dialer
from quorate.runtime.transport.handshake import PROTOCOL_VERSION, Hello

SILENCE_TIMEOUT_SECONDS: Final = 2.0
TICK_SECONDS: Final = 0.25
PING_TICK: Final = 2
DIAL_TICK: Final = 4
LAST_TICK: Final = round(SILENCE_TIMEOUT_SECONDS / TICK_SECONDS)
LARGE_REQUEST_BYTES: Final = 64 * 1024
"""On a slow network, a request of this size may hold up the ping behind it."""
HANDSHAKES_MAX: Final = 3
PING: Final = encode(AskStatus(0))
"""Nodes of all releases answer it at once, without a login. No request has the id 0."""


class SilenceDetector:
    """Watches one connection, and calls `on_silent` when its node counts as frozen.

    `waiting` has the ids of the unanswered requests. `owes` tells if any of them is due.
    """

    def __init__(  # noqa: PLR0913  the connection, a way to make another, and its owner's state
        self,
        connection: Connection,
        address: str,
        dialer: Dialer,
        scope: TaskScope,
        *,
        waiting: Container[int],
        owes: Callable[[], bool],
        on_silent: Callable[[], None],
        progress: Progress,
    ) -> None:
        self._connection = connection
        self._address = address
        self._dialer = dialer
        self._scope = scope
        self._waiting = waiting
        self._owes = owes
        self._progress = progress
        self._trip_ticks = int(2 * connection.path.round_trip / TICK_SECONDS)
        ticks = LAST_TICK + self._trip_ticks
        # It goes on if the caller has given up: calls with short timeouts must get to another node.
        self._timer = IdleTimer(
            TICK_SECONDS, ticks, on_silent, has_progressed=self._has_heard, on_idle=self._probe
        )
        self.on_doubt: Callable[[], None] = lambda: None
        """Called when a ping is overdue."""
        self._received = self._handshakes = 0
        self._large_requests: deque[int] = deque()
        self._last_request = self._watched = 0
        """The last request, now and at the last tick."""
        self._ping_ticks: int | None = None
        """How long the ping has been waiting for its answer, if one is."""
        self._has_backlog = self._was_answered = False

    @property
    def is_suspicious(self) -> bool:
        """Whether the node has owed an answer for a tick or more, and has sent nothing."""
        return self._timer.idle_ticks > 0

    def sent(self, request: int, size: int) -> None:
        """Note a request of `size` bytes. The silence before it does not count."""
        self._last_request = request or self._last_request
        if size >= LARGE_REQUEST_BYTES:
            self._has_large_request()  # so that answered ones don't pile up
            self._large_requests.append(request)
        if not self._timer.is_running:
            self._received = self._connection.received_bytes
            self._timer.start()

    def unclaimed(self, answer: object) -> None:
        """Take an answer that no call waits for. That to a ping ends a backlog."""
        if type(answer) is not Status or answer.id:
            return
        if self._has_backlog:
            self._progress.backlogs += 1
            self._progress.note()
        elif answer.is_committing or (answer.is_replicating and self._has_large_request()):
            self._progress.note()
        self._ping_ticks, self._has_backlog, self._was_answered = None, False, True

    def stop(self) -> None:
        """Stop the timer."""
        self._timer.stop()

    def _has_large_request(self) -> bool:
        while self._large_requests and self._large_requests[0] not in self._waiting:
            self._large_requests.popleft()
        return bool(self._large_requests)

    def _has_heard(self) -> bool:
        connection = self._connection
        received, self._received = self._received, connection.received_bytes
        has_heard = received != self._received
        if has_heard:
            self._handshakes = 0
        if not connection.is_open or (has_heard and not self._owes()):
            self._timer.stop()
        else:
            self._look_for_backlog(has_heard=has_heard)
        return has_heard

    def _look_for_backlog(self, *, has_heard: bool) -> None:
        watched, self._watched = self._watched, self._last_request
        # A busy connection on which all calls are quick needs no ping.
        is_late = watched == self._last_request or watched in self._waiting
        was_answered, self._was_answered = self._was_answered, False
        if self._ping_ticks is not None:
            self._ping_ticks += 1
            if has_heard and self._ping_ticks > self._trip_ticks:
                self._has_backlog = True
                self._progress.note()
        elif has_heard and is_late and not was_answered:
            self._ping()

    def _ping(self) -> None:
        self._connection.send(PING)
        self._ping_ticks = self._ping_ticks or 0

    def _probe(self, ticks: int) -> None:
        if ticks == PING_TICK:
            self._ping()
        elif ticks == DIAL_TICK and self._has_large_request():
            # A node that sends receipts has got nothing yet. A proxy may be holding the request,
            # but not for long: then the connection is dead, although its node is alive.
            self._handshakes += 1
            if not self._connection.path.has_receipts or self._handshakes <= HANDSHAKES_MAX:
                self._scope.clean_up(self._ping_by_handshake(), "ping")
        if ticks == DIAL_TICK + self._trip_ticks // 2:
            self.on_doubt()

    async def _ping_by_handshake(self) -> None:
        """Ping over a new connection, since this one may still be busy with a large request."""
        with suppress(QuorateError):
            other, _ = await self._dialer.dial(
                self._address, Hello(PROTOCOL_VERSION), on_frames=ignore_frames, on_lost=ignore_loss
            )
            self._timer.idle_ticks = 0
            other.close("the node is alive")
