"""`Connection` and `Cursor`: those of `sqlite3`, for a database that several nodes keep."""

from __future__ import annotations

import asyncio
import json
import operator
import sqlite3
import sys
import threading
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from importlib import import_module
from itertools import islice
from types import TracebackType
from typing import Any, Final, Literal, Self, TypeAlias, overload
from weakref import WeakValueDictionary

from msgspec.structs import replace

from quorate.client.blocks import guard, guarded
from quorate.drivers.dbapi.batches import Batch
from quorate.drivers.dbapi.blobs import Blob, ValueVersion
from quorate.drivers.dbapi.errors import error_of, translated
from quorate.drivers.dbapi.functions import DefinedFunctions
from quorate.drivers.dbapi.links import Link, Result, ThreadLink
from quorate.drivers.dbapi.two_phase import TwoPhase
from quorate.drivers.dbapi.urls import parse_url
from quorate.drivers.dbapi.values import (
    Binder,
    Convert,
    are_sets,
    converters_of,
    with_escaped_text,
    with_text_as_bytes,
)
from quorate.errors import QuorateError
from quorate.runtime.concurrency.changes import CUT_SHORT
from quorate.runtime.disk.scratch import scratch_directory
from quorate.runtime.interpreter.callbacks import (
    WrongKindError,
    plain_function,
    refuse_unless_plain,
)
from quorate.runtime.interpreter.process_bound import not_picklable
from quorate.runtime.transport.tls import TlsConfig
from quorate.sql.client.connection import Isolation
from quorate.sql.client.parameters import plain
from quorate.sql.client.streamed_rows import RowReader, StreamedRows
from quorate.sql.client.syntax import CONTROLS, QUERIES, starts_with_change, verb_of
from quorate.sql.entry import Value
from quorate.sql.lexer import statements_of
from quorate.sql.requests import Parameters, Rows
from quorate.store.credentials import Credentials

Given: TypeAlias = Sequence[Any] | Mapping[str, Any]
"""Values for the placeholders of a statement: for `?` by place, for `:name` by name."""
LEGACY_TRANSACTION_CONTROL: Final = -1
"""The default of `autocommit`: `isolation_level` says when a transaction begins."""
ISOLATIONS: Final = {
    "": Isolation.DEFERRED,
    "DEFERRED": Isolation.DEFERRED,
    "IMMEDIATE": Isolation.IMMEDIATE,
    "EXCLUSIVE": Isolation.IMMEDIATE,
    "READ COMMITTED": Isolation.READ_COMMITTED,
    "SERIALIZABLE": Isolation.SERIALIZABLE,
}
PROGRESS_SECONDS: Final = 0.01
"""How often the progress handler is called while a statement runs."""
OF_THE_DATA: Final = (sqlite3.SQLITE_ERROR, sqlite3.SQLITE_CONSTRAINT, sqlite3.SQLITE_MISMATCH)
"""The codes of failures that one set of parameters can cause."""
_DEFAULT: Final = object()
DESCRIBE: Final = "SELECT quorate_describe(?), (SELECT 1 FROM main.sqlite_schema LIMIT 0)"
"""Prepares a statement without running it: see `server/describe.py`."""
SHAPE: Final = sqlite3.connect(":memory:", check_same_thread=False)
"""Lends its cursors to `sqlite3.Row`, which takes the names of the columns from no others."""
NOT_SUPPORTED: Final = {
    "create_aggregate": "Python functions can't run on the nodes",
    "create_collation": "Python functions can't run on the nodes",
    "create_window_function": "Python functions can't run on the nodes",
    "deserialize": "the database files are on the nodes",
    "enable_load_extension": "nodes don't load extensions",
    "getconfig": "the options are set by the nodes; for foreign keys, use PRAGMA foreign_keys",
    "getlimit": "the limits are set by the nodes",
    "load_extension": "nodes don't load extensions",
    "serialize": "use backup()",
    "set_authorizer": "Python functions can't run on the nodes",
    "setconfig": "the options are set by the nodes; for foreign keys, use PRAGMA foreign_keys",
    "setlimit": "the limits are set by the nodes",
}
"""Methods of `sqlite3.Connection` that this one lacks, and why."""


