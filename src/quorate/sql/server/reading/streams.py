"""Sends results of any size, and whole files, to clients that ask for one part after the other.

Each stream has a thread and a connection of its own, which sees the database as it was when the
stream began. So it holds up neither writers nor other queries. While it is open, SQLite keeps the
old version of every page that changes, on the node's disk. That is why a silent client loses its
stream.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing
from functools import partial
from itertools import islice
from pathlib import Path
from threading import Event
from typing import Any, Final, TypeAlias

import apsw
import msgspec

from quorate.errors import InvalidRequest, LimitExceeded
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.requests import Failed
from quorate.runtime.ports import Background
from quorate.sql.client.syntax import verb_of
from quorate.sql.entry import Value
from quorate.sql.requests import (
    ROW_BYTES_MAX,
    OpenStream,
    ReadStream,
    Reply,
    Rows,
    Statement,
    StreamPart,
    encode_rows,
    streams_only_read,
)
from quorate.sql.server.applying.replica import FIND, SAVE, STATE_KEY, copy_to, explained, remove
from quorate.sql.server.copies.checked_copy import write_checked
from quorate.sql.server.reading.readers import CLOSED
from quorate.sql.server.statements.connection import UserConnection
from quorate.sql.server.statements.errors import FAILURES, NeedsWriterError, refusal_of_sql
from quorate.sql.server.statements.rules import STATE_TABLE
from quorate.sql.server.statements.visible_schema import MENTION, restored

SILENCE_SECONDS: Final = 300.0
"""How long a client may keep a part before it asks for the next one."""
STREAMS_MAX: Final = 256
"""How many streams of one database a node serves at a time."""
REPLICA_COPIES_MAX: Final = 2
"""How many of them make or send a copy for a local replica. Each needs the database's size on the
node's disk, and all workers of a program ask at once. The others wait."""
PART_ROWS: Final = 2_000
PART_BYTES: Final = 256 * 1024
"""A part ends after so many rows, or after the row with which it has so many bytes."""
FILE_PART_BYTES: Final = 1024 * 1024
STOP_STEPS: Final = 10_000
"""After so many steps of SQLite's machine, a query looks whether its client is gone."""
ENDED: Final = Refusal(RefusalCode.INVALID_REQUEST, "the stream has ended")
LEFT_TABLE: Final = "quorate_state_of_a_replica"
"""A name under which the replica's table can be dropped from a copy."""
OnCheck: TypeAlias = Callable[[BaseException | None], None]
"""Gets the error of copying and checking a file, or None if it is intact."""


class Part(msgspec.Struct, frozen=True):
    """A part of a stream: see `StreamPart`."""

    content: bytes
    ends: bool
    size: int = 0


class StreamConnection(UserConnection):
    """Runs one query, and returns its rows one by one. It stops when `stop` is set."""

    def __init__(self, path: str, stop: Event) -> None:
        super().__init__(path, foreign_keys=False)
        self.columns: tuple[Any, ...] = ()
        self._begun = False
        self.sqlite.set_progress_handler(stop.is_set, STOP_STEPS)

    def rows(self, statement: Statement) -> Iterator[tuple[Value, ...]]:
        """Run a query. Raises apsw.Error, and InvalidRequest if the statement writes."""
        (parameters,) = statement.parameters
        self._counters.adopt(statement)
        self.settings.adopt(statement.settings)
        self._bound_values()
        text = statement.text
        try:
            text = self._visible.rewritten(text) if MENTION.search(text) else text
            rows: Iterable[Any] = self._cursor.execute(text, parameters)
            if verb_of(text) == "PRAGMA":
                rows = self._visible.without_own(text, list(rows))
            yield from rows
        except NeedsWriterError:
            raise streams_only_read() from None
        except FAILURES as error:
            raise self._explained(error) from error

    def _before(self, cursor: apsw.Cursor, text: str, values: Any) -> bool:
        if self._begun:
            raise InvalidRequest(
                "a stream returns the rows of one statement: run the others separately"
            )
        self._begun = True
        goes_on = super()._before(cursor, text, values)
        if not self._is_readonly and verb_of(text) not in ("PRAGMA", "EXPLAIN"):
            raise NeedsWriterError  # it would create a temporary object
        self.columns = tuple((restored(name), kind) for name, kind in self._columns)
        return goes_on


def read_rows(path: str, statement: Statement, stop: Event) -> Generator[Part]:
    """Give the result of a query in parts. Raises the errors of `StreamConnection.rows`.

    Raises LimitExceeded if a row is too large.
    """
    connection = StreamConnection(path, stop)
    try:
        rows = connection.rows(statement)
        before = 0
        ends = False
        while not ends:
            page: list[tuple[Value, ...]] = []
            size = 0
            for row in islice(rows, PART_ROWS):
                page.append(row)
                row_size = 0
                for value in row:
                    if type(value) is str or type(value) is bytes:
                        row_size += len(value)
                if row_size > ROW_BYTES_MAX:
                    raise _too_large(before + len(page), row_size)
                size += row_size
                if size >= PART_BYTES:
                    break
            else:
                ends = len(page) < PART_ROWS
            before += len(page)
            yield Part(encode_rows(Rows(connection.columns, page, -1, 0)), ends)
    finally:
        connection.close()


