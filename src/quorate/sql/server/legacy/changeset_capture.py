"""Records what a transaction changes in the formats 1 to 3, while nodes run older releases.

SQLite's session extension records row changes. It misses some things, which this module adds:

- It can't record changes of the schema, so those travel as text. Row changes before and after one
  are separate parts.
- It skips tables without a primary key, unless told to use their rowids.
- It does not record the numbers that AUTOINCREMENT has given out.
- It does not record hidden rowids (`rowids.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Mapping
from functools import partial
from typing import Final

import apsw

from quorate.errors import InvalidRequest
from quorate.sql.entry import Effect, NewRows, RowChanges, SchemaChange, Sequences
from quorate.sql.names import quoted
from quorate.sql.server.capture.capture import FREE_PAGES
from quorate.sql.server.capture.schema_diff import schema_version
from quorate.sql.server.capture.tables import Layout, ask
from quorate.sql.server.legacy.rowids import FIND, RowidCapture
from quorate.sql.server.statements.rules import Kind, Verdict
from quorate.sql.settings import DEFAULTS

INTERNAL_PREFIX: Final = "sqlite_"
"""The tables of SQLite itself, and the one that holds the state of the replica."""
REHASH_BYTES: Final = 8_192
"""A session that uses less memory has not enlarged a hash table, which it does at 128 rows."""
SEQUENCES: Final = "SELECT name, seq FROM main.sqlite_sequence"


class ChangesetCapture:
    """A `Capture`. `settings` returns those of the client whose statement runs."""

    def __init__(
        self, connection: apsw.Connection, settings: Callable[[], Mapping[str, int]]
    ) -> None:
        self._rowids: RowidCapture | None = None
        self._connection = connection
        self._settings = settings
        self._ask = partial(ask, connection)
        self._with_rowids = bool(self._ask(FIND))
        self._sequences = self._ask(SEQUENCES)
        self._schema_change: tuple[Verdict, str, int] | None = None
        """The change of the schema that runs now: its verdict, its text, the version before."""
        self._parts: list[Effect] = []
        self._savepoints: list[tuple[str, int]] = []
        """The name of each open savepoint, and how many parts there were before it."""
        self._session: apsw.Session | None = None
        self._record()

    @property
    def schema_changes(self) -> int:
        """How many parts are complete."""
        return len(self._parts)

    def before(self, verdict: Verdict, text: str, *, is_new: bool) -> None:
        """End the current part at a savepoint, and before a change of the schema."""
        del is_new
        if verdict.kind is Kind.SCHEMA:
            self._cut()
            if verdict.drops_table:  # foreign keys may change the other tables
                self._record(but=verdict.name)
            self._schema_change = verdict, text, schema_version(self._connection)
        elif verdict.kind is Kind.SAVEPOINT:
            self._cut()
            self._savepoints.append((verdict.name.lower(), len(self._parts)))
            self._record()
        elif verdict.kind is Kind.RELEASE:
            del self._savepoints[self._find(verdict.name) :]
        elif verdict.kind is Kind.ROLLBACK_TO:
            place = self._find(verdict.name)
            del self._savepoints[place + 1 :]
            del self._parts[self._savepoints[place][1] :]
            self.close()
            self._record()

    def after(self, *, failed: bool) -> None:
        """Record a change of the schema, unless it has failed or changed nothing."""
        if self._schema_change is None:
            return
        (verdict, text, version), self._schema_change = self._schema_change, None
        self._cut()
        if not failed and not (verdict.name and version == schema_version(self._connection)):
            settings = {**DEFAULTS, **self._settings()}
            if verdict.from_query:
                self._parts += self._copy_of(verdict.name)
            elif settings["legacy_alter_table"] and not verdict.drops_table:
                keys = bool(settings["foreign_keys"])
                self._parts.append(SchemaChange(text, legacy_alter_table=True, foreign_keys=keys))
            else:
                self._parts.append(SchemaChange(text))
            if verdict.creates_table:
                self._parts += self._forbid_null_keys(verdict.name)
        self._record()

    def free_pages(self) -> None:
        """Give the file's free pages back."""
        self._cut()
        self._ask(FREE_PAGES)
        self._parts.append(SchemaChange(FREE_PAGES))
        self._record()

    def finish(self) -> Generator[Effect]:
        """Return all parts, and stop recording."""
        self._cut()
        sequences = self._ask(SEQUENCES)
        yield from self._parts
        if sequences != self._sequences:
            yield Sequences(tuple(sequences))

    def _copy_of(self, table: str) -> tuple[SchemaChange, NewRows]:
        """Return a new table as a statement and its rows: its query may give others elsewhere."""
        ((statement,),) = self._ask(
            "SELECT sql FROM main.sqlite_schema WHERE name = ? COLLATE NOCASE", table
        )
        rows = tuple(Layout(self._connection, table).scan())
        return SchemaChange(statement), NewRows(table, rows)

    def _forbid_null_keys(self, table: str) -> list[SchemaChange]:
        """Make the columns of a primary key NOT NULL: the session extension loses such rows."""
        if not self._ask("SELECT 1 FROM pragma_index_list(?) WHERE origin = 'pk'", table):
            return []
        statements = [
            f"ALTER TABLE {quoted(table)} ALTER COLUMN {quoted(column)} SET NOT NULL"
            for (column,) in self._ask(
                'SELECT name FROM pragma_table_info(?) WHERE pk AND NOT "notnull"', table
            )
        ]
        for statement in statements:
            self._ask(statement)
        return [SchemaChange(statement) for statement in statements]

    def _find(self, name: str) -> int:
        """Return the place of the last savepoint with a name. Raises InvalidRequest."""
        names = [known for known, _ in self._savepoints]
        if name.lower() not in names:
            raise InvalidRequest(f"no such savepoint: {name}")
        return len(names) - 1 - names[::-1].index(name.lower())

    def _record(self, but: str = "") -> None:
        if self._session is None:
            self._session = apsw.Session(self._connection, "main")
            self._session.config(apsw.SQLITE_SESSION_OBJCONFIG_ROWID, 1)
            self._session.table_filter(lambda table: is_users(table) and table != but)
            self._session.attach()
            if self._with_rowids:
                ((has_null_keys,),) = self._ask(FIND)
                self._rowids = RowidCapture(
                    self._connection, self._ask, has_null_keys=has_null_keys
                )

    def _cut(self) -> None:
        if self._session is not None:
            changeset = self._session.changeset()
            rows = RowChanges(changeset, self._session.memory_used >= REHASH_BYTES)
            before, after = self._rowids.parts() if self._rowids else ([], [])
            self._parts += [*before, *([rows] if changeset else []), *after]
            self.close()

    def close(self) -> None:
        """Stop recording."""
        if self._rowids is not None:
            self._rowids.close()
            self._rowids = None
        if self._session is not None:
            self._session.close()
            self._session = None


def is_users(table: str) -> bool:
    """Return whether a table belongs to the users, and not to SQLite or the replica."""
    return not table.startswith(INTERNAL_PREFIX)
