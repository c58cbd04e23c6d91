"""Which rows a text with several statements returns."""

from __future__ import annotations

from typing import Any


class ScriptResult:
    """Keeps the rows of the last query, and of the queries just before it with the same columns.

    A result has one list of columns, so other rows would appear under the wrong names.
    """

    def __init__(self, rows: list[Any]) -> None:
        self._rows = rows
        self.columns: tuple[Any, ...] = ()
        """The names and types of the last query's columns."""
        self.is_joined = False
        """Whether it has kept the rows of an earlier query."""

    def begin_statement(self, columns: tuple[Any, ...]) -> None:
        """Note the columns of the statement that runs next."""
        if not columns:
            return
        if [name for name, _ in columns] != [name for name, _ in self.columns]:
            self._rows.clear()
        self.columns, self.is_joined = columns, bool(self._rows)
