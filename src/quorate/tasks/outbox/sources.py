"""How a worker reaches the databases that have an outbox."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from queue import SimpleQueue
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeAlias

from quorate.errors import ConfigurationError, InvalidRequest
from quorate.runtime.concurrency.stopping import stopping_after
from quorate.runtime.concurrency.tasks import ended, shielded
from quorate.sql.client.database import Database
from quorate.store.credentials import without_password
from quorate.store.port import Store
from quorate.tasks.outbox.patience import SILENCE_SECONDS, Patience
from quorate.tasks.outbox.table import DIALECTS, dialect_of, execute
from quorate.transactions.enlisting.engines import is_django_configured

if TYPE_CHECKING:
    from quorate.engines.postgresql.address import Address

CLOSE_SECONDS: Final = 2.0
_Order: TypeAlias = tuple[Sequence[str], Future[Sequence[Any]]]
"""Statements for a connection's thread, and where their rows go. Without any, it disconnects."""


class Source(Protocol):
    """A database that may have an outbox."""

    @property
    def name(self) -> str:
        """Its address, without a password. Workers with the same one take turns."""

    @property
    def dialect(self) -> str:
        """A key of `DIALECTS`."""

    async def run(self, *statements: str) -> Sequence[Any]:
        """Run statements, and return the rows of the last. Raises drivers' errors.

        Each commits by itself, so a frozen worker holds no locks.
        """

    async def close(self) -> None:
        """Close its connection. The next `run` opens another."""


class BlockingSource:
    """A database with a blocking driver, whose connection has a thread of its own."""

    def __init__(
        self,
        name: str,
        dialect: str,
        run: Callable[[Sequence[str]], Sequence[Any]],
        disconnect: Callable[[], object] = lambda: None,
    ) -> None:
        self.name = name
        self.dialect = dialect
        self._run = run
        self._disconnect = disconnect
        self._inbox: SimpleQueue[_Order] | None = None

    async def run(self, *statements: str) -> Sequence[Any]:
        """Run statements, and return the rows of the last. Raises drivers' errors."""
        if self._inbox is None:
            self._inbox = SimpleQueue()
            # A database that hangs must not keep the process from ending.
            threading.Thread(
                None, self._serve, "quorate-outbox", [self._inbox], daemon=True
            ).start()
        rows: Future[Sequence[Any]] = Future()
        self._inbox.put((statements, rows))
        return await asyncio.wrap_future(rows)

    async def close(self) -> None:
        """Close its connection. The next `run` opens another."""
        inbox, self._inbox = self._inbox, None
        if inbox is not None:
            closed: Future[Sequence[Any]] = Future()
            inbox.put(((), closed))
            async with stopping_after(CLOSE_SECONDS):
                await asyncio.wrap_future(closed)

    def _serve(self, inbox: SimpleQueue[_Order]) -> None:
        while True:
            statements, rows = inbox.get()
            if not statements:
                with suppress(Exception):  # it may be broken
                    self._disconnect()
            if rows.set_running_or_notify_cancel():
                try:
                    rows.set_result(self._run(statements) if statements else ())
                except Exception as error:  # noqa: BLE001  the caller raises it
                    rows.set_exception(error)
            if not statements:
                return


