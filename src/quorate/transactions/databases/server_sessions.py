"""Ends the server's session of a connection that was given up, which would keep its locks.

A server may not notice for hours that a connection is gone. The session is found by a lock with a
random key that only it holds, since its number may be another session's by then. Behind a pooler of
PostgreSQL, the lock lasts only for a transaction: the session then serves other clients.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from contextlib import closing, suppress
from typing import Any, Final

from sqlalchemy import Connection, Pool, event, text
from sqlalchemy.exc import DBAPIError

from quorate.transactions.databases.connections import AnyEngine, apart, run_within
from quorate.transactions.databases.postgresql_drivers import driver_of

SESSION: Final = "quorate_server_session"
"""Where the pool keeps it, for as long as the driver's connection lasts."""
END_SECONDS: Final = 3.0

logger: logging.Logger = logging.getLogger("quorate.transactions")


class ServerSession:
    """The server's side of one connection."""

    def __init__(self) -> None:
        self._key = secrets.randbits(63)
        self.is_given_up = False
        self.marking = ""
        """A query that each transaction runs before it locks rows, if the session has no mark."""

    def mark(self, connection: Connection) -> None:
        """Take the lock for the whole session, if that belongs to the connection alone."""
        if connection.dialect.name != "postgresql":
            driver: Any = connection.connection.dbapi_connection
            with closing(driver.cursor()) as cursor:
                cursor.execute(f"DO GET_LOCK('quorate{self._key}', 0)")
            return
        self.marking = f"SELECT pg_try_advisory_xact_lock_shared({self._key})"
        driver = driver_of(connection)
        if driver.is_in_transaction:  # of a listener, and SET TRANSACTION may still follow
            return
        driver.stop_beginning()
        try:
            if driver.row(
                f"SELECT CASE WHEN pg_backend_pid() = {driver.announced_pid} "
                f"THEN pg_try_advisory_lock({self._key}) END"
            )[0]:
                self.marking = ""
        finally:
            driver.restore()

    async def end_if_given_up(self, engine: AnyEngine) -> None:
        """End it from another connection, if its own was discarded. Errors are logged."""
        if not self.is_given_up:
            return
        self.is_given_up = False
        try:
            async with asyncio.timeout(END_SECONDS), apart(engine, "end session") as other:
                await run_within(END_SECONDS, other, self._end)
        except Exception as error:  # noqa: BLE001  drivers have errors of their own
            logger.warning("a lost connection to %r may still hold locks: %r", engine.url, error)

    def _end(self, other: Connection) -> None:
        if other.dialect.name == "postgresql":
            other.exec_driver_sql(
                "SELECT pg_terminate_backend(pid) FROM pg_locks WHERE locktype = 'advisory' AND "
                f"objsubid = 1 AND (classid::bigint, objid::bigint) = {divmod(self._key, 1 << 32)}"
            )
        elif holder := other.scalar(text(f"SELECT IS_USED_LOCK('quorate{self._key}')")):
            with suppress(DBAPIError):  # it is just ending, and a user may always end its own
                other.exec_driver_sql(f"KILL CONNECTION {int(holder)}")


def server_session(connection: Connection) -> ServerSession:
    """Return the session of a connection. It blocks the first time, to mark the session."""
    if connection.dialect.name == "sqlite":
        return ServerSession()
    if SESSION not in connection.info:
        connection.info[SESSION] = ServerSession()
        with suppress(Exception):  # the next statement reports a broken connection
            connection.info[SESSION].mark(connection)
    found: ServerSession = connection.info[SESSION]
    return found


@event.listens_for(Pool, "invalidate")
def _on_invalidate(_driver: object, record: Any, _error: object) -> None:
    if SESSION in record.info:
        record.info[SESSION].is_given_up = True
