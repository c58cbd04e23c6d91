"""Finds the touched keys of a WITHOUT ROWID table with virtual columns, by temporary triggers.

APSW's preupdate hook gives no values for such a table, but it still counts the changes. So the keys
are trusted only if the triggers have run as often. If not, all rows are compared.

The triggers exist from a statement that may change the table until the next one of another kind.
So no query sees them, and no change of the schema meets them.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import apsw

from quorate.sql.entry import Row, Value
from quorate.sql.names import quoted
from quorate.sql.server.capture.tables import READ_ESCAPED, Layout, Layouts, ask
from quorate.sql.server.capture.touched_rows import TouchedRows
from quorate.sql.server.statements.rules import KEY_FUNCTION, KEY_TRIGGER

KEY_COLUMNS_MAX: Final = 400
"""A function of SQLite has at most 1,000 arguments."""
_TRIGGERS: Final = "SELECT name FROM temp.sqlite_schema WHERE type = 'trigger' AND name GLOB ?"
_EXISTS: Final = "SELECT 1 FROM temp.sqlite_schema WHERE type = 'trigger' AND name = ?"
_ROWS: Final = {"DELETE": ("old",), "INSERT": ("new",), "UPDATE": ("old", "new")}


class KeyTriggers:
    """The triggers of one connection."""

    def __init__(self, connection: apsw.Connection) -> None:
        self._connection = connection
        self._touched: TouchedRows | None = None
        """Who gets the keys. None if the open transaction has never had triggers."""
        self._tables: list[tuple[str, int]] = []
        """The name and the width of the key, by the number that a trigger passes."""
        self._encoding = "utf-8"
        connection.create_scalar_function(KEY_FUNCTION, self._report)

    def watch(self, layouts: Layouts, table: str, touched: TouchedRows) -> None:
        """Report the keys of a table to `touched`, if SQLite doesn't."""
        with suppress(apsw.MismatchError):  # it is gone since the statement was prepared
            layout = layouts.get(table)
            if layout.has_rowid or len(layout.names) == len(layout.all_names):
                return
            # A rollback to a savepoint may have removed the triggers.
            is_watched = ask(self._connection, _EXISTS, f"{KEY_TRIGGER}UPDATE {table}")
            if not is_watched and len(layout.key) <= KEY_COLUMNS_MAX:
                self._create(layout, touched)

    def remove(self) -> None:
        """Drop all triggers."""
        if self._touched is not None:
            self._touched.known_deletions.clear()
            for (name,) in ask(self._connection, _TRIGGERS, f"{KEY_TRIGGER}*"):
                ask(self._connection, f"DROP TRIGGER temp.{quoted(name)}")

    def forget(self) -> None:
        """Note that the transaction has ended."""
        self._touched, self._tables = None, []

    def _create(self, layout: Layout, touched: TouchedRows) -> None:
        connection, table = self._connection, layout.table
        self._touched, self._encoding = touched, ask(connection, "PRAGMA main.encoding")[0][0]
        self._tables.append((table, len(layout.key)))
        is_simple = self._replaces_only_same_key(table)
        for event, rows in _ROWS.items():
            # REPLACE sets off no trigger for what it deletes, so deletions can't always be counted.
            is_counted = not (is_simple and event == "DELETE")
            keys = (f"{row}.{quoted(column)}" for row in rows for column in layout.primary_key)
            ask(
                connection,
                f"CREATE TEMP TRIGGER {quoted(f'{KEY_TRIGGER}{event} {table}')} "
                f"{'AFTER' if is_counted else 'BEFORE'} {event} ON main.{quoted(table)} BEGIN "
                f"SELECT {KEY_FUNCTION}({len(self._tables) - 1}, {int(is_counted)}, "
                f"{', '.join(map(READ_ESCAPED.format, keys))}); END",
            )
        if is_simple:
            touched.known_deletions.add(table)

    def _replaces_only_same_key(self, table: str) -> bool:
        """Return whether a row that REPLACE deletes has exactly the key of the new one."""
        indexes = ask(self._connection, f"PRAGMA main.index_list({quoted(table)})")
        unique = [name for _, name, is_unique, *_ in indexes if is_unique]
        columns = ask(self._connection, f"PRAGMA main.index_xinfo({quoted(unique[0])})")
        return len(unique) == 1 and all(each[4] == "BINARY" for each in columns if each[5])

    def _report(self, *arguments: Value) -> None:
        assert self._touched is not None, "the rules let only the triggers call this"
        number, changes, *escaped = arguments
        table, width = self._tables[number]
        keys: list[Row] | None = None
        with suppress(UnicodeError):
            values = tuple(map(self._plain, escaped))
            keys = [values[at : at + width] for at in range(0, len(values), width)]
        self._touched.explain(table, keys, changes)

    def _plain(self, value: Value) -> Value:
        if isinstance(value, bytes):
            return value.decode(self._encoding)
        return bytes.fromhex(value) if isinstance(value, str) else value
