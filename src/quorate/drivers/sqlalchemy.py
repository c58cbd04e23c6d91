"""Dialects of SQLAlchemy for databases of Quorate, derived from its dialect for SQLite.

create_engine("quorate://127.0.0.1:7400/shop")                    one node; it names the others
create_engine("quorate:///shop?host=one:7400&host=two:7400")      several, any of which may be down
create_engine("quorate:///shop")                                  as QUORATE_URL says
create_engine("quorate:///file:/data/store?database=shop")        in a directory
create_engine("quorate://")                                       in memory

`create_async_engine` takes the same URLs. It needs the package sqlalchemy.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial
from types import ModuleType
from typing import Any, Final
from urllib.parse import quote

import quorate.drivers.dbapi
from quorate.client.async_client import AsyncClient, resolve_url
from quorate.client.portal import ForkedError
from quorate.drivers.dbapi.connections import LEGACY_TRANSACTION_CONTROL, Connection, Cursor
from quorate.drivers.dbapi.errors import translated
from quorate.drivers.dbapi.links import Link, ThreadLink, client_timeout
from quorate.drivers.dbapi.urls import DatabaseUrl, parse_url
from quorate.errors import Unauthenticated
from quorate.runtime.concurrency.tasks import ended
from quorate.runtime.transport.tls import TlsConfig
from quorate.sql.client.channel import TemporaryLostError
from quorate.sql.client.connection import DatabaseConnection
from quorate.store.credentials import Credentials

try:
    from sqlalchemy import pool
    from sqlalchemy.dialects.sqlite.base import SQLiteCompiler, SQLiteExecutionContext
    from sqlalchemy.dialects.sqlite.pysqlite import SQLiteDialect_pysqlite
    from sqlalchemy.engine.url import URL
    from sqlalchemy.exc import ArgumentError
    from sqlalchemy.util import asbool, await_only
except ModuleNotFoundError as _missing:
    raise ModuleNotFoundError(
        "quorate.sql.sqlalchemy needs SQLAlchemy: pip install sqlalchemy",
        name=_missing.name,
    ) from _missing

LEVELS: Final = ("READ COMMITTED", "SERIALIZABLE", "AUTOCOMMIT")
"""The isolation levels. Serializable transactions run one by one."""
ARGUMENTS: Final[dict[str, Callable[[str], object]]] = {
    "cached_statements": int,
    "check_same_thread": asbool,
    "detect_types": int,
    "isolation_level": str,
    "local_replica": lambda text: int(text) if text.isdigit() and text != "1" else asbool(text),
    "timeout": float,
    "uri": asbool,
}
"""The options of a URL that are arguments of `connect`, and what reads their values."""
OPTIONS: Final = frozenset((*ARGUMENTS, "database", "host", "mode"))

"""Ends up in the errors of connections that a process has from its parent."""


class Compiler(SQLiteCompiler):
    """Lets `floor` give integers, as the function does that SQLAlchemy adds to a file.

    It also notes FOR UPDATE, which SQLite lacks.
    """

    lock: Any = None
    """The FOR UPDATE of the statement, or of one of its parts."""

    def for_update_clause(self, select: Any, **named: Any) -> str:
        """Return no SQL: the dialect takes the right to write before it runs the statement."""
        del named
        self.lock = select._for_update_arg  # noqa: SLF001  as the compilers of SQLAlchemy do
        return ""

    def visit_floor_func(self, function: Any, **named: Any) -> str:
        """Return the SQL for `func.floor`."""
        return _as_integer(f"floor{self.function_argspec(function, **named)}")

    def visit_floordiv_binary(self, binary: Any, operator: Any, **named: Any) -> str:
        """Return the SQL for `//`."""
        text: str = super().visit_floordiv_binary(binary, operator, **named)  # type: ignore[no-untyped-call]  # SQLAlchemy has no types here
        return _as_integer(text) if text.startswith("FLOOR(") else text


def _as_integer(whole: str) -> str:
    """Return SQL that makes a whole number an integer. CAST alone would clip a large one."""
    fits = f"{whole} BETWEEN -9223372036854775808 AND 9223372036854775807"
    return f"CASE WHEN {fits} THEN CAST({whole} AS INTEGER) ELSE {whole} END"


class QuorateDialect(SQLiteDialect_pysqlite):
    """For blocking engines."""

    driver = "quorate"
    statement_compiler = Compiler
    supports_statement_cache = True

    @classmethod
    def import_dbapi(cls) -> Any:
        """Return the module with the driver."""
        return quorate.drivers.dbapi

    @classmethod
    def get_async_dialect_cls(cls, url: URL) -> type[QuorateDialect]:
        """Return the dialect for `create_async_engine`."""
        del url
        return AsyncQuorateDialect

    @classmethod
    def get_pool_class(cls, url: URL) -> type[pool.Pool]:
        """Return a pool of one connection for each thread if each has its own database."""
        if parse_url(database_url(url)).is_private:
            return pool.SingletonThreadPool
        return pool.QueuePool

    def create_connect_args(self, url: URL) -> Any:
        """Return the arguments of `connect`. Raises ArgumentError for an option without effect."""
        arguments: dict[str, object] = {
            "check_same_thread": False,
            "isolation_level": "READ COMMITTED",
        }
        for name, value in url.query.items():
            if name not in OPTIONS:
                known = ", ".join(sorted(OPTIONS))
                raise ArgumentError(
                    f"the URL has an unknown option {name!r}: the options are {known}"
                )
            if name != "host" and not isinstance(value, str):
                raise ArgumentError(f"the URL has the option {name!r} twice: leave one out")
            if name == "mode" and value not in ("ro", "rwc"):
                raise ArgumentError(f"the URL has mode={value}: expected ro or rwc")
            if name in ARGUMENTS:
                try:
                    arguments[name] = ARGUMENTS[name](str(value))
                except ValueError as error:
                    raise ArgumentError(f"the URL has an invalid {name!r}: {error}") from error
        return (database_url(url),), arguments

    def on_connect(self) -> Any:
        """Return nothing to do: the nodes have the functions that SQLAlchemy adds elsewhere."""
        return None

    def on_connect_url(self, url: URL) -> Any:
        """Return what makes a new connection obey `mode=ro`."""
        return Connection.make_read_only if url.query.get("mode") == "ro" else self.on_connect()

    def _get_server_version_info(self, connection: Any) -> tuple[int, ...]:
        version = connection.exec_driver_sql("SELECT sqlite_version()").scalar()
        return tuple(map(int, version.split(".")))

    def do_begin(self, dbapi_connection: Any) -> None:
        """Begin a transaction, so that it also holds queries and changes of the schema."""
        level = self.get_isolation_level(dbapi_connection)
        # A listener may have run BEGIN.
        if level != "AUTOCOMMIT" and not dbapi_connection.in_transaction:
            dbapi_connection.begin(level)

    def do_execute(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        """Run a statement."""
        _lock_for(context, cursor)
        cursor.execute(statement, parameters)

    def do_execute_no_params(self, cursor: Any, statement: str, context: Any = None) -> None:
        """Run a statement without parameters."""
        _lock_for(context, cursor)
        cursor.execute(statement)

    def is_disconnect(self, e: Any, connection: Any, cursor: Any) -> bool:
        """Return whether an error means that the pool needs a new connection."""
        is_broken = isinstance(e.__cause__, ForkedError | TemporaryLostError | Unauthenticated)
        return is_broken or super().is_disconnect(e, connection, cursor)

    def get_isolation_level_values(self, dbapi_connection: Any) -> Any:
        """Return the isolation levels."""
        del dbapi_connection
        return list(LEVELS)

    def set_isolation_level(self, dbapi_connection: Any, level: Any) -> None:
        """Set the isolation level for the next transactions."""
        dbapi_connection.isolation_level = None if level == "AUTOCOMMIT" else level

    def get_isolation_level(self, dbapi_connection: Any) -> Any:
        """Return the isolation level.

        Of those of `sqlite3`, IMMEDIATE and EXCLUSIVE are SERIALIZABLE.
        """
        level, autocommit = dbapi_connection.isolation_level, dbapi_connection.autocommit
        if autocommit is True or (level is None and autocommit == LEGACY_TRANSACTION_CONTROL):
            return "AUTOCOMMIT"
        if level in ("IMMEDIATE", "EXCLUSIVE"):
            return "SERIALIZABLE"
        return level if level in LEVELS else "READ COMMITTED"


def _lock_for(context: Any, cursor: Any) -> None:
    """Make other writers wait from now on, if a statement has FOR UPDATE."""
    lock = getattr(getattr(context, "compiled", None), "lock", None)
    if lock is not None:
        cursor.connection.lock(waits=not lock.nowait)


class StreamingContext(SQLiteExecutionContext):
    """Lets `AsyncConnection.stream` fetch rows when they are wanted."""

    def create_server_side_cursor(self) -> Any:
        """Return a cursor."""
        return self._dbapi_connection.cursor(StreamingCursor)


class AsyncQuorateDialect(QuorateDialect):
    """For async engines."""

    driver = "quorate_async"
    is_async = True
    supports_statement_cache = True
    has_terminate = True
    supports_server_side_cursors = True
    execution_ctx_cls = StreamingContext

    @classmethod
    def import_dbapi(cls) -> Any:
        """Return the module with the driver."""
        return _async_driver()

    @classmethod
    def get_pool_class(cls, url: URL) -> type[pool.Pool]:
        """Return a pool of one connection if each has its own database."""
        if parse_url(database_url(url)).is_private:
            return pool.StaticPool
        return pool.AsyncAdaptedQueuePool

    def do_terminate(self, dbapi_connection: Any) -> None:
        """Close a connection from where nothing can be awaited."""
        dbapi_connection.terminate()


class AwaitingLink(ThreadLink):
    """Awaits the thread of a client. So a pooled connection belongs to no event loop."""

    def __init__(self, url: DatabaseUrl, **named: Any) -> None:
        super().__init__(url, **named)
        self._loop = self._portal.run(asyncio.get_running_loop)

    def call[Result](self, function: Callable[[], Coroutine[Any, Any, Result]]) -> Result:
        """Call a function, let SQLAlchemy await its coroutine, and return the result."""
        if not self._portal.is_open:
            return super().call(function)  # which says why

        tasks: list[asyncio.Task[Any]] = []

        async def there() -> Result:
            task = asyncio.current_task()
            assert task is not None
            tasks.append(task)
            # If the caller was cancelled meanwhile, asyncio would log the error as a lost one.
            task.add_done_callback(lambda done: done.cancelled() or done.exception())
            return await function()

        async def here() -> Result:
            future = asyncio.run_coroutine_threadsafe(there(), self._loop)
            try:
                return await asyncio.wrap_future(future)
            except asyncio.CancelledError:
                self._hold_up_others(wait)
                raise

        async def wait() -> None:
            for task in tasks:
                await ended(task)

        return await_only(here())

    def _is_direct(self) -> bool:
        return False  # waiting on the line would block the caller's event loop

    def roll_back(self) -> None:
        """Roll the transaction back, without blocking the caller's event loop."""
        self.call(self.connection.roll_back)

    def commit(self) -> None:
        """Commit the transaction, if there is one. That goes on if the caller is cancelled."""
        if self.connection.needs_end:
            self.call(partial(self.connection.shield, self.connection.commit))

    # That of `ThreadLink` would block that loop too.
    begin_again = Link.begin_again

    def settle(self, *, stops: bool = False) -> None:
        """Wait for a rollback that was left to the client's thread."""
        del stops
        if self.interrupted is not None:
            self.call(partial(self._portal.settled, self.interrupted))
            self.interrupted = None

    def close(self) -> None:
        """Roll back, and give up the connection."""
        await_only(asyncio.to_thread(super().close))

    def terminate(self) -> None:
        """Do the same without waiting for it."""
        self.interrupt()
        with suppress(RuntimeError):  # the process ends
            threading.Thread(target=super().close, name="quorate-close", daemon=True).start()


