"""Behaves as a connection of SQLite does, over the requests to the nodes.

Its settings and counters are here, and go with each statement. A transaction is unknown to the
nodes at first. With its first read it gets a private connection on the leader, which keeps one
state and holds nobody up. With its first write it gets the writer.
"""

from __future__ import annotations

import asyncio
import enum
import weakref
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Callable,
    Coroutine,
    Iterable,
    Iterator,
    Sequence,
)
from contextlib import aclosing, asynccontextmanager, contextmanager, suppress
from typing import Any, Final, TypeVar

from msgspec.structs import replace

from quorate.errors import (
    InvalidRequest,
    LimitExceeded,
    OutcomeUnknown,
    QuorateError,
    StatementFailed,
    Unavailable,
)
from quorate.kv.refusals import error_of
from quorate.runtime.concurrency.tasks import ended, shielded
from quorate.sql.client import pragmas
from quorate.sql.client.channel import ABORT, COPY, Channel, is_gone
from quorate.sql.client.database import CONSTRAINT, ROLLED_BACK, Database
from quorate.sql.client.spooled_rows import SpooledRows
from quorate.sql.client.streamed_rows import StreamedRows
from quorate.sql.client.syntax import (
    CHANGES,
    CONTROLS,
    QUERIES,
    Control,
    Pragma,
    control_of,
    creates_temporary,
    first_word,
    pragma_of,
    verb_of,
)
from quorate.sql.entry import Value
from quorate.sql.names import quoted
from quorate.sql.requests import (
    BUSY,
    BUSY_SNAPSHOT,
    INTERRUPT,
    NEEDS_WRITER,
    NEXT_PART,
    End,
    Parameters,
    Rows,
    Statement,
)
from quorate.sql.settings import DEFAULTS, PRIVATE_MARK

Result = TypeVar("Result")
READONLY: Final = 8
"""SQLITE_READONLY"""
INTERRUPTED: Final = "interrupted"
ERROR: Final = 1
"""SQLITE_ERROR: the statement makes no sense, so it did nothing to its transaction."""
TOGETHER_MAX: Final = 256
"""How many statements of a script share a request at most."""
POSITION: Final = "SELECT quorate_position()"
"""Returns a value that changes with each entry of the database's log."""
DEFER: Final = "PRAGMA defer_foreign_keys = 1"
LOST: Final = "the transaction was lost: roll it back, and run it again"
STATE_LOST: Final = (
    f"{LOST}. Its node released the snapshot that it was reading, because the transaction was "
    "idle while others wrote, or because the node or the connection to it failed"
)
OUTDATED: Final = (
    "database is locked: others have written since this transaction began to read, so roll it "
    "back, and run it again; BEGIN IMMEDIATE would have made them wait"
)


class Isolation(enum.Enum):
    """What a transaction holds on to from its beginning on."""

    READ_COMMITTED = enum.auto()
    """Nothing. Until its first write, each statement sees what was committed by then."""
    DEFERRED = enum.auto()
    """The state of its first read. The first write fails if others have written since."""
    IMMEDIATE = enum.auto()
    """The right to write: others wait."""
    SERIALIZABLE = enum.auto()
    """The same from its first statement on, for SQLAlchemy. A connection that may only read holds a
    state instead."""


class OpenTransaction:
    """A transaction of this connection."""

    def __init__(self, isolation: Isolation) -> None:
        self.isolation = isolation
        self.number = 0
        """Its number on the leader, once it has the writer."""
        self.is_private = False
        """Whether it is open in the private connection, without the writer."""
        self.is_lost = False
        """Whether its node has rolled it back. Its rest must not commit alone."""
        self.position: Value = None
        """The state that it has read."""
        self.savepoints: list[str] = []
        self.ends_with_savepoint = False
        """Whether a SAVEPOINT began it, whose release commits it."""
        self.is_early = isolation in (Isolation.READ_COMMITTED, Isolation.SERIALIZABLE)
        """Whether `sqlite3` would not have begun it yet: it waits for a change of rows."""
        self.temporary_before: bytes | None = None
        """The temporary objects that a rollback restores: see `_change_temporary`."""

    @property
    def excludes_others(self) -> bool:
        """Whether even its queries need the writer."""
        return self.isolation in (Isolation.IMMEDIATE, Isolation.SERIALIZABLE)

    @property
    def is_formal(self) -> bool:
        """Whether no node knows of it yet, so that each statement sees the latest state."""
        return self.isolation is Isolation.READ_COMMITTED and not (self.number or self.savepoints)


