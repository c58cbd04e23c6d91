"""Streams watch events and backups to clients, each as fast as the client reads.

Invariants: no client's events block the loop for others. An idle watch is regularly told its
revision, so that it can resume there after a compaction. A backup never fills a connection's queue,
and blocks the loop for a few chunks at most. If the client stops reading it, the backup ends,
because until then the machine keeps every version that the backup needs.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from typing import Final, TypeAlias

from quorate.errors import LimitExceeded
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.requests import Failed, SnapshotPart, WatchEvents, encode
from quorate.kv.watch_hub import WatchHub
from quorate.runtime.transport.connection import Connection
from quorate.store.types import WatchBatch

EVENT_BYTES_MAX: Final = 1024 * 1024
TURN_EVENT_BYTES: Final = 4 * 1024 * 1024
"""After so much for all clients together, the others wait for the next turn of the loop."""
_UNFINISHED_BYTES: Final = 256 * 1024
"""Counts for a client that has more to get, since it may have searched the history in vain."""
PROGRESS_SECONDS: Final = 2.0
"""How often an idle watch is told its revision. The history is kept for 5 minutes."""
PROGRESS_PER_TURN: Final = 100
PROGRESS_PAUSE_SECONDS: Final = 0.005
TURN_BYTES: Final = 1024 * 1024
"""How much of a backup is sent in one turn of the loop: it counts as queued only after the turn."""
STALLED_SECONDS: Final = 60.0
"""After this time without progress a backup ends."""

Fail: TypeAlias = Callable[[Connection, int, RefusalCode, str], None]


class WatchStreams:
    """Sends watch events to clients. Each connection is a subscriber of the hub, with a number."""

    def __init__(self, hub: WatchHub, fail: Fail) -> None:
        self._hub = hub
        self._fail = fail
        self._loop = asyncio.get_running_loop()
        self._connections: dict[int, Connection] = {}
        self._numbers: dict[Connection, int] = {}
        self._next_number = 0
        self._waiting: dict[int, None] = {}
        """The subscribers that go on in a later turn, in their order."""
        self._next_turn: asyncio.Handle | None = None
        self._progress: asyncio.TimerHandle | None = None
        self._untold: list[int] = []

    def __iter__(self) -> Iterator[Connection]:
        """Iterate over the connections, in the order in which they came."""
        return iter(list(self._numbers))

    def add(self, connection: Connection) -> None:
        """Add a new connection."""
        self._next_number += 1
        self._connections[self._next_number] = connection
        self._numbers[connection] = self._next_number

    def remove(self, connection: Connection) -> None:
        """Remove a lost connection and its watches."""
        subscriber = self._numbers.pop(connection, 0)
        if subscriber:
            del self._connections[subscriber]
            self._waiting.pop(subscriber, None)
            self._hub.close_subscriber(subscriber)

    def number(self, connection: Connection) -> int:
        """Return a connection's number in the hub, 0 if it was removed."""
        return self._numbers.get(connection, 0)

    def deliver(self) -> None:
        """Send the events that are ready to all clients that keep up."""
        room = TURN_EVENT_BYTES
        for subscriber in self._hub.ready():
            if room > 0:
                room -= self._deliver(subscriber, self._connections[subscriber])
            else:
                self._put_off(subscriber)

    def deliver_to(self, connection: Connection) -> None:
        """Send one client the events that are ready for it."""
        subscriber = self.number(connection)
        if subscriber:
            self._deliver(subscriber, connection)

    def close(self) -> None:
        """Stop the timers."""
        if self._next_turn is not None:
            self._next_turn.cancel()
        if self._progress is not None:
            self._progress.cancel()

    def _deliver(self, subscriber: int, connection: Connection) -> int:
        """Send the events that are ready, about a mebibyte per turn. Return the cost in bytes.

        Sent data counts as queued only after the turn. More at once could exceed the connection's
        limit, and would block the loop.
        """
        if not connection.writable or subscriber in self._waiting:
            return 0
        events = []
        for watch, batch in self._hub.take(subscriber, EVENT_BYTES_MAX):
            if isinstance(batch, Refusal):
                connection.send(encode(Failed(watch, batch)))
            else:
                events.append((watch, batch))
        size = self._send_events(subscriber, connection, events) if events else 0
        if not self._hub.is_ready(subscriber):
            return size
        self._put_off(subscriber)
        return max(size, _UNFINISHED_BYTES)

    def _put_off(self, subscriber: int) -> None:
        self._waiting[subscriber] = None
        if self._next_turn is None:
            self._next_turn = self._loop.call_soon(self._deliver_on)

    def _deliver_on(self) -> None:
        self._next_turn = None
        room = TURN_EVENT_BYTES
        for subscriber in list(self._waiting):
            if subscriber not in self._waiting:
                continue
            if room <= 0:
                self._put_off(subscriber)
                return
            del self._waiting[subscriber]
            room -= self._deliver(subscriber, self._connections[subscriber])

    def plan_progress(self, seconds: float = PROGRESS_SECONDS) -> None:
        """Start the timer that tells idle watches their revision."""
        if self._progress is None:
            self._progress = self._loop.call_later(seconds, self._report_progress)

    def _report_progress(self) -> None:
        """Tell each watch without pending events its revision, so that it can resume there.

        Otherwise it would resume from its first revision, which may be compacted. Only some
        connections are served per turn, so that thousands of them don't block the consensus.
        """
        self._progress = None
        if not self._untold:
            self._untold = [each for each in self._connections if self._hub.count(each)]
            if not self._untold:
                return
        for subscriber in self._untold[-PROGRESS_PER_TURN:]:
            connection = self._connections.get(subscriber)
            marks = self._hub.progress(subscriber)
            if marks and connection is not None and connection.writable:
                batches = tuple((watch, WatchBatch(revision)) for watch, revision in marks)
                connection.send(encode(WatchEvents(batches)))
        del self._untold[-PROGRESS_PER_TURN:]
        self.plan_progress(PROGRESS_PAUSE_SECONDS if self._untold else PROGRESS_SECONDS)

    def _send_events(
        self, subscriber: int, connection: Connection, events: list[tuple[int, WatchBatch]]
    ) -> int:
        frame = encode(WatchEvents(tuple(events)))
        try:
            connection.send(frame)
        except LimitExceeded as error:
            if len(events) > 1:
                for each in events:
                    self._send_events(subscriber, connection, [each])
                return len(frame)
            watch, batch = events[0]
            self._hub.close(subscriber, watch)
            message = f"the changes of revision {batch.revision} are too large for a watch: {error}"
            self._fail(connection, watch, RefusalCode.LIMIT_EXCEEDED, message)
        return len(frame)