class LoopLink(Link):
    """Runs the async code of a connection in the engine's event loop, which has `memory:NAME`."""

    def __init__(
        self,
        url: DatabaseUrl,
        *,
        timeout: float | None,
        credentials: Credentials | None,
        tls: TlsConfig | None,
    ) -> None:
        self._client = AsyncClient(
            url.store or None,
            credentials=credentials,
            tls=tls,
            timeout=client_timeout(timeout),
        )
        self._loop = asyncio.get_running_loop()
        self.connection = DatabaseConnection(self._client.database(url.name), timeout=timeout)
        self.store = self._client.store

    def call[Result](self, function: Callable[[], Coroutine[Any, Any, Result]]) -> Result:
        """Call a function, let SQLAlchemy await its coroutine, and return the result."""
        return await_only(function())

    def post(self, function: Callable[[], None]) -> None:
        """Let the engine's event loop call a function."""
        self._loop.call_soon_threadsafe(function)

    def close(self) -> None:
        """Roll back, and close the client."""
        await_only(self._client.close())

    def terminate(self) -> None:
        """Close the client later."""
        self._closing = self._loop.create_task(self._client.close())


class AsyncCursor(Cursor):
    """A cursor for an async engine. SQLAlchemy reads its rows where nothing can be awaited."""

    _streams = False

    async def _async_soft_close(self) -> None:
        """Do nothing, where other drivers free what the server keeps."""


