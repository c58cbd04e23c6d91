"""Branches whose local transactions commit at once, and are undone from a record if need be.

Other transactions must not change the same rows until the whole transaction has ended. So the
coordinator keeps their names, and each local commit first claims the rows that it changed.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from copy import copy
from functools import partial
from typing import Any, Final

from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError
from sqlalchemy.ext.asyncio import AsyncEngine

from quorate.errors import BranchRefused, ConfigurationError, InvalidRequest
from quorate.runtime.concurrency.tasks import shielded
from quorate.transactions.databases.connections import (
    AnyConnection,
    AnyEngine,
    apart,
    connect,
    cut_after,
    discard,
    is_autocommit,
    release,
    run,
    run_within,
    sync_connection,
    sync_engine,
)
from quorate.transactions.databases.server_sessions import ServerSession, server_session
from quorate.transactions.databases.undo import driver, records, restore, triggers
from quorate.transactions.databases.undo.queries import DIALECTS, Catalog, Queries, batches
from quorate.transactions.databases.undo.session import Begin, Session
from quorate.transactions.savepoints import savepoints_of

Claim = Callable[[int, Sequence[str]], Awaitable[None]]
"""Keeps the rows of a local commit from other transactions. Raises if another one has any."""
CATALOG: Final = "quorate_undo"
"""Where an engine keeps what is known of its tables."""
WORK_SECONDS: Final = 600.0
"""How long a local commit or one try of an undo may take."""


class UndoableBranch:
    """A connection whose local transactions can be undone. Commit them as usual."""

    def __init__(self, connection: AnyConnection, session: Session, server: ServerSession) -> None:
        self.connection = connection
        self._end_session = partial(server.end_if_given_up, connection.engine)
        self._session = session
        self._users = 1
        self._has_dropped = False
        blocking = sync_connection(connection)
        vars(blocking)["close"] = partial(self._close, weakref.ref(blocking))

    def share(self) -> bool:
        """Let a further caller use the connection, if it is open and idle."""
        if self.connection.closed or self._session.has_work or self.connection.in_transaction():
            return False
        self._users += 1
        return True

    def _close(self, connection: Callable[[], Any]) -> None:
        """Stand in for the connection's `close`, which drops what is not committed."""
        self._has_dropped = self._has_dropped or bool(self._session.changes.log)
        self._users -= 1
        if self._users > 0:
            connection().rollback()
        else:
            Connection.close(connection())

    @property
    def number(self) -> int:
        """How many local transactions have changed something, or have tried to."""
        return self._session.number

    async def commit(self, seconds: float = WORK_SECONDS) -> None:
        """Commit the open local transaction in time, and return the connection to its pool."""
        self._users = 1
        if self._session.doubt is not None:
            await self.rollback()
            raise BranchRefused(
                "a local commit with undo=True failed, and may have happened all the same: the "
                "whole transaction is undone, so run it again"
            ) from self._session.doubt
        if self._has_dropped:
            await self.rollback()
            raise BranchRefused(
                "a connection with undo=True was closed with changes that were neither committed "
                "nor rolled back: call commit(), or leave it open"
            )
        try:
            if self._session.has_work or self.connection.in_transaction():
                with cut_after(min(max(seconds, 1), WORK_SECONDS), self.connection):
                    await run(self.connection, self._commit)
        except BaseException:
            await self.rollback()
            raise
        await release(self.connection)
        await self._end_session()

    def _commit(self, connection: Connection) -> None:
        connection.commit()
        # SQLAlchemy knows nothing of a transaction that a raw cursor has begun.
        if self._session.has_work:
            connection.begin().commit()

    async def rollback(self) -> None:
        """Roll back the open local transaction only, and return the connection to its pool."""
        self._users = 1
        try:
            await release(self.connection)
        except Exception:  # noqa: BLE001  the end of its session rolls a broken connection back
            with suppress(Exception):
                await discard(self.connection)
        await self._end_session()


async def open_undoable(engine: AnyEngine, transaction: str, claim: Claim) -> UndoableBranch:
    """Open a connection whose local transactions can be undone.

    Before each local commit, `claim(number, rows)` gets the names of the changed rows, as
    "database/table/primary key". `number` counts these commits from 1. If it raises, the local
    transaction is rolled back. Raises ConfigurationError for a database that is not supported, and
    for an engine in autocommit.
    """
    _check_name(transaction)
    catalog = await _catalog(engine)
    connection = await connect(engine)
    try:
        blocking = sync_connection(connection)
        _check_transactional(blocking)
        server = await run_within(WORK_SECONDS, connection, server_session)
        queries, begin = Queries(blocking, catalog), _beginner(engine, claim)
        session = Session(queries, transaction, begin, savepoints_of(blocking))
        session.marking = server.marking
        driver.record(blocking, session)
    except BaseException:
        await discard(connection)
        raise
    return UndoableBranch(connection, session, server)


async def undo(engine: AnyEngine, transaction: str, number: int, database_id: str = "") -> None:
    """Undo a local transaction, from any process and any number of times.

    If it has not committed yet, it never will. Undo the last one of a transaction first. Raises
    RowChanged if others have changed one of its rows: nothing is undone then. Raises InvalidRequest
    if the engine reaches another database than the one with `database_id`.
    """
    _check_name(transaction)
    catalog = await _catalog(engine)
    if database_id not in {"", catalog.database}:
        if table := await _with_queries(engine, lambda own: records.table_with(own, database_id)):
            catalog = copy(catalog)
            catalog.undo_table = table
        # A missing record would count as a commit that has not happened.
        elif transaction not in await undo_records(engine, transaction[:-1], "~", 100):
            raise InvalidRequest(
                "the engine reaches another database than the one that has the changes, or the "
                "table quorate_undo was dropped, or this user has no rights on it: give each "
                "database its own quorate_name, and grant the rights"
            )

    def put_back(queries: Queries) -> None:
        queries.catalog = catalog
        restore.undo(queries, transaction, number)

    await _with_queries(engine, put_back, is_apart=True)


