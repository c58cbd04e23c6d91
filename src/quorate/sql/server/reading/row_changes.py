"""Reports which rows changed from one log entry to another, with their values before and after.

An entry has only the changed values of an updated row. So this begins with the rows as they are
now, and takes back one entry after the other.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

import apsw

from quorate.errors import Compacted, InvalidRequest
from quorate.sql.entry import (
    NewRows,
    Part,
    Row,
    RowChanges,
    Rowids,
    SchemaBefore,
    SchemaChange,
    Spooled,
    TableRows,
    Upgrade,
    Value,
    decode_entry,
)
from quorate.sql.names import folded, quoted
from quorate.sql.requests import ChangedRow
from quorate.sql.server.capture.tables import Layout
from quorate.sql.server.statements.connection import UserConnection

RESHAPES: Final = ("alter", "drop")
"""How statements begin after which the rows of older entries have other columns."""

_VIRTUAL: Final = (
    "SELECT 1 FROM main.sqlite_schema WHERE type IN ('table', 'view') AND NOT rootpage "
    "AND name = ? COLLATE NOCASE"
)

Key: TypeAlias = tuple[str, Row]
Told: TypeAlias = tuple[str, dict[str, Value] | None, dict[str, Value] | None]
"""A table, and a row before and after a change."""


def changed_rows(
    connection: UserConnection, entries: Sequence[tuple[int, bytes]], table: str
) -> Iterator[list[ChangedRow]]:
    """Give the changes that each entry made to a table ("": to all), the last entry first.

    The last entry must be the last one of the state that the connection's open transaction sees.
    Raises Compacted if its columns have changed since the first one, and for changes that the
    entries don't have row by row.
    """
    if connection.own(_VIRTUAL, table):
        raise InvalidRequest(f"{table} is a view or a virtual table: follow an ordinary table")
    past = _EarlierRows(connection, table, entries[-1][0] if entries else 0)
    for index, data in reversed(entries):
        with connection.trusted():
            found = past.by_primary_key(past.take_back_entry(index, decode_entry(data).parts))
        if found:
            yield [ChangedRow(index, place, *told) for place, told in enumerate(reversed(found))]


def _by_column(layout: Layout, row: Row) -> dict[str, Value]:
    pairs = zip(layout.names, row[len(row) - len(layout.names) :], strict=True)
    return {name: value for name, value in pairs if name not in layout.generated}


class _Change(NamedTuple):
    """A change as SQLite's session extension tells it."""

    name: str
    width: int
    """How many columns it has."""
    key: list[int]
    """The places of the key's columns."""
    old: Any
    new: Any


def _key_of(change: _Change) -> Key:
    values = change.new if change.old is None else change.old
    return change.name, tuple(values[place] for place in change.key)


