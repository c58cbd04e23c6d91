"""Behaves as a connection of SQLite does, over the requests to the nodes. Parts: `connections/`.

Its settings and counters are here, and go with each statement. A transaction is unknown to the
nodes at first. With its first read it gets a private connection on the leader, which keeps one
state and holds nobody up. With its first write it gets the write lock.
"""

from __future__ import annotations

import asyncio
from collections.abc import (
    AsyncGenerator,
    Callable,
    Coroutine,
    Iterable,
)
from contextlib import aclosing
from typing import Any, Final

from quorate.errors import (
    InvalidRequest,
    StatementFailed,
)
from quorate.sql.client.channel import Channel
from quorate.sql.client.connections.calls import Calls
from quorate.sql.client.connections.direct_statements import DirectStatements
from quorate.sql.client.connections.locked_writes import LockedWrites
from quorate.sql.client.connections.pragma_runner import PragmaRunner
from quorate.sql.client.connections.snapshot_reads import SnapshotReads
from quorate.sql.client.connections.state import (
    READONLY,
    ClientState,
    Isolation,
    OpenTransaction,
)
from quorate.sql.client.connections.statement_runner import StatementRunner
from quorate.sql.client.connections.transaction_control import TransactionControl
from quorate.sql.client.database import Database
from quorate.sql.client.streamed_rows import StreamedRows
from quorate.sql.client.syntax import (
    CHANGES,
    CONTROLS,
    QUERIES,
    control_of,
    creates_temporary,
    first_word,
    pragma_of,
    verb_of,
)
from quorate.sql.local_replica.follower import LocalReplica
from quorate.sql.local_replica.scopes import is_in_scope
from quorate.sql.requests import (
    End,
    Parameters,
    Rows,
)
from quorate.sql.settings import ONLY_FOR_WRITES

__all__ = ["DatabaseConnection", "Isolation"]

TOGETHER_MAX: Final = 256
"""How many statements of a script share a request at most."""