class _AsyncEngineSource:
    """An async engine of SQLAlchemy, whose pool belongs to the program.

    A cancellation inside SQLAlchemy can lose a connection of that pool, or leave the driver's
    thread running. So statements go on for `CLOSE_SECONDS` after their caller was cancelled.
    """

    def __init__(self, engine: Any) -> None:
        self.name = _name_of(engine.url)
        self.dialect = dialect_of(engine)
        self._engine = engine
        self._driver = _Driver(self.dialect)
        self._abandoned: set[asyncio.Task[Sequence[Any]]] = set()

    async def run(self, *statements: str) -> Sequence[Any]:
        loop = asyncio.get_running_loop()
        running = loop.create_task(self._run(statements), name="outbox-statements")
        try:
            return await shielded(running)
        except asyncio.CancelledError:
            self._abandoned.add(running)
            running.add_done_callback(self._abandoned.discard)
            loop.call_later(CLOSE_SECONDS, running.cancel)
            raise

    async def close(self) -> None:
        """Wait until the statements of cancelled callers have returned their connections."""
        # The second half is for the driver, which may hang in its cancellation too.
        async with stopping_after(2 * CLOSE_SECONDS):
            for each in list(self._abandoned):
                await ended(each)

    async def _run(self, statements: Sequence[str]) -> Sequence[Any]:
        async with self._engine.connect() as connection:
            await connection.execution_options(isolation_level="AUTOCOMMIT")
            rows: Sequence[Any] = await connection.run_sync(
                self._driver.run_in_sqlalchemy, statements
            )
            return rows


class _OwnSource:
    """One of the cluster's databases."""

    dialect = "sqlite"

    def __init__(self, database: Database) -> None:
        self.name = f"the database {database.name}"
        self._database = database

    async def run(self, *statements: str) -> Sequence[Any]:
        return list([await self._database.execute(each) for each in statements][-1])

    async def close(self) -> None:
        """Its connections belong to the client."""


class _ImpatientSource:
    """Gives up on a statement of a driver that would wait for a silent connection."""

    def __init__(self, source: Source) -> None:
        self.name = source.name
        self.dialect = source.dialect
        self._source = source
        self._patience = Patience(SILENCE_SECONDS)

    async def run(self, *statements: str) -> Sequence[Any]:
        with self._patience.trying():
            async with stopping_after(self._patience.seconds):
                return await self._source.run(*statements)
            raise TimeoutError("the server did not answer in time")

    async def close(self) -> None:
        await self._source.close()


class _Driver:
    """Runs statements on a program's own connections, which are in autocommit mode."""

    def __init__(self, dialect: str) -> None:
        self._is_serializable: bool | None = None if dialect == "postgresql" else False
        self._takes_writes = DIALECTS[dialect].takes_writes

    def run(self, connection: object, statements: Sequence[str]) -> Sequence[Any]:
        if self._is_serializable is None:
            ((level,),) = execute(connection, "SHOW default_transaction_isolation")
            self._is_serializable = level == "serializable"
        if not self._is_serializable:
            return [execute(connection, each) for each in statements][-1]
        # Serializable reads would make the application's transactions fail. Not every driver takes
        # a transaction in one message, so the server has to end that of a frozen worker.
        execute(connection, "BEGIN ISOLATION LEVEL READ COMMITTED")
        try:
            execute(connection, "SET LOCAL idle_in_transaction_session_timeout = '60s'")
            rows = [execute(connection, each) for each in statements][-1]
        except Exception:
            with suppress(Exception):  # it may be broken
                execute(connection, "ROLLBACK")
            raise
        execute(connection, "COMMIT")
        return rows

    def run_in_sqlalchemy(self, connection: Any, statements: Sequence[str]) -> Sequence[Any]:
        rows = self.run(connection, statements)
        connection.commit()  # a listener may send BEGIN in spite of AUTOCOMMIT, as for SQLite
        if self.found_replica(statements, rows):
            connection.invalidate()
        return rows

    def found_replica(self, statements: Sequence[str], rows: Sequence[Any]) -> bool:
        """Return whether a connection must leave its pool: a new one may reach the primary."""
        return statements[-1] == self._takes_writes and not rows[0][0]


def impatient(source: Source) -> Source:
    """Return a source that soon gives up on a silent server, for a caller that tries again."""
    has_foreign_driver = isinstance(source, BlockingSource | _AsyncEngineSource)
    return _ImpatientSource(source) if has_foreign_driver and source.dialect != "sqlite" else source


