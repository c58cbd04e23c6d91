"""Reads and addresses the rows of any ordinary table, exactly as they are stored.

Python can't hold text that is not valid Unicode, and SQLite can. So a layout may be *escaped*: its
statements then exchange text as bytes, and blobs as hexadecimal text.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from operator import itemgetter
from typing import Any, Final
from zlib import crc32

import apsw
import msgspec

from quorate.sql.entry import Row, Value
from quorate.sql.names import ROWID_NAMES, quoted

OWN: Final = " -- quorate"
"""Ends statements that no user wrote. Statements with the same text would share what is prepared,
and the rules would not see the user's."""
RELOAD_SCHEMA: Final = "SELECT 1 FROM main.sqlite_schema LIMIT 0"
"""Lets a connection notice that others have changed the schema. PRAGMAs and `IF EXISTS` don't,
and they decide when they are prepared."""
COLUMNS_MAX: Final = 2_000
"""SQLite's limit, also for the columns of a result."""
RANGE_MIN: Final = 8
"""Up to so many rows are found by their keys as fast as by a scan."""
_VIRTUAL: Final = 2
"""What `table_xinfo` says about a generated column that is not in the file."""
_ROWID_COLUMN: Final = -1
READ_ESCAPED: Final = (
    "CASE typeof({0}) WHEN 'text' THEN CAST({0} AS BLOB) WHEN 'blob' THEN hex({0}) ELSE {0} END"
)
_WRITE: Final = (
    "CASE typeof({0}) WHEN 'blob' THEN CAST({0} AS TEXT) WHEN 'text' THEN unhex({0}) ELSE {0} END"
)

encode_row: Final = msgspec.msgpack.Encoder().encode
"""Unlike `==`, the encoding tells 1 from 1.0, and 0.0 from -0.0."""


def ask(connection: apsw.Connection, text: str, *parameters: Value) -> list[Any]:
    """Run a statement that no user wrote, and return its rows."""
    return connection.execute(text + OWN, parameters).fetchall()


def checksum_of(rows: Iterable[Sequence[Value]]) -> int:
    """Return the sum of the rows' checksums, which does not depend on their order."""
    return sum(map(crc32, map(encode_row, rows)))


