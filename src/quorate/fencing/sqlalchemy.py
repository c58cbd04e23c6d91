"""Rejects stale fencing tokens in SQLAlchemy transactions.

It requires the sqlalchemy package.
"""

from __future__ import annotations

from typing import Final

from quorate.fencing.fence import check_names
from quorate.fencing.sql import TABLE, check_stored_token, has_savepoints, statements_of
from quorate.runtime.interpreter.callbacks import refuse_unless_plain

try:
    from sqlalchemy import BigInteger, Connection, bindparam, text
    from sqlalchemy.orm import Session
except ModuleNotFoundError as _missing:
    raise ModuleNotFoundError(
        "quorate.fencing.sqlalchemy needs SQLAlchemy: pip install sqlalchemy",
        name=_missing.name,
    ) from _missing

RESOURCE: Final = ":resource"
TOKEN: Final = ":token"  # noqa: S105  a placeholder


class SqlAlchemyFence:
    """A fence in a table of the protected database.

    `check` takes a `Connection` or a `Session`. For the async versions, use `await
    session.run_sync(fence.check, resource, token)`.
    """

    def __init__(self, table: str = TABLE) -> None:
        statements_of("sqlite").filled(table, RESOURCE, TOKEN)
        self._table = table

    def create(self, connection: Connection | Session) -> None:
        """Create the table if it does not exist. MariaDB and MySQL commit an open transaction."""
        connection, dialect = _opened(connection)
        connection.execute(text(statements_of(dialect).filled(self._table, RESOURCE, TOKEN).create))

    def check(self, connection: Connection | Session, resource: str, token: int) -> None:
        """Accept a token for the rest of the open transaction. Call it before the protected writes.

        Until the transaction ends, other transactions that check the same resource wait. Raises
        StaleToken if a higher token was accepted before: roll back, and stop. Raises InvalidRequest
        for a connection in autocommit. After an error of SQLAlchemy (a deadlock, a serialization
        failure, a busy database), the token was not accepted: roll back, and try the transaction
        again.
        """
        check_names(resource, token)
        connection, dialect = _opened(connection)
        statements = statements_of(dialect).filled(self._table, RESOURCE, TOKEN)
        # Some drivers need the type, since they would send a plain number with 32 bits.
        lift = text(statements.lift).bindparams(bindparam("token", type_=BigInteger))
        connection.execute(lift, {"resource": resource, "token": token})
        highest, is_open = connection.execute(text(statements.read), {"resource": resource}).one()
        if dialect == "sqlite":
            driver = connection.connection.driver_connection
            is_open = driver is not None and driver.in_transaction
        elif dialect == "mysql":
            is_open = is_open or has_savepoints(connection.exec_driver_sql)
        check_stored_token(resource, token, highest=highest, is_open=is_open)


def _opened(connection: Connection | Session) -> tuple[Connection, str]:
    refuse_unless_plain(connection.execute, "the fence's connection")
    if isinstance(connection, Session):
        connection = connection.connection()
    dialect = connection.dialect
    # SQLAlchemy has one dialect for MySQL and MariaDB, with a flag for the server.
    is_mariadb = getattr(dialect, "is_mariadb", False)
    return connection, "mariadb" if is_mariadb else dialect.name
