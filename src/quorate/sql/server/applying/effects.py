"""Applies the effects of a transaction to a copy.

The connection has no triggers, foreign keys or checks, so it writes these rows and nothing else.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import groupby
from typing import Final, cast

import apsw

from quorate.sql.entry import (
    Effect,
    NewRows,
    Row,
    RowChanges,
    Rowids,
    SchemaAfter,
    SchemaBefore,
    SchemaChange,
    SequenceRows,
    Sequences,
    TableRows,
    Value,
)
from quorate.sql.server.applying.table_writer import write_table
from quorate.sql.server.capture.schema_diff import apply_after, apply_before, schema_version
from quorate.sql.server.capture.tables import Layouts, ask, encode_row
from quorate.sql.server.legacy.changesets import apply_changeset
from quorate.sql.server.legacy.rowids import apply_rowids

_SEQUENCES: Final = "SELECT rowid, name, seq FROM main.sqlite_sequence"
_SET_SEQUENCE: Final = "REPLACE INTO main.sqlite_sequence (rowid, name, seq) VALUES (?, ?, ?)"


def read_sequences(connection: apsw.Connection) -> dict[int, Row]:
    """Return the rows of `sqlite_sequence`, each with its rowid first, by that."""
    return {row[0]: row for row in ask(connection, _SEQUENCES)}


def sequence_changes(before: dict[int, Row], after: dict[int, Row]) -> SequenceRows | None:
    """Return the difference between two states of `sqlite_sequence`, if there is one."""
    if encode_row(before) == encode_row(after):
        return None
    written = (row for key, row in after.items() if encode_row(row) != encode_row(before.get(key)))
    return SequenceRows(tuple(written), tuple(key for key in before if key not in after))


def apply_effects(layouts: Layouts, effects: Iterable[Effect]) -> None:
    """Apply effects in the open transaction. Raises apsw.Error if they don't fit the copy."""
    connection = layouts.connection
    version = schema_version(connection)
    layouts.expect(version)
    # SQLite would count inserted rows in its own way.
    sequences = read_sequences(connection)
    for table, parts in groupby(effects, lambda e: e.table if isinstance(e, TableRows) else None):
        if table is not None:
            write_table(connection, layouts.get(table), cast("Iterable[TableRows]", parts))
            continue
        for part in parts:
            if isinstance(part, SequenceRows):
                gone = set(part.removed)
                sequences = {key: row for key, row in sequences.items() if key not in gone}
                sequences = {} if part.clears else sequences
                sequences |= {row[0]: row for row in part.written}
            elif isinstance(part, Sequences):
                sequences = {key: (key, *row) for key, row in enumerate(part.rows, 1)}
            else:
                _apply(layouts, part, version)
    if changes := sequence_changes(read_sequences(connection), dict(sorted(sequences.items()))):
        for key in changes.removed:
            ask(connection, "DELETE FROM main.sqlite_sequence WHERE rowid = ?", key)
        connection.executemany(_SET_SEQUENCE, changes.written)


def _apply(layouts: Layouts, part: Effect, version: int) -> None:
    connection = layouts.connection

    def run(text: str, *parameters: Value) -> list[Row]:
        return ask(connection, text, *parameters)

    if isinstance(part, RowChanges):
        apply_changeset(connection, part.changeset, may_repeat=part.may_repeat)
    elif isinstance(part, Rowids):
        apply_rowids(run, part)
    elif isinstance(part, NewRows):
        layouts.get(part.table).insert(part.rows)
    else:
        layouts.expect(-1)
        if isinstance(part, SchemaBefore):
            apply_before(connection, part)
        elif isinstance(part, SchemaAfter):
            apply_after(connection, part, version)
        elif isinstance(part, SchemaChange):
            _run_statement(connection, part)


def _run_statement(connection: apsw.Connection, change: SchemaChange) -> None:
    settings = {
        apsw.SQLITE_DBCONFIG_LEGACY_ALTER_TABLE: change.legacy_alter_table,
        apsw.SQLITE_DBCONFIG_ENABLE_FKEY: change.foreign_keys,
    }
    try:
        for setting, is_on in settings.items():
            connection.config(setting, int(is_on))
        connection.execute(change.statement).fetchall()
    finally:
        for setting in settings:
            connection.config(setting, 0)