def sources_of_store(store: Store) -> list[Source]:
    """Return the database that has the store itself, if it is a PostgreSQL."""
    if (address := getattr(store, "postgresql_address", None)) is None:
        return []
    from quorate.tasks.outbox.postgresql import WITHOUT_OWN_SCHEMA

    sources = [_of_postgresql(address)]
    with suppress(KeyError, OSError):  # the default role is the account's name, which it may lack
        *_, role = address.login(0)
        if role == address.schema:  # an outbox in that schema hides the one that other roles write
            sources.append(_of_postgresql(address, WITHOUT_OWN_SCHEMA))
    return sources


def source_of(database: Any) -> Source:
    """Return the source for an engine, a URL, a Django alias or a `Database`.

    Raises InvalidRequest and ConfigurationError.
    """
    database = getattr(database, "_wrapped", database)  # of the blocking client
    if isinstance(database, Database):
        return _OwnSource(database)
    if isinstance(database, str):
        return _of_url(database) if "://" in database else of_django(database)
    if hasattr(database, "sync_engine"):
        return _AsyncEngineSource(database)
    if not hasattr(database, "raw_connection"):
        raise InvalidRequest(
            "expected a SQLAlchemy engine, a URL, a Django database alias or client.database(...), "
            f"not a {type(database).__name__}"
        )
    return _of_engine(database)


def of_django(alias: str) -> BlockingSource:
    """Return the source for a database of Django. Raises InvalidRequest."""
    if not is_django_configured():
        raise InvalidRequest(f"{alias!r} is no URL, and Django's settings are not loaded")
    from django.db import connections

    if alias not in connections:
        raise InvalidRequest(f"Django has no database {alias!r}")
    dialect, settings = dialect_of(connections[alias]), connections[alias].settings_dict
    name = _address(dialect, *(str(settings[each] or "") for each in ("HOST", "PORT", "NAME")))
    driver = _Driver(dialect)

    def run(statements: Sequence[str]) -> Sequence[Any]:
        from django.db import reset_queries

        if not connections[alias].in_atomic_block:  # a test may be counting queries
            reset_queries()
            if not connections[alias].get_autocommit():  # the connection is this thread's own
                connections[alias].set_autocommit(True)
        rows = driver.run(connections[alias], statements)
        if driver.found_replica(statements, rows):
            connections[alias].connection.close()  # Django alone would return it to its pool
            connections[alias].close()
        return rows

    return BlockingSource(name, dialect, run, lambda: connections[alias].close())  # noqa: PLW0108  that of the thread


def _of_url(url: str) -> Source:
    try:
        if url.startswith(("postgresql://", "postgres://")):
            from quorate.engines.postgresql.address import Address

            return _of_postgresql(Address(url))
        from sqlalchemy import create_engine
        from sqlalchemy.exc import ArgumentError

        with suppress(ArgumentError):
            engine = create_engine(url)
            return _of_engine(engine, engine.dispose)
    except ImportError as error:
        raise ConfigurationError(f"{without_password(url)} needs a package: {error}") from error
    raise ConfigurationError(f"{without_password(url)} is no URL of PostgreSQL or of SQLAlchemy")


def _of_postgresql(address: Address, *first: str) -> Source:
    from quorate.tasks.outbox.postgresql import LibpqSource

    given = (address.libpq_parameters().get(name, "") for name in ("host", "port", "dbname"))
    return LibpqSource(_address("postgresql", *given), address, *first)


def _of_engine(engine: Any, disconnect: Callable[[], object] = lambda: None) -> BlockingSource:
    driver = _Driver(dialect_of(engine))

    def run(statements: Sequence[str]) -> Sequence[Any]:
        with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
            return driver.run_in_sqlalchemy(connection, statements)

    return BlockingSource(_name_of(engine.url), dialect_of(engine), run, disconnect)


def _name_of(url: Any) -> str:
    host = url.host or url.query.get("host") or ""
    return _address(url.get_backend_name(), host, str(url.port or ""), url.database or "")


def _address(scheme: str, host: str, port: str, database: str) -> str:
    return without_password(f"{scheme}://{host}{':' * bool(port)}{port}/{database}")
