"""Finds the effects of a transaction on the leader's copy, by comparing two states.

SQLite reports which rows are touched, and the version of the schema says when to read it. At the
end these are read twice: in the transaction, and on a connection that sees only what is committed.
So nothing depends on what a statement says, on settings, or on what was rolled back.

What can't be compared row by row is sent whole: a new or rewritten table, or the database.

A table is also sent whole if it has lost a column, or has columns named `rowid`, `_rowid_` and
`oid`. The database is, if SQLite counts more changes than it has reported. If a virtual table
writes during the commit, the leader rolls back and applies the entry like a follower.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from contextlib import suppress
from functools import partial
from typing import Final, Protocol

import apsw

from quorate.sql.entry import Effect, SchemaChange
from quorate.sql.server.applying.effects import read_sequences, sequence_changes
from quorate.sql.server.capture.key_triggers import KeyTriggers
from quorate.sql.server.capture.schema_diff import (
    PERMANENT,
    SchemaHistory,
    schema_version,
    tables_of,
)
from quorate.sql.server.capture.table_diff import changed_rows, new_rows, whole_table
from quorate.sql.server.capture.tables import Layout, Layouts, ask
from quorate.sql.server.capture.touched_rows import TouchedRows, TouchedTable
from quorate.sql.server.statements.rules import STATE_TABLE, Kind, Verdict

FREE_PAGES: Final = "PRAGMA incremental_vacuum"
STATISTICS: Final = "sqlite_stat"
"""How the tables of ANALYZE begin. SQLite reports only some of their changes."""
HEADER: Final = ("user_version", "application_id")
_VIRTUAL: Final = (
    "SELECT 1 FROM main.sqlite_schema WHERE type = 'table' AND NOT rootpage UNION ALL "
    "SELECT 1 FROM temp.sqlite_schema WHERE type = 'table' AND NOT rootpage"
)


class Capture(Protocol):
    """The changes of one transaction. Create it when the transaction begins."""

    @property
    def schema_changes(self) -> int:
        """Grows with each change that only a rollback of the whole transaction may take back."""

    def before(self, verdict: Verdict, text: str, *, is_new: bool) -> None:
        """Note that a user's statement begins. It `is_new` unless it was prepared earlier."""

    def after(self, *, failed: bool) -> None:
        """Note that the last statement has ended. This may be repeated."""

    def free_pages(self) -> None:
        """Give the file's free pages back."""

    def finish(self) -> Generator[Effect]:
        """Return the effects. Run no statement of a user after this."""

    def close(self) -> None:
        """Stop recording: the transaction has ended."""


