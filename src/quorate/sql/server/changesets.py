"""Applies a changeset of SQLite's session extension to a follower's copy.

A changeset has the net effect of a transaction, in no order. If rows have swapped unique values, no
order of its updates is valid. Such rows are deleted first, and then inserted with their new values.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

import apsw

from quorate.sql.server.connection import quoted

_FLAGS: Final = apsw.SQLITE_CHANGESETAPPLY_NOSAVEPOINT | apsw.SQLITE_CHANGESETAPPLY_FKNOACTION


class _Blocked(NamedTuple):
    """An insert or update that a constraint has refused. An insert has no `old` values."""

    table: str
    key: list[int]
    old: Any
    new: Any


def apply_changeset(connection: apsw.Connection, changeset: bytes) -> None:
    """Apply a changeset in the open transaction. Raises apsw.Error if it does not fit the rows."""
    blocked: list[_Blocked] = []

    def on_conflict(reason: int, change: apsw.TableChange) -> int:
        if reason != apsw.SQLITE_CHANGESET_CONSTRAINT or change.new is None:
            return apsw.SQLITE_CHANGESET_ABORT  # this copy differs from the others
        blocked.append(_Blocked(change.name, sorted(change.pk_columns), change.old, change.new))
        return apsw.SQLITE_CHANGESET_OMIT

    apsw.Changeset.apply(changeset, connection, conflict=on_conflict, flags=_FLAGS)
    inserts = [_take_out(connection, change) for change in blocked]
    for text, row in inserts:
        connection.execute(text, row)


def _take_out(connection: apsw.Connection, change: _Blocked) -> tuple[str, tuple[Any, ...]]:
    """Delete the old row of an update. Return the statement that inserts the new one."""
    table = f"main.{quoted(change.table)}"
    columns = connection.execute(
        "SELECT name FROM pragma_table_info(?) ORDER BY cid", [change.table]
    )
    names = [quoted(str(name)) for (name,) in columns]
    if len(names) < len(change.new):
        names.insert(0, "_rowid_")  # the key of a table that has none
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
