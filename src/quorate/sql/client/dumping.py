"""Writes a SQLite file as SQL statements that create it again."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from itertools import pairwise
from typing import Any, Final

import apsw

from quorate.errors import InvalidRequest
from quorate.sql.lexer import tokens_of, unquoted
from quorate.sql.names import ROWID_NAMES, folded, quoted

COMPUTED: Final = ("fts5vocab", "fts4aux", "fts3tokenize", "dbstat")
"""The modules whose tables store no rows."""
CONTROL: Final = re.compile(r"[\0-\x08\x0b-\x1f]")
"""What a script can't hold, or loses on its way through an editor or a pipe."""


def dump(path: str) -> Iterator[str]:
    """Give the statements, most of them a line. Raises InvalidRequest if a table can't be read."""
    with closing(apsw.Connection(path, flags=apsw.SQLITE_OPEN_READONLY)) as file:
        yield from _Dump(file).statements()


class _Dump:
    """One dump of a file that nobody else uses."""

    def __init__(self, file: apsw.Connection) -> None:
        self._file = file
        self._encoding = file.pragma("encoding")
        self._schema = self._ask(
            "SELECT type, name, sql FROM sqlite_schema WHERE sql NOT NULL "
            "AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' ORDER BY rowid"
        )
        listed = self._ask("PRAGMA main.table_list")
        self._kinds = {name: kind for _, name, kind, *_ in listed}
        self._without_rowid = {row[1] for row in listed if row[4]}

    def statements(self) -> Iterator[str]:
        """Give all statements. Only the last ones commit, so a part of them restores nothing."""
        rows = [self._virtual_rows(name, text) for name, text in self._items("virtual")]
        rows += [self._rows(name) for name, _ in self._items("table")]
        # By these two lines, the sqlite3 shell knows a dump, and lets it write to shadow tables.
        yield "PRAGMA foreign_keys=OFF;"
        yield "BEGIN TRANSACTION;"
        yield "PRAGMA ignore_check_constraints = ON;"
        # A virtual table may take its columns from a table or a view.
        yield from self._definitions("table", "view", "virtual")
        for each in rows:
            yield from each
        yield from self._definitions("index", "trigger")
        if any("AUTOINCREMENT" in text.upper() for _, text in self._items("table")):
            yield from self._replaced("sqlite_sequence")
        if "sqlite_stat1" in self._kinds:
            yield "ANALYZE;"
        for name in ("user_version", "application_id"):
            yield f"PRAGMA {name} = {self._file.pragma(name)};"
        yield "PRAGMA ignore_check_constraints = OFF;"
        yield "COMMIT;"

    def _items(self, wanted: str) -> Iterator[tuple[str, str]]:
        for kind, name, text in self._schema:
            if (self._kinds[name] if kind == "table" else kind) == wanted:
                yield name, text

    def _definitions(self, *kinds: str) -> Iterator[str]:
        for kind in kinds:
            for _, text in self._items(kind):
                # The text may end within a comment.
                yield next(text + end for end in (";", "\n;", "*/;") if apsw.complete(text + end))

    def _virtual_rows(self, table: str, definition: str) -> Iterator[str]:
        """Return what fills a virtual table: its rows, or its index if they don't determine it."""
        module, options = _module_of(definition)
        columns = self._columns(table, with_rowid=not module.startswith("rtree"))
        if module in COMPUTED:
            return iter(())
        shadows = {
            name.rpartition("_")[2].lower(): name
            for name, _ in self._items("shadow")
            if folded(name.rpartition("_")[0]) == folded(table)
        }
        if "content" in shadows and "content" in options and "contentless_unindexed" not in options:
            self._kinds[shadows.pop("content")] = "table"  # a user's, with the name of a shadow
        # FTS5 keeps its version there, and settings such as the ranking.
        has_settings = module == "fts5" and len([*self._rows(shadows["config"])]) > 1
        if module in ("fts4", "fts5") and (has_settings or options & {"content", "languageid"}):
            return (line for name in shadows.values() for line in self._replaced(name))
        return self._inserts(table, columns)

    def _replaced(self, table: str) -> Iterator[str]:
        yield f"DELETE FROM {quoted(table)};"  # noqa: S608  quoted
        yield from self._inserts(table, self._columns(table, with_rowid=False))

    def _rows(self, table: str) -> Iterator[str]:
        indexes = self._ask(f"PRAGMA index_list({quoted(table)})")
        has_key = any(row[5] for row in self._ask(f"PRAGMA table_info({quoted(table)})"))
        is_rowid_key = has_key and all(row[3] != "pk" for row in indexes)
        is_hidden = not is_rowid_key and table not in self._without_rowid
        return self._inserts(table, self._columns(table, with_rowid=is_hidden))

    def _columns(self, table: str, *, with_rowid: bool) -> list[str]:
        """Return the columns that are not computed, after a name for the rowid if one is free."""
        with _reading(table):
            found = self._ask(f"PRAGMA table_xinfo({quoted(table)})")
        taken = {row[1].lower() for row in found}
        rowid = [name for name in ROWID_NAMES if with_rowid and name not in taken][:1]
        return rowid + [name for _, name, *_, hidden in found if not hidden]

    def _inserts(self, table: str, columns: list[str]) -> Iterator[str]:
        names = ", ".join(map(quoted, columns))
        # Text is read as bytes, since it may be invalid. So a blob comes as its literal.
        values = ", ".join(
            f"CASE typeof({name}) WHEN 'text' THEN CAST({name} AS BLOB) "
            f"WHEN 'blob' THEN quote({name}) ELSE {name} END"
            for name in map(quoted, columns)
        )
        with _reading(table):
            for row in self._file.execute(f"SELECT {values} FROM {quoted(table)}"):  # noqa: S608  quoted
                given = ", ".join(map(self._literal, row))
                yield f"INSERT INTO {quoted(table)} ({names}) VALUES ({given});"  # noqa: S608  quoted

    def _literal(self, value: object) -> str:
        if not isinstance(value, bytes):
            text = "NULL" if value is None else str(value)
            return text.replace("inf", "9e999") if isinstance(value, float) else text
        with suppress(UnicodeDecodeError):
            text = value.decode(self._encoding)
            if not CONTROL.search(text):
                return "'" + text.replace("'", "''") + "'"
            value = text.encode()
        return f"CAST(X'{value.hex()}' AS TEXT)"

    def _ask(self, text: str) -> list[tuple[Any, ...]]:
        return self._file.execute(text).fetchall()


def _module_of(definition: str) -> tuple[str, set[str]]:
    """Return the module of a virtual table, and the names of its options."""
    tokens = list(tokens_of(definition))
    module = next(after for token, after in pairwise(tokens) if token.word == "USING")
    options = {token.text.lower() for token, after in pairwise(tokens) if after.word == "="}
    return unquoted(module.text).lower(), options


@contextmanager
def _reading(table: str) -> Iterator[None]:
    try:
        yield
    except apsw.Error as error:
        raise InvalidRequest(
            f"the table {table} can't be dumped ({error}): use quorate database save"
        ) from error
