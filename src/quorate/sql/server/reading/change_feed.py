"""Tells clients which rows change, as it happens. Every node that holds the database can.

One thread reads the rows. It keeps a state of the file, and learns which entry that is. Only then
it gets the entries that led there. That takes as long for the first changes as for all of them. So
what does not fit into one answer is kept for the next requests, as a *backlog*.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple, TypeAlias

import msgspec

from quorate.errors import Compacted
from quorate.hosting.groups.catalogue import GENERATION
from quorate.hosting.proposals import Proposals
from quorate.kv.requests import Failed
from quorate.runtime.ports import Background
from quorate.sql.names import folded
from quorate.sql.requests import AskChangedRows, ChangedRow, Reply, RowsChanged, encode_rows
from quorate.sql.server.applying.replica import index_of
from quorate.sql.server.reading.row_changes import changed_rows
from quorate.sql.server.statements.connection import UserConnection
from quorate.sql.server.statements.errors import refusal_of_sql
from quorate.sql.server.writing.log import Log

PART_MAX: Final = 5_000
"""How many changes are told at once. The rest follows with the next request."""
PART_BYTES_MAX: Final = 30 * 1024 * 1024
"""They have to fit into a message."""
BACKLOG_SECONDS: Final = 120.0
"""How long a backlog waits for its next request."""
_decode_changes: Final = msgspec.msgpack.Decoder(list[ChangedRow]).decode


class _LongPoll(msgspec.Struct, eq=False):
    """A request that waits for changes, or for its turn."""

    request: AskChangedRows
    reply: Reply
    timer: asyncio.TimerHandle | None = None


class _EntryChanges(NamedTuple):
    """What one entry has changed."""

    entry: int
    encoded: bytes


class _Backlog(msgspec.Struct):
    """All changes of a table after one entry, up to another."""

    after: int
    until: int
    entries: list[_EntryChanges]
    timer: asyncio.TimerHandle | None = None

    def part_after(self, after: int) -> tuple[int, list[ChangedRow]]:
        """Return the changes of as many entries as fit into an answer, and the last of these."""
        part: list[ChangedRow] = []
        size, first = 0, bisect_right(self.entries, after, key=lambda each: each.entry)
        for each in map(self.entries.__getitem__, range(first, len(self.entries))):
            size += len(each.encoded)
            if size > PART_BYTES_MAX and not part:
                raise Compacted(
                    f"the rows that entry {each.entry} changed are too large to report: read the "
                    f"tables that you need, and follow the changes from entry {self.until} on",
                    self.until,
                )
            if size > PART_BYTES_MAX or len(part) >= PART_MAX:
                return part[-1].index, part
            part += _decode_changes(each.encoded)
        return self.until, part


_Found: TypeAlias = tuple[_Backlog, int, list[ChangedRow]]
"""A backlog, the entry up to which an answer goes, and its changes."""


class ChangeFeed:
    """The changes of one database. `reached()` returns the last entry that is in the file."""

    def __init__(
        self,
        path: str,
        new_thread: Callable[[], Background],
        log: Log,
        reached: Callable[[], int],
        group: int,
    ) -> None:
        self._group = group
        self._path = path
        self._new_thread = new_thread
        self._log = log
        self._reached = reached
        self._thread: Background | None = None
        self._connection: UserConnection | None = None
        self._idle: dict[_LongPoll, None] = {}
        """Requests that know everything so far."""
        self._queue: list[_LongPoll] = []
        self._backlogs: dict[bytes, _Backlog] = {}
        """By the name of their table."""
        self._busy = False
        self._closed = False

    @property
    def is_idle(self) -> bool:
        """Whether nobody waits for changes."""
        return not (self._busy or self._idle or self._queue or self._backlogs)

    def ask(self, request: AskChangedRows, reply: Reply) -> None:
        """Tell the changes after an entry, as soon as there are any."""
        asked = _LongPoll(request, reply)
        if request.after < 0 or self._closed:
            self._answer(asked, max(request.after, self._reached()), [])
        elif request.after + 1 >= (self._reached() // GENERATION + 1) * GENERATION:
            message = "the database was deleted, and its changes with it"
            reply(Failed(request.id, refusal_of_sql(Compacted(message, self._reached()))))
        elif self._reached() > request.after + _is_seed(request.after + 1):
            self._queue.append(asked)
            self._next()
        else:
            loop = asyncio.get_running_loop()
            asked.timer = loop.call_later(request.seconds, self._give_up, asked)
            self._idle[asked] = None

    def update(self) -> None:
        """Look for changes. Call it when the file has reached another entry."""
        if not self._idle:
            return
        for asked in self._idle:
            assert asked.timer is not None
            asked.timer.cancel()
        self._queue += self._idle
        self._idle.clear()
        self._next()

    def close(self) -> None:
        """Answer everybody, and close the connection."""
        if self._closed:
            return
        self._closed = True
        for asked in (*self._idle, *self._queue):
            self._give_up(asked)
        self._queue.clear()
        for table in list(self._backlogs):
            self._forget(table)
        if self._thread is not None:
            self._thread.start(_ignore, self._close_connection)
            self._thread.close()

    def _give_up(self, asked: _LongPoll) -> None:
        self._idle.pop(asked, None)
        if asked.timer is not None:
            asked.timer.cancel()
        self._answer(asked, max(asked.request.after, 0), [])

    def _next(self) -> None:
        if self._busy or not self._queue or self._closed:
            return
        self._busy = True
        if self._thread is None:
            self._thread = self._new_thread()
        request = self._queue[0].request
        backlog = self._backlogs.get(folded(request.table))
        if backlog is not None and backlog.after <= request.after < backlog.until:
            self._thread.start(partial(self._found, self._queue.pop(0)), _part_of, backlog, request)
        else:
            self._thread.start(self._begun, self._begin)

    def _begin(self) -> int:
        """Keep the current state of the file, and return its last entry."""
        if self._connection is None:
            self._connection = UserConnection(self._path, foreign_keys=False)
        self._connection.own("BEGIN")
        return index_of(self._connection.own)

    def _begun(self, index: int | None, error: BaseException | None) -> None:
        if index is None or self._closed:
            self._end(error)
            return
        first = self._queue[0].request.after + 1
        self._log.load(first + _is_seed(first), index, partial(self._loaded, index))

    def _loaded(self, index: int, entries: Proposals | None) -> None:
        if self._closed:
            return
        asked = self._queue.pop(0)
        assert self._thread is not None
        self._thread.start(partial(self._found, asked), self._read, entries, asked.request, index)

    def _found(self, asked: _LongPoll, found: _Found | None, error: BaseException | None) -> None:
        if found is None:
            assert error is not None
            asked.reply(Failed(asked.request.id, refusal_of_sql(error)))
        else:
            backlog, until, changes = found
            table = folded(asked.request.table)
            if until < backlog.until and not self._closed:
                self._forget(table)
                loop, self._backlogs[table] = asyncio.get_running_loop(), backlog
                backlog.timer = loop.call_later(BACKLOG_SECONDS, self._forget, table)
            elif self._backlogs.get(table) is backlog:
                self._forget(table)
            self._answer(asked, until, changes)
        self._end(None)

    def _forget(self, table: bytes) -> None:
        if (backlog := self._backlogs.pop(table, None)) and backlog.timer is not None:
            backlog.timer.cancel()

    def _read(self, entries: Proposals | None, request: AskChangedRows, index: int) -> _Found:
        assert self._connection is not None
        try:
            if entries is None:
                raise Compacted(
                    f"the changes after entry {request.after} are no longer kept: read the tables "
                    f"that you need, and follow the changes from entry {index} on",
                    index,
                )
            found = changed_rows(self._connection, entries, request.table)
            changes = [_EntryChanges(each[0].index, encode_rows(each)) for each in found]
            return _part_of(_Backlog(request.after, index, changes[::-1]), request)
        finally:
            self._connection.own("ROLLBACK")

    def _end(self, error: BaseException | None) -> None:
        self._busy = False
        if error is not None:
            for asked in self._queue:
                asked.reply(Failed(asked.request.id, refusal_of_sql(error)))
            self._queue.clear()
        self._next()

    def _answer(self, asked: _LongPoll, until: int, changes: list[ChangedRow]) -> None:
        asked.reply(RowsChanged(asked.request.id, until, changes, self._group))

    def _close_connection(self) -> None:
        if self._connection is not None:
            self._connection.close()


def _part_of(backlog: _Backlog, request: AskChangedRows) -> _Found:
    return backlog, *backlog.part_after(request.after)


def _is_seed(index: int) -> bool:
    """Return whether a loaded file stands for this entry. It has no changes to tell."""
    return index % GENERATION == 0


def _ignore(_: object, __: BaseException | None) -> None:
    """Do nothing with the end of a call."""
