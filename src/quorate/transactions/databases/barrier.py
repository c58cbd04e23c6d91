"""Lets each call of a transaction act once in a service's own database.

Calls are repeated after a lost answer, and can come in the wrong order: an undo before its action,
or an action after its undo. The barrier is a table in the same database. It is written in the local
transaction of the call, so it always agrees with what the call has done.

This is the sub-transaction barrier of dtm: an undo also takes the place of its action. If that was
still free, there is nothing to undo, and the action will find its place taken.
"""

from __future__ import annotations

import math
import time
from collections.abc import Mapping
from datetime import timedelta
from typing import Any, Final

from sqlalchemy import (
    BigInteger,
    Column,
    Connection,
    Integer,
    MetaData,
    String,
    Table,
    Text,
    delete,
    func,
    inspect,
    select,
    update,
)
from sqlalchemy.dialects import mysql, postgresql, sqlite
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session
from sqlalchemy.schema import CreateIndex, CreateTable

from quorate.errors import InvalidRequest
from quorate.transactions.databases.connections import is_autocommit

ACT: Final = "act"
UNDO: Final = "undo"
NAME: Final = String(255).with_variant(
    # MySQL's usual collations take upper and lower case as equal.
    mysql.VARCHAR(255, charset="utf8mb4", collation="utf8mb4_bin"),
    "mysql",
    "mariadb",
)
MYSQL: Final = frozenset({"mysql", "mariadb"})
DUPLICATE_INDEX: Final = 1061
INSERTS: Final[dict[str, Any]] = {
    "postgresql": postgresql.insert,
    "sqlite": sqlite.insert,
    "mysql": mysql.insert,
    "mariadb": mysql.insert,
}
TIME_QUERIES: Final = {
    "postgresql": "SELECT date_part('epoch', clock_timestamp())",
    "sqlite": "SELECT (julianday('now') - 2440587.5) * 86400",
    "mysql": "SELECT UNIX_TIMESTAMP()",
    "mariadb": "SELECT UNIX_TIMESTAMP()",
}
TIME_REFRESH_SECONDS: Final = 30.0


def database_time(connection: Connection) -> float:
    """Return the Unix time by the database's clock. A service's own could forget calls early."""
    now = time.monotonic()
    asked_at, told = connection.info.get("quorate_time", (-math.inf, 0.0))
    if now - asked_at > TIME_REFRESH_SECONDS:
        query = TIME_QUERIES[connection.dialect.name]
        asked_at, told = now, float(connection.exec_driver_sql(query).scalar_one())
        connection.info["quorate_time"] = asked_at, told
    return float(told + now - asked_at)


