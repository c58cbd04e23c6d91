"""Refuses stale fencing tokens in a database transaction, with any DB-API 2.0 driver.

Each dialect needs two statements. The first one inserts the token, or raises the stored one, but
never lowers it. This locks the row until the transaction ends. The second one reads the result: the
token was accepted if the result is equal. The row count is not used, since drivers count unchanged
rows differently.

The second statement also reports whether the transaction is still open. Without a transaction, the
lock would already be released, and the protected write would be independent of the check.

The behaviour with concurrent transactions:

- PostgreSQL, READ COMMITTED: the first statement waits for the other transaction, and then sees
  its committed row. REPEATABLE READ and above: it fails with a serialization error if the row has
  changed since the transaction's snapshot. The second statement sees the row that the first locked.
- MariaDB and MySQL, every level: the first statement changes the newest row, not that of the
  snapshot. The second needs FOR UPDATE, since a plain read would see the snapshot.
- SQLite: the first statement takes the file's only write lock. A transaction that read before
  another one's commit gets SQLITE_BUSY.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple, Protocol

from quorate.errors import ConfigurationError, InvalidRequest, StaleToken
from quorate.fencing.fence import check_names
from quorate.runtime.interpreter.callbacks import plain_function

TABLE: Final = "quorate_fences"
ER_SP_DOES_NOT_EXIST: Final = 1305
TABLE_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*(\.[A-Za-z_][A-Za-z0-9_]*)?")


class Statements(NamedTuple):
    """The SQL statements of a dialect, with the placeholders {table}, {resource} and {token}."""

    create: str
    lift: str
    read: str

    def filled(self, table: str, resource: str, token: str) -> Statements:
        """Return the statements with the table's name and the driver's placeholders."""
        if not TABLE_NAME.fullmatch(table):
            raise ConfigurationError(
                f"{table!r} is not a valid table name: use letters, digits and _, and write a "
                "schema before a dot"
            )
        return Statements(
            *(part.format(table=table, resource=resource, token=token) for part in self)
        )


_MYSQL_CREATE: Final = (
    "CREATE TABLE IF NOT EXISTS {table} ("
    "resource VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin NOT NULL PRIMARY KEY, "
    "token BIGINT NOT NULL) ENGINE=InnoDB"
)
_MYSQL_LIFT: Final = (
    "INSERT INTO {table} (resource, token) VALUES ({resource}, {token}) "
    "ON DUPLICATE KEY UPDATE token = GREATEST(token, VALUES(token))"
)
DIALECTS: Final[dict[str, Statements]] = {
    "sqlite": Statements(
        create="CREATE TABLE IF NOT EXISTS {table} "
        "(resource TEXT NOT NULL PRIMARY KEY, token INTEGER NOT NULL)",
        lift="INSERT INTO {table} AS fence (resource, token) VALUES ({resource}, {token}) "
        "ON CONFLICT (resource) DO UPDATE SET token = MAX(fence.token, excluded.token)",
        # Only the driver knows whether a transaction is open.
        read="SELECT token, 1 FROM {table} WHERE resource = {resource}",
    ),
    "postgresql": Statements(
        create="CREATE TABLE IF NOT EXISTS {table} "
        "(resource TEXT NOT NULL PRIMARY KEY, token BIGINT NOT NULL)",
        lift="INSERT INTO {table} AS fence (resource, token) VALUES ({resource}, {token}) "
        "ON CONFLICT (resource) DO UPDATE SET token = GREATEST(fence.token, excluded.token)",
        read="SELECT token, txid_current_if_assigned() IS NOT NULL "
        "FROM {table} WHERE resource = {resource}",
    ),
    "mariadb": Statements(
        create=_MYSQL_CREATE,
        lift=_MYSQL_LIFT,
        read="SELECT token, @@in_transaction FROM {table} WHERE resource = {resource} FOR UPDATE",
    ),
    "mysql": Statements(
        create=_MYSQL_CREATE,
        lift=_MYSQL_LIFT,
        # With autocommit, only `has_savepoints` can tell whether a transaction is open.
        read="SELECT token, @@autocommit = 0 FROM {table} WHERE resource = {resource} FOR UPDATE",
    ),
}


def statements_of(dialect: str) -> Statements:
    """Return the statements of a dialect. Raises ConfigurationError for an unknown one."""
    try:
        return DIALECTS[dialect]
    except KeyError:
        raise ConfigurationError(
            f"the SQL dialect {dialect!r} is not supported: use one of {', '.join(DIALECTS)}"
        ) from None


PLACEHOLDERS: Final[dict[str, tuple[str, str]]] = {
    "qmark": ("?", "?"),
    "numeric": (":1", ":2"),
    "named": (":resource", ":token"),
    "format": ("%s", "%s"),
    "pyformat": ("%(resource)s", "%(token)s"),
}
"""The placeholders for the resource and the token, by the driver's paramstyle."""