class Layout:
    """The columns and the key of a table. A row has its hidden rowid first, and all that is stored.

    Raises apsw.MismatchError if there is no such table.
    """

    def __init__(self, connection: apsw.Connection, table: str, *, escaped: bool = False) -> None:
        self._connection = connection
        self.table = table
        self.escaped = escaped
        self._name = f"main.{quoted(table)}"
        # A table may have the name of a pragma's function, but can't shadow the statement.
        ask(connection, RELOAD_SCHEMA)
        described = ask(connection, f"PRAGMA main.table_xinfo({quoted(table)})")
        if not described:
            raise apsw.MismatchError(f"there is no table {table}")
        self.all_names: list[str] = [each[1] for each in described]
        self.names: list[str] = [each[1] for each in described if each[6] != _VIRTUAL]
        """Those that are stored."""
        self.generated: set[str] = {each[1] for each in described if each[6]}
        self._columns = list(map(quoted, self.names))
        index = _primary_index(connection, table)
        self.has_rowid = not index or index[-1][1] == _ROWID_COLUMN
        self.has_hidden_rowid = bool(index) and self.has_rowid
        """Whether it has a primary key beside its rowid."""
        index = [each for each in index if each[5]]
        self.key_columns: list[int] = [each[1] for each in index]
        """Without rowids: the places of the key among all columns."""
        self.primary_key: list[str] = [each[2] for each in index]
        """The columns of a primary key that is not the rowid."""
        self.key = list(map(self.names.index, self.primary_key))
        """The places of the key in a row. It is empty if no statement can name the rowid."""
        self._key_orders = [(f" COLLATE {quoted(each[4])}", " DESC" * each[3]) for each in index]
        if self.has_rowid:
            alias = [each[1] for each in described if each[5] and not index]
            self.key = [self.names.index(alias[0])] if alias else self._add_rowid()
            self._key_orders = [("", "")] * len(self.key)
        computed = set(map(quoted, self.generated))
        self._given = [at for at, column in enumerate(self._columns) if column not in computed]
        """The places that a statement may set."""
        self._select = f"SELECT {self._read(self._columns)} FROM {self._name}"  # noqa: S608  quoted
        self._find = f"{self._select} WHERE {self._has_key()}{OWN}"
        self._delete = f"DELETE FROM {self._name} WHERE {self._has_key()}{OWN}"  # noqa: S608  quoted
        self._insert = self._insertion(self._name, [self._columns[at] for at in self._given])

    def escape(self) -> Layout:
        """Return the escaped layout of this table."""
        return Layout(self._connection, self.table, escaped=True)

    def key_of(self, row: Row) -> Row:
        """Return the key of a row."""
        return tuple([row[place] for place in self.key])

    def keys_of(self, rows: Sequence[Row]) -> list[Row]:
        """Return the keys of rows, if the table has any."""
        return list(zip(*(map(itemgetter(place), rows) for place in self.key), strict=True))

    def scan(self) -> Iterator[Row]:
        """Return all rows in the order of their keys."""
        order = f"ORDER BY {self._order(self._columns)}" if self.key else "NOT INDEXED"
        return self._connection.execute(f"{self._select} {order}{OWN}")

    def find(self, key: Row) -> Row | None:
        """Return the row with a key. One that is only equal by a collation does not count."""
        rows: list[Row] = self._connection.execute(self._find, key).fetchall()
        return rows[0] if rows and (self.has_rowid or self.key_of(rows[0]) == key) else None

    def find_all(self, keys: Iterable[Row]) -> Iterator[Row]:
        """Return the rows that have these keys."""
        return self._connection.executemany(self._find, keys)

    def find_distinct(self, keys: Sequence[Row]) -> Iterator[Row]:
        """Do the same for keys that differ from each other, with one scan if they leave no gap."""
        if self.has_rowid and len(keys) > RANGE_MIN:
            (first,), (last,) = min(keys), max(keys)
            if last - first + 1 == len(keys):
                rowid = self._columns[self.key[0]]
                query = f"{self._select} WHERE {rowid} BETWEEN ? AND ? ORDER BY {rowid}{OWN}"
                return self._connection.execute(query, (first, last))
        return self.find_all(keys)

    def delete(self, keys: Iterable[Row]) -> None:
        """Delete the rows that have these keys."""
        self._connection.executemany(self._delete, keys)

    def clear(self) -> None:
        """Delete all rows."""
        ask(self._connection, f"DELETE FROM {self._name}")  # noqa: S608  quoted

    def insert(self, rows: Iterable[Row]) -> None:
        """Insert rows, whatever the conflict clauses say. SQLite computes generated columns."""
        if len(self._given) < len(self._columns):
            rows = (tuple([row[at] for at in self._given]) for row in rows)
        self._connection.executemany(self._insert, rows)

    def update(self, places: Sequence[int], changes: Iterable[tuple[Row, Row]]) -> None:
        """Set some columns of rows. Each change is a key and their values. Else as `insert`."""
        given = [number for number, place in enumerate(places) if place in self._given]
        values = ", ".join(
            f"{self._columns[places[each]]} = {self._parameter(number)}"
            for number, each in enumerate(given, len(self.key))
        )
        if given:
            self._connection.executemany(
                f"UPDATE OR ABORT {self._name} SET {values} WHERE {self._has_key()}{OWN}",  # noqa: S608  quoted
                (key + tuple([new[each] for each in given]) for key, new in changes),
            )

    @property
    def bare_definition(self) -> str:
        """What defines a table with the same records, without types and constraints."""
        columns = self._bare_columns
        if self.has_rowid:
            return f"({', '.join(columns)})"
        return f"({', '.join(columns)}, PRIMARY KEY({self._order(columns)})) WITHOUT ROWID"

    def insert_bare(self, name: str, rows: Iterable[Row]) -> None:
        """Insert rows, exactly as they are, into a table with the `bare_definition`."""
        columns = self._bare_columns
        if self.has_rowid and self.key:
            # The record has NULL for a column that is the rowid.
            columns = ["rowid", *columns] if len(columns) < len(self._columns) else columns
            columns[self.key[0]] = "rowid"
        self._connection.executemany(self._insertion(name, columns), rows)

    @property
    def _bare_columns(self) -> list[str]:
        return [f"c{place}" for place in range(len(self.names))]

    def _insertion(self, name: str, columns: Sequence[str]) -> str:
        values = ", ".join(map(self._parameter, range(len(columns))))
        return f"INSERT OR ABORT INTO {name} ({', '.join(columns)}) VALUES ({values}){OWN}"  # noqa: S608  quoted

    def _order(self, columns: Sequence[str]) -> str:
        pairs = zip(self.key, self._key_orders, strict=True)
        return ", ".join(columns[place] + "".join(order) for place, order in pairs)

    def _add_rowid(self) -> list[int]:
        taken = {name.lower() for name in self.all_names}
        free = [name for name in ROWID_NAMES if name not in taken]
        if not free or len(self._columns) == COLUMNS_MAX:
            return []
        self._columns.insert(0, free[0])
        return [0]

    def _read(self, columns: Iterable[str]) -> str:
        return ", ".join(map(READ_ESCAPED.format, columns) if self.escaped else columns)

    def _parameter(self, number: int) -> str:
        return _WRITE.format(f"?{number + 1}") if self.escaped else f"?{number + 1}"

    def _has_key(self) -> str:
        return " AND ".join(
            f"{self._columns[place]}{self._key_orders[number][0]} = {self._parameter(number)}"
            for number, place in enumerate(self.key)
        )


class Layouts:
    """Keeps the layouts of a connection's tables while the schema stays the same."""

    def __init__(self, connection: apsw.Connection) -> None:
        self.connection = connection
        self._version = -1
        self._known: dict[str, Layout] = {}

    def get(self, table: str) -> Layout:
        """Return the layout of a table. Raises apsw.MismatchError if there is none."""
        if table not in self._known:
            self._known[table] = Layout(self.connection, table)
        return self._known[table]

    def expect(self, version: int) -> None:
        """Say which committed version of the schema there is; -1 for one that is not committed."""
        if version != self._version or version == -1:
            self._version = version
            self._known.clear()


def _primary_index(connection: apsw.Connection, table: str) -> list[Any]:
    """Return the columns of the index of a table's primary key, if it has one."""
    for _, name, _, origin, _ in ask(connection, f"PRAGMA main.index_list({quoted(table)})"):
        if origin == "pk":
            return ask(connection, f"PRAGMA main.index_xinfo({quoted(name)})")
    return []
