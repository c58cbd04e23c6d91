"""Finds what a transaction did to the schema, and does the same to another copy.

Both work on the rows of `sqlite_schema`, and never on a user's statement. So no setting, temporary
table or version of SQLite changes the result. An object is *kept* if its row was there after each
statement. All others are dropped, or created with their content.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final, TypeAlias

import apsw

from quorate.sql.entry import SchemaAfter, SchemaBefore, SchemaRow
from quorate.sql.names import folded, quoted
from quorate.sql.server.capture.tables import RELOAD_SCHEMA, Layout, Layouts, ask, checksum_of
from quorate.sql.server.statements.rules import STATE_TABLE

Schema: TypeAlias = dict[int, SchemaRow]
"""The rows of `sqlite_schema` by their rowids."""

SEQUENCE_TABLE: Final = "sqlite_sequence"
PERMANENT: Final = (STATE_TABLE, SEQUENCE_TABLE)
"""The tables that every database has, and that have their own ways to the other copies."""
# A loaded file may have comments in any encoding.
_READ: Final = (
    "SELECT rowid, type, name, tbl_name, CAST(sql AS BLOB), rootpage > 0 FROM main.sqlite_schema"
)
_INSERT: Final = "INSERT INTO main.sqlite_schema VALUES (?, ?, ?, 0, CAST(? AS TEXT))"
_UPDATE: Final = (
    "UPDATE main.sqlite_schema SET name = ?, tbl_name = ?, sql = CAST(? AS TEXT) WHERE rowid = ?"
)
_BARE: Final = f"{STATE_TABLE}_bare"
_ALIAS: Final = (
    "INSERT INTO main.sqlite_schema SELECT type, ?1, ?1, rootpage, ?2 FROM main.sqlite_schema "
    "WHERE type = 'table' AND name = ?3"
)
_MOVE: Final = "UPDATE main.sqlite_schema SET rowid = ? WHERE rowid = ?"
_DELETE: Final = "DELETE FROM main.sqlite_schema WHERE rowid = ?"


def read_schema(connection: apsw.Connection) -> Schema:
    """Return the schema that a connection sees."""
    return {
        number: SchemaRow(number, kind, name, table, text, bool(has_pages))
        for number, kind, name, table, text, has_pages in ask(connection, _READ)
    }


def schema_version(connection: apsw.Connection) -> int:
    """Return the number that SQLite changes with each change of the schema."""
    version: int = ask(connection, "PRAGMA main.schema_version")[0][0]
    return version


def tables_of(schema: Schema) -> dict[str, int]:
    """Return the rowids of the tables that have pages, by name."""
    return {row.name: row.id for row in schema.values() if row.kind == "table" and row.has_pages}


def schema_checksum(schema: Schema) -> int:
    """Return the checksum of a schema."""
    return checksum_of((row,) for row in schema.values())


class SchemaHistory:
    """The schema within one transaction. `committed` reads the state before it."""

    def __init__(self, connection: apsw.Connection, committed: Layouts) -> None:
        self._connection = connection
        self._committed = committed
        self.before = self.now = read_schema(committed.connection)
        self.kept = frozenset(self.before)
        self._columns: dict[int, list[str]] = {}
        """The columns of the tables whose definitions have changed."""

    def observe(self) -> None:
        """Read the schema after a statement that has changed it."""
        last, self.now = self.now, read_schema(self._connection)
        if gone := self.kept - self.now.keys():
            self.kept -= gone
        for number in self.kept:
            row = self.now[number]
            if row.kind == "table" and row.has_pages and row != last[number]:
                known = self._columns.get(number) or self._first_columns(number)
                self._columns[number] = Layout(self._connection, row.name).all_names
                if len(self._columns[number]) < len(known):  # SQLite has rewritten every row
                    self.kept -= {number}

    def keep_nothing(self) -> None:
        """Let everything be dropped and created, so that the other copies get all of it."""
        self.kept = frozenset(each for each in self.kept if self.now[each].name in PERMANENT)

    def mark(self) -> Callable[[], None]:
        """Return what to call in the place of `observe` after a rollback to the present schema."""
        kept, columns = self.kept, dict(self._columns)

        def go_back() -> None:
            self.kept, self._columns, self.now = kept, columns, read_schema(self._connection)

        return go_back

    def difference(self, version: int) -> tuple[SchemaBefore, SchemaAfter]:
        """Return what goes before the rows of the transaction, and what follows them."""
        # Indexes and triggers go with their table. A trigger names it as its author did.
        gone = {
            folded(name) for name, number in tables_of(self.now).items() if number not in self.kept
        }
        kept = {
            number
            for number in self.kept
            if folded(self.now[number].table) not in gone or self.now[number].kind == "table"
        }
        removed = tuple(number for number in self.before if number not in kept)
        changed = [self.now[each] for each in sorted(kept) if self.now[each] != self.before[each]]
        created = [row for number, row in self.now.items() if number not in kept]
        tables = tuple(row for row in created if row.kind == "table" and row.has_pages)
        dropped = [name for name, number in tables_of(self.before).items() if number not in kept]
        return (
            SchemaBefore(removed, tuple(changed), tables, tuple(dropped), self._reshaped(kept)),
            SchemaAfter(tuple(created), version, schema_checksum(self.now)),
        )

    def _first_columns(self, number: int) -> list[str]:
        return self._committed.get(self.before[number].name).all_names

    def _reshaped(self, kept: set[int]) -> tuple[str, ...]:
        names: set[str] = set()
        for number in kept.intersection(self._columns):
            old, new = self.before[number].name, self.now[number].name
            if old != new or self._columns[number] != self._first_columns(number):
                names |= {old, new}
        return tuple(sorted(names))


def apply_before(connection: apsw.Connection, part: SchemaBefore) -> None:
    """Drop and change objects, and create tables. Raises apsw.Error if they don't fit."""
    schema = read_schema(connection)
    if not schema.keys() >= set(part.removed):
        raise apsw.MismatchError("its schema lacks something that was dropped")
    removed = [schema[number] for number in part.removed]
    with _editing(connection):
        for row in removed:
            if row.has_pages and row.text is not None:
                ask(connection, f"DROP {row.kind} IF EXISTS main.{quoted(row.name)}")
        for row in removed:
            ask(connection, _DELETE, row.id)
        for row in part.changed:
            ask(connection, _UPDATE, row.name, row.table, row.text, row.id)
    if part.tables:
        with _editing(connection, reloads=False):  # which allows SQLite's own names
            _create(connection, part.tables)