class StateCapture:
    """A `Capture` on `connection`. `current` has its layouts, `committed` another connection's."""

    def __init__(
        self, current: Layouts, committed: Layouts, triggers: KeyTriggers | None = None
    ) -> None:
        self._triggers = triggers
        self._connection = connection = current.connection
        self._current = current
        self._committed = committed
        self._version = schema_version(connection)
        current.expect(self._version)
        committed.expect(self._version)
        self._sequences = read_sequences(connection)
        self._changes_before = connection.total_changes()
        self._history: SchemaHistory | None = None
        self._tables: dict[str, int] = {}
        """The current tables of the history."""
        self._earlier: dict[int, tuple[Callable[[], None], dict[str, TouchedTable]]] = {}
        """What was known at each earlier version of the schema, in case of a ROLLBACK TO."""
        self._looks = self._has_looked = self._frees_pages = False
        self.schema_changes = 0
        self._touched = TouchedRows(connection, self._committed_layout)

    def before(self, verdict: Verdict, text: str, *, is_new: bool) -> None:
        """Note that a statement begins. Only one that changes rows is ever prepared earlier."""
        del text
        self._looks = is_new or verdict.kind not in (Kind.QUERY, Kind.CHANGE)
        if self._triggers is not None and verdict.kind is Kind.CHANGE:
            for name in sorted({*verdict.tables_written, *self._touched.known_deletions}):
                self._triggers.watch(self._current, name, self._touched)
        elif self._triggers is not None:
            self._triggers.remove()

    def after(self, *, failed: bool) -> None:
        """Read the schema if the last statement has changed it."""
        del failed
        if self._looks:
            self._looks, self._has_looked = False, True
            self._observe()

    def free_pages(self) -> None:
        """Give the file's free pages back."""
        ask(self._connection, FREE_PAGES)
        self._frees_pages = True

    def finish(self) -> Generator[Effect]:
        """Return the effects. The commit fails if anything else changes after them."""
        connection = self._connection
        if self._triggers is not None:
            self._triggers.remove()
        # This lets full-text indexes write what they hold in memory.
        ask(connection, "SAVEPOINT flush; RELEASE flush")
        self._observe()
        if not self._is_accounted_for():
            self._history = self._history or SchemaHistory(connection, self._committed)
            self._history.keep_nothing()
        if self._history is None:
            yield from self._without_schema()
        else:
            yield from self._with_schema(self._history)
        if sequences := sequence_changes(self._sequences, read_sequences(connection)):
            yield sequences
        for pragma in HEADER if self._has_looked else ():
            ((now,),) = ask(connection, f"PRAGMA main.{pragma}")
            if [(now,)] != ask(self._committed.connection, f"PRAGMA main.{pragma}"):
                yield SchemaChange(f"PRAGMA main.{pragma} = {now}")
        if self._frees_pages:
            yield SchemaChange(FREE_PAGES)
        self._touched.tables = {}
        connection.set_commit_hook(self._has_late_changes)

    def listen(self, *, listens: bool) -> None:
        """Ignore changes that will be taken back before the commit, or end that."""
        self._touched.listen(listens=listens)

    def close(self) -> None:
        """Stop recording."""
        self._touched.close()
        if self._triggers is not None:
            self._triggers.forget()
        self._connection.set_commit_hook(None)

    def _has_late_changes(self) -> bool:
        """Return whether a virtual table has written while it committed, as FTS4 does to merge."""
        return any(name != STATE_TABLE for name in self._touched.tables)

    def _is_accounted_for(self) -> bool:
        """Return whether SQLite has reported all rows that it counts as changed."""
        counted = self._connection.total_changes() - self._changes_before
        # Of a virtual table it reports only what that writes to ordinary ones.
        return counted <= self._touched.count or bool(ask(self._connection, _VIRTUAL))

    def _committed_layout(self, name: str) -> Layout | None:
        history = self._history
        if name in PERMANENT:
            return None
        if history is not None:
            number = self._tables.get(name, 0)
            name = history.before[number].name if number in history.kept else ""
        with suppress(apsw.MismatchError):  # the statement that runs has created it
            return self._committed.get(name) if name else None
        return None

    def _observe(self) -> None:
        version = schema_version(self._connection)
        if version == self._version:
            return
        history = self._history or SchemaHistory(self._connection, self._committed)
        last, touched = tables_of(history.now), self._touched.tables
        # Within a transaction, only a rollback lowers the version.
        earlier = self._earlier.get(version) if version < self._version else None
        if earlier is None:
            existing = {name: table for name, table in touched.items() if name in last}
            self._earlier[self._version] = history.mark(), existing
            history.observe()
        else:
            earlier[0]()
        self._history, self._version, self._tables = history, version, tables_of(history.now)
        self._current.expect(-1)
        self.schema_changes += 1
        if earlier is not None:
            self._touched.tables = {
                name: table
                for name, table in earlier[1].items()
                if self._tables.get(name) in history.kept
            }
            return
        renamed: dict[str, TouchedTable] = {}
        for name, table in self._touched.tables.items():
            number = last.get(name) or self._tables.get(name, 0)
            if number in history.kept:
                new_name = history.now[number].name
                table.knows_keys &= new_name not in renamed  # it was written under both names
                renamed[new_name] = table
        self._touched.tables = renamed

    def _without_schema(self) -> Iterator[Effect]:
        for name, table in list(self._touched.tables.items()):
            if not name.startswith(STATISTICS):
                yield from self._rows_of(name, table)
        if any(name.startswith(STATISTICS) for name in self._touched.tables):
            yield from statistics(self._current)

    def _with_schema(self, history: SchemaHistory) -> Iterator[Effect]:
        before, after = history.difference(self._version)
        is_changed = bool(before.removed or before.changed or after.created)
        if is_changed:
            yield before
        former = tables_of(history.before)
        for name, number in tables_of(history.now).items():
            if name.startswith(STATISTICS):
                continue
            if number not in history.kept:
                # A rebuilt table may keep the large values that it was loaded with.
                yield from whole_table(self._current.get(name), is_new=name not in former)
            elif name in self._touched.tables:
                yield from self._rows_of(name, self._touched.tables[name])
        if before.removed or any(each.startswith(STATISTICS) for each in self._new_or_touched()):
            yield from statistics(self._current)
        if is_changed:
            yield after

    def _new_or_touched(self) -> Iterator[str]:
        assert self._history is not None
        yield from self._touched.tables
        yield from (name for name, each in self._tables.items() if each not in self._history.kept)

    def _rows_of(self, name: str, table: TouchedTable) -> Iterator[Effect]:
        if name in PERMANENT:
            return
        before, after = table.layout, self._current.get(name)
        if before is None or not before.key or not after.key:
            yield from whole_table(after)
            return
        keys = partial(self._touched.keys_of, table) if table.has_all_keys else None
        if keys and not any(table.keys.values()) and not self._touched.has_spilled:
            yield from new_rows(before, after, keys)
            return
        # Else each row would be read in a transaction of its own.
        ask(self._committed.connection, "BEGIN")
        try:
            yield from changed_rows(before, after, keys)
        finally:
            with suppress(apsw.Error):  # an error or its node's end may have ended it
                ask(self._committed.connection, "ROLLBACK")


def statistics(layouts: Layouts) -> Iterator[Effect]:
    """Return the whole tables of ANALYZE."""
    query = "SELECT name FROM main.sqlite_schema WHERE type = 'table' AND name GLOB ?"
    for (name,) in ask(layouts.connection, query, f"{STATISTICS}*"):
        yield from whole_table(layouts.get(name))