class _EarlierRows:
    """The rows as they were at an earlier and earlier entry."""

    def __init__(self, connection: UserConnection, table: str, last: int) -> None:
        self._last = last
        self._table = folded(table)
        self._connection = connection
        self._rows: dict[Key, Row | None] = {}
        """Rows that some entry has changed, by table and key."""
        self._columns: dict[str, list[str]] = {}
        self._layouts: dict[str, Layout] = {}
        self._is_reshaped = False
        """Whether a later entry has changed the schema by a text, which may be about any table."""

    def take_back_entry(self, index: int, parts: Sequence[Part]) -> Iterator[Told]:
        """Undo an entry, the last change first. Yield those of the wanted tables."""
        if parts and isinstance(parts[-1], Upgrade):
            self._rows = dict(self._as_in_changesets())
            return
        schema = parts[0] if parts and isinstance(parts[0], SchemaBefore) else None
        if schema and any(map(self._is_wanted, (*schema.dropped, *schema.reshaped))):
            raise self._compacted(f"the schema changed in entry {index}")
        for part in reversed(parts):
            if isinstance(part, NewRows | RowChanges):
                if self._is_reshaped:
                    raise self._compacted(f"the schema changed after entry {index}")
                yield from (told for told in self._take_back_old(part) if self._is_wanted(told[0]))
            elif not isinstance(part, TableRows):
                self._pass(index, part)
            elif self._is_wanted(part.table):
                self._require_rows(index, part, schema)
                yield from self._take_back_rows(part)

    def _pass(self, index: int, part: Part) -> None:
        """Go back over a part that has no rows to tell. Raises Compacted if it hides some."""
        if isinstance(part, Spooled):
            raise self._compacted(f"entry {index} is a transaction that is too large to report")
        if isinstance(part, SchemaChange):
            self._is_reshaped |= part.statement.lstrip()[:5].lower().startswith(RESHAPES)
        elif isinstance(part, Rowids) and self._is_wanted(part.table):  # noqa: SIM102  one line for each kind
            if part.removed or part.unkeyed:
                raise self._compacted(f"entry {index} changed rows with NULL in their primary key")

    def _require_rows(self, index: int, part: TableRows, schema: SchemaBefore | None) -> None:
        is_new = schema is not None and any(row.name == part.table for row in schema.tables)
        if part.escaped or (part.clears and not is_new):
            raise self._compacted(f"entry {index} does not have single rows of {part.table}")

    def by_primary_key(self, changes: Iterable[Told]) -> list[Told]:
        """Pair rows by their primary keys. A hidden rowid may pass from one row to another."""
        pairs: dict[object, list[Any]] = {}
        for place, (name, *rows) in enumerate(changes):
            layout = self._layouts.get(name)
            for side, row in enumerate(rows, 1):
                if row is not None:
                    key = [row[each] for each in layout.primary_key] if layout else []
                    identity = (name, *key) if key and None not in key else place
                    if pairs.get(identity, [None] * 3)[side] is not None:
                        identity = place  # changesets may have it in several parts
                    pairs.setdefault(identity, [name, None, None])[side] = row
        return [(name, old, new) for name, old, new in pairs.values() if repr(old) != repr(new)]

    def _as_in_changesets(self) -> Iterator[tuple[Key, Row | None]]:
        """Return the known rows without hidden rowids, and by their primary keys."""
        for (name, key), row in self._rows.items():
            layout = self._layouts[name]
            if not layout.has_hidden_rowid:
                yield (name, key), row
            elif row is not None:
                named = _by_column(layout, row)
                values = (value for column, value in named.items() if column in layout.primary_key)
                yield (name, tuple(values)), tuple(named.values())

    def _is_wanted(self, table: str) -> bool:
        return self._table in (b"", folded(table)) and not table.startswith("sqlite_")

    def _compacted(self, reason: str) -> Compacted:
        return Compacted(
            f"{reason}: read the tables that you need, and follow the changes from entry "
            f"{self._last} on",
            self._last,
        )

    def _take_back_rows(self, part: TableRows) -> Iterator[Told]:
        name = part.table
        if name not in self._layouts:
            self._layouts[name] = Layout(self._connection.sqlite, name)
        layout = self._layouts[name]
        for row in reversed(part.inserted):
            self._rows[name, layout.key_of(row)] = None
            yield name, None, _by_column(layout, row)
        for change in reversed(part.updated):
            key = name, change.key
            after = self._rows[key] if key in self._rows else layout.find(change.key)
            assert after is not None, "a row that was changed was there afterwards"
            before = list(after)
            for place, value in zip(change.places, change.old, strict=True):
                before[place] = value
            self._rows[key] = tuple(before)
            yield name, _by_column(layout, tuple(before)), _by_column(layout, after)
        for deleted, row in reversed(part.deleted):
            self._rows[name, deleted] = row
            yield name, _by_column(layout, row), None

    def _take_back_old(self, part: NewRows | RowChanges) -> Iterator[Told]:
        """Undo a part of the formats 1 to 3."""
        if isinstance(part, NewRows):
            for row in reversed(part.rows):
                yield part.table, None, self._named(part.table, row)
            return
        # Each change can be used only until the next one is read.
        changes = [
            _Change(each.name, each.column_count, sorted(each.pk_columns), each.old, each.new)
            for each in apsw.Changeset.iter(part.changeset)
        ]
        if part.may_repeat and len({_key_of(each) for each in changes}) < len(changes):
            raise self._compacted("a transaction changed rows of a table without a key twice")
        for change in reversed(changes):
            yield self._take_back(change)

    def _take_back(self, change: _Change) -> Told:
        old, new = change.old, change.new
        key = _key_of(change)
        after = new if old is None else None if new is None else self._now(key, change)
        if new is None or old is None:
            before = old
        else:
            assert after is not None
            before = tuple(
                now if then is apsw.no_change else then
                for now, then in zip(after, old, strict=True)
            )
        self._rows[key] = before
        return (
            change.name,
            None if before is None else self._named(change.name, before),
            None if after is None else self._named(change.name, after),
        )

    def _now(self, key: Key, change: _Change) -> Row:
        """Return a row as it was after a change."""
        if key not in self._rows:
            table, values = key
            names = self._names(table, change.width)
            keys = [names[place] for place in change.key]
            rows = self._connection.own(
                f"SELECT {', '.join(names)} FROM main.{quoted(table)} WHERE "  # noqa: S608  quoted
                + " AND ".join(f"{name} IS ?" for name in keys),
                *values,
            )
            self._rows[key] = rows[0]
        row = self._rows[key]
        assert row is not None, "a row that was changed was there afterwards"
        return row

    def _names(self, table: str, count: int) -> list[str]:
        """Return the quoted names of a table's columns, with the rowid if that is its key."""
        names = [quoted(name) for name in self._columns_of(table)]
        return names if len(names) == count else ["rowid", *names]

    def _named(self, table: str, row: Row) -> dict[str, Value]:
        """Return a row of the formats 1 to 3 by column."""
        names = self._columns_of(table)
        return dict(zip(names, row[len(row) - len(names) :], strict=True))

    def _columns_of(self, table: str) -> list[str]:
        if table not in self._columns:
            layout = Layout(self._connection.sqlite, table)
            self._columns[table] = [name for name in layout.names if name not in layout.generated]
        return self._columns[table]