def apply_after(connection: apsw.Connection, part: SchemaAfter, first_version: int) -> None:
    """Create indexes, views, triggers and virtual tables. Raises apsw.Error if they don't fit.

    `first_version` is that of the schema before the transaction.
    """
    _create(connection, [row for row in part.created if row.kind == "index"])
    with _editing(connection, version=max(part.version, first_version + 1)):
        for row in part.created:
            if not row.has_pages:
                ask(connection, _INSERT, row.kind, row.name, row.table, row.text)
        # SQLite reads the schema in the order of its rowids, which decides the order of triggers.
        places = {(row.kind, row.name): row.id for row in read_schema(connection).values()}
        for row in part.created:
            ask(connection, _MOVE, -row.id, places.get((row.kind, row.name)))
        for row in part.created:
            ask(connection, _MOVE, row.id, -row.id)
            ask(connection, _UPDATE, row.name, row.table, row.text, row.id)
    if schema_checksum(read_schema(connection)) != part.checksum:
        raise apsw.MismatchError("its schema differs")


@contextmanager
def bare_table(connection: apsw.Connection, table: str, definition: str) -> Iterator[str]:
    """Give a table's pages a second name, with another definition, and return that name.

    Writes to it evade the table's types, constraints and generated columns. The indexes are built
    anew afterwards.
    """
    with _editing(connection):
        ask(connection, _ALIAS, _BARE, f"CREATE TABLE {_BARE}{definition}", table)
    yield f"main.{_BARE}"
    with _editing(connection):
        ask(connection, "DELETE FROM main.sqlite_schema WHERE name = ?", _BARE)
    ask(connection, f"REINDEX main.{quoted(table)}")


def _create(connection: apsw.Connection, rows: Sequence[SchemaRow]) -> None:
    ((encoding,),) = ask(connection, "PRAGMA main.encoding")
    for row in rows:
        if row.text is not None:  # else it is the index of a constraint
            connection.execute(row.text.decode(encoding, "replace"), can_cache=False)


@contextmanager
def _editing(
    connection: apsw.Connection, *, reloads: bool = True, version: int | None = None
) -> Iterator[None]:
    """Allow writes to `sqlite_schema`. If they leave a schema that SQLite can't read, raise."""
    connection.pragma("writable_schema", "on")
    try:
        yield
        if version is not None:
            connection.pragma("schema_version", version)
    finally:
        connection.pragma("writable_schema", "reset" if reloads else "off")
    ask(connection, RELOAD_SCHEMA)
