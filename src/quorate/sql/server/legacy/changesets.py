"""Applies a changeset of SQLite's session extension to a follower's copy.

A changeset has the net effect of a transaction, in no order. If rows have swapped unique values, no
order of its updates is valid. Such rows are deleted first, and then inserted with their new values.
So are all rows of a table with a conflict clause, which would skip or delete rows, and not fail.

Once the extension has enlarged its hash table, it does not find the earlier rows of a table without
a primary key, and records them again. The old values of such a second change are from the middle of
the transaction. Its new values are the final ones, so it is applied whatever the row has.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache, partial
from typing import Any, Final, NamedTuple

import apsw

from quorate.sql.names import quoted

_FLAGS: Final = apsw.SQLITE_CHANGESETAPPLY_NOSAVEPOINT | apsw.SQLITE_CHANGESETAPPLY_FKNOACTION
_KEY: Final = "SELECT 1 FROM pragma_table_info(?, 'main') WHERE pk"
_MAY_RESOLVE: Final = (
    "SELECT 1 FROM main.sqlite_schema WHERE type = 'table' AND name = ? COLLATE NOCASE "
    "AND instr(lower(sql), 'conflict')"
)
_REPEATED: Final = {
    apsw.SQLITE_CHANGESET_DATA: apsw.SQLITE_CHANGESET_REPLACE,
    apsw.SQLITE_CHANGESET_CONFLICT: apsw.SQLITE_CHANGESET_REPLACE,
    apsw.SQLITE_CHANGESET_NOTFOUND: apsw.SQLITE_CHANGESET_OMIT,
}


class _Blocked(NamedTuple):
    """An insert or update that a constraint has refused. An insert has no `old` values."""

    table: str
    key: list[int]
    old: Any
    new: Any


def apply_changeset(connection: apsw.Connection, changeset: bytes, *, may_repeat: bool) -> None:
    """Apply a changeset in the open transaction. Raises apsw.Error if it does not fit the rows."""
    blocked: dict[tuple[Any, ...], _Blocked] = {}

    @cache
    def is_keyless(table: str) -> bool:
        return not connection.execute(_KEY, [table]).fetchall()

    resolving: set[str] = set()

    def is_plain(table: str) -> bool:
        if connection.execute(_MAY_RESOLVE, [table]).fetchall():
            resolving.add(table)
        return table not in resolving

    def is_deletion(change: apsw.TableChange) -> bool:
        """Block the other changes of the tables with a conflict clause."""
        if change.name in resolving and change.new is not None:
            _block(blocked, change)
        return change.name in resolving and change.new is None

    def on_conflict(reason: int, change: apsw.TableChange) -> int:
        if reason == apsw.SQLITE_CHANGESET_CONSTRAINT and change.new is not None:
            _block(blocked, change)
            return apsw.SQLITE_CHANGESET_OMIT
        if may_repeat and is_keyless(change.name):
            return _REPEATED.get(reason, apsw.SQLITE_CHANGESET_ABORT)
        return apsw.SQLITE_CHANGESET_ABORT  # this copy differs from the others

    apply = partial(apsw.Changeset.apply, changeset, connection, conflict=on_conflict, flags=_FLAGS)
    apply(filter=is_plain)
    if resolving:
        apply(filter_change=is_deletion)
    _rewrite(connection, blocked.values())


def _rewrite(connection: apsw.Connection, changes: Iterable[_Blocked]) -> None:
    """Delete the old rows of all changes, and then insert the new ones."""
    inserts = [_take_out(connection, change) for change in changes]
    for text, row in inserts:
        connection.execute(text, row)


def _block(blocked: dict[tuple[Any, ...], _Blocked], change: apsw.TableChange) -> None:
    """Put a change aside, by its row."""
    new = _Blocked(change.name, sorted(change.pk_columns), change.old, change.new)
    row = (new.table, *((new.old or new.new)[place] for place in new.key))
    blocked[row] = _merged(blocked[row], new) if row in blocked else new


def _merged(first: _Blocked, second: _Blocked) -> _Blocked:
    """Join two changes of one row."""
    pairs = zip(first.new, second.new, strict=True)
    new = tuple(other if one is apsw.no_change else one for one, other in pairs)
    return first._replace(old=first.old and second.old, new=new)


def _take_out(connection: apsw.Connection, change: _Blocked) -> tuple[str, tuple[Any, ...]]:
    """Delete the old row of an update. Return the statement that inserts the new one."""
    table = f"main.{quoted(change.table)}"
    columns = connection.execute(
        "SELECT name FROM pragma_table_info(?) ORDER BY cid", [change.table]
    )
    names = [quoted(str(name)) for (name,) in columns]
    if len(names) < len(change.new):
        names.insert(0, "_rowid_")  # the key of a table that has none
        if change.old is None:  # a second change may insert a row that is there
            connection.execute(f"DELETE FROM {table} WHERE _rowid_ = ?", change.new[:1])  # noqa: S608  quoted
    row = change.new
    if change.old is not None:
        keys = " AND ".join(f"{names[place]} IS ?" for place in change.key)
        (before,) = connection.execute(
            f"DELETE FROM {table} WHERE {keys} RETURNING {', '.join(names)}",  # noqa: S608  quoted
            [change.old[place] for place in change.key],
        )
        pairs = zip(before, change.new, strict=True)
        row = tuple(old if new is apsw.no_change else new for old, new in pairs)
    places = ", ".join("?" * len(names))
    return f"INSERT OR ABORT INTO {table} ({', '.join(names)}) VALUES ({places})", row  # noqa: S608  quoted