def _too_large(row: int, size: int) -> LimitExceeded:
    return LimitExceeded(
        f"row {row} of the result is {size} bytes, but the limit is {ROW_BYTES_MAX}: select fewer "
        "columns, or read large values in parts with substr()"
    )


def read_file(
    write: Callable[[str], object],
    copy: str,
    stop: Event,
    *,
    plain: bool = True,
    keeps_position: bool = False,
) -> Generator[Part]:
    """Give the SQLite file in parts that `write` puts at the path `copy`.

    A `plain` one lacks what only nodes need. It is checked as its load will check it. One that
    `keeps_position` is for a local replica. Raises CopyDamaged, DiskFull and StorageFailed.
    """
    try:
        write_checked(write, copy, indexes=plain and not keeps_position)
        if plain:
            _make_plain(copy, _keep_only_position if keeps_position else drop_state)
        size = Path(copy).stat().st_size
        with Path(copy).open("rb") as file:
            while file.tell() < size and not stop.is_set():
                content = file.read(FILE_PART_BYTES)
                yield Part(content, file.tell() == size, size)
    finally:
        remove(copy)


def _make_plain(path: str, strip: Callable[[apsw.Connection], None]) -> None:
    """Remove from a copy what only nodes need, so that every program can use it."""
    try:
        with closing(apsw.Connection(path)) as file:
            file.pragma("secure_delete", value=True)
            strip(file)
            file.execute("PRAGMA incremental_vacuum").fetchall()
            file.pragma("journal_mode", "delete")
    except apsw.Error as error:
        raise explained(error, path) from error


def _keep_only_position(file: apsw.Connection) -> None:
    """Erase the receipts and the prepared transaction, which a reader must not see."""
    ((state,),) = file.execute(FIND, (STATE_KEY,))
    # Without a condition, SQLite clears whole pages, and so also what is left of earlier rows.
    file.execute(f"DELETE FROM {STATE_TABLE}")  # noqa: S608  a constant
    file.execute(SAVE, (STATE_KEY, state))


def drop_state(file: apsw.Connection) -> None:
    """Drop the table with the state of the replica."""
    # SQLite lets nobody drop tables with its prefix.
    name = LEFT_TABLE
    while file.execute("SELECT 1 FROM sqlite_schema WHERE lower(name) = ?", (name,)).fetchall():
        name += "_"
    file.pragma("writable_schema", value=True)
    file.execute(
        "UPDATE sqlite_schema SET name = ?1, tbl_name = ?1, sql = replace(sql, ?2, ?1) "
        "WHERE name = ?2",
        (name, STATE_TABLE),
    )
    file.pragma("writable_schema", "reset")
    file.execute(f"DROP TABLE {name}")


class Stream:
    """A stream of one client. All calls of `parts` run in `thread`."""

    def __init__(
        self, parts: Generator[Part], stop: Event, thread: Background, on_check: OnCheck | None
    ) -> None:
        self._on_check = on_check
        self._parts = parts
        self._stop = stop
        self._thread = thread
        self._loop = asyncio.get_running_loop()
        self._works = False
        self._waiting: tuple[int, Reply] | None = None
        """The request that waits for the next part."""
        self._part: Part | None = None
        """A part that nobody has asked for yet."""
        self._timer: asyncio.TimerHandle | None = None
        self._end: Refusal | None = None
        """Why there are no more parts."""
        self._answered_at = self._loop.time()
        self._is_file = False
        """Whether it sends a copy of the file, which needs nothing of SQLite's log."""
        self.is_queued = False
        """Whether it only shows life, until `admit`."""
        self.on_close: Callable[[], None] | None = None

    @property
    def is_open(self) -> bool:
        """Whether there may be more parts."""
        return self._end is None

    def read(self, request: int, seconds: float, reply: Reply) -> None:
        """Send the next part, or an empty one after so many seconds."""
        if self._end is not None:
            reply(Failed(request, self._end))
            return
        self._waiting = request, reply
        self._set_timer(seconds, self._show_life)
        if self._part is not None:
            self._answer(self._part)
        else:
            self._make_part()

    def admit(self) -> None:
        """Let a queued stream begin."""
        self.is_queued = False
        if self._waiting is not None and self._part is None:
            self._make_part()

    def end_if_silent(self, seconds: float) -> None:
        """End the stream if its client has not asked for a part for so long."""
        is_silent = self._waiting is None and self._loop.time() - self._answered_at >= seconds
        if is_silent and not self._is_file:
            self._give_up(f"{seconds:g} s during heavy writes")

    def end_if_query(self) -> None:
        """End the stream if it reads rows."""
        if not self._is_file:
            reason = "too much was written while it was open: read the rows in several queries"
            self.close(Refusal(RefusalCode.UNAVAILABLE, f"the stream was closed, because {reason}"))

    def close(self, reason: Refusal) -> None:
        """End the stream. Later requests are refused for this reason."""
        if self._end is not None:
            return
        self._end = reason
        self._part = None
        self._stop.set()
        if self._timer is not None:
            self._timer.cancel()
        waiting, self._waiting = self._waiting, None
        if waiting is not None:
            request, reply = waiting
            reply(Failed(request, reason))
        # The thread may still be busy for a moment, and nobody should wait for it.
        self._thread.start(lambda *_: self._thread.close(), self._parts.close)
        if self.on_close is not None:
            self.on_close()

    def _make_part(self) -> None:
        if not (self._works or self.is_queued):
            self._works = True
            self._thread.start(self._made, next, self._parts)

    def _made(self, part: Part | None, error: BaseException | None) -> None:
        self._works = False
        on_check, self._on_check = self._on_check, None
        if on_check is not None:
            on_check(error)
        if self._end is not None:
            return
        if part is None:
            assert error is not None
            self.close(refusal_of_sql(error))
        elif self._waiting is not None:
            self._answer(part)
        else:
            self._part = part

    def _answer(self, part: Part) -> None:
        assert self._waiting is not None
        (request, reply), self._waiting = self._waiting, None
        self._part, self._is_file = None, part.size > 0
        reply(StreamPart(request, part.content, part.ends, part.size))
        if part.ends:
            self.close(ENDED)
        else:
            self._await_client()

    def _show_life(self) -> None:
        assert self._waiting is not None
        (request, reply), self._waiting = self._waiting, None
        reply(StreamPart(request, b"", ends=False, size=0))
        self._await_client()

    def _await_client(self) -> None:
        self._answered_at = self._loop.time()
        self._set_timer(SILENCE_SECONDS, partial(self._give_up, f"{SILENCE_SECONDS:g} s"))

    def _give_up(self, silence: str) -> None:
        reason = f"its reader was idle for {silence}: start it again, and read faster"
        self.close(Refusal(RefusalCode.UNAVAILABLE, f"the stream was closed, because {reason}"))

    def _set_timer(self, seconds: float, function: Callable[[], None]) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_later(seconds, function)


