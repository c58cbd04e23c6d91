"""Private connections: a client's own connection of SQLite on a database's leader.

A client gets one for a transaction that reads, and for temporary objects. Its own thread runs what
changes nothing in the database. For the rest it is lent to the writer. It ends with the client's
link and with the node's leadership; then the client opens another (`client/channel.py`).
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from typing import Final

import apsw

from quorate.errors import InvalidRequest, LimitExceeded, QuorateError, StatementFailed
from quorate.kv.commands import Refusal, RefusalCode
from quorate.runtime.ports import Background
from quorate.sql.requests import PRIVATE_GONE, PrivateConnectionId, RunStatements
from quorate.sql.server.capture.tables import RELOAD_SCHEMA
from quorate.sql.server.reading.readers import Outcome, is_named
from quorate.sql.server.statements.connection import UserConnection
from quorate.sql.server.statements.errors import NeedsWriterError, refusal_of_sql
from quorate.sql.server.statements.interruption import Stop

PRIVATES_MAX: Final = 256
"""How many private connections a database has at a time."""
SPARES_MAX: Final = 2
"""How many closed ones are kept for the next transactions that read."""
SILENCE_SECONDS: Final = 300.0
"""How long a transaction that has only read may be silent. SQLite's log grows meanwhile."""
GONE: Final = Refusal(
    RefusalCode.STATEMENT_FAILED, "the node has closed this connection", PRIVATE_GONE
)


class PrivateConnection:
    """One of them. `enter`, `adopt` and `close_file` block; the rest is for the event loop."""

    def __init__(
        self,
        path: str,
        opening: PrivateConnectionId,
        thread: Background,
        spare: UserConnection | None,
        on_closed: Callable[[PrivateConnection], None],
    ) -> None:
        self.thread = thread
        self.connection = spare
        self.is_closed = False
        self.is_spoiled = False
        """Whether it lacks changes that its client was notified of. Any thread may set this."""
        self._path = path
        self._opening: PrivateConnectionId | None = opening
        self._on_closed = on_closed
        self._waiting: deque[tuple[RunStatements, Callable[[Outcome], None]]] = deque()
        self._running: tuple[RunStatements, Stop] | None = None
        self._loans = 0
        self._timer: asyncio.TimerHandle | None = None
        self._silent_since = 0.0

    @property
    def is_lent(self) -> bool:
        """Whether the writer's thread may be using it."""
        return self._loans > 0

    @property
    def silent_seconds(self) -> float:
        """How long its open transaction has waited for the client; 0 if it has none."""
        return asyncio.get_running_loop().time() - self._silent_since if self._timer else 0.0

    @property
    def is_reading(self) -> bool:
        """Whether it runs a statement or has a transaction, other than for the writer."""
        return self._running is not None or self._timer is not None

    def submit(self, request: RunStatements, reply: Callable[[Outcome], None]) -> None:
        """Run statements without the right to write."""
        self._waiting.append((request, reply))
        self._go_on()

    def stop(self, notice: RunStatements) -> None:
        """Stop the request that a notice names, if it runs."""
        if self._running is not None:
            request, stop = self._running
            stop.is_set |= is_named(request, notice)

    def lend(self) -> bool:
        """Let the writer use it until `take_back`. Return False if it is closed or in use."""
        if self._running is not None:
            self.close()
        if self.is_closed:
            return False
        self._cancel_timer()
        self._loans += 1
        return True

    def take_back(self, *_: object) -> None:
        """End a loan."""
        self._loans -= 1
        self._go_on()

    def close(self) -> None:
        """Stop its statement, and give it up as soon as no thread uses it."""
        if not self.is_closed:
            self.is_closed = True
            if self._running is not None:
                self._running[1].is_set = True
            self._go_on()

    def enter(self, *, in_transaction: bool) -> UserConnection:
        """Return the connection. Raises StatementFailed if it is not as its client left it."""
        if self.connection is None:
            self.connection = UserConnection(self._path, foreign_keys=False)
        connection, opening, self._opening = self.connection, self._opening, None
        if opening is not None:
            self.is_spoiled = True
            connection.private = opening.number
            if opening.temporary:
                _restore(connection, opening.temporary)
            self.is_spoiled = False
        if self.is_spoiled or connection.sqlite.in_transaction != in_transaction:
            raise StatementFailed(GONE.message, PRIVATE_GONE)
        return connection

    def adopt(self, connection: UserConnection) -> None:
        """Become the writer's connection, whose open transaction wants temporary objects."""
        assert self._opening is not None
        self.close_file()
        connection.private, self._opening = self._opening.number, None
        connection.temporary.were_written = True
        self.connection = connection

    def close_file(self) -> None:
        """Close the connection of SQLite."""
        connection, self.connection = self.connection, None
        if connection is not None:
            connection.close()

    def reset(self) -> None:
        """Roll back. Close the connection of SQLite, unless it is as good as a new one."""
        connection = self.connection
        is_changed = connection and (
            connection.temporary.were_written or connection.settings.has_other_like
        )
        if connection is None or is_changed or self.is_spoiled:
            self.close_file()
        else:
            connection.roll_back()

    def _go_on(self) -> None:
        self._cancel_timer()
        if self.is_closed:
            while self._waiting:
                self._waiting.popleft()[1](GONE)
        if self._running is not None or self._loans:
            return
        if self.is_closed:
            on_closed, self._on_closed = self._on_closed, _ignore
            on_closed(self)
        elif self._waiting:
            request, reply = self._waiting.popleft()
            self._running = request, Stop()
            self.thread.start(partial(self._ran, reply), self._run, *self._running)
        elif self.connection is not None and self.connection.sqlite.in_transaction:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(SILENCE_SECONDS, self.close)
            self._silent_since = loop.time()

    def _ran(
        self, reply: Callable[[Outcome], None], outcome: Outcome, error: BaseException | None
    ) -> None:
        self._running = None
        reply(GONE if self.is_closed else outcome if error is None else refusal_of_sql(error))
        self._go_on()

    def _run(self, request: RunStatements, stop: Stop) -> Outcome:
        private = request.private
        assert private is not None
        connection = self.enter(in_transaction=private.in_transaction)
        connection.has_savepoints = private.in_transaction or private.begins is not None
        if not private.in_transaction:
            connection.own(RELOAD_SCHEMA)
            connection.own("BEGIN")
        if connection.has_savepoints:
            for statement in private.begins or ():
                connection.run(statement)
            return connection.read_all(request.statements, stop)
        try:
            results = connection.read_all(request.statements, stop)
            if connection.sqlite.in_transaction:
                connection.own("COMMIT")
        except NeedsWriterError:
            return None
        finally:
            connection.roll_back()
        return results

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