@not_picklable
class Connection:
    """A connection to a database, with the API of `sqlite3.Connection`.

    `database` is a URL: see `quorate.sql.connect`, which also explains the other arguments.
    """

    Warning = sqlite3.Warning
    Error = sqlite3.Error
    InterfaceError = sqlite3.InterfaceError
    DatabaseError = sqlite3.DatabaseError
    DataError = sqlite3.DataError
    OperationalError = sqlite3.OperationalError
    IntegrityError = sqlite3.IntegrityError
    InternalError = sqlite3.InternalError
    ProgrammingError = sqlite3.ProgrammingError
    NotSupportedError = sqlite3.NotSupportedError

    _link: Link | None = None
    _is_ready = False
    _owes_begin = False
    """Whether an interruption may have kept a connection without `autocommit` from its BEGIN."""

    def __init__(  # noqa: PLR0913, PLR0917  the arguments of sqlite3
        self,
        database: str,
        timeout: float | None = None,
        detect_types: int = 0,
        isolation_level: str | None = "",
        check_same_thread: bool = True,  # noqa: FBT001, FBT002  as in sqlite3
        factory: object = None,
        cached_statements: int = 128,
        uri: bool = False,  # noqa: FBT001, FBT002  as in sqlite3
        *,
        autocommit: bool | int = LEGACY_TRANSACTION_CONTROL,
        credentials: Credentials | None = None,
        tls: TlsConfig | None = None,
        local_replica: bool | int = False,
        link: Link | None = None,
    ) -> None:
        del factory, cached_statements, uri  # they have no meaning here
        self._is_ready = False
        self.row_factory: Callable[[Any, Any], Any] | None = None
        """Builds each row from a cursor and a tuple; with None, rows are tuples."""
        self.text_factory: Any = str
        """Converts the bytes of a TEXT value."""
        self.detect_types = detect_types
        self._isolation_level = _checked_level(isolation_level)
        self._autocommit = _checked_autocommit(autocommit)
        self._thread = threading.get_ident() if check_same_thread else 0
        self._trace: Callable[[str], object] | None = None
        self._progress: Callable[[], object] | None = None
        self._blob_versions: WeakValueDictionary[object, ValueVersion] = WeakValueDictionary()
        self._batches: dict[int, Batch] = {}
        """By thread, what its running `executemany` has taken."""
        self._overrun: Iterator[Given] | None = None
        """The last iterator from which a failed `executemany` has read ahead."""
        self._functions = DefinedFunctions(is_here=database.startswith("memory:"))
        try:
            with translated():
                self._link = link or ThreadLink(
                    parse_url(database),
                    credentials=credentials,
                    tls=tls,
                    timeout=timeout,
                    local_replica=local_replica,
                )
            self._link.connection.spool_results()
            self._is_ready = True
            if self._autocommit is False:
                self._begin("BEGIN")
        except BaseException:
            if self._link is not None and link is None:
                self._link.close()
            raise

    # Transactions.

    @property
    def isolation_level(self) -> str | None:
        """How a transaction is implicitly begun before a statement that changes rows.

        With None, each statement is its own transaction. In addition to SQLite's levels, there is
        "READ COMMITTED", in which data that the transaction has read may change until its first
        write.
        """
        self._check()
        return self._isolation_level

    @isolation_level.setter
    def isolation_level(self, level: str | None) -> None:
        self._check()
        if level is None:
            self._announce("COMMIT")
        self._isolation_level = _checked_level(level)
        if level is None and self._autocommit == LEGACY_TRANSACTION_CONTROL:
            self.commit()

    @property
    def autocommit(self) -> int:
        """Whether each statement is its own transaction. If False, one is always open."""
        self._check()
        return self._autocommit

    @autocommit.setter
    def autocommit(self, value: int) -> None:
        link = self._flushed()
        value = _checked_autocommit(value)
        if value != self._autocommit:
            self._announce("COMMIT" if value is True else "BEGIN")
        self._autocommit, self._owes_begin = value, value is False
        if value is True and link.connection.needs_end:
            self._end("COMMIT")
        self._flushed()

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open. A lost one counts as open until you roll it back."""
        return self._flushed().connection.needs_end

    @property
    def total_changes(self) -> int:
        """The number of rows that this connection, or its triggers, has changed."""
        return self._flushed().connection.changed_in_all

    def begin(self, level: str | None = None, *, at_once: bool = True) -> None:
        """Begin a transaction with this isolation level, or the connection's if it has one.

        With `at_once`, IMMEDIATE and EXCLUSIVE take the write lock right away, which costs a
        request. Otherwise they take it with the first statement.
        """
        if (level := _checked_level(level) or self._isolation_level) is not None:
            self._begin(f"BEGIN {level}", at_once=at_once)

    def lock(self, *, waits: bool = True) -> None:
        """Take the write lock for the open transaction, if there is one, as a write would.

        Raises OperationalError if another writer holds the lock for too long, or immediately if
        `waits` is false.
        """
        link = self._flushed()
        with translated():
            link.call(lambda: link.connection.lock(waits=waits))

    def two_phase(self) -> TwoPhase:
        """Return what `tx.enlist` commits this connection's transaction with."""
        return TwoPhase(self._flushed())

    def make_read_only(self) -> None:
        """Refuse all writes from now on."""
        self._check().connection.make_read_only()

    def commit(self) -> None:
        """Commit the transaction, if there is one."""
        self._check()
        if self._autocommit is not True:
            self._end("COMMIT")

    def rollback(self) -> None:
        """Roll the transaction back, if there is one."""
        try:
            self._check()
            if self._autocommit is not True:
                self._end("ROLLBACK")
        except sqlite3.Error:
            raise
        except BaseException:
            self._roll_back_later()
            raise

    def _roll_back_later(self) -> None:
        """Make up for an interrupted rollback, or the next commit would include what it was for."""
        if self._link is not None and self._autocommit is not True:
            self._owes_begin = True
            self._link.roll_back_later()

    def _begin(self, text: str, *, at_once: bool = True) -> None:
        link = self._flushed()
        self._announce(text)
        self._report(text)
        isolation = ISOLATIONS[text.partition(" ")[2]]
        was_open = link.connection.needs_end
        try:
            with translated():
                link.begin(isolation, at_once=at_once)
        except BaseException as error:
            # After an interruption, the caller does not know that it has a transaction to end.
            if not (was_open or isinstance(error, sqlite3.Error)):
                link.roll_back()
            raise

    def _end(self, text: str) -> None:
        link = self._flushed(stops=text == "ROLLBACK")
        connection = link.connection
        if text == "COMMIT":
            self._announce(text)
        if text == "ROLLBACK" and not link.can_wait():
            self._roll_back_later()
            return
        try:
            if connection.needs_end:
                self._report(text)
            with translated():
                if text == "COMMIT":
                    link.commit()
                elif connection.needs_end:
                    link.roll_back()
        finally:
            self._owes_begin = self._autocommit is False
            if link.interrupted is None:
                self._flushed()

    # Statements.

    def cursor(self, factory: Any = _DEFAULT) -> Any:
        """Return a new cursor, which `factory` creates from the connection."""
        self._check()
        made = Cursor(self) if factory is _DEFAULT else factory(self)
        if not issubclass(type(made), Cursor):
            raise TypeError(f"factory must return a cursor, not {type(made).__name__}")
        if self.row_factory is not None:
            made.row_factory = self.row_factory
        return made

    def execute(self, sql: str, parameters: Given = (), /) -> Cursor:
        """Run a statement, and return the cursor with its rows."""
        cursor: Cursor = self.cursor()
        return cursor.execute(sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Given], /) -> Cursor:
        """Run a statement that changes rows once for each set of parameters."""
        cursor: Cursor = self.cursor()
        return cursor.executemany(sql, parameters)

    def executescript(self, script: str, /) -> Cursor:
        """Commit, then run the statements of a script."""
        cursor: Cursor = self.cursor()
        return cursor.executescript(script)

    @overload
    def run(self, sql: str, given: Given) -> Rows: ...

    @overload
    def run(self, sql: str, sets: Sequence[Parameters]) -> Rows: ...

    def run(self, sql: str, *arguments: Any, **named: Any) -> Rows:
        """Run a statement with the `given` parameters, or once for each of the `sets`.

        It begins a transaction before, if the statement needs one. An argument without a name
        counts as sets if it has only tuples and dicts that no adapter turns into values.
        """
        if "sets" in named or (arguments and are_sets(arguments[0])):
            return self._run_together(sql, *arguments, **named)
        return self.run_one(sql, *arguments, **named)

    def _run_together(self, sql: str, sets: Sequence[Parameters]) -> Rows:
        self._announce(sql)
        with self._statement(sql):
            self._report(sql)
            return self._request(sql, *sets)

    def run_one(self, sql: str, given: Given, *, streams: bool = False) -> Rows:
        """Run a statement. Begin a transaction before, if it needs one. Cursors use this.

        If it `streams`, the rows of a large result are an iterator that fetches them.
        """
        if starts_with_change(sql):
            with self._statement(sql):
                return self._bind_and_run(sql, given, streams=streams)
        link = self._flushed()  # all that a query needs of `_statement`, in less time
        self._functions.prepare(sql)
        try:
            return self._bind_and_run(sql, given, streams=streams)
        except Exception as error:
            if link.interrupted is None:
                self._functions.explain(error)
            raise

    def _bind_and_run(self, sql: str, given: Given, *, streams: bool) -> Rows:
        parameters = Binder(sql).bind(given)
        self._report(sql)
        try:
            if streams and self.text_factory is str:  # else any row may make it run again
                return self._stream(sql, parameters)
            return self._request(sql, parameters)
        except sqlite3.OperationalError as error:
            # A text that is not UTF-8 has no code of its own, as in SQLite.
            may_be_text = _code_of(error) == sqlite3.SQLITE_ERROR and verb_of(sql) in QUERIES
            if not may_be_text or self.text_factory is str:
                raise
            try:
                columns = self._describe(sql)
                rows = self._request(with_text_as_bytes(sql, len(columns)), parameters)
            except sqlite3.OperationalError:
                raise error from error.__cause__
        return Rows(columns, list(map(with_escaped_text, rows.rows)), 0, rows.last_row)

    def run_many(self, sql: str, given: Iterator[Given]) -> int:
        """Do the same for each set of parameters, and return how many rows that has changed."""
        if given is self._overrun:
            raise sqlite3.NotSupportedError(
                "a failed executemany() has read ahead in this iterator, so rows would be missing: "
                "call execute() for each row, or use INSERT OR IGNORE"
            )
        binder, thread, changed = Binder(sql), threading.get_ident(), list[int]()
        batch = Batch(lambda sets: changed.append(self._run_sets(sql, sets)))
        with self._statement(sql):
            outer, self._batches[thread] = self._batches.get(thread), batch
            try:
                for each in given:
                    batch.add(binder.bind(each))
            finally:
                del self._batches[thread]
                try:
                    batch.flush()  # also the sets before one that could not be taken
                finally:
                    self._overrun = given if batch.may_have_dropped else self._overrun
                    if outer is not None:
                        self._batches[thread] = outer
            if not batch.taken:
                self._check_compiles(sql)
        return sum(changed)

    def run_script(self, script: str) -> None:
        """Run the statements of a script. Cursors use this."""
        link = self._flushed()
        if self._autocommit == LEGACY_TRANSACTION_CONTROL:
            self.commit()
        texts = list(statements_of(script))
        for text in texts:
            self._announce(text)
            self._functions.prepare(text)
            self._report(text)
        try:
            self._call(lambda: link.connection.run_script(texts))
        except sqlite3.OperationalError as error:
            self._functions.explain(error)
            raise

    @contextmanager
    def _statement(self, sql: str) -> Iterator[None]:
        """Begin a transaction where `sqlite3` does: for a change that SQLite can compile."""
        link = self._flushed()
        self._functions.prepare(sql)
        is_change = starts_with_change(sql)
        begins = is_change and self._autocommit == LEGACY_TRANSACTION_CONTROL
        begins &= self._isolation_level is not None and not link.connection.needs_end
        if begins:
            self.begin(at_once=False)
        before = link.connection.changed_in_all
        try:
            yield
        except Exception as error:
            if link.interrupted is not None:  # any other request would wait for the statement
                raise
            was_sent = error.__cause__ is not None
            if begins and was_sent and link.connection.lacks_lock:
                link.call(link.connection.roll_back)  # as after a BEGIN IMMEDIATE that has failed
            # Asking only after a failure saves all other statements a request.
            may_not_compile = not was_sent or _code_of(error) == sqlite3.SQLITE_ERROR
            try:
                if is_change and may_not_compile and link.connection.changed_in_all == before:
                    self._check_compiles(sql)
            except sqlite3.OperationalError as cause:
                if begins:
                    self._end("ROLLBACK")
                self._functions.explain(cause)
                raise
            self._functions.explain(error)
            raise

    def _check_compiles(self, sql: str) -> None:
        try:
            self._describe(sql)
        except sqlite3.Error as error:
            # Older nodes can't tell.
            if _code_of(error) == sqlite3.SQLITE_ERROR and "quorate_describe" not in str(error):
                raise

    def _describe(self, sql: str) -> tuple[tuple[str, str | None], ...]:
        columns, _ = json.loads(str(self._peek(DESCRIBE, sql)[0][0]))
        return tuple(map(tuple, columns))

    def _run_sets(self, sql: str, sets: list[Parameters]) -> int:
        connection = self._check().connection
        is_alone, before = not connection.needs_end, connection.changed_in_all
        self._report(sql)
        try:
            return self._request(sql, *sets).changed
        except sqlite3.Error as error:
            is_undone = is_alone and connection.changed_in_all == before
            if not is_undone or len(sets) == 1 or _code_of(error) not in OF_THE_DATA:
                raise
        # The sets before the bad one stay, as if each were a transaction.
        return sum(self._request(sql, each).changed for each in sets)

    def _peek(self, query: str, *values: Value) -> list[tuple[Value, ...]]:
        link = self._check()
        with translated():
            return link.call(lambda: link.connection.peek(query, values)).rows

    def _request(self, sql: str, *sets: Parameters) -> Rows:
        connection = self._check().connection
        if len(sets) == 1:
            return self._run(sql, sets[0])
        return self._call(lambda: connection.run(sql, sets))

    def _run(self, sql: str, parameters: Parameters, *, streams: bool = False) -> Rows:
        link = self._check()
        if self._progress is not None:
            return self._call(lambda: link.connection.run(sql, (parameters,), streams=streams))
        try:
            return link.run(sql, parameters, streams=streams)
        except QuorateError as error:  # as `translated`, which takes as long as a local query
            raise error_of(error) from error

    def _stream(self, sql: str, parameters: Parameters) -> Rows:
        result = self._run(sql, parameters, streams=True)
        rows: object = result.rows
        if not isinstance(rows, StreamedRows):
            return result
        fetch = partial(self._call, partial(self._check().connection.fetch, rows))
        return replace(result, rows=RowReader(rows, fetch))

    def _call(self, function: Callable[[], Coroutine[Any, Any, Result]]) -> Result:
        """Run statements, under the eyes of the progress handler."""
        link, handler = self._check(), self._progress
        with translated():
            if handler is None:
                return link.call(function)
            return link.call(lambda: _watched(function(), handler, link.connection.stop))

    def iterdump(self, *, filter: str | None = None) -> Iterator[str]:  # noqa: A002  as in sqlite3
        """Return the SQL statements that copy the database, or what has a name LIKE `filter`."""
        self._check()
        lines: Iterator[str] = import_module("sqlite3.dump")._iterdump(self, filter=filter)  # noqa: SLF001  as sqlite3
        return lines

    def blobopen(
        self,
        table: str,
        column: str,
        row: int,
        /,
        *,
        readonly: bool = False,
        name: str = "main",
    ) -> Blob:
        """Open a blob, to read and write parts of it."""

        def run(sql: str, values: Parameters, settings: dict[str, int]) -> list[tuple[Value, ...]]:
            self._announce(sql)
            connection = self._flushed().connection
            before = connection.settings, connection.changed, connection.changed_in_all
            connection.settings = {**connection.settings, **settings}
            try:
                return self._request(sql, values).rows
            finally:
                connection.settings, connection.changed, connection.changed_in_all = before

        place = plain(name), plain(table), plain(column)
        return Blob(run, place, plain(row), readonly=readonly, versions=self._blob_versions)

    def backup(self, target: sqlite3.Connection, **named: Any) -> None:
        """Copy the committed data into a `sqlite3` connection, as `sqlite3`'s `backup` does."""
        link = self._flushed()
        if not isinstance(target, sqlite3.Connection):
            raise TypeError(f"the target must be a sqlite3.Connection, not {type(target).__name__}")
        named["progress"] = _plain(named.get("progress"), "backup(): progress")
        with scratch_directory("quorate-") as directory:
            path = f"{directory}/copy.db"
            with translated():
                link.call(lambda: link.connection.save(path))
            with translated(), closing(sqlite3.connect(path)) as copy:
                copy.backup(target, **named)

    # The connection.

    def set_trace_callback(self, callback: Callable[[str], object] | None) -> None:
        """Call a function with the text of each statement before it runs."""
        self._check()
        self._trace = _plain(callback, "set_trace_callback(): callback")

    def set_progress_handler(self, progress_handler: Callable[[], object] | None, n: int) -> None:
        """Call a function every 10 ms while a statement runs. A true result interrupts it.

        It is called in the client's thread. With None, or an `n` below 1, none is called.
        """
        self._check()
        handler = _plain(progress_handler, "set_progress_handler(): progress_handler")
        self._progress = handler if n > 0 else None

    def create_function(
        self,
        name: str,
        narg: int,
        func: Callable[..., Any] | None,
        *,
        deterministic: bool = False,
    ) -> None:
        """Let statements call a Python function by this name.

        The function runs on the nodes, so they must have been started with it in `--sql-function`.
        Otherwise, statements that call it raise NotSupportedError. With `memory:`, it runs in this
        process.
        """
        del deterministic  # no index can use it
        self._flushed()
        with translated():
            refuse_unless_plain(func, "create_function(): func")
        self._functions.define(plain(name), narg, func, self._peek)

    def interrupt(self) -> None:
        """Interrupt the statement that another thread is running on this connection."""
        self._check(any_thread=True).interrupt()

    def close(self) -> None:
        """Close the connection. An open transaction is rolled back."""
        if not self._is_ready:
            raise sqlite3.ProgrammingError("Base Connection.__init__ not called.")
        self._check_thread()
        link = self._link
        if link is None:
            return
        if self._batches:
            self._flushed()
        self._link = None
        try:
            if self._autocommit is False and link.connection.needs_end:  # as `sqlite3` traces it
                with suppress(sqlite3.ProgrammingError):  # a bad callback must not keep it open
                    self._report("ROLLBACK")
            with translated():
                link.close()
        except sqlite3.Error:
            raise
        except BaseException:
            link.finish_closing()
            raise

    def __enter__(self) -> Self:
        self._check()
        guard(self, self._roll_back_later)
        return self

    @guarded(sqlite3.Error)
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> Literal[False]:
        if error is not None:
            self.rollback()
            return False
        try:
            self.commit()
        except sqlite3.Error:
            self.rollback()
            raise
        except BaseException:
            self._roll_back_later()
            raise
        return False

    def __getattr__(self, name: str) -> Any:
        reason = NOT_SUPPORTED.get(name)
        if reason is None:
            raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}")

        def refuse(*_: object, **__: object) -> None:
            self._check()
            raise sqlite3.NotSupportedError(f"{name}() is not supported: {reason}")

        return refuse

    def check_usable(self) -> None:
        """Raise ProgrammingError if the connection is closed, or belongs to another thread."""
        self._check()

    def _check(self, *, any_thread: bool = False) -> Link:
        link = self._link
        if link is not None and self._is_ready and self._thread in (0, threading.get_ident()):
            return link  # each query asks several times
        if not self._is_ready:
            raise sqlite3.ProgrammingError("Base Connection.__init__ not called.")
        if not any_thread:
            self._check_thread()
        if self._link is None:
            raise sqlite3.ProgrammingError("Cannot operate on a closed database.")
        return self._link

    def _flushed(self, *, stops: bool = False) -> Link:
        """Do the same, and end what comes before this call.

        That is an interrupted call, which a rollback `stops`, and what an `executemany` has taken
        whose iterator makes this call.
        """
        link = self._check()
        if link.interrupted is not None:
            with translated():
                link.settle(stops=stops)
        if self._owes_begin and link.can_wait():
            if self._autocommit is False and not link.connection.needs_end:
                self._announce("BEGIN")
                self._report("BEGIN")
                with translated():
                    link.begin_again()
            self._owes_begin = False
        if self._batches and (batch := self._batches.get(threading.get_ident())):
            batch.flush()
        return link

    def _check_thread(self) -> None:
        current = threading.get_ident()
        if self._thread not in (0, current):
            raise sqlite3.ProgrammingError(
                "SQLite objects created in a thread can only be used in that same thread. The "
                f"object was created in thread id {self._thread} and this is thread id {current}."
            )

    def _announce(self, text: str) -> None:
        """Let `tx.enlist` refuse what passes neither `run_one` nor `run_many`: it watches this."""

    def _report(self, text: str) -> None:
        if self._trace is not None:
            try:
                self._trace(text)
            except WrongKindError as error:
                raise sqlite3.ProgrammingError(str(error)) from error
            except Exception:  # noqa: BLE001  `sqlite3` ignores them, too
                return