async def forget_undo(engine: AnyEngine, transactions: Sequence[str], *, keep: bool = True) -> None:
    """Delete the records of transactions that have ended, and can't commit anything any more.

    Without `keep`, the connection is closed afterwards.
    """

    def forget(queries: Queries) -> None:
        for names in batches(transactions):
            records.forget(queries, names)
            queries.driver.commit()

    await _catalog(engine)
    await _with_queries(engine, forget, keep=keep)


async def undo_records(engine: AnyEngine, after: str, before: str, limit: int) -> list[str]:
    """Return the first transactions with undo records whose names are between two texts."""

    def find(queries: Queries) -> list[str]:
        return records.names(queries, after, before, limit) if records.find_table(queries) else []

    return await _with_queries(engine, find) if engine.dialect.name in DIALECTS else []


async def set_triggers(engine: AnyEngine, *, remove: bool = False) -> dict[str, str]:
    """Install, renew or remove the row triggers of all tables of a database.

    Return for each table why it has got none, or an empty text. SQLite needs none.
    """

    def change(queries: Queries) -> dict[str, str]:
        reasons = {}
        for name in triggers.tables_of(queries):
            try:
                (triggers.remove if remove else triggers.install)(queries, name)
                reasons[".".join(name)] = ""
            except InvalidRequest as error:
                reasons[".".join(name)] = str(error).partition("automatic undo: ")[2]
            queries.driver.commit()  # so that only one table is locked at a time
        return reasons

    return {} if engine.dialect.name == "sqlite" else await _with_queries(engine, change)


async def _catalog(engine: AnyEngine) -> Catalog:
    """Return what is known of an engine's database, which has the table of records then."""
    catalog = _known(engine)
    if not catalog.database:
        await _with_queries(engine, records.prepare_table)
    return catalog


def _known(engine: AnyEngine) -> Catalog:
    if engine.dialect.name not in DIALECTS:
        raise ConfigurationError(
            f"automatic undo does not support {engine.dialect.name}: use PostgreSQL, MariaDB, "
            "MySQL or SQLite"
        )
    own = vars(sync_engine(engine))
    catalog: Catalog = own.get(CATALOG) or own.setdefault(CATALOG, Catalog())
    return catalog


async def _with_queries[Result](
    engine: AnyEngine,
    work: Callable[[Queries], Result],
    *,
    keep: bool = True,
    is_apart: bool = False,
) -> Result:
    """Do something on a connection of its own. Raises the errors of SQLAlchemy.

    With `is_apart` it is none of the pool, unless the pool may be the only way to an SQLite.
    """
    catalog = _known(engine)

    def on(connection: Connection) -> Result:
        if connection.dialect.name != "sqlite" and is_autocommit(connection):
            connection.execution_options(isolation_level="READ COMMITTED")
        queries = Queries(connection, catalog)
        try:
            result = work(queries)
            queries.driver.rollback()
        except queries.error as error:
            raise DBAPIError.instance(
                None, None, error, queries.error, dialect=connection.dialect
            ) from error
        return result

    if is_apart and engine.dialect.name != "sqlite":
        async with apart(engine, "undo", WORK_SECONDS) as connection:
            return await run_within(WORK_SECONDS, connection, on)
    connection = await connect(engine)
    try:
        result = await run_within(WORK_SECONDS, connection, on)
    except BaseException:
        await discard(connection)
        raise
    await (release if keep else discard)(connection)
    return result


def _beginner(engine: AnyEngine, claim: Claim) -> Begin:
    """Return what begins a claim, and returns how the committing thread or greenlet waits."""
    loop = asyncio.get_running_loop()

    def begin_in_greenlet(adapter: Any, *arguments: Any) -> Callable[[], None]:
        claiming = asyncio.ensure_future(_awaited(claim(*arguments)))
        return lambda: adapter.run_async(lambda _: _to_its_end(claiming))

    def begin_in_thread(_: Any, *arguments: Any) -> Callable[[], None]:
        with suppress(RuntimeError):
            if asyncio.get_running_loop() is loop:
                raise InvalidRequest("commit in a thread: this would block the event loop")
        return asyncio.run_coroutine_threadsafe(_awaited(claim(*arguments)), loop).result

    return begin_in_greenlet if isinstance(engine, AsyncEngine) else begin_in_thread


async def _to_its_end(claiming: asyncio.Task[None]) -> None:
    """Wait for a claim even if the caller is cancelled: else nobody knows whose locks they are."""
    try:
        await shielded(claiming)
    except asyncio.CancelledError:
        while not claiming.done():
            with suppress(asyncio.CancelledError, Exception):
                await shielded(claiming)
        raise


async def _awaited(claimed: Awaitable[None]) -> None:
    await claimed


def _check_transactional(connection: Connection) -> None:
    # In SQLite, the session begins its transactions by itself.
    if connection.dialect.name != "sqlite" and is_autocommit(connection):
        raise ConfigurationError(
            "automatic undo needs an engine without autocommit: leave isolation_level out"
        )


def _check_name(transaction: str) -> None:
    if not 0 < len(transaction) <= records.NAME_MAX:
        raise InvalidRequest(
            f"the name of a transaction must have 1 to {records.NAME_MAX} characters, not "
            f"{len(transaction)}"
        )