class Cursor(Protocol):
    """A DB-API 2.0 cursor."""

    @property
    def connection(self) -> Any:
        """The cursor's connection."""

    def execute(self, operation: Any, parameters: Any = ..., /) -> Any:
        """Run a statement."""

    def fetchone(self) -> Any:
        """Return the next row, or None."""


class SqlFence:
    """A fence in a table of the protected database.

    `dialect` is one of sqlite, postgresql, mariadb and mysql, and `paramstyle` is that of the
    driver's module (`psycopg.paramstyle`). Raises ConfigurationError for others.
    """

    def __init__(self, dialect: str, *, paramstyle: str, table: str = TABLE) -> None:
        if paramstyle not in PLACEHOLDERS:
            raise ConfigurationError(
                f"{paramstyle!r} is not a paramstyle: use one of {', '.join(PLACEHOLDERS)}"
            )
        resource, token = PLACEHOLDERS[paramstyle]
        self._statements = statements_of(dialect).filled(table, resource, token)
        self._by_name = paramstyle in {"named", "pyformat"}
        self._dialect = dialect

    def create(self, cursor: Cursor) -> None:
        """Create the table if it does not exist. MariaDB and MySQL commit an open transaction."""
        plain_function(cursor.execute, "create(): cursor")(self._statements.create)

    def check(self, cursor: Cursor, resource: str, token: int) -> None:
        """Accept a token for the rest of the open transaction. Call it before the protected writes.

        Until the transaction ends, other transactions that check the same resource wait. Raises
        StaleToken if a higher token was accepted before: roll back, and stop. Raises InvalidRequest
        outside a transaction. After an error of the driver (a deadlock, a serialization failure, a
        busy database), the token was not accepted: roll back, and try the transaction again.
        """
        check_names(resource, token)
        execute = plain_function(cursor.execute, "check(): cursor")
        execute(self._statements.lift, self._parameters(resource=resource, token=token))
        execute(self._statements.read, self._parameters(resource=resource))
        row = cursor.fetchone()
        highest, is_open = row.values() if isinstance(row, Mapping) else row
        if self._dialect == "sqlite":
            is_open = cursor.connection.in_transaction
        elif self._dialect == "mysql":
            is_open = is_open or has_savepoints(execute)
        check_stored_token(resource, token, highest=highest, is_open=is_open)

    def _parameters(self, **values: str | int) -> Any:
        return values if self._by_name else tuple(values.values())


def has_savepoints(execute: Callable[[str], object]) -> bool:
    """Return whether a savepoint outlasts its statement. In MySQL, only a transaction's does."""
    execute("SAVEPOINT quorate_fence")
    try:
        execute("RELEASE SAVEPOINT quorate_fence")
    except Exception as error:
        cause = getattr(error, "orig", error)  # SQLAlchemy wraps the driver's error
        if ER_SP_DOES_NOT_EXIST in (*cause.args[:1], getattr(cause, "errno", None)):
            return False
        raise
    return True


def check_stored_token(resource: str, token: int, *, highest: int, is_open: object) -> None:
    """Raise StaleToken or InvalidRequest if the stored token shows that the check failed."""
    if token < highest:
        raise StaleToken(resource, token, highest)
    if not is_open:
        raise InvalidRequest(
            f"the fence of {resource!r} was checked outside a transaction, which has no effect: "
            "begin one (no autocommit), check and write in it, then commit"
        )
