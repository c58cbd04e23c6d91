"""Hides the replica's own tables from queries about the schema.

SQLite can't filter the rows of `sqlite_master`. So a query names a virtual table in its place, and
its columns and errors get the usual name back. Statements that define something stay as they are.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from functools import cache, partial
from typing import Any, Final, TypeAlias

import apsw

from quorate.sql.entry import Value
from quorate.sql.server.statements.rules import STATE_TABLE
from quorate.sql.server.statements.table_names import Tokens, statements_in
from quorate.sql.server.statements.text_search import AnyOf

Row: TypeAlias = tuple[Value, ...]
Ask: TypeAlias = Callable[[str], list[Row]]

PREFIX: Final = "quorate_visible_"
MENTION: Final = AnyOf("sqlite_master", "sqlite_schema", "table_list")
"""Finds the statements that may show own tables."""
_LISTS: Final = ("sqlite_master", "sqlite_schema", "pragma_table_list")
_READERS: Final = ("select", "values", "with", "insert", "replace", "update", "delete")
_ADDED: Final = re.compile(
    rf"/\*{PREFIX}((?:[0-9a-f]{{2}})*)\*/(?:AS)?\[\w+\]|\b{PREFIX}(?={'|'.join(_LISTS)})", re.ASCII
)
"""Finds what `rewritten` has put in. The comment has the text that was there, in hex."""
_SHADOWS: Final = "PRAGMA table_list(pragma_table_list)"
"""Finds a user's table of that name."""
_COUNTS: Final = "SELECT 1 FROM main.sqlite_schema WHERE sql LIKE 'CREATE TABLE%AUTOINCREMENT%'"
_SCHEMA_COLUMNS: Final = "type TEXT, name TEXT, tbl_name TEXT, rootpage INT, sql TEXT"
_LIST_COLUMNS: Final = "schema, name, type, ncol, wr, strict, arg HIDDEN"
_ARGUMENT: Final = 6


class VisibleSchema:
    """The schema as users see it on one connection. `ask` runs a query that no user wrote."""

    def __init__(self, connection: apsw.Connection, ask: Ask) -> None:
        self._ask = ask
        for name, columns, read in (
            ("sqlite_master", _SCHEMA_COLUMNS, self._objects),
            ("sqlite_schema", _SCHEMA_COLUMNS, self._objects),
            ("pragma_table_list", _LIST_COLUMNS, self._tables),
        ):
            module: Any = _Table(columns, read)
            connection.create_module(PREFIX + name, module, eponymous_only=True, read_only=True)

    def rewritten(self, text: str) -> str:
        """Return a text that reads the visible schema. The usual names become aliases."""
        edits: list[tuple[int, int, str]] = []
        for tokens in statements_in(text):
            reads = tokens[tokens.verb_at].word in _READERS
            for (_, name, start, end), alias_at in tokens.uses_of(_LISTS) if reads else ():
                if name == "pragma_table_list" and self._ask(_SHADOWS):
                    continue
                given = text[start:end].encode().hex()
                edits.append((start, end, f"/*{PREFIX}{given}*/[{PREFIX}{name}]"))
                if alias_at is not None:
                    edits.append((alias_at, alias_at, f"/*{PREFIX}*/AS[{name}]"))
        parts: list[str] = []
        done = 0
        for start, end, new in sorted(edits):
            parts += text[done:start], new
            done = end
        return "".join(parts) + text[done:]

    def without_own(self, text: str, rows: list[Row]) -> list[Row]:
        """Return the rows of a statement, without own tables if it is `PRAGMA table_list`."""
        if rows and len(rows[0]) > 1 and any(map(_lists_tables, statements_in(text))):
            return [row for row in rows if row[0] != "main" or not self._is_hidden(row[1])]
        return rows

    def _is_hidden(self, table: str) -> bool:
        # Every database has it, but a file only once it needs it.
        if table == "sqlite_sequence":
            return not self._ask(f"{_COUNTS} LIMIT 1")
        return table.startswith(STATE_TABLE)

    def _objects(self) -> list[Row]:
        found = self._ask("SELECT rowid, * FROM main.sqlite_schema ORDER BY rowid")
        return [row for row in found if not self._is_hidden(row[3])]

    def _tables(self) -> list[Row]:
        text = "PRAGMA table_list"
        found = self.without_own(text, self._ask(text))
        return [(number, *row, row[1]) for number, row in enumerate(found, 1)]


def restored(text: str) -> str:
    """Return the name of a column or a message as if the statement had not been rewritten."""
    return _ADDED.sub(lambda found: bytes.fromhex(found[1] or "").decode(errors="replace"), text)


def _lists_tables(tokens: Tokens) -> bool:
    name = tokens[3 if tokens[2].word == "." else 1].name
    return (tokens[0].word, name) == ("pragma", "table_list")


class _Table:
    """A virtual table and its module. The rows of `read` begin with their rowids."""

    def __init__(self, columns: str, read: Callable[[], list[Row]]) -> None:
        self.Connect = lambda *_: (f"CREATE TABLE x({columns})", self)
        self.Open = partial(_Cursor, read)
        self.Disconnect = lambda: None
        self.BestIndex = _plan


def _plan(constraints: Sequence[tuple[int, int]], _: object) -> tuple[object, ...] | None:
    """Take over the argument of `pragma_table_list`. SQLite checks all other conditions."""
    wanted = _ARGUMENT, apsw.SQLITE_INDEX_CONSTRAINT_EQ
    if wanted not in constraints:
        return None
    used: list[object] = [None] * len(constraints)
    used[constraints.index(wanted)] = 0, True
    return used, 0, None, False, 1


class _Cursor:
    """Goes through the rows of a `_Table`. apsw chooses the names of the methods."""

    def __init__(self, read: Callable[[], list[Row]]) -> None:
        self._read = cache(read)
        self._rest: Iterator[Any] = iter(())
        self._row: Sequence[Value] = []
        self.Eof = lambda: not self._row
        self.Column = lambda number: self._row[number + 1]
        self.Rowid = lambda: self._row[0]
        self.Close = lambda: None
        self.Filter, self.Next = self._rewind, self._step

    def _rewind(self, _: int, __: object, arguments: Sequence[Value]) -> None:
        rows: list[Any] = self._read()
        for name in arguments:
            rows = [row for row in rows if row[_ARGUMENT + 1].lower() == str(name).lower()]
        self._rest = iter(rows)
        self._step()

    def _step(self) -> None:
        self._row = next(self._rest, ())
