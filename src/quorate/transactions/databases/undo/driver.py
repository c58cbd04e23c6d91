"""Stands in for a driver's connection and cursors, so that no statement passes unrecorded.

SQLAlchemy, Django and the program's own code all get these proxies. What a driver offers beside
DB-API to run statements or to commit is refused.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final, NoReturn, Self

from sqlalchemy import Connection, event

from quorate.errors import InvalidRequest
from quorate.transactions.databases.undo.executions import Outcome
from quorate.transactions.databases.undo.session import Session
from quorate.transactions.databases.undo.statements import Kind, Statement

UNRECORDED: Final = frozenset(
    {"executescript", "callproc", "copy_from", "blobopen", "deserialize", "lobject", "query"}
    | {"begin", "transaction", "pipeline", "tpc_begin", "select_db", "run_async", "wait", "reset"}
    | {"run", "run_many", "run_script", "change_user"}
)
"""The methods of drivers that change rows or end a transaction in other ways."""
ASYNCHRONOUS: Final = ("execute", "fetch", "copy", "cursor", "prepare", "commit", "rollback")
"""How the methods begin by which an asynchronous driver runs statements."""
MAY_COMMIT: Final = frozenset(
    {"autocommit", "isolation_level", "set_isolation_level", "set_session"}
)


def driver_proxy(connection: Connection) -> Any:
    """Return the DB-API connection of a connection with undo. What runs on it is recorded."""
    pooled: object = connection.connection
    if not isinstance(pooled, PooledProxy):
        raise InvalidRequest("this connection was not enlisted with undo=True")
    return pooled.dbapi_connection


def record(connection: Connection, session: Session) -> None:
    """Let all statements of a connection pass through a session."""
    own = vars(connection)
    own["_dbapi_connection"] = PooledProxy(connection.connection, session)
    # SQLAlchemy would replace a lost connection with one that nobody records.
    own["_revalidate_connection"] = _refuse_reconnection
    session.is_in_block = lambda: own.get("_trans_context_manager") is not None
    event.listen(connection, "begin", lambda _: session.begin_local())


def _refuse_reconnection() -> NoReturn:
    raise InvalidRequest("this connection with undo is closed or lost: enlist its engine again")


def _refusal(name: str) -> Callable[..., NoReturn]:
    def refuse(*_: object, **__: object) -> NoReturn:
        raise InvalidRequest(
            f"the driver's {name}() is refused under automatic undo, which could not record it: "
            "use execute() of the connection, or of a blocking cursor"
        )

    return refuse


class _Proxy:
    """Passes attributes through to an object of the driver."""

    _real: Any
    _session: Session

    def __init__(self, real: Any, session: Session) -> None:
        vars(self).update(_real=real, _session=session)

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._real, name)
        if name in MAY_COMMIT and callable(found):
            self._check_mode(name)
        if name == "begin" and self._session.queries.dialect == "sqlite":
            return found  # of Quorate's own driver. That of MySQL's would commit
        return _refusal(name) if name in UNRECORDED else found

    def __setattr__(self, name: str, value: Any) -> None:
        if name in MAY_COMMIT:
            self._check_mode(name)
        setattr(self._real, name, value)

    def _check_mode(self, name: str) -> None:
        if self._session.changes.log or self._session.changes.failure:
            raise InvalidRequest(f"under automatic undo, commit or roll back before {name} is set")


class _AsynchronousProxy(_Proxy):
    """The connection of an asynchronous driver itself, whose statements can't be recorded."""

    def __getattr__(self, name: str) -> Any:
        return _refusal(name) if name.startswith(ASYNCHRONOUS) else super().__getattr__(name)


class ConnectionProxy(_Proxy):
    """A DB-API connection whose changes are recorded."""

    def cursor(self, *arguments: Any, **named: Any) -> CursorProxy:
        """Return a cursor whose changes are recorded."""
        self._session.check_open()
        return CursorProxy(self._real.cursor(*arguments, **named), self._session)

    def begin_block(self) -> None:
        """Note that the program begins a block which commits or rolls back as a whole."""
        self._session.begin_local(is_unit=True)

    def commit(self) -> None:
        """Commit, together with the record by which the changes can be undone."""
        self._session.commit()

    def rollback(self) -> None:
        """Roll back what was not committed."""
        self._session.rollback()

    def execute(self, *arguments: Any, **named: Any) -> Any:
        """Run a statement on a new cursor, and return that."""
        return self.cursor().execute(*arguments, **named)

    def executemany(self, *arguments: Any, **named: Any) -> Any:
        """Run a statement for each set of parameters on a new cursor, and return that."""
        return self.cursor().executemany(*arguments, **named)

    @property
    def driver_connection(self) -> Any:
        """The driver's own connection, which an asynchronous driver has behind this one."""
        real = self._session.queries.driver
        if self._session.queries.engine_dialect.is_async:
            return _AsynchronousProxy(getattr(real, "driver_connection", real), self._session)
        return ConnectionProxy(real, self._session)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        (self.rollback if kind else self.commit)()


