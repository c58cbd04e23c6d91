"""Runs this package's own SQL on a driver's connection, in its open transaction."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final

from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError, IntegrityError

from quorate.transactions.databases.undo.tables import HOLE, Image, Row, Table

DIALECTS: Final = {
    "postgresql": "postgresql",
    "mysql": "mysql",
    "mariadb": "mysql",
    "sqlite": "sqlite",
}
ROWS_AT_ONCE: Final = 500
TABLES_KEPT: Final = 2_000
NO_LIMIT: Final = f" LIMIT {2**63 - 1}"
"""In MariaDB and MySQL, sql_select_limit silently cuts off each query that has no LIMIT."""
DENIED: Final = ((1142,), (1143,))
"""MariaDB's errors for a missing right on a table, and on a column."""


class Catalog:
    """What was read of a database. All connections of an engine share it."""

    def __init__(self) -> None:
        self.tables: dict[tuple[str, ...], Table] = {}
        """By the name in a statement. Each local transaction checks their versions."""
        self.undo_table = ""
        """The whole name of the table with the undo records."""
        self.database = ""
        """The first part of the names of rows."""
        self.defaults: dict[str, str] = {}
        """Settings that an undo gets from the engine, whatever a transaction has set."""

    def keep(self, name: tuple[str, ...], table: Table) -> None:
        """Remember a table."""
        if len(self.tables) >= TABLES_KEPT:
            self.tables.clear()
        self.tables[name] = table