class Streams:
    """The streams of one database on this node. `new_thread` creates a thread."""

    def __init__(self, path: str, new_thread: Callable[[], Background]) -> None:
        self._path = path
        self._new_thread = new_thread
        self._streams: dict[object, Stream] = {}
        """The stream of each client."""
        self._copies: list[Stream] = []
        """The open ones for local replicas, the oldest first."""
        self._files = 0
        self._closed = False

    @property
    def is_idle(self) -> bool:
        """Whether no stream is open."""
        return not any(stream.is_open for stream in self._streams.values())

    def open(
        self, request: OpenStream, reply: Reply, owner: object, on_check: OnCheck | None = None
    ) -> None:
        """Begin a stream, and send its first part."""
        self.left(owner)
        if self._closed:
            reply(Failed(request.id, CLOSED))
            return
        if sum(stream.is_open for stream in self._streams.values()) >= STREAMS_MAX:
            message = (
                f"this node already serves {STREAMS_MAX} streams of the database: close one first"
            )
            reply(Failed(request.id, Refusal(RefusalCode.LIMIT_EXCEEDED, message)))
            return
        stop = Event()
        if request.statement is not None:
            parts = read_rows(self._path, request.statement, stop)
        else:
            self._files += 1
            path = Path(self._path)
            # A node deletes such a file at its next start, if it stops in the middle.
            copy = f"{path.parent}/saved-{path.stem}-{self._files}"
            write = partial(copy_to, self._path)
            parts = read_file(write, copy, stop, keeps_position=request.keeps_position)
        stream = self._streams[owner] = Stream(parts, stop, self._new_thread(), on_check)
        if request.keeps_position:
            stream.is_queued, stream.on_close = True, self._admit_copies
            self._copies.append(stream)
            self._admit_copies()
        stream.read(request.id, request.seconds, reply)

    def read(self, request: ReadStream, reply: Reply, owner: object) -> None:
        """Send the next part of a client's stream."""
        stream = self._streams.get(owner)
        if stream is None:
            reply(Failed(request.id, ENDED))
        else:
            stream.read(request.id, request.seconds, reply)

    def end_silent(self, seconds: float) -> None:
        """End the streams of rows whose clients have been silent for so long."""
        for stream in self._streams.values():
            stream.end_if_silent(seconds)

    def end_readers(self) -> None:
        """End all streams of rows, because they keep SQLite's log from being truncated."""
        for stream in self._streams.values():
            stream.end_if_query()

    def left(self, owner: object) -> None:
        """End the stream of a client that is gone."""
        stream = self._streams.pop(owner, None)
        if stream is not None:
            stream.close(ENDED)

    def close(self) -> None:
        """End all streams."""
        self._closed = True
        for stream in self._streams.values():
            stream.close(CLOSED)

    def _admit_copies(self) -> None:
        self._copies = [each for each in self._copies if each.is_open and not self._closed]
        for stream in self._copies[:REPLICA_COPIES_MAX]:
            stream.admit()