class PooledProxy(ConnectionProxy):
    """What SQLAlchemy's pool has lent."""

    @property
    def dbapi_connection(self) -> ConnectionProxy | None:
        """The DB-API connection, or None if it is back in the pool."""
        real = self._real.dbapi_connection
        return None if real is None else ConnectionProxy(real, self._session)

    def close(self) -> None:
        """Return the connection to its pool, which rolls it back."""
        self._session.is_closed = True
        self._real.close()

    def _close_special(self, **named: Any) -> None:
        """Close as SQLAlchemy does after its own rollback. A raw cursor may have begun again."""
        session = self._session
        session.is_closed = True
        is_clean = session.queries.dialect == "postgresql" and session.queries.is_idle
        self._real._close_special(**(named if is_clean else {}))  # noqa: SLF001  as SQLAlchemy does


class CursorProxy(_Proxy):
    """A cursor whose changes are recorded."""

    _outcome: Outcome | None = None
    """What to show instead of the result of the statement's rewritten form."""
    _rows: deque[Any]

    def execute(self, operation: Any, *arguments: Any, **named: Any) -> Any:
        """Run a statement. Raises InvalidRequest if its changes could not be undone."""
        given = (named[each] for each in ("params", "vars", "args", "parameters") if each in named)
        parameters = arguments[0] if arguments else next(given, None)
        statement = self._analyse(operation, has_parameters=parameters is not None)
        as_it_is = partial(self._real.execute, operation, *arguments, **named)
        self._show(None)
        self._show(self._session.execute(statement, self._real, parameters, as_it_is))
        return self._returned()

    def executemany(self, operation: Any, sets: Iterable[Any], **named: Any) -> Any:
        """Run a statement once for each set of parameters."""
        statement = self._analyse(operation, has_parameters=True)
        if named.get("returning"):
            statement.refuse("executemany() can't return rows: use execute()")
        self._show(Outcome())
        self._show(self._session.execute_many(statement, self._real, sets))
        return self._returned()

    @contextmanager
    def copy(self, operation: Any, *arguments: Any, **named: Any) -> Iterator[Any]:
        """Run COPY with psycopg."""
        self._show(None)
        with (
            self._session.streaming(self._analyse(operation, has_parameters=bool(arguments))),
            self._real.copy(operation, *arguments, **named) as copy,
        ):
            yield copy

    def copy_expert(self, operation: Any, *arguments: Any, **named: Any) -> None:
        """Run COPY with psycopg2."""
        self._show(None)
        with self._session.streaming(self._analyse(operation, has_parameters=False)):
            self._real.copy_expert(operation, *arguments, **named)

    def stream(self, operation: Any, *arguments: Any, **named: Any) -> Iterator[Any]:
        """Give the rows of a query with psycopg."""
        statement = self._analyse(operation, has_parameters=bool(arguments))
        if statement.kind is not Kind.READ:
            statement.refuse("only a query without locks can be streamed")
        with self._session.streaming(statement):
            yield from self._real.stream(operation, *arguments, **named)

    @property
    def connection(self) -> ConnectionProxy:
        """Its connection."""
        return ConnectionProxy(self._session.queries.driver, self._session)

    @property
    def description(self) -> Any:
        """The columns of the result."""
        return (self._outcome or self._real).description

    @property
    def rowcount(self) -> Any:
        """How many rows the statement has changed or returned."""
        return (self._outcome or self._real).rowcount

    @property
    def lastrowid(self) -> Any:
        """The key that the database has given a new row."""
        return (self._outcome or self._real).lastrowid

    def fetchone(self) -> Any:
        """Return the next row, or None."""
        if self._outcome is None:
            return self._real.fetchone()
        return self._rows.popleft() if self._rows else None

    def fetchmany(self, size: int | None = None) -> Any:
        """Return the next rows."""
        size = self._real.arraysize if size is None else size
        if self._outcome is None:
            return self._real.fetchmany(size)
        rows = [self._rows.popleft() for _ in range(min(size, len(self._rows)))]
        # The blocking drivers of MySQL return tuples, and Django reads until it gets an empty one.
        queries = self._session.queries
        is_tuple = queries.dialect == "mysql" and not queries.engine_dialect.is_async
        return tuple(rows) if is_tuple else rows

    def fetchall(self) -> Any:
        """Return the remaining rows."""
        return self._real.fetchall() if self._outcome is None else self.fetchmany(len(self._rows))

    def __iter__(self) -> Iterator[Any]:
        return iter(self._real) if self._outcome is None else iter(self.fetchone, None)

    def __next__(self) -> Any:
        return next(iter(self.fetchone, None))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._real.close()

    def _analyse(self, operation: Any, *, has_parameters: bool) -> Statement:
        queries = self._session.queries
        if isinstance(operation, bytes | bytearray):
            operation = operation.decode()
        elif not isinstance(operation, str):
            operation = operation.as_string(self._real)  # psycopg's composed SQL
        # Django's cursor for SQLite takes %s as well.
        is_format = queries.paramstyle.endswith("format") or hasattr(
            type(self._real), "convert_query"
        )
        return self._session.analyse(operation, percent=has_parameters and is_format)

    def _show(self, outcome: Outcome | None) -> None:
        vars(self).update(_outcome=outcome, _rows=deque(outcome.rows if outcome else ()))

    def _returned(self) -> Any:
        """Return what the driver's `execute` does."""
        return self.rowcount if self._session.queries.dialect == "mysql" else self