class Queries:
    """Runs queries on a connection, where they are not recorded. Raises the driver's errors."""

    def __init__(self, connection: Connection, catalog: Catalog) -> None:
        self.catalog = catalog
        self.driver: Any = connection.connection.dbapi_connection
        self.dialect = DIALECTS[connection.dialect.name]
        self.is_mariadb = bool(getattr(connection.dialect, "is_mariadb", False))
        self.error: type[Exception] = connection.dialect.loaded_dbapi.Error
        self.paramstyle = connection.dialect.paramstyle
        self.engine_dialect = connection.dialect
        self.current = " FOR UPDATE" if self.dialect == "mysql" else ""
        """Without this, MariaDB reads rows as they were when the transaction began."""
        self.rowcount = 0

    def run(self, text: str, *values: Any) -> list[tuple[Any, ...]]:
        """Return the rows of a statement, which has a hole for each value."""
        if self.dialect == "mysql" and text.lstrip().startswith("SELECT"):
            text = _with_limit(text)
        cursor = self.driver.cursor()
        try:
            if self.dialect == "sqlite" and getattr(cursor, "row_factory", None):
                cursor.row_factory = None
            if values:
                cursor.execute(self._with_placeholders(text), values)
            else:
                cursor.execute(text)
            rows = cursor.fetchall() if cursor.description else []
            self.rowcount = cursor.rowcount
        finally:
            cursor.close()
        return list(map(self.plain, rows))

    def plain(self, row: Any) -> tuple[Any, ...]:
        """Return the values of a row, whatever the connection makes of rows and texts."""
        values = row.values() if isinstance(row, dict) else row
        if self.dialect == "mysql":
            return tuple(each.decode() if isinstance(each, bytes) else each for each in values)
        return tuple(values)

    def _with_placeholders(self, text: str) -> str:
        if self.paramstyle in {"format", "pyformat"}:
            return text.replace("%", "%%").replace(HOLE, "%s")
        first, *others = text.split(HOLE)
        sign = "?" if self.dialect == "sqlite" else "$"
        return first + "".join(f"{sign}{number}{part}" for number, part in enumerate(others, 1))

    def quoted(self, *parts: str) -> str:
        """Return a name in quotes."""
        sign = "`" if self.dialect == "mysql" else '"'
        return ".".join(sign + part.replace(sign, sign * 2) + sign for part in parts)

    def selection(self, table: Table, prefix: str = "") -> str:
        """Return what a query has to select for `Table.row`."""
        parts = enumerate(table.selection(prefix))
        return ", ".join(f"{part} AS quorate_{number}" for number, part in parts)

    def among(self, columns: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
        """Return a condition, for an index, that columns have the values of one of some rows."""
        lists = [", ".join(row) for row in rows]
        if not lists:
            return "0 = 1"
        if len(columns) == 1:
            return f"{columns[0]} IN ({', '.join(lists)})"
        names, values = ", ".join(columns), f"({'), ('.join(lists)})"
        if self.dialect == "mysql":
            return f"({names}) IN ({values})"
        return f"({names}) IN (SELECT * FROM (VALUES {values}) AS quorate_keys)"

    def at(self, table: Table, keys: Iterable[Image], prefix: str = "") -> str:
        """Return the condition for the rows with some primary keys."""
        columns = [prefix + each.quoted + each.collation for each in table.key_columns]
        return self.among(
            columns, (list(map(table.value, table.keys, key, strict=False)) for key in keys)
        )

    def rows_where(self, table: Table, condition: str, lock: str = "") -> list[Row]:
        """Return rows as they are now."""
        text = f"SELECT {self.selection(table)} FROM {table.only}{table.name} WHERE {condition}"
        return list(map(table.row, self.run(text + (lock or self.current))))

    def rows_at(self, table: Table, keys: Iterable[Image], lock: str = "") -> dict[str, Row]:
        """Return the rows with some primary keys as they are now, by their names."""
        return {
            row.name: row
            for some in batches(list(keys))
            for row in self.rows_where(table, self.at(table, some), lock)
        }

    def settings(self, table: Table) -> str:
        """Return the settings of the session that a table's rows depend on, as JSON."""
        return "{}" if table.settings == "'{}'" else self.run(f"SELECT {table.settings}")[0][0]

    def begin(self) -> None:
        """Take the lock of SQLite's file. Its driver would begin only after the rows were read."""
        if self.dialect == "sqlite" and not self.sqlite.in_transaction:
            self.run("BEGIN IMMEDIATE")

    @property
    def is_idle(self) -> bool:
        """Whether PostgreSQL's driver says that no transaction is open."""
        own = getattr(self.driver, "driver_connection", self.driver)
        if hasattr(own, "is_in_transaction"):
            return not own.is_in_transaction()
        return getattr(getattr(own, "info", None), "transaction_status", None) == 0

    @property
    def sqlite(self) -> Any:
        """The connection of SQLite itself."""
        found = hasattr(type(self.driver), "in_transaction")
        return self.driver if found else self.driver.driver_connection

    @contextmanager
    def atomically(self, name: str = "quorate_undo") -> Iterator[None]:
        """Roll back what the body has done if it raises an error."""
        self.run(f"SAVEPOINT {name}")
        try:
            yield
        except Exception:
            with suppress(self.error):  # the whole transaction may have ended
                self.run(f"ROLLBACK TO SAVEPOINT {name}")
                self.run(f"RELEASE SAVEPOINT {name}")
            raise
        self.run(f"RELEASE SAVEPOINT {name}")

    def is_denied(self, error: Exception) -> bool:
        """Return whether an error says that the user may not use something, or can't find it."""
        if self.dialect == "mysql":
            return error.args[:1] in DENIED
        return sqlstate(error).startswith("42")

    def breaks_constraint(self, error: Exception) -> bool:
        """Return whether an error of the driver is about a constraint."""
        wrapped = DBAPIError.instance("", (), error, self.error, dialect=self.engine_dialect)
        return isinstance(wrapped, IntegrityError) or sqlstate(error).startswith("23")


def _with_limit(query: str) -> str:
    head = query.removesuffix(" FOR UPDATE")
    has_limit = head.rpartition(" LIMIT ")[2].isdigit()
    return query if has_limit else head + NO_LIMIT + query[len(head) :]


def sqlstate(error: BaseException) -> str:
    """Return the standard code of an error, if the driver tells it."""
    return str(getattr(error, "sqlstate", None) or getattr(error, "pgcode", None) or "")


def batches[Item](items: Sequence[Item]) -> Iterator[Sequence[Item]]:
    """Give as many items at a time as one query should name."""
    return (items[start : start + ROWS_AT_ONCE] for start in range(0, len(items), ROWS_AT_ONCE))