@not_picklable
class Cursor:
    """Runs statements and fetches their rows, like `sqlite3.Cursor`."""

    _connection: Connection | None = None

    def __init__(self, connection: Connection, /) -> None:
        if not isinstance(connection, Connection):
            raise TypeError(f"a cursor needs a connection, not {type(connection).__name__}")
        self._refuse_recursion()
        self._connection = connection
        self._is_closed = False
        self._columns: Sequence[tuple[str, str | None]] = ()
        self._rows: Iterator[tuple[Value, ...]] = iter(())
        self._converters: list[Convert | None] = []
        self._converts = False
        self._shape: sqlite3.Cursor | None = None
        self.row_factory: Callable[[Any, Any], Any] | None = None
        """Builds each row from the cursor and a tuple; with None, rows are tuples."""
        self.arraysize = 1
        """How many rows `fetchmany` returns."""
        self.rowcount = -1
        """How many rows the last statement changed; -1 after those that change none."""
        self.lastrowid: int | None = None
        """The rowid of the last row that the connection inserted."""

    _is_busy = False
    _streams = True
    """Whether fetching a row may wait for the node."""

    @property
    def connection(self) -> Connection:
        """The connection that made the cursor."""
        if self._connection is None:
            raise sqlite3.ProgrammingError("Base Cursor.__init__ not called.")
        return self._connection

    @property
    def description(self) -> tuple[tuple[str, None, None, None, None, None, None], ...] | None:
        """A 7-tuple for each result column: its name and six Nones. None for non-queries."""
        if not self._columns:
            return None
        return tuple(
            (self._name(name), None, None, None, None, None, None) for name, _ in self._columns
        )

    def execute(self, sql: str, parameters: Given = (), /) -> Self:
        """Run a statement."""
        connection, sql = self._begin_use(sql)
        rows = connection.run_one(sql, parameters, streams=self._streams)
        self.rowcount = rows.changed if starts_with_change(sql) else -1
        self.lastrowid = rows.last_row
        self._columns = rows.columns
        self._shape = None
        self._converters = converters_of(
            rows.columns, connection.detect_types, connection.text_factory
        )
        self._converts = any(self._converters)
        self._rows = iter(rows.rows)
        return self

    def executemany(self, sql: str, parameters: Iterable[Given], /) -> Self:
        """Run a statement that changes rows once for each set of parameters."""
        connection, sql = self._begin_use(sql)
        if (verb := verb_of(sql)) in QUERIES or verb in CONTROLS or verb in ("", "PRAGMA"):
            raise sqlite3.ProgrammingError("executemany() can only execute DML statements.")
        self._is_busy = True
        try:
            changed = connection.run_many(sql, iter(parameters))
        finally:
            self._is_busy = False
        self.rowcount = changed if starts_with_change(sql) else -1
        return self

    def executescript(self, script: str, /) -> Self:
        """Commit, then run the statements of a script."""
        if not isinstance(script, str):
            raise TypeError(f"the script must be a str, not {type(script).__name__}")
        connection, script = self._check(), plain(script)
        if "\0" in script:
            raise ValueError("embedded null character")
        script.encode()  # raises UnicodeEncodeError for half a surrogate pair
        connection.run_script(script)
        return self

    def fetchone(self) -> Any:
        """Return the next row, or None."""
        for row in self:  # an exception of a signal handler may come when `next` returns
            return row
        return None

    def fetchmany(self, size: int | None = None) -> list[Any]:
        """Return the next `size` rows, or fewer at the end. A negative size means all."""
        size = self.arraysize if size is None else size
        if size >= 0 and operator.index(size) > sys.maxsize:
            raise OverflowError("the number of rows to fetch is too large")
        return self._fetch(None if size < 0 else size)

    def fetchall(self) -> list[Any]:
        """Return the remaining rows."""
        return self._fetch(None)

    def _fetch(self, size: int | None) -> list[Any]:
        self._check()
        is_made = self._converts or self.row_factory is not None
        rows = islice(self if is_made else self._rows, size)
        try:
            return list(rows)
        except sqlite3.Error:
            raise
        except BaseException:
            self._rows = _MissingRows()
            raise

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        self._check()
        row = None
        try:
            row = next(self._rows)
            return self._made(row) if self._converts or self.row_factory is not None else row
        except StopIteration, sqlite3.Error:
            raise
        except BaseException as error:
            # As in `sqlite3`, a converter or a row factory may reject a row, and the rest follows.
            may_reject = self._converts or self.row_factory not in (None, sqlite3.Row)
            if row is None or not isinstance(error, Exception) or not may_reject:
                self._rows = _MissingRows()
            raise

    def _made(self, row: tuple[Any, ...]) -> Any:
        if self._converts:
            self._is_busy = True
            try:
                row = tuple(
                    value if convert is None else convert(value)
                    for value, convert in zip(row, self._converters, strict=True)
                )
            finally:
                self._is_busy = False
        if self.row_factory is None:
            return row
        factory: Any = self.row_factory
        if isinstance(factory, type) and issubclass(factory, sqlite3.Row):
            return factory(self._shape_of_rows(), row)
        return factory(self, row)

    def setinputsizes(self, sizes: object, /) -> None:
        """Do nothing: SQLite needs no sizes."""

    def setoutputsize(self, size: object, column: object = None, /) -> None:
        """Do nothing: SQLite needs no sizes."""

    def close(self) -> None:
        """Close the cursor and discard its remaining rows."""
        self._refuse_recursion()
        connection = self.connection
        connection.check_usable()
        self._is_closed = True
        self._rows = iter(())

    def _begin_use(self, sql: str) -> tuple[Connection, str]:
        """Check the cursor and a statement, forget the last one, and return what is to run."""
        if not isinstance(sql, str):
            raise TypeError(f"the statement must be a str, not {type(sql).__name__}")
        connection, sql = self._check(), plain(sql)
        self._columns, self._rows, self.rowcount = (), iter(()), -1
        if "\0" in sql:
            raise sqlite3.ProgrammingError("the query contains a null character")
        sql.encode()  # raises UnicodeEncodeError for half a surrogate pair
        if ";" in sql:
            sql, another = (*islice(statements_of(sql), 2), "", "")[:2]
            if another:
                raise sqlite3.ProgrammingError("You can only execute one statement at a time.")
        return connection, sql

    def _check(self) -> Connection:
        connection = self._connection
        if connection is None or self._is_busy or self._is_closed:
            connection = self.connection
            self._refuse_recursion()
            raise sqlite3.ProgrammingError("Cannot operate on a closed cursor.")
        connection.check_usable()
        return connection

    def _refuse_recursion(self) -> None:
        if self._is_busy:
            raise sqlite3.ProgrammingError("Recursive use of cursors not allowed.")

    def _name(self, name: str) -> str:
        """Return the name of a column, without the type that PARSE_COLNAMES has found in it."""
        if self.connection.detect_types & sqlite3.PARSE_COLNAMES:
            return name.partition("[")[0].removesuffix(" ") if "[" in name else name
        return name

    def _shape_of_rows(self) -> sqlite3.Cursor:
        """Return a cursor of `sqlite3` with the same columns."""
        if self._shape is None:
            names = (self._name(name).replace('"', '""') for name, _ in self._columns)
            self._shape = SHAPE.execute("SELECT " + ", ".join(f'0 AS "{name}"' for name in names))
        return self._shape


