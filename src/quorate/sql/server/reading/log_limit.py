"""Keeps readers from making SQLite's own log grow without bound.

SQLite can begin its log anew only at a moment when nobody reads from it, and readers that overlap
never leave one. So once the log is far too long, new ones wait until the others have ended, and
silent ones are ended. Writes and quick queries go on meanwhile. If it still grows
to several times its limit, the readers are ended however busy they are.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Final

from quorate.runtime.ports import Background
from quorate.sql.server.applying.replica import Replica
from quorate.sql.server.reading.readers import Readers
from quorate.sql.server.reading.streams import Streams
from quorate.sql.server.statements.private import PrivateConnections

LOG_BYTES_MAX: Final = 96 * 1024 * 1024
"""The log is too long above this, and above the size of its file. SQLite keeps `LOG_BYTES_KEPT`."""
HARD_LIMIT_FACTOR: Final = 10
"""At this many times that limit, all transactions that read and all streams of rows are ended."""
HOLD_SECONDS: Final = 5.0
QUERY_HOLD_SECONDS: Final = 1.0
"""How long new transactions that read may wait, and how long slow queries may."""
SILENCE_SECONDS: Final = 10.0
"""Longer than a hold: a program may keep one transaction open while its next one waits."""
STREAM_SILENCE_SECONDS: Final = 30.0
POLL_SECONDS: Final = 0.2
QUICK_MS: Final = 50
"""How long the writer waits for the quick queries that are running."""


class LogLimit:
    """The limit of one copy. `thread` is the one that writes to it."""

    def __init__(
        self,
        replica: Replica,
        thread: Background,
        readers: Readers,
        privates: PrivateConnections,
        streams: Streams,
    ) -> None:
        self._replica = replica
        self._thread = thread
        self._readers = readers
        self._privates = privates
        self._streams = streams
        self._loop = asyncio.get_running_loop()
        self._pins: list[Callable[[], bool]] = []
        self._held: list[Callable[[], None]] = []
        self._timer: asyncio.TimerHandle | None = None
        """There is one during a hold."""
        self._hold_until = self._queries_until = self._looked_at = -math.inf
        self._next_hold_bytes = 0
        self._is_trying = self._is_closed = False

    def admit(self, begin: Callable[[], None]) -> None:
        """Begin a transaction that reads, now or at the end of the hold."""
        if self._timer is None:
            begin()
        else:
            self._held.append(begin)

    def note_pin(self, is_held: Callable[[], bool]) -> None:
        """Note a snapshot. While it is held, the log must stay whatever the readers do."""
        self._pins = [each for each in (*self._pins, is_held) if each()]

    def committing(self) -> None:
        """Look at the log. Call it right after the thread was given a commit."""
        now = self._loop.time()
        if now < self._looked_at + POLL_SECONDS or self._is_closed:
            return
        self._looked_at, size = now, self._replica.log_bytes
        limit = LOG_BYTES_MAX
        if size <= limit or size <= (limit := max(limit, self._replica.disk_bytes - size)):
            self._next_hold_bytes = 0
        elif not any(is_held() for is_held in self._pins):
            if size > HARD_LIMIT_FACTOR * limit:
                self._privates.end_readers()
                self._streams.end_readers()
                self._next_hold_bytes = 0
            self._privates.end_silent(SILENCE_SECONDS)
            self._streams.end_silent(STREAM_SILENCE_SECONDS)
            if self._timer is None and size >= self._next_hold_bytes:
                # One long reader can make each hold fail, so they become rarer.
                self._next_hold_bytes = 2 * size
                self._hold_until, self._queries_until = now + HOLD_SECONDS, math.inf
                self._timer = self._loop.call_later(POLL_SECONDS, self._poll)
            if self._timer is not None:
                self._try()  # now, since the next write will have the file until its commit

    def close(self) -> None:
        """Let all go that wait, and hold nobody any more."""
        self._is_closed = True
        self._end_hold()

    def _poll(self) -> None:
        now = self._loop.time()
        if now >= self._hold_until:
            self._end_hold()
            return
        self._timer = self._loop.call_later(POLL_SECONDS, self._poll)
        if self._queries_until == math.inf and not self._privates.has_transactions:
            self._queries_until = now + QUERY_HOLD_SECONDS
        self._readers.hold_slow(is_held=now < self._queries_until < math.inf)
        if now >= self._looked_at + 2 * POLL_SECONDS:  # nobody writes any more
            self._try()

    def _try(self) -> None:
        if not self._is_trying and not self._privates.has_transactions:
            self._is_trying = True
            self._thread.start(self._tried, self._replica.restart_log, QUICK_MS)

    def _tried(self, is_empty: bool | None, _: BaseException | None) -> None:  # noqa: FBT001  a callback
        self._is_trying = False
        if is_empty:
            self._next_hold_bytes = 0
            self._end_hold()

    def _end_hold(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._readers.hold_slow(is_held=False)
        held, self._held = self._held, []
        for begin in held:
            begin()