class StreamingCursor(AsyncCursor):
    """The cursor of `AsyncConnection.stream`, which awaits its rows."""

    _streams = True


class AsyncConnection(Connection):
    """A connection for an async engine, which awaits where another one blocks."""

    def __init__(
        self,
        database: str,
        *,
        timeout: float | None = None,
        credentials: Credentials | None = None,
        tls: TlsConfig | None = None,
        local_replica: bool | int = False,
        **named: Any,
    ) -> None:
        with translated():
            url = parse_url(database)
            # Async clients share such data with the others of their event loop.
            is_of_loop = resolve_url(url.store).startswith("memory:") and not url.is_private
            access: dict[str, Any] = {"timeout": timeout, "credentials": credentials, "tls": tls}
            self._awaiting = (
                LoopLink(url, **access)
                if is_of_loop
                else AwaitingLink(url, local_replica=local_replica, **access)
            )
        super().__init__(database, link=self._awaiting, **named)

    def cursor(self, factory: Any = AsyncCursor) -> Any:
        """Return a cursor."""
        return super().cursor(factory)

    def run_async[Result](self, function: Callable[[AsyncConnection], Awaitable[Result]]) -> Result:
        """Await what a function returns, as the connections of SQLAlchemy's async drivers do."""
        return await_only(function(self))

    def terminate(self) -> None:
        """Close the connection from where nothing can be awaited."""
        self._link = None
        self._awaiting.terminate()


