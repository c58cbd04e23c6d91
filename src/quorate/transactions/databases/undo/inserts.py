"""INSERT and REPLACE in MariaDB and SQLite, which return the keys of their rows."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from quorate.transactions.databases.undo.executions import Execution
from quorate.transactions.databases.undo.pinning import assignment_beside
from quorate.transactions.databases.undo.queries import Queries, batches
from quorate.transactions.databases.undo.steps import insertion
from quorate.transactions.databases.undo.tables import HOLE, Image, Row, Table

MET: Final = "@quorate_met"
"""The variable in which an upsert leaves the row that it is about to update."""


def run(execution: Execution, table: Table, settings: str) -> None:
    """Run an INSERT or REPLACE, and log its rows."""
    statement = execution.statement
    if statement.replaces:
        pairs = _replace(execution, table)
    elif statement.upserts:
        pairs = _upsert(execution, table)
    else:
        keys = _insert(execution, table, statement.part(0, statement.returning))
        found = execution.queries.rows_at(table, keys)
        if len(found) != len(keys):
            statement.refuse("its rows are not found by their keys afterwards")
        pairs = [(None, row) for row in found.values()]
    execution.changes.add(table, settings, pairs)


def _insert(
    execution: Execution, table: Table, head: str, added: Sequence[str] | None = None
) -> list[tuple[Any, ...]]:
    """Run the statement. Return the primary key of each row, or the `added` columns."""
    if added is None:
        added = [column.image.replace(HOLE, column.quoted) for column in table.key_columns]
    if execution.queries.dialect == "sqlite":
        return execution.change(head + execution.returning(added), execution.parameters, len(added))
    # With RETURNING, the server does not send the id that drivers show as `lastrowid`.
    counter = next((f"CAST({c.quoted} + 0 AS CHAR)" for c in table.columns if c.is_counter), "'0'")
    rows = execution.change(
        head + execution.returning([*added, counter]), execution.parameters, len(added) + 1
    )
    ids = [int(row[-1]) for row in rows] or [0]
    first = int(execution.queries.run("SELECT LAST_INSERT_ID()")[0][0]) if len(ids) > 1 else None
    execution.outcome = execution.outcome._replace(lastrowid=first if first in ids else ids[-1])
    return [row[:-1] for row in rows]


def _upsert(execution: Execution, table: Table) -> list[tuple[Row | None, Row | None]]:
    """Run ON DUPLICATE KEY UPDATE. Its first assignment sees the locked row as it was."""
    statement, queries = execution.statement, execution.queries
    prefix = f"{table.name}."
    whole = f"COALESCE(JSON_ARRAY({', '.join(table.selection(prefix))}), '[]')"
    keep = statement.own(assignment_beside(table, f"{MET} := {whole}", prefix))
    start = statement.upserts[0]
    head = f"{statement.part(0, start)} {keep}, {statement.part(start, statement.returning)}"
    queries.run(f"SET {MET} = ''")
    rows = _insert(execution, table, head, [*table.selection(), f"CONCAT({MET})", f"{MET} := ''"])
    before: dict[str, Row | None] = {}
    keys: list[Image] = []
    updated = 0
    for *values, met, _ in rows:
        if met == "[]":
            statement.refuse("a row is longer than half of max_allowed_packet")
        old, new = table.row(msgspec.json.decode(met)) if met else None, table.row(values)
        if old is not None:
            before.setdefault(old.name, old)
            keys.append(table.key_of(old.image))
            updated += old != new
        before.setdefault(new.name, None)
        keys.append(table.key_of(new.image))
    # The server counts a row that it has updated twice.
    execution.outcome = execution.outcome._replace(rowcount=len(rows) + updated)
    now = queries.rows_at(table, keys)
    return [(old, now.get(name)) for name, old in before.items()]


def _replace(execution: Execution, table: Table) -> list[tuple[Row | None, Row | None]]:
    """Run REPLACE, which does not say what it deletes.

    It runs on trial, to learn its rows. Then the rows in their way are locked and deleted by their
    keys, and the new ones are inserted.
    """
    statement, queries = execution.statement, execution.queries
    queries.run("SAVEPOINT quorate_replace")
    head = statement.part(0, statement.returning)
    tried = list(map(table.row, _insert(execution, table, head, table.selection())))
    kept = queries.rows_at(table, (table.key_of(row.image) for row in tried))
    queries.run("ROLLBACK TO SAVEPOINT quorate_replace")
    old = _in_the_way(queries, table, tried)
    for keys in batches([table.key_of(row.image) for row in old.values()]):
        queries.run(f"DELETE FROM {table.name} WHERE {queries.at(table, keys)}")
    for rows in batches(list(kept.values())):
        queries.run(insertion(queries, table, [row.image for row in rows]))
    now = queries.rows_at(table, (table.key_of(row.image) for row in kept.values()))
    if now != kept:
        statement.refuse("its rows can't be written again exactly as in the trial run")
    execution.outcome = execution.outcome._replace(rowcount=2 * len(tried) - len(kept) + len(old))
    return [(old.get(name), now.get(name)) for name in {**old, **now}]


def _in_the_way(queries: Queries, table: Table, rows: Sequence[Row]) -> dict[str, Row]:
    """Lock and return the rows that share a unique key with one of some new rows."""

    def cut(value: str, prefix: int | None) -> str:
        return f"LEFT({value}, {prefix})" if prefix else value

    found: dict[str, Row] = {}
    for key in table.unique:
        places = [(table.place(name), prefix) for name, prefix in key]
        columns = [cut(table.columns[place].quoted, prefix) for place, prefix in places]
        for some in batches(rows):
            values = [
                [cut(table.value(place, row.image[place]), prefix) for place, prefix in places]
                for row in some
            ]
            met = queries.rows_where(table, queries.among(columns, values))
            found.update((row.name, row) for row in met)
    return found