class DatabaseConnection:
    """One connection to a database. Calls run one after the other.

    Statements run as long as they need. They wait `timeout` seconds for other transactions, by
    default the timeout of the database.
    """

    def __init__(self, database: Database, *, timeout: float | None = None) -> None:
        self.database = database
        self._replica = database._replica  # noqa: SLF001  two classes, one idea
        self._channel = Channel(database, database.timeout if timeout is None else max(timeout, 0))
        self._state = state = ClientState(self._channel)
        self._calls = Calls(state)
        reads, self._writes = SnapshotReads(state), LockedWrites(state)
        self._control = TransactionControl(state, reads, self._writes)
        self._statements = StatementRunner(state, reads, self._writes, self._control)
        self._pragmas = PragmaRunner(state, self._control, self._statements)
        self.direct = DirectStatements(database, state, self._calls)
        self._pinging: asyncio.Task[None] | None = None

    @property
    def settings(self) -> dict[str, int]:
        """Its own settings, by the names of their PRAGMAs."""
        return self._state.settings

    @settings.setter
    def settings(self, value: dict[str, int]) -> None:
        self._state.settings = value

    @property
    def last_row(self) -> int:
        """The rowid of the last row that it has inserted."""
        return self._state.last_row

    @last_row.setter
    def last_row(self, value: int) -> None:
        self._state.last_row = value

    @property
    def changed(self) -> int:
        """How many rows the last INSERT, UPDATE or DELETE has changed."""
        return self._state.changed

    @changed.setter
    def changed(self, value: int) -> None:
        self._state.changed = value

    @property
    def changed_in_all(self) -> int:
        """How many rows this connection has changed, with those of triggers."""
        return self._state.changed_in_all

    @changed_in_all.setter
    def changed_in_all(self, value: int) -> None:
        self._state.changed_in_all = value

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open."""
        return self._state.transaction is not None and not self._state.transaction.is_lost

    @property
    def needs_end(self) -> bool:
        """Whether a transaction is open or lost. After a loss, statements fail until its end."""
        return self._state.transaction is not None

    @property
    def lacks_lock(self) -> bool:
        """Whether a transaction is open that takes the writer with its next statement."""
        return self._state.lacks_lock

    @property
    def has_temporary(self) -> bool:
        """Whether it may have temporary tables, views or triggers."""
        return self._channel.has_temporary

    def make_read_only(self) -> None:
        """Refuse all writes from now on."""
        self._state.is_read_only = True
        self._state.settings = {**self._state.settings, "query_only": 1}

    def spool_results(self) -> None:
        """Keep the rows of large results in a temporary file. They can only be iterated then."""
        self._channel.spools = True

    async def shield[Result](self, call: Callable[[], Coroutine[Any, Any, Result]]) -> Result:
        """Await a call of this connection. In a transaction, it goes on if this is cancelled.

        Stopping it would lose the transaction. The next call waits for it; `roll_back` stops it,
        unless it is a commit.
        """
        calls = self._calls
        return await (calls.shield_to_commit if self._channel.lingers else calls.shield)(call)

    def linger(self) -> None:
        """Let a cancelled call end only once its commit has, so that no later read misses that."""
        self._channel.lingers = True

    async def settle(self, *, stops: bool) -> None:
        """Wait for the calls that went on without their callers. A rollback `stops` them."""
        await self._calls.settle(stops=stops)

    async def fetch(self, rows: StreamedRows) -> None:
        """Get the next part of a result. Raises as `run`."""
        async with self._calls.mutex:
            with self._calls.interruptible():
                await rows.fetch()

    async def run(
        self, text: str, parameters: tuple[Parameters, ...] = ((),), *, streams: bool = False
    ) -> Rows:
        """Run a statement, once for each set of parameters.

        If it `streams`, a large result has `StreamedRows`. Raises StatementFailed, and the other
        errors of requests. After BUSY_SNAPSHOT and ROLLED_BACK the transaction has to run again.
        """
        async with self._calls.exclusive():
            try:
                with self._calls.interruptible():
                    if self._replica and (rows := await self._read_locally(text, parameters)):
                        return rows
                    return await self._run_one(text, parameters, streams=streams)
            finally:
                if self._channel.has_temporary:
                    await self._copy_temporary()

    def usable_replica(self) -> LocalReplica | None:
        """Return the local replica, if the next query may use it. Any thread may ask."""
        if self._replica is None or not (is_in_scope() and self._calls.is_idle):
            return None
        return self._replica if self._may_read_locally() else None

    async def _read_locally(self, text: str, parameters: tuple[Parameters, ...]) -> Rows | None:
        assert self._replica is not None
        if len(parameters) != 1 or verb_of(text) not in QUERIES or not self._may_read_locally():
            return None
        return await self._replica.read(
            text, parameters[0], self.last_row, seconds=self.database.timeout, patient=True
        )

    def _may_read_locally(self) -> bool:
        """Return whether a query would see the latest state, and nothing of this connection."""
        state = self._state
        opened = state.transaction
        if opened is not None and (opened.is_lost or not opened.is_implicit):
            return False
        if self._channel.has_temporary or state.defers_keys or state.unread is not None:
            return False
        return state.settings.keys() <= ONLY_FOR_WRITES

    async def peek(self, query: str, parameters: Parameters = ()) -> Rows:
        """Run a query that is not the user's, so that it fixes no state for the transaction."""
        if (
            self._state.transaction is None
            or self._state.transaction.number
            or self._state.transaction.is_private
            or self._channel.has_temporary
        ):
            return await self.run(query, (parameters,))
        async with self._calls.exclusive():
            statement = self._state.statement(query, (parameters,))
            return self._state.checked(
                [statement], await self._statements.run_alone(statement, reads=True)
            )[0]

    async def run_together(self, statements: Iterable[tuple[str, Parameters]]) -> list[Rows]:
        """Run statements that change rows in the open transaction, with one request.

        If one fails, those before it have run.
        """
        async with self._calls.exclusive():
            with self._calls.interruptible():
                if self._state.transaction is None:
                    raise InvalidRequest("no transaction is open: BEGIN one first")
                together = [self._state.statement(text, (given,)) for text, given in statements]
                return self._state.checked(
                    together, await self._writes.write(self._state.transaction, together)
                )

    async def run_script(self, texts: Iterable[str]) -> None:
        """Run statements one after the other. If one fails, those before it have taken effect."""
        together: list[tuple[str, Parameters]] = []
        for text in texts:
            alone = (
                self._state.transaction is None
                or not self._state.transaction.number
                or verb_of(text) not in CHANGES
            )
            if together and (alone or len(together) == TOGETHER_MAX):
                await self.run_together(together)
                together = []
            if alone:
                await self.run(text)
            else:
                together.append((text, ()))
        if together:
            await self.run_together(together)

    async def stream(self, query: str, patience: float | None = None) -> AsyncGenerator[Rows]:
        """Give the result of a query in parts, of which only few are in memory if that is possible.

        Raises InvalidRequest if it writes, and StatementFailed if a part takes longer than
        `patience` seconds. With a transaction or temporary objects, it is the same as `run`.
        """
        if self._state.transaction is not None or self._channel.has_temporary:
            timer = patience and asyncio.get_running_loop().call_later(patience, self.interrupt)
            try:
                rows = await self.run(query)
            finally:
                if timer:
                    timer.cancel()
            yield rows
            return
        async with aclosing(self._channel.stream(self._state.statement(query), patience)) as parts:
            async for part in parts:
                yield part

    async def begin(self, isolation: Isolation, *, at_once: bool = True) -> None:
        """Begin a transaction. Raises StatementFailed if there is one.

        Only IMMEDIATE sends a request, and only `at_once`. Else the first statement begins it.
        """
        async with self._calls.exclusive():
            with self._calls.interruptible():
                self._state.check_lost()
                await self._control.begin(isolation, at_once=at_once)

    async def lock(self, *, waits: bool = True) -> None:
        """Give the open transaction the writer, if there is one. Raises as a write does."""
        async with self._calls.exclusive():
            transaction, wait = self._state.transaction, self._channel.wait
            if transaction is None or transaction.number:
                return
            if self._state.settings.get("query_only"):
                raise StatementFailed("attempt to write a readonly database", READONLY)
            self._channel.wait = wait if waits else 0.0
            try:
                with self._calls.interruptible():
                    self._state.checked((), await self._writes.write(transaction, ()))
            finally:
                self._channel.wait = wait

    async def commit(self) -> None:
        """Commit the transaction, if there is one. As in SQLite, it may stay open if that fails."""
        await self._end_if_open(End.COMMIT)

    async def prepare(self, name: str, *, keep_lock: bool = False) -> bool:
        """Let the transaction wait until it is committed or rolled back by its name.

        Return False if it has changed nothing, unless it is to `keep_lock`. Either way the
        connection has none afterwards.
        """
        async with self._calls.exclusive():
            self._state.check_lost()
            if self._channel.has_temporary:
                raise InvalidRequest(
                    "a connection with temporary tables can't commit in two phases"
                )
            number = self._state.transaction.number if self._state.transaction is not None else 0
            is_prepared = bool(number) and await self._channel.prepare(
                number, name, keep_lock=keep_lock
            )
            self._state.forget_transaction(is_undone=False)
            return is_prepared

    def keep_alive(self) -> None:
        """Let a transaction that has the write lock not count as idle. It waits for nothing."""
        transaction = self._state.transaction
        is_busy = self._calls.mutex.locked() or (self._pinging and not self._pinging.done())
        if transaction is not None and transaction.number and not is_busy:
            self._pinging = asyncio.create_task(self._channel.keep_alive(transaction.number))

    async def roll_back(self) -> None:
        """Roll the transaction back, if there is one."""
        self._calls.cancel_shielded()
        await self._end_if_open(End.ROLL_BACK)

    async def close(self) -> None:
        """Roll back, and free all that a node keeps for this connection."""
        self._calls.cancel_shielded()
        async with self._calls.mutex:
            if self._state.unread is not None and (unread := self._state.unread()) is not None:
                await unread.close()
        await self.roll_back()
        self.abandon()

    async def save(self, path: str) -> None:
        """Write what is committed to a SQLite file. Raises DiskFull and StorageFailed."""
        await self.database.save(path)

    def abandon(self, *, begins_again: bool = False) -> None:
        """Roll back, and free all that a node keeps for this connection, without waiting for it."""
        self._calls.cancel_shielded()
        if self._pinging is not None:
            self._pinging.cancel()
        self._state.abandon()
        if begins_again:
            self._state.transaction = OpenTransaction(Isolation.DEFERRED)

    def interrupt(self) -> None:
        """Let the statement that runs now fail. A transaction that has written is lost then."""
        self._calls.interrupt()

    def stop(self) -> None:
        """Do the same, unless the statement may be committed: that one gets its true outcome."""
        if not (self._calls.defer_until_recall(self.stop) or self._channel.stop_commit()):
            self.interrupt()

    async def _end_if_open(self, end: End) -> None:
        async with self._calls.exclusive():
            try:
                if self._state.transaction is not None:
                    await self._control.end(self._state.transaction, end)
            finally:
                if self._channel.has_temporary:
                    await self._copy_temporary()

    async def _copy_temporary(self) -> None:
        task = asyncio.current_task()
        if self._state.transaction is None and not (task and task.cancelling()):
            await self._channel.copy_temporary()

    async def _run_one(
        self, text: str, parameters: tuple[Parameters, ...], *, streams: bool
    ) -> Rows:
        verb = verb_of(text)
        if verb in CONTROLS and (control := control_of(text)) is not None:
            await self._control.run(control)
            return self._state.no_rows()
        self._state.check_lost()
        if verb == "PRAGMA" and (pragma := pragma_of(text)) is not None:
            return await self._pragmas.run(pragma, text)
        statement = self._state.statement(text, parameters)
        opened = self._state.transaction
        if opened and opened.is_early and not opened.savepoints and first_word(text) in CHANGES:
            return await self._statements.run_first_change(opened, statement)
        if verb == "VACUUM" and self._state.transaction is not None:
            if not self._state.transaction.is_implicit:
                raise StatementFailed("cannot VACUUM from within a transaction")
            return self._state.checked(
                [statement], await self._statements.run_alone(statement, reads=False)
            )[0]
        if verb == "CREATE" and not self._channel.has_temporary and creates_temporary(text):
            return await self._statements.create_first_temporary(statement)
        return await self._statements.run(
            statement, reads=verb in QUERIES or not verb, streams=streams
        )
