"""Makes hidden rowids equal on copies that were written with changesets.

A table whose primary key is not its rowid has a hidden one, which full-text indexes and triggers
may refer to. SQLite's session extension knows such rows only by their keys: a follower numbers
them differently, and misses those with NULL in the key. `Rowids` parts add both.

A loaded database has these parts with each changeset, since its copies began as one file. Any
other one gets them once, for all rows, in its `Upgrade`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import count, islice
from typing import Final, NamedTuple, TypeAlias

import apsw

from quorate.sql.entry import Effect, Rowids, Value
from quorate.sql.names import ROWID_NAMES, quoted
from quorate.sql.plain_file import STATEMENT_ERRORS
from quorate.sql.server.capture.table_diff import whole_table
from quorate.sql.server.capture.tables import OWN, Layout
from quorate.sql.server.capture.tables import ask as ask_on
from quorate.sql.server.statements.rules import STATE_TABLE

Ask: TypeAlias = Callable[..., Sequence[tuple[Value, ...]]]
"""Runs a statement with its parameters, and returns its rows."""

ROWIDS_KEY: Final = -3
"""The key in the state table that says that rowids are equal. Its value is true once a row has had
NULL in its primary key."""
FIND: Final = f"SELECT value FROM main.{STATE_TABLE} WHERE key = {ROWIDS_KEY}"  # noqa: S608  constants
MARK: Final = f"REPLACE INTO main.{STATE_TABLE} VALUES ({ROWIDS_KEY}, ?)"  # noqa: S608  constants
_TABLES: Final = "SELECT name FROM main.sqlite_schema WHERE type = 'table' AND rootpage"
_INDEX: Final = (
    "SELECT x.name, x.coll, x.cid FROM pragma_index_list(?, 'main') AS i, "
    "pragma_index_xinfo(i.name, 'main') AS x WHERE i.origin = 'pk' ORDER BY x.seqno"
)
_COLUMNS: Final = "SELECT name, hidden, pk AND NOT \"notnull\" FROM pragma_table_xinfo(?, 'main')"
_ROWID_COLUMN: Final = -1
_FIRST_SPARE: Final = -(1 << 62)
_SPARES: Final = 1 << 61
_ROWS_IN_PART: Final = 2_000


class _Table(NamedTuple):
    """A table with a hidden rowid, as parts of statements."""

    name: str
    rowid: str
    key: str
    has_key: str
    """The condition for the row with a key."""
    lacks_key: str
    """The condition for rows with NULL in the key."""
    columns: str
    """The columns that are not generated."""

    def select(self, what: str, where: str = "") -> str:
        """Return a query for some rows, or for the one with a rowid."""
        return f"SELECT {what} FROM {self.name} WHERE {where or f'{self.rowid} = ?'}"  # noqa: S608  quoted


def _describe(ask: Ask, table: str) -> _Table | None:
    """Return a table if it has a hidden rowid that statements can name."""
    index = ask(_INDEX, table)
    if not index or index[-1][2] != _ROWID_COLUMN:
        return None
    columns = ask(_COLUMNS, table)
    taken = {name.lower() for name, _, _ in columns}
    rowid = next((name for name in ROWID_NAMES if name not in taken), "")
    if not rowid:
        return None
    key = [(quoted(name), quoted(collation)) for name, collation, _ in index[:-1]]
    return _Table(
        f"main.{quoted(table)}",
        rowid,
        ", ".join(name for name, _ in key),
        " AND ".join(f"{name} = ? COLLATE {collation}" for name, collation in key),
        " OR ".join(f"{quoted(name)} IS NULL" for name, _, may in columns if may) or "0",
        ", ".join(quoted(name) for name, hidden, _ in columns if not hidden),
    )


def rows_without_key(ask: Ask) -> dict[str, set[int]]:
    """Return the rowids of the rows that have NULL in their primary key, by table."""
    found = {}
    for (name,) in ask(_TABLES):
        table = _describe(ask, name)
        if table and (rows := ask(table.select(table.rowid, table.lacks_key))):
            found[name] = {rowid for (rowid,) in rows}
    return found


def all_rowids(connection: apsw.Connection) -> Iterator[Effect]:
    """Return the parts that give other copies the hidden rowids of this one.

    They change no value, so that a copy which differs can still be found and kept.
    """
    for (name,) in connection.execute(_TABLES + OWN).fetchall():
        layout = Layout(connection, str(name))
        if not layout.has_hidden_rowid:
            continue
        table = _describe(partial(ask_on, connection), layout.table)
        try:
            if table is not None:
                # To move a row, SQLite computes these. They may fail for rows that are older.
                for column in layout.generated:
                    ask_on(connection, table.select(f"count({quoted(column)})", "1"))
                keys = table.select(f"{table.rowid}, {table.key}", f"NOT ({table.lacks_key})")
                rows = connection.execute(f"{keys} ORDER BY 1{OWN}")
                while batch := tuple(islice(rows, _ROWS_IN_PART)):
                    yield Rowids(layout.table, keyed=batch)
        except STATEMENT_ERRORS:
            table = None
        if table is None:
            yield from whole_table(layout)


class RowidCapture:
    """Records which rowids a connection writes, until `close`. The schema must stay the same."""

    def __init__(self, connection: apsw.Connection, ask: Ask, *, has_null_keys: bool) -> None:
        self._connection = connection
        self._ask = ask
        # No hook reports a row that REPLACE deletes, or the old number of one that is renumbered.
        self._unkeyed = rows_without_key(ask) if has_null_keys else {}
        self._written: defaultdict[str, set[int]] = defaultdict(set)
        connection.set_update_hook(self._note)

    def parts(self) -> tuple[list[Rowids], list[Rowids]]:
        """Return the parts that go before the changeset, and those that follow it."""
        before, after = [], []
        for name, written in list(self._written.items()):
            table = _describe(self._ask, name)
            if table is None:
                continue
            removed = tuple(
                rowid
                for rowid in sorted(self._unkeyed.get(name, ()))
                if rowid in written or not self._ask(table.select("1"), rowid)
            )
            if removed:
                before.append(Rowids(name, removed=removed))
            keys = table.select(f"{table.rowid}, {table.key}")
            rows = [row for rowid in sorted(written) for row in self._ask(keys, rowid)]
            whole = table.select(f"{table.rowid}, {table.columns}")
            unkeyed = tuple(self._ask(whole, row[0])[0] for row in rows if None in row)
            if unkeyed:
                self._ask(MARK, 1)
            if rows:
                keyed = tuple(row for row in rows if None not in row)
                after.append(Rowids(name, keyed=keyed, unkeyed=unkeyed))
        return before, after

    def close(self) -> None:
        """Stop recording."""
        self._connection.set_update_hook(None)

    def _note(self, _: int, database: str, table: str, rowid: int) -> None:
        if database == "main":
            self._written[table].add(rowid)


def apply_rowids(ask: Ask, part: Rowids) -> None:
    """Apply a part in the open transaction. Raises apsw.Error if it does not fit the rows."""
    table = _describe(ask, part.table)
    if table is None:
        raise apsw.MismatchError(f"{part.table} has no hidden rowids")
    for rowid in part.removed:
        ask(f"DELETE FROM {table.name} WHERE {table.rowid} = ?", rowid)  # noqa: S608  quoted
    _renumber(ask, table, part.keyed)
    for row in part.unkeyed:
        names, places = f"{table.rowid}, {table.columns}", ", ".join("?" * len(row))
        ask(f"INSERT OR ABORT INTO {table.name} ({names}) VALUES ({places})", *row)  # noqa: S608  quoted
    if part.unkeyed:
        ask(MARK, 1)


def _renumber(ask: Ask, table: _Table, keyed: Sequence[tuple[Value, ...]]) -> None:
    """Give rows the rowids that they have on the leader."""
    find = table.select(table.rowid, table.has_key)
    move = f"UPDATE OR ABORT {table.name} SET {table.rowid} = ? WHERE {table.rowid} = ?"  # noqa: S608  quoted
    exists = table.select("1")
    for wanted, *key in keyed:
        found = ask(find, *key)
        if not found:
            raise apsw.MismatchError(f"the table {table.name} lacks a row")
        if found[0][0] != wanted:
            if ask(exists, wanted):  # that row gets its own number later
                spare = _FIRST_SPARE + wanted % _SPARES
                ask(move, next(each for each in count(spare) if not ask(exists, each)), wanted)
            ask(move, wanted, found[0][0])