def _async_driver() -> ModuleType:
    """Return the module of the driver with another `connect`."""
    module = ModuleType("quorate.drivers.dbapi.awaiting")
    module.__dict__.update(vars(quorate.drivers.dbapi))
    module.__dict__["connect"] = AsyncConnection
    return module


def database_url(url: URL) -> str:
    """Return the URL of `quorate.sql.connect` for one of SQLAlchemy.

    Raises ArgumentError if a part of it would have no effect.
    """
    database = url.database or ""
    hosts = url.query.get("host", ())
    if url.host and hosts:
        raise ArgumentError(
            "the URL has both a host and the option 'host': list all nodes as options"
        )
    if (url.port and not url.host) or (url.username and not (url.host or hosts)):
        raise ArgumentError("the URL has a port or a user, but no host: add the host")
    if "database" in url.query and (url.host or hosts or (database and ":" not in database)):
        raise ArgumentError("the option 'database' is for a directory: write quorate://HOST/NAME")
    if url.host:
        hosts = f"{url.host}:{url.port}" if url.port else url.host
    if not hosts and database and ":" not in database:
        return f"quorate:///{quote(database, safe='')}"
    if not hosts:
        name = url.query.get("database")
        return (database or "memory:") + (f"?database={quote(str(name))}" if name else "")
    login = ""
    if url.username:
        login = f"{quote(url.username, safe='')}:{quote(str(url.password or ''), safe='')}@"
    hosts = hosts if isinstance(hosts, str) else ",".join(hosts)
    return f"quorate://{login}{hosts}/{quote(database, safe='')}"


dialect = QuorateDialect