class PrivateConnections:
    """The private connections of one database. `new_thread` creates a thread."""

    def __init__(self, path: str, new_thread: Callable[[], Background]) -> None:
        self._path = path
        self._new_thread = new_thread
        self._open: dict[tuple[object, int], PrivateConnection] = {}
        self._all: dict[PrivateConnection, tuple[object, int]] = {}
        """Also those that are closed, and still in use."""
        self._spares: list[PrivateConnection] = []
        self._is_closed = False

    @property
    def is_idle(self) -> bool:
        """Whether no client has one."""
        return not self._all

    @property
    def has_transactions(self) -> bool:
        """Whether any of them is reading."""
        return any(each.is_reading for each in self._all)

    def end_silent(self, seconds: float) -> None:
        """Close the connections whose transactions have been silent for so long."""
        for each in [each for each in self._all if each.silent_seconds >= seconds]:
            each.close()

    def end_readers(self) -> None:
        """Close the connections that are reading."""
        for each in [each for each in self._all if each.is_reading]:
            each.close()

    def find(self, owner: object, wanted: PrivateConnectionId) -> PrivateConnection:
        """Return a client's connection, or a new one. Raises LimitExceeded and StatementFailed."""
        key = owner, wanted.number
        found = self._open.get(key)
        if not wanted.opens and found is not None and not found.is_closed:
            return found
        if not wanted.opens or self._is_closed:
            raise StatementFailed(GONE.message, PRIVATE_GONE)
        if found is not None:
            found.close()
        if len(self._all) >= PRIVATES_MAX:
            raise LimitExceeded(
                f"{PRIVATES_MAX} connections have temporary tables or a transaction that has only "
                "read, which is the limit of a database: end some of them first"
            )
        spare = self._spares.pop() if self._spares else None
        thread, sqlite = (spare.thread, spare.connection) if spare else (self._new_thread(), None)
        opened = PrivateConnection(self._path, wanted, thread, sqlite, self._release)
        self._open[key], self._all[opened] = opened, key
        return opened

    def of(self, owner: object) -> list[PrivateConnection]:
        """Return the connections of a client."""
        return [each for each, key in self._all.items() if key[0] is owner]

    def give_up(self) -> None:
        """Close all connections."""
        for each in list(self._all):
            each.close()

    def close(self, writer: Background | None = None) -> None:
        """Close all for good. The thread of the `writer` closes those that it has."""
        self._is_closed = True
        self.give_up()
        for each in (*self._spares, *self._all):
            last_user = writer if writer is not None and each.is_lent else each.thread
            last_user.start(_ignore, each.close_file)
        ending, self._spares, self._all = (*self._spares, *self._all), [], {}
        for each in ending:
            each.thread.close()

    def _release(self, closed: PrivateConnection) -> None:
        def was_reset(_: object, error: BaseException | None) -> None:
            if self._all.pop(closed, None) is None:
                return
            if error is None and len(self._spares) < SPARES_MAX:
                self._spares.append(closed)
            else:
                closed.thread.start(lambda *_: closed.thread.close(), closed.close_file)

        if not self._is_closed:
            if self._open.get(key := self._all[closed]) is closed:
                del self._open[key]
            closed.thread.start(was_reset, closed.reset)


def _restore(connection: UserConnection, image: bytes) -> None:
    """Fill the temporary database from a client's copy. Raises InvalidRequest if it is damaged."""
    connection.temporary.were_written = True
    with suppress(apsw.Error, QuorateError, UnicodeError), closing(apsw.Connection("")) as copy:
        copy.deserialize("main", image)
        connection.own(RELOAD_SCHEMA)
        with connection.sqlite.backup("temp", copy, "main") as backup:
            backup.step()
        # It may have anything. Rows that violate a constraint do no harm.
        found = connection.own("PRAGMA temp.quick_check")
        if not any(line.startswith("***") for (line,) in found):
            return
    raise InvalidRequest("the copy of the connection's temporary tables is damaged")


def _ignore(*_: object) -> None:
    """Do nothing."""