class Backup:
    """A backup that is being sent."""

    def __init__(self, request: int, chunks: Iterator[bytes]) -> None:
        self.request = request
        self.chunks = chunks
        self.next_turn: asyncio.Handle | None = None
        self.deadline: asyncio.TimerHandle | None = None
        self.sent = 0

    def close(self) -> None:
        """Cancel the timers. They hold the backup, and so the versions that it needs."""
        for handle in (self.next_turn, self.deadline):
            if handle is not None:
                handle.cancel()
        self.next_turn = self.deadline = None


class BackupStreams:
    """Sends backups to clients, at most one per connection."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._backups: dict[Connection, Backup] = {}

    def __contains__(self, connection: Connection) -> bool:
        return connection in self._backups

    def begin(self, connection: Connection, request: int, chunks: Iterator[bytes]) -> None:
        """Send the chunks of a backup as the answer to `request`, and an empty one at the end."""
        backup = self._backups[connection] = Backup(request, chunks)
        self._check_later(connection, backup)
        self.resume(connection)

    def resume(self, connection: Connection) -> None:
        """Continue a connection's backup, if it has one, until the connection is full."""
        backup = self._backups.get(connection)
        if backup is None or backup.next_turn is not None:
            return
        room = TURN_BYTES
        while connection.writable and room > 0:
            chunk = next(backup.chunks, b"")
            connection.send(encode(SnapshotPart(backup.request, chunk)))
            if not chunk:
                self.end(connection)
                return
            room -= len(chunk)
        backup.sent += TURN_BYTES - room
        if connection.writable:
            backup.next_turn = self._loop.call_soon(self._turn, connection, backup)

    def end(self, connection: Connection) -> None:
        """End a connection's backup, if it has one."""
        backup = self._backups.pop(connection, None)
        if backup is not None:
            backup.close()

    def _turn(self, connection: Connection, backup: Backup) -> None:
        backup.next_turn = None
        self.resume(connection)

    def _check_later(self, connection: Connection, backup: Backup) -> None:
        backup.deadline = self._loop.call_later(
            STALLED_SECONDS, self._check_progress, connection, backup, backup.sent
        )

    def _check_progress(self, connection: Connection, backup: Backup, sent_before: int) -> None:
        """End a backup if the client has read nothing since the last check."""
        if backup.sent == sent_before:
            self.end(connection)
            connection.close("the client doesn't read the snapshot that it requested")
        else:
            self._check_later(connection, backup)
