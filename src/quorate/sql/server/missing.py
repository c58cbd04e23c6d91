"""Answers for databases that don't exist: they read as empty, and the first write creates them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import closing
from typing import Final

import apsw

from quorate.errors import QuorateError
from quorate.kv.commands import Refusal, RefusalCode
from quorate.kv.refusals import refusal_of
from quorate.kv.requests import Failed
from quorate.runtime.ports import Background
from quorate.sql.requests import (
    NO_GROUP,
    AskChangedRows,
    DatabaseRequest,
    End,
    OpenStream,
    ReadStream,
    Reply,
    RowsChanged,
    RunInTransaction,
    RunStatements,
    StatementsRan,
    StreamPart,
)
from quorate.sql.server.reading.readers import Outcome, Query, Readers
from quorate.sql.server.reading.streams import Streams
from quorate.sql.server.statements.connection import EMPTY
from quorate.sql.server.statements.private import PrivateConnection, PrivateConnections
from quorate.sql.server.writing.rejections import REPLACED
from quorate.sql.server.writing.writer import not_prepared, prepared_names, rolled_back

POLL_SECONDS: Final = 0.2
"""How long a request for changes waits. Then its client asks again, and may find the database."""


class MissingDatabases:
    """Reads an empty database in memory. `new_thread` creates a thread."""

    def __init__(self, new_thread: Callable[[], Background]) -> None:
        self._readers = Readers(EMPTY, new_thread)
        self._streams = Streams(EMPTY, new_thread)
        self._privates = PrivateConnections(EMPTY, new_thread)
        self._streaming: set[object] = set()

    def serve(
        self, request: DatabaseRequest, reply: Reply, owner: object, create: Callable[[], None]
    ) -> None:
        """Answer a request of `owner`, or call `create` instead if it needs the database."""
        if isinstance(request, RunStatements):
            self._query(request, reply, owner, create)
        elif isinstance(request, OpenStream) and request.statement is None:
            content = _empty_file()
            reply(StreamPart(request.id, content, ends=True, size=len(content)))
        elif isinstance(request, OpenStream):
            self._streaming.add(owner)
            self._streams.open(request, reply, owner)
        elif isinstance(request, ReadStream):
            self._streams.read(request, reply, owner)
        elif isinstance(request, AskChangedRows):
            _report_changes(request, reply)
        elif request.begins:
            create()  # a transaction takes the right to write
        else:
            _end_transaction(request, reply)

    def has_stream(self, owner: object) -> bool:
        """Return whether a stream began here. It also ends here, if its database exists by now."""
        return owner in self._streaming

    def left(self, owner: object) -> None:
        """End the queries and the stream of a client that is gone."""
        self._readers.stop(owner)
        for private in self._privates.of(owner):
            private.close()
        self._streaming.discard(owner)
        self._streams.left(owner)

    def close(self) -> None:
        """End the threads."""
        self._readers.close()
        self._privates.close()
        self._streams.close()

    def _query(
        self, request: RunStatements, reply: Reply, owner: object, create: Callable[[], None]
    ) -> None:
        private: PrivateConnection | None = None

        def answered(outcome: Outcome) -> None:
            if private is not None:
                private.close()  # its client's next request may find a database
            if outcome is None and request.group > 0:
                outcome = REPLACED  # it is for the one that was dropped
            if outcome is None:
                create()
            elif isinstance(outcome, Refusal):
                reply(Failed(request.id, outcome))
            else:
                reply(StatementsRan(request.id, 0, outcome, group=NO_GROUP))

        if request.stops:
            self._stop(request, owner)
        if request.private is None or not request.statements:
            self._readers.submit(Query(request, owner, answered))
            return
        try:
            private = self._privates.find(owner, request.private)
        except QuorateError as error:
            answered(refusal_of(error))
        else:
            private.submit(request, answered)

    def _stop(self, notice: RunStatements, owner: object) -> None:
        self._readers.stop(owner, notice)
        for each in self._privates.of(owner):
            each.stop(notice)


def _empty_file() -> bytes:
    with closing(apsw.Connection(EMPTY)) as empty:
        empty.pragma("user_version", 0)  # writes the header
        return empty.serialize("main")


def _report_changes(request: AskChangedRows, reply: Reply) -> None:
    if request.after > 0:
        message = f"the database {request.database!r} was deleted, and its changes with it"
        reply(Failed(request.id, Refusal(RefusalCode.COMPACTED, message)))
    else:
        wait = 0 if request.after < 0 else min(request.seconds, POLL_SECONDS)
        asyncio.get_running_loop().call_later(wait, reply, RowsChanged(request.id, 0, [], NO_GROUP))


def _end_transaction(request: RunInTransaction, reply: Reply) -> None:
    if request.end in (End.LIST_PREPARED, End.ROLL_BACK_PREPARED):
        reply(StatementsRan(request.id, 0, prepared_names([])))
    elif request.end is End.COMMIT_PREPARED:
        reply(Failed(request.id, not_prepared(request.name)))
    else:
        reply(Failed(request.id, rolled_back("its database was deleted")))
