"""One run of a program's statement on its own cursor, in a form that says what it has changed."""

from __future__ import annotations

import sqlite3
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from quorate.transactions.databases.undo.changes import Changes
from quorate.transactions.databases.undo.queries import Queries
from quorate.transactions.databases.undo.statements import Statement


class Outcome(NamedTuple):
    """What the program's cursor shows after a statement."""

    rows: Sequence[Any] = ()
    description: Any = None
    rowcount: int = 0
    lastrowid: int | None = None


class Execution:
    """A statement with its parameters. Only the program's cursor knows how to adapt these."""

    def __init__(
        self,
        queries: Queries,
        changes: Changes,
        statement: Statement,
        cursor: Any,
        parameters: Any,
    ) -> None:
        self.queries = queries
        self.changes = changes
        self.statement = statement
        self.cursor = cursor
        self.parameters = parameters
        self.has_changed = False
        """Whether the database has made changes that the log may lack."""
        self.outcome = Outcome()

    def values(self, *spans: tuple[int, int]) -> Any:
        """Return the parameters that belong to some parts of the statement."""
        if self.parameters is None or isinstance(self.parameters, Mapping):
            return self.parameters
        given = self.parameters
        is_single = isinstance(given, str | bytes) or not hasattr(given, "__getitem__")
        before = self.statement.values_before
        return tuple(
            value
            for start, end in spans
            for value in ((given,) if is_single else tuple(given))[before(start) : before(end)]
        )

    def read(self, text: str, parameters: Any, last: int = 0) -> list[tuple[Any, ...]]:
        """Return the rows of a query that has parts of the statement, or their `last` columns."""
        self._execute(text, parameters)
        return [self._last(row, last) for row in self.cursor.fetchall()]

    def change(self, text: str, parameters: Any, added: int = 0) -> list[tuple[Any, ...]]:
        """Run a form of the statement. Return the columns that were added to its RETURNING."""
        cursor = self.cursor
        self._execute(text, parameters)
        self.has_changed = True
        description = cursor.description
        rows = list(cursor.fetchall()) if description else []
        count = len(rows) if description else cursor.rowcount
        last = getattr(cursor, "lastrowid", None)
        if not added:
            self.outcome = Outcome(rows, description, count, last)
            return []
        own = tuple(description[:-added])
        shown = [self._without(row, added) for row in rows] if own else []
        self.outcome = Outcome(shown, own or None, count, last)
        return [self._last(row, added) for row in rows]

    def returning(self, added: Sequence[str], own: str | None = None) -> str:
        """Return the statement's RETURNING with further columns."""
        statement = self.statement
        if own is None:
            own = statement.part(statement.returning + 1, statement.end)
        columns = [f"{statement.own(each)} AS quorate_{n}" for n, each in enumerate(added)]
        return " RETURNING " + ", ".join([own, *columns] if own else columns)

    def _execute(self, text: str, parameters: Any) -> None:
        if parameters is None:
            self.cursor.execute(text)
        else:
            self.cursor.execute(text, parameters)

    def _last(self, row: Any, added: int) -> tuple[Any, ...]:
        if not isinstance(row, dict) and not hasattr(row, "__getitem__"):
            self.statement.refuse(f"its cursor returns rows of type {type(row).__name__}")
        return self.queries.plain(list(row.values() if isinstance(row, dict) else row)[-added:])

    def _without(self, row: Any, added: int) -> Any:
        if isinstance(row, dict):
            return dict(list(row.items())[:-added])
        if isinstance(row, sqlite3.Row) or hasattr(row, "_fields"):
            self.statement.refuse("with RETURNING, its cursor must return tuples or dictionaries")
        self._last(row, added)
        return tuple(row)[:-added]