class Barrier:
    """A barrier in a table of the service's database.

    All methods take a `Connection` or a `Session`. For the async versions, use `await
    session.run_sync(barrier.is_first, ...)`.
    """

    def __init__(self, table: str = "quorate_calls") -> None:
        self._table = Table(
            table,
            MetaData(),
            Column("name", NAME, primary_key=True),
            Column("part", Integer, primary_key=True, autoincrement=False),
            Column("operation", NAME, primary_key=True),
            Column("called", BigInteger, nullable=False, index=True),
            Column("result", Text().with_variant(mysql.LONGTEXT(), *MYSQL)),
        )

    def create(self, connection: Connection | Session) -> None:
        """Create the table if it does not exist. MariaDB and MySQL commit an open transaction."""
        bare = _bare(connection)
        if inspect(bare).has_table(self._table.name):  # creating needs a privilege
            return
        if bare.dialect.name == "postgresql":  # where IF NOT EXISTS fails in a race
            bare.execute(select(func.pg_advisory_xact_lock(func.hashtext(self._table.name))))
        bare.execute(CreateTable(self._table, if_not_exists=True))
        for index in self._table.indexes:
            try:
                bare.execute(CreateIndex(index, if_not_exists=bare.dialect.name not in MYSQL))
            except DBAPIError as error:
                if getattr(error.orig, "args", ())[:1] != (DUPLICATE_INDEX,):
                    raise

    def is_first(
        self,
        connection: Connection | Session,
        transaction: str,
        part: int,
        operation: str,
        *,
        has_other_effects: bool = False,
    ) -> bool:
        """Return whether a call has to act. Do so in the same local transaction, and commit it.

        `operation` is "act", "confirm" or "undo". It is False for a retry, for an action that
        comes after its undo, and for an undo without a committed action. With `has_other_effects`,
        the last one is True: the action may have done something outside of this database before it
        failed. Raises InvalidRequest for a connection in autocommit.
        """
        bare = _in_transaction(connection)
        was_done = operation != UNDO or not self._take(bare, transaction, part, ACT)
        return self._take(bare, transaction, part, operation) and (was_done or has_other_effects)

    def keep(
        self, connection: Connection | Session, transaction: str, part: int, result: str
    ) -> None:
        """Keep what an action has returned, as text, for a retry of its call."""
        row = self._row(transaction, part, ACT)
        _bare(connection).execute(update(self._table).where(*row).values(result=result))

    def kept(self, connection: Connection | Session, transaction: str, part: int) -> str | None:
        """Return what was kept of an action, or None."""
        row = self._row(transaction, part, ACT)
        found = _bare(connection).execute(select(self._table.c.result).where(*row)).scalar()
        return None if found is None else str(found)

    def forget(self, connection: Connection | Session, age: timedelta) -> int:
        """Delete the calls that are older than `age`, and return their number.

        Choose an age after which no call of a transaction can come any more, such as 30 days.
        """
        old = self._table.c.called < int(database_time(_bare(connection)) - age.total_seconds())
        return _bare(connection).execute(delete(self._table).where(old)).rowcount

    def lock(self, connection: Connection, transaction: str, part: int) -> dict[str, str | None]:
        """Wait for other calls of a part, and return what is kept of it, by operation.

        The action's place is taken afterwards. Raises InvalidRequest in autocommit.
        """
        if self._take(_in_transaction(connection), transaction, part, ACT):
            return {}
        columns = self._table.c
        row = self._row(transaction, part, ACT)
        connection.execute(update(self._table).where(*row).values(called=columns.called))
        rows = select(columns.operation, columns.result).where(*row[:2])
        return {operation: result for operation, result in connection.execute(rows)}  # noqa: C416  a result has `keys`

    def note(
        self,
        connection: Connection,
        transaction: str,
        part: int,
        rows: Mapping[str, str | None],
        shift: timedelta,
    ) -> None:
        """Keep further rows of a part that is locked, by operation.

        They count as `shift` younger. So services that share the table can expire it by one rule.
        """
        called = int(database_time(connection) + shift.total_seconds())
        common = {"name": transaction, "part": part, "called": called}
        values = [{**common, "operation": key, "result": value} for key, value in rows.items()]
        if values:
            connection.execute(self._table.insert(), values)
        if shift < timedelta(0):
            lock = self._row(transaction, part, ACT)
            connection.execute(update(self._table).where(*lock).values(called=called))

    def fence(self, connection: Connection, transaction: str, part: int, row: str) -> int:
        """Return the number in a row of a part that is locked, or 0 if there is none."""
        found = select(self._table.c.result).where(*self._row(transaction, part, row))
        return int(connection.scalar(found) or 0)

    def raise_fence(
        self, connection: Connection, transaction: str, part: int, row: str, number: int
    ) -> dict[str, str | None]:
        """Raise the number in a row, and return what `lock` does. The action's place stays free."""
        rows = self.lock(connection, transaction, part)
        number = max(number, self.fence(connection, transaction, part, row))
        for each in (row,) if rows else (row, ACT):
            connection.execute(delete(self._table).where(*self._row(transaction, part, each)))
        self.note(connection, transaction, part, {row: str(number)}, timedelta(0))
        return rows

    def expire(self, connection: Connection, age: timedelta, limit: int) -> None:
        """Delete some transactions whose calls are all older than `age`."""
        columns, oldest = self._table.c, int(database_time(connection) - age.total_seconds())
        old = select(columns.name).where(columns.called < oldest).limit(limit)
        names = set(connection.scalars(old))
        if names:
            recent = select(columns.name).where(columns.name.in_(names), columns.called >= oldest)
            names -= set(connection.scalars(recent))
            # By their keys: a search that deletes would wait for the rows of running calls.
            connection.execute(delete(self._table).where(columns.name.in_(names)))

    def _row(self, transaction: str, part: int, operation: str) -> tuple[Any, ...]:
        columns = self._table.c
        return (
            columns.name == transaction,
            columns.part == part,
            columns.operation == operation,
        )

    def _take(self, connection: Connection, transaction: str, part: int, operation: str) -> bool:
        """Take the place of a call. Return False if it was taken before."""
        statement = INSERTS[connection.dialect.name](self._table).values(
            name=transaction,
            part=part,
            operation=str(operation),
            called=int(database_time(connection)),
        )
        if not isinstance(statement, mysql.Insert):
            # An error would end PostgreSQL's transaction.
            done = connection.execute(
                statement.on_conflict_do_nothing(), execution_options={"preserve_rowcount": True}
            )
            return done.rowcount == 1
        # A failed INSERT would keep a shared lock, on which two retries deadlock.
        again = statement.on_duplicate_key_update(called=self._table.c.called + 1)
        return (
            connection.execute(again, execution_options={"preserve_rowcount": True}).rowcount == 1
        )


def _in_transaction(connection: Connection | Session) -> Connection:
    bare = _bare(connection)
    if is_autocommit(bare):
        raise InvalidRequest(
            "a barrier has no effect in autocommit: begin a transaction, ask the barrier and "
            "write in it, then commit"
        )
    return bare


def _bare(connection: Connection | Session) -> Connection:
    return connection.connection() if isinstance(connection, Session) else connection