class _MissingRows(Iterator[tuple[Value, ...]]):
    """The rest of a result, after an exception has dropped rows that were taken from it."""

    def __next__(self) -> tuple[Value, ...]:
        raise sqlite3.OperationalError(CUT_SHORT)


def _plain(function: Callable[..., object] | None, name: str) -> Callable[..., object] | None:
    """Return a callback that raises an error if it turns out to be async or a generator."""
    with translated():
        return plain_function(function, name) if callable(function) else function


async def _watched(
    work: Coroutine[Any, Any, Result], handler: Callable[[], object], stop: Callable[[], None]
) -> Result:
    """Await statements, and stop them once a progress handler returns true or fails."""
    loop = asyncio.get_running_loop()
    timer: asyncio.TimerHandle

    def poll() -> None:
        nonlocal timer
        with suppress(BaseException):
            if not handler():
                timer = loop.call_later(PROGRESS_SECONDS, poll)
                return
        stop()

    timer = loop.call_later(PROGRESS_SECONDS, poll)
    try:
        return await work
    finally:
        timer.cancel()


def _code_of(error: Exception) -> int:
    """Return SQLite's main code for an error, or 0."""
    return int(getattr(error, "sqlite_errorcode", 0)) & 0xFF


def _checked_level(level: str | None) -> str | None:
    if level is not None and not isinstance(level, str):
        raise TypeError(f"isolation_level must be str or None, not {type(level).__name__}")
    if level is not None and str.upper(level) not in ISOLATIONS:
        raise ValueError(
            "isolation_level string must be '', 'DEFERRED', 'IMMEDIATE', or 'EXCLUSIVE', or "
            "'READ COMMITTED'"
        )
    return level if level is None else str.upper(level)


def _checked_autocommit(value: int) -> int:
    if value is not True and value is not False and value != LEGACY_TRANSACTION_CONTROL:
        raise ValueError("autocommit must be True, False, or LEGACY_TRANSACTION_CONTROL")
    return value