class DatabaseConnection:
    """One connection to a database. Calls run one after the other.

    Statements run as long as they need. They wait `timeout` seconds for other transactions, by
    default the timeout of the database.
    """

    def __init__(self, database: Database, *, timeout: float | None = None) -> None:
        self.database = database
        self.settings: dict[str, int] = {"foreign_keys": 0}
        self.last_row = 0
        self.changed = 0
        """How many rows the last INSERT, UPDATE or DELETE has changed."""
        self.changed_in_all = 0
        """How many rows this connection has changed, with those of triggers."""
        self._channel = Channel(database, database.timeout if timeout is None else max(timeout, 0))
        self._open: OpenTransaction | None = None
        self._defers_keys = False
        self._data_version: tuple[int, Value] = 0, None
        self._turn = asyncio.Lock()
        self._running: asyncio.Task[Any] | None = None
        self._shielded: set[asyncio.Task[Any]] = set()
        """Calls that go on although their callers were cancelled."""
        self._is_committing = False
        self._is_read_only = False
        self._unread: weakref.ref[StreamedRows] | None = None
        """The result of the last statement, if the node may have more of it."""

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open."""
        return self._open is not None and not self._open.is_lost

    @property
    def needs_end(self) -> bool:
        """Whether a transaction is open or lost. After a loss, statements fail until its end."""
        return self._open is not None

    @property
    def lacks_lock(self) -> bool:
        """Whether a transaction is open that takes the writer with its next statement."""
        return self._open is not None and self._open.excludes_others and not self._open.number

    @property
    def has_temporary(self) -> bool:
        """Whether it may have temporary tables, views or triggers."""
        return self._channel.has_temporary

    def make_read_only(self) -> None:
        """Refuse all writes from now on."""
        self._is_read_only = True
        self.settings = {**self.settings, "query_only": 1}

    def spool_results(self) -> None:
        """Keep the rows of large results in a temporary file. They can only be iterated then."""
        self._channel.spools = True

    async def shield(self, call: Callable[[], Coroutine[Any, Any, Result]]) -> Result:
        """Await a call of this connection. In a transaction, it goes on if this is cancelled.

        Stopping it would lose the transaction. The next call waits for it; `roll_back` stops it,
        unless it is a commit.
        """
        if self._open is None:
            return await call()
        task = asyncio.get_running_loop().create_task(call())
        try:
            return await shielded(task)
        except asyncio.CancelledError:
            self._shielded.add(task)
            task.add_done_callback(self._forget_shielded)
            raise

    def _forget_shielded(self, task: asyncio.Task[Any]) -> None:
        self._shielded.discard(task)
        if not task.cancelled():
            task.exception()  # its caller has had another error

    def _cancel_shielded(self) -> None:
        # A cancelled commit would still arrive, but later statements could overtake it.
        for task in () if self._is_committing else self._shielded:
            task.cancel()

    async def settle(self, *, stops: bool) -> None:
        """Wait for the calls that went on without their callers. A rollback `stops` them."""
        if stops:
            self._cancel_shielded()
        for task in list(self._shielded):
            await ended(task)

    @asynccontextmanager
    async def _own_turn(self) -> AsyncIterator[None]:
        """Wait for the other calls. Fetch the rest of a result that somebody may still read."""
        async with self._turn:
            if self._unread is not None:
                unread, self._unread = self._unread(), None
                if unread is not None:
                    with self._interruptible():
                        await unread.spool()
            yield

    async def fetch(self, rows: StreamedRows) -> None:
        """Get the next part of a result. Raises as `run`."""
        async with self._turn:
            with self._interruptible():
                await rows.fetch()

    async def run(
        self, text: str, parameters: tuple[Parameters, ...] = ((),), *, streams: bool = False
    ) -> Rows:
        """Run a statement, once for each set of parameters.

        If it `streams`, a large result has `StreamedRows`. Raises StatementFailed, and the other
        errors of requests. After BUSY_SNAPSHOT and ROLLED_BACK the transaction has to run again.
        """
        async with self._own_turn():
            try:
                with self._interruptible():
                    return await self._run_one(text, parameters, streams=streams)
            finally:
                if self.has_temporary:
                    await self._copy_temporary()

    async def peek(self, query: str, parameters: Parameters = ()) -> Rows:
        """Run a query that is not the user's, so that it fixes no state for the transaction."""
        if self._open is None or self._open.number or self._open.is_private or self.has_temporary:
            return await self.run(query, (parameters,))
        async with self._own_turn():
            statement = self._statement(query, (parameters,))
            return self._checked([statement], await self._run_alone(statement, reads=True))[0]

    async def run_together(self, statements: Iterable[tuple[str, Parameters]]) -> list[Rows]:
        """Run statements that change rows in the open transaction, with one request.

        If one fails, those before it have run.
        """
        async with self._own_turn():
            with self._interruptible():
                if self._open is None:
                    raise InvalidRequest("no transaction is open: BEGIN one first")
                together = [self._statement(text, (given,)) for text, given in statements]
                return self._checked(together, await self._write(self._open, together))

    async def run_script(self, texts: Iterable[str]) -> None:
        """Run statements one after the other. If one fails, those before it have taken effect."""
        together: list[tuple[str, Parameters]] = []
        for text in texts:
            alone = self._open is None or not self._open.number or verb_of(text) not in CHANGES
            if together and (alone or len(together) == TOGETHER_MAX):
                await self.run_together(together)
                together = []
            if alone:
                await self.run(text)
            else:
                together.append((text, ()))
        if together:
            await self.run_together(together)

    async def stream(self, query: str, patience: float | None = None) -> AsyncGenerator[Rows, None]:
        """Give the result of a query in parts, of which only few are in memory if that is possible.

        Raises InvalidRequest if it writes, and StatementFailed if a part takes longer than
        `patience` seconds. With a transaction or temporary objects, it is the same as `run`.
        """
        if self._open is not None or self.has_temporary:
            timer = patience and asyncio.get_running_loop().call_later(patience, self.interrupt)
            try:
                rows = await self.run(query)
            finally:
                if timer:
                    timer.cancel()
            yield rows
            return
        async with aclosing(self._channel.stream(self._statement(query), patience)) as parts:
            async for part in parts:
                yield part

    async def begin(self, isolation: Isolation, *, at_once: bool = True) -> None:
        """Begin a transaction. Raises StatementFailed if there is one.

        Only IMMEDIATE sends a request, and only `at_once`. Else the first statement begins it.
        """
        async with self._own_turn():
            with self._interruptible():
                self._check_lost()
                await self._begin(isolation, at_once=at_once)

    async def lock(self, *, waits: bool = True) -> None:
        """Give the open transaction the writer, if there is one. Raises as a write does."""
        async with self._own_turn():
            transaction, wait = self._open, self._channel.wait
            if transaction is None or transaction.number:
                return
            if self.settings.get("query_only"):
                raise StatementFailed("attempt to write a readonly database", READONLY)
            self._channel.wait = wait if waits else 0.0
            try:
                with self._interruptible():
                    self._checked((), await self._write(transaction, ()))
            finally:
                self._channel.wait = wait

    async def commit(self) -> None:
        """Commit the transaction, if there is one. As in SQLite, it may stay open if that fails."""
        await self._end_if_open(End.COMMIT)

    async def prepare(self, name: str) -> bool:
        """Let the transaction wait until it is committed or rolled back by its name.

        Return False if it has changed nothing. Either way the connection has none afterwards.
        """
        async with self._own_turn():
            self._check_lost()
            if self.has_temporary:
                raise InvalidRequest(
                    "a connection with temporary tables can't commit in two phases"
                )
            number = self._open.number if self._open is not None else 0
            is_prepared = bool(number) and await self._channel.prepare(number, name)
            self._forget_transaction(is_undone=False)
            return is_prepared

    async def roll_back(self) -> None:
        """Roll the transaction back, if there is one."""
        self._cancel_shielded()
        await self._end_if_open(End.ROLL_BACK)

    async def close(self) -> None:
        """Roll back, and free all that a node keeps for this connection."""
        self._cancel_shielded()
        async with self._turn:
            if self._unread is not None and (unread := self._unread()) is not None:
                await unread.close()
        await self.roll_back()
        self.abandon()

    async def save(self, path: str) -> None:
        """Write what is committed to a SQLite file. Raises DiskFull and StorageFailed."""
        await self.database.save(path)

    def abandon(self, *, begins_again: bool = False) -> None:
        """Roll back, and free all that a node keeps for this connection, without waiting for it."""
        self._cancel_shielded()
        if self._open is not None and self._open.number:
            self._channel.abandon(self._open.number)
        self._channel.close_private()
        self._forget_transaction(is_undone=True)
        if begins_again:
            self._open = OpenTransaction(Isolation.DEFERRED)

    def interrupt(self) -> None:
        """Let the statement that runs now fail. A transaction that has written is lost then."""
        if self._running is not None:
            self._running.cancel(INTERRUPTED)

    def stop(self) -> None:
        """Do the same, unless the statement may be committed: that one gets its true outcome."""
        if not self._channel.stop_commit():
            self.interrupt()

    # Transactions.

    async def _begin(self, isolation: Isolation, *, at_once: bool = True) -> OpenTransaction:
        if self._open is not None and not self._open.is_formal:
            raise StatementFailed("cannot start a transaction within a transaction")
        if isolation is Isolation.IMMEDIATE and self.settings.get("query_only"):
            raise StatementFailed("attempt to write a readonly database", READONLY)
        before, opened = self._open, OpenTransaction(isolation)
        opened.temporary_before = before.temporary_before if before else None
        if isolation is Isolation.SERIALIZABLE and self.settings.get("query_only"):
            opened.isolation = Isolation.DEFERRED
        self._open = opened
        if isolation is Isolation.IMMEDIATE and at_once:
            try:
                self._checked((), await self._write(opened, ()))
            except BaseException:
                if opened.number and not opened.is_lost:
                    self._channel.abandon(opened.number)
                self._open = before
                raise
        return opened

    async def _control(self, control: Control) -> None:
        verb, name = control
        is_end = verb in ("COMMIT", "ROLLBACK")
        if not is_end:
            self._check_lost()
        if verb == "BEGIN":
            waits = name in ("IMMEDIATE", "EXCLUSIVE")
            await self._begin(Isolation.IMMEDIATE if waits else Isolation.DEFERRED)
        elif verb == "SAVEPOINT":
            await self._save(name)
        elif self._open is None:
            what = f"cannot {verb.lower()} - no transaction is active"
            raise StatementFailed(what if is_end else f"no such savepoint: {name}")
        elif not is_end:
            await self._end_savepoint(self._open, verb, name)
        else:
            await self._end(self._open, End.COMMIT if verb == "COMMIT" else End.ROLL_BACK)

    async def _save(self, name: str) -> None:
        transaction = self._open
        if transaction is None:
            transaction = await self._begin(Isolation.DEFERRED)
            transaction.ends_with_savepoint = True
        await self._send_to_node(f"SAVEPOINT {quoted(name)}")
        transaction.savepoints.append(name)

    async def _end_savepoint(self, transaction: OpenTransaction, verb: str, name: str) -> None:
        names = transaction.savepoints
        # SQLite ignores the case of ASCII letters only.
        wanted = name.encode().lower()
        places = [place for place, each in enumerate(names) if each.encode().lower() == wanted]
        if not places:
            raise StatementFailed(f"no such savepoint: {name}")
        if verb == "RELEASE" and not places[-1] and transaction.ends_with_savepoint:
            await self._end(transaction, End.COMMIT)
            return
        await self._send_to_node(f"{verb} {quoted(name)}")
        del names[places[-1] + (verb != "RELEASE") :]

    async def _send_to_node(self, text: str) -> None:
        """Run a statement about the transaction, if a node needs it now. Else `_opening` has it."""
        transaction, statements = self._open, [self._statement(text)]
        if transaction is not None and transaction.number:
            self._checked(statements, await self._write(transaction, statements))
        elif transaction is not None and transaction.is_private:
            self._checked(statements, await self._read(transaction, statements))

    def _opening(self, transaction: OpenTransaction) -> list[Statement]:
        """Return what a transaction has run before a node knew of it."""
        texts = [f"SAVEPOINT {quoted(name)}" for name in transaction.savepoints]
        return [self._statement(text) for text in texts + [DEFER] * self._defers_keys]

    async def _end_if_open(self, end: End) -> None:
        async with self._own_turn():
            try:
                if self._open is not None:
                    await self._end(self._open, end)
            finally:
                if self.has_temporary:
                    await self._copy_temporary()

    async def _end(self, transaction: OpenTransaction, end: End) -> None:
        if end is End.COMMIT:
            self._is_committing = True
            try:
                await self._commit(transaction)
            finally:
                self._is_committing = False
            self._forget_transaction(is_undone=False)
            return
        # Whatever becomes of the request, nothing may commit the transaction later. Without a
        # rollback it ends with its node, or because it is silent for too long.
        try:
            with suppress(QuorateError):
                if transaction.number and not transaction.is_lost:
                    await self._channel.run_in_transaction(transaction.number, (), end)
                elif self.has_temporary and not transaction.is_lost:
                    await self._send_to_node("ROLLBACK")
        except asyncio.CancelledError:
            self.abandon()
            raise
        self._forget_transaction(is_undone=True)

    async def _commit(self, transaction: OpenTransaction) -> None:
        may_be_committed = False
        try:
            self._check_lost()
            copies = self.has_temporary and self._channel.is_copy_old
            copies &= bool(transaction.number or transaction.is_private)
            # Afterwards, the node may be gone.
            copy = await self._uncommitted_copy(transaction) if copies else None
            if transaction.number:
                may_be_committed = True
                await self._write(transaction, (), End.COMMIT)
            elif self.has_temporary:
                await self._send_to_node("COMMIT")
        except BaseException as error:
            if transaction.is_lost:
                is_undone = isinstance(error, StatementFailed) or not may_be_committed
                self._forget_transaction(is_undone=is_undone)
                if not may_be_committed and isinstance(error, OutcomeUnknown | Unavailable):
                    raise StatementFailed(LOST, ROLLED_BACK) from error
            raise
        if copies:
            self._channel.keep_copy(copy)

    async def _uncommitted_copy(self, transaction: OpenTransaction) -> bytes | None:
        """Return the temporary objects as the open transaction has them: see `COPY`."""
        # A savepoint lets full-text indexes write what they hold in memory. Those rows were written
        # before any `query_only`, which therefore must not stop them.
        texts, settings = ("SAVEPOINT flush", "RELEASE flush", COPY.text), {**self.settings}
        settings.pop("query_only", None)
        asked = [replace(self._statement(text), settings=settings) for text in texts]
        run = self._write if transaction.number else self._read
        copy = self._checked(asked, await run(transaction, asked))[-1].rows[0][0]
        return copy if isinstance(copy, bytes) else None

    def _forget_transaction(self, *, is_undone: bool) -> None:
        if is_undone and self._open is not None:
            self._channel.is_copy_old = False
            if self._open.temporary_before is not None:
                self._channel.close_private()
                self._channel.keep_copy(self._open.temporary_before)
        self._open, self._defers_keys = None, False
        if not self.has_temporary:
            self._channel.close_private()

    def _check_lost(self) -> None:
        if self._open is not None and self._open.is_lost:
            raise StatementFailed(LOST, ROLLED_BACK)

    async def _copy_temporary(self) -> None:
        task = asyncio.current_task()
        if self._open is None and not (task and task.cancelling()):
            await self._channel.copy_temporary()

    # Statements.

    async def _run_one(
        self, text: str, parameters: tuple[Parameters, ...], *, streams: bool
    ) -> Rows:
        verb = verb_of(text)
        if verb in CONTROLS and (control := control_of(text)) is not None:
            await self._control(control)
            return self._nothing()
        self._check_lost()
        if verb == "PRAGMA" and (pragma := pragma_of(text)) is not None:
            return await self._run_pragma(pragma, text)
        statement = self._statement(text, parameters)
        opened = self._open
        if opened and opened.is_early and not opened.savepoints and first_word(text) in CHANGES:
            return await self._run_first_change(opened, statement)
        if verb == "VACUUM" and self._open is not None:
            if not self._open.is_formal:
                raise StatementFailed("cannot VACUUM from within a transaction")
            return self._checked([statement], await self._run_alone(statement, reads=False))[0]
        if verb == "CREATE" and not self.has_temporary and creates_temporary(text):
            return await self._create_first_temporary(statement)
        return await self._run(statement, reads=verb in QUERIES or not verb, streams=streams)

    async def _run_first_change(self, transaction: OpenTransaction, statement: Statement) -> Rows:
        """Run the statement for which `sqlite3` begins a transaction, if it can be prepared."""
        transaction.is_early = False
        try:
            return await self._run(statement, reads=False)
        except StatementFailed as error:
            transaction.is_early = error.code == ERROR
            raise

    async def _create_first_temporary(self, statement: Statement) -> Rows:
        channel = self._channel
        channel.has_temporary = True
        try:
            return await self._run(statement, reads=False)
        except InvalidRequest as error:
            if not _is_from_older_node(error):
                raise
            channel.has_temporary = False
            channel.close_private()
            raise InvalidRequest(
                "temporary tables require all nodes to run the new release: upgrade them"
            ) from error

    @contextmanager
    def _interruptible(self) -> Iterator[None]:
        self._running = asyncio.current_task()
        try:
            yield
        except asyncio.CancelledError as error:
            if self._running is None or error.args != (INTERRUPTED,):
                raise
            self._running.uncancel()
            raise StatementFailed(INTERRUPTED, INTERRUPT) from error
        finally:
            self._running = None

    async def _run(self, statement: Statement, *, reads: bool, streams: bool = False) -> Rows:
        transaction, statements = self._open, [statement]
        is_deferred = transaction is not None and transaction.isolation is Isolation.DEFERRED
        is_harmless = (reads or self._is_read_only) and not self.lacks_lock
        if transaction is None or (is_harmless and not is_deferred and not transaction.number):
            results = await self._run_alone(statement, reads=reads, streams=streams)
        elif transaction.is_formal and self.has_temporary:
            results = await self._change_temporary(transaction, statements)
            if _code_of(results[-1]) == NEEDS_WRITER:
                results = await self._write(transaction, statements)
        elif is_deferred and not transaction.number and (reads or self.has_temporary):
            results = await self._read(transaction, statements)
            if _code_of(results[-1]) == NEEDS_WRITER:
                results = await self._write(transaction, statements)
        else:
            results = await self._write(transaction, statements)
        (rows,) = self._checked(statements, results)
        if transaction is None or not _has_more(rows):
            return rows
        return await self._with_rest(rows, self._next_parts(transaction), streams=streams)

    async def _next_parts(self, transaction: OpenTransaction) -> AsyncGenerator[Rows, None]:
        """Give the other parts of the last result of a transaction."""
        has_more = True
        while has_more:
            if transaction is not self._open:
                raise StatementFailed(LOST, ROLLED_BACK)
            more = [self._statement(NEXT_PART)]
            run = self._write if transaction.number else self._read
            (part,) = self._checked(more, await run(transaction, more))
            has_more = _has_more(part)
            yield part

    async def _with_rest(
        self, first: Rows, parts: AsyncGenerator[Rows, None], *, streams: bool
    ) -> Rows:
        """Return a large result, of which the first part has come."""
        if streams:
            streamed = StreamedRows(first.rows, parts)
            self._unread = weakref.ref(streamed)
            return replace(first, rows=streamed)
        rows = SpooledRows(first.rows) if self._channel.spools else first.rows
        async with aclosing(parts):
            async for part in parts:
                rows.extend(part.rows)
        return replace(first, rows=rows)

    def _checked(self, statements: Sequence[Statement], results: list[Rows]) -> list[Rows]:
        """Take over the counters of results, and raise the error of the last one."""
        for statement, rows in zip(statements, results, strict=False):
            self.last_row = rows.last_row
            self.changed_in_all += rows.changed_in_all
            if rows.aftermath is not None:
                self.changed = rows.aftermath.changes
            elif verb_of(statement.text) in CHANGES:
                self.changed = rows.changed
        last = results[-1].aftermath if results else None
        if last is not None and last.error is not None:
            raise error_of(last.error)
        return results

    def _statement(self, text: str, parameters: tuple[Parameters, ...] = ((),)) -> Statement:
        counters = self.changed, self.changed_in_all
        return Statement(text, parameters, self.settings, self.last_row, counters)

    def _nothing(self) -> Rows:
        return Rows((), [], 0, self.last_row)

    # Without a transaction.

    async def _run_alone(
        self, statement: Statement, *, reads: bool, streams: bool = False
    ) -> list[Rows]:
        """Run a statement as a transaction of its own. Large results come in parts."""
        statements, verb = [statement], verb_of(statement.text)
        if self._defers_keys and self._open is None and verb != "PRAGMA":
            self._defers_keys = False
            statements = statements if reads else [self._statement(DEFER), statement]
        try:
            return (await self._channel.run(statements, is_query=reads))[-1:]
        except LimitExceeded:
            if verb not in QUERIES:
                raise
        if self.has_temporary:
            return [await self._read_in_own_transaction(statement)]
        return [await self._read_stream(statement, streams=streams)]

    async def _read_stream(self, query: Statement, *, streams: bool = False) -> Rows:
        parts = self._channel.stream(query, None)
        part = await anext(parts)
        first = Rows(part.columns, part.rows, 0, self.last_row)
        return await self._with_rest(first, parts, streams=streams)

    async def _read_in_own_transaction(self, query: Statement) -> Rows:
        before, defers_keys, own = (
            self._open,
            self._defers_keys,
            OpenTransaction(Isolation.DEFERRED),
        )
        self._open = own
        try:
            return await self._run(query, reads=True)
        finally:
            await self._end(own, End.ROLL_BACK)
            self._open, self._defers_keys = before, defers_keys

    # Transactions that have only read, or have changed only temporary objects.

    async def _change_temporary(
        self, transaction: OpenTransaction, statements: list[Statement]
    ) -> list[Rows]:
        """Try statements of a READ COMMITTED transaction without the writer.

        An open transaction of SQLite would keep its state of the database. So they are committed
        at once, and a rollback restores the client's copy. Without a copy they need the writer.
        """
        before = transaction.temporary_before
        if before is None and (before := self._channel.current_copy) is None:
            return await self._write(transaction, statements)
        defers_keys, own = self._defers_keys, OpenTransaction(Isolation.DEFERRED)
        self._open = own
        try:
            results = await self._read(own, statements)
            is_rolled_back = self._open is None  # by a conflict clause
            if not is_rolled_back and _code_of(results[-1]) != NEEDS_WRITER:
                transaction.temporary_before = before
                await self._end(own, End.COMMIT)
        finally:
            try:
                if self._open is own:
                    await self._end(own, End.ROLL_BACK)
            finally:
                self._open, self._defers_keys = transaction, defers_keys
                transaction.is_lost = own.is_lost
        if is_rolled_back:
            self._forget_transaction(is_undone=True)
        return results

    async def _read(self, transaction: OpenTransaction, statements: list[Statement]) -> list[Rows]:
        """Run statements on the private connection. Open another one if that loses nothing."""
        try:
            if transaction.is_private:
                try:
                    return await self._read_on(transaction, statements)
                except StatementFailed as error:
                    if not is_gone(error) or statements[0].text == NEXT_PART:
                        raise
                    self._leave_private(transaction)
            return await self._begin_reading(transaction, statements)
        except (InvalidRequest, LimitExceeded) as error:
            has_none = isinstance(error, LimitExceeded) or _is_from_older_node(error)
            if self.has_temporary or transaction.is_private or not has_none:
                raise
            self._channel.close_private()
            return await self._read_without_private(transaction, statements[0])
        except (Unavailable, StatementFailed, asyncio.CancelledError) as error:
            # Nobody knows how far the statement has come.
            with suppress(StatementFailed):
                self._leave_private(transaction)
            if is_gone(error):
                transaction.is_lost = True
                raise StatementFailed(LOST, ROLLED_BACK) from error
            raise

    async def _read_on(
        self,
        transaction: OpenTransaction,
        statements: list[Statement],
        begins: tuple[Statement, ...] | None = None,
    ) -> list[Rows]:
        results = await self._channel.run_privately(
            statements,
            in_transaction=transaction.is_private,
            begins=begins,
            has_read=transaction.is_private and transaction.position is not None,
        )
        aftermath = results[-1].aftermath
        assert aftermath is not None
        transaction.is_private = aftermath.in_transaction
        if not aftermath.in_transaction and aftermath.error is not None:
            self._rolled_back(transaction, aftermath.error.detail)
        elif transaction.position is None:
            transaction.position = aftermath.position
        elif aftermath.in_transaction and aftermath.position != transaction.position:
            transaction.is_lost = True
            raise StatementFailed(STATE_LOST, ROLLED_BACK)
        return results

    async def _begin_reading(
        self, transaction: OpenTransaction, statements: list[Statement]
    ) -> list[Rows]:
        opening = self._opening(transaction)
        if transaction.position is not None:
            opening.append(self._statement(POSITION))
        try:
            return await self._read_on(transaction, statements, tuple(opening))
        except StatementFailed as error:
            if not is_gone(error):
                raise
        self._channel.close_private()
        return await self._read_on(transaction, statements, tuple(opening))

    def _leave_private(self, transaction: OpenTransaction) -> None:
        """Give the private connection up. Raises StatementFailed if the transaction is lost so."""
        transaction.is_private = False
        self._channel.close_private()
        if self._channel.is_copy_old:
            transaction.is_lost = True
            self._check_lost()

    async def _read_without_private(
        self, transaction: OpenTransaction, query: Statement
    ) -> list[Rows]:
        """Read on a node that has no private connection to give. Fail if the state is another."""
        position = self._statement(POSITION)
        try:
            now, rows = await self._channel.run([position, query], is_query=True)
        except LimitExceeded:
            rows = await self._read_stream(query)
            (now,) = await self._channel.run([position], is_query=True)
        if transaction.position is None:
            transaction.position = now.rows[0][0]
        elif now.rows[0][0] != transaction.position:
            raise StatementFailed(OUTDATED, BUSY_SNAPSHOT)
        return [rows]

    # Transactions that have the writer.

    async def _write(
        self, transaction: OpenTransaction, statements: Sequence[Statement], end: End = End.NOT
    ) -> list[Rows]:
        self._check_lost()
        if transaction.number:
            return await self._ask_writer(transaction, statements, end)
        try:
            return await self._begin_writing(transaction, statements)
        except (StatementFailed, OutcomeUnknown) as error:
            if not is_gone(error):
                raise
        self._leave_private(transaction)
        return await self._begin_writing(transaction, statements)

    async def _begin_writing(
        self, transaction: OpenTransaction, statements: Sequence[Statement]
    ) -> list[Rows]:
        if transaction.is_private and self.has_temporary:
            return await self._ask_writer(transaction, statements)
        opening = self._opening(transaction)
        if transaction.position is None:
            results = await self._ask_writer(transaction, [*opening, *statements])
            self._release_snapshot(transaction)
            return results[len(opening) :] or results[-1:]
        asked = [*opening, self._statement(POSITION)]
        now = self._checked(asked, await self._ask_writer(transaction, asked))[-1]
        if now.rows[0][0] != transaction.position:
            number, transaction.number = transaction.number, 0
            with suppress(QuorateError):
                await self._channel.run_in_transaction(number, (), End.ROLL_BACK)
            raise StatementFailed(OUTDATED, BUSY_SNAPSHOT)
        self._release_snapshot(transaction)
        return await self._ask_writer(transaction, statements)

    def _release_snapshot(self, transaction: OpenTransaction) -> None:
        if transaction.is_private:
            transaction.is_private = False
            self._channel.close_private()

    async def _ask_writer(
        self, transaction: OpenTransaction, statements: Sequence[Statement], end: End = End.NOT
    ) -> list[Rows]:
        channel, begins = self._channel, not transaction.number
        number = transaction.number = transaction.number or channel.new_number()
        try:
            results = await channel.run_in_transaction(
                number, statements, end, begins=begins, is_private=transaction.is_private
            )
        except (OutcomeUnknown, Unavailable, asyncio.CancelledError) as error:
            channel.abandon(number)
            transaction.is_lost = not begins or (transaction.is_private and channel.is_copy_old)
            transaction.number = 0
            if begins and isinstance(error, OutcomeUnknown) and not is_gone(error):
                raise Unavailable(str(error)) from error  # nothing can have been committed
            raise
        except QuorateError as error:
            await self._refused(transaction, error, begins=begins)
            raise
        last = results[-1].aftermath if results else None
        if last is not None and last.error is not None and not last.in_transaction:
            self._rolled_back(transaction, last.error.detail)
        return results

    async def _refused(
        self, transaction: OpenTransaction, error: QuorateError, *, begins: bool
    ) -> None:
        """Find out what is left of a transaction whose request was refused."""
        code = error.code if isinstance(error, StatementFailed) else 0
        if begins and (code in (ABORT, BUSY, BUSY_SNAPSHOT) or is_gone(error)):
            transaction.number = 0
        elif code == ROLLED_BACK:
            transaction.is_lost = True
        elif code != ERROR:
            try:
                await self._channel.run_in_transaction(transaction.number, ())
            except QuorateError:
                if begins and code & 0xFF != CONSTRAINT:
                    transaction.number = 0  # for example, the user may not write
                else:
                    self._rolled_back(transaction, code)

    def _rolled_back(self, transaction: OpenTransaction, code: int) -> None:
        """Note that a statement has ended its transaction."""
        if code & 0xFF == CONSTRAINT:
            self._forget_transaction(is_undone=True)  # the program's own SQL has asked for it
        else:
            transaction.is_lost = True

    # Pragmas.

    async def _run_pragma(self, pragma: Pragma, text: str) -> Rows:
        name, value = pragma
        if (answer := await self._answer_here(pragma)) is not None:
            return answer
        if name == "data_version":
            ((position,),) = (await self._run(self._statement(POSITION), reads=True)).rows
            version, last = self._data_version
            self._data_version = version + (position != last), position
            return self._row(data_version=self._data_version[0])
        if name == "optimize":
            mask = pragmas.optimizations_of(pragma) | pragmas.ALL_TABLES
            asked = self._statement(f"PRAGMA optimize({mask | pragmas.DRY_RUN})")
            needed = await self._run(asked, reads=True)
            if not needed.rows or mask & pragmas.DRY_RUN:
                return needed
            text = f"PRAGMA optimize({mask})"
        elif value is not None and name in pragmas.REPORTED:
            text = f"PRAGMA {name}"
        return await self._run(self._statement(text), reads=not pragmas.writes(pragma))

    async def _answer_here(self, pragma: Pragma) -> Rows | None:
        """Carry out a PRAGMA about what this connection keeps. Return None for the others."""
        name, value = pragma
        if name == "busy_timeout":
            if value is not None:
                self._channel.wait = max(pragmas.number_of(value), 0) / 1000
            return self._row(timeout=round(self._channel.wait * 1000))
        if name == "wal_checkpoint":
            return self._row(busy=0, log=0, checkpointed=0)  # what is committed is durable
        if name == "defer_foreign_keys":
            if value is None:
                return self._row(defer_foreign_keys=int(self._defers_keys))
            await self._send_to_node(f"PRAGMA {name} = {int(pragmas.is_on(value))}")
            self._defers_keys = pragmas.is_on(value)
        elif value is not None and name in DEFAULTS:
            return self._set(name, value)
        elif not pragmas.does_nothing(pragma):
            return None
        return self._nothing()

    def _set(self, name: str, value: str) -> Rows:
        if name == "analysis_limit":
            if (limit := pragmas.number_of(value)) >= 0:
                self.settings = {**self.settings, name: limit}
            return self._row(analysis_limit=self.settings.get(name, 0))
        if name == "query_only" and self._is_read_only and not pragmas.is_on(value):
            raise StatementFailed("attempt to write a readonly database", READONLY)
        # SQLite ignores this one in a transaction, so it counts where a file would have none.
        opened = self._open
        if name != "foreign_keys" or opened is None or (opened.is_early and not opened.savepoints):
            self.settings = {**self.settings, name: int(pragmas.is_on(value))}
        return self._nothing()

    def _row(self, **values: int) -> Rows:
        columns = tuple((name, None) for name in values)
        return Rows(columns, [tuple(values.values())], 0, self.last_row)


def _has_more(rows: Rows) -> bool:
    return rows.aftermath is not None and rows.aftermath.has_more


def _code_of(rows: Rows) -> int:
    """Return SQLite's code for the error in a result, or 0."""
    error = rows.aftermath and rows.aftermath.error
    return error.detail if error else 0


def _is_from_older_node(error: InvalidRequest) -> bool:
    return f"no setting {PRIVATE_MARK!r}" in str(error)
