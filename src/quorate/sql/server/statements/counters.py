"""Makes `changes()`, `total_changes()` and `last_insert_rowid()` those of the client.

Clients share the connections of a node, so each statement brings its counters along.
"""

from __future__ import annotations

import apsw

from quorate.sql.client.syntax import CHANGES, verb_of
from quorate.sql.requests import Statement


class ChangeCounters:
    """The counters of one connection. It replaces SQLite's functions."""

    def __init__(self, sqlite: apsw.Connection) -> None:
        self._sqlite = sqlite
        self.changes = 0
        """How many rows the client's last INSERT, UPDATE or DELETE has changed."""
        self._total_offset = 0
        self._total_before = 0
        """SQLite's own total when the statement began."""
        self._pinned = (-1, 0)
        """The total after the last `pin`, and the rows that its statement has changed."""
        for name, function in (("changes", self._changes), ("total_changes", self._total)):
            sqlite.create_scalar_function(name, function, 0, flags=apsw.SQLITE_INNOCUOUS)

    def adopt(self, statement: Statement) -> None:
        """Continue with the counters that a statement has brought."""
        self._sqlite.set_last_insert_rowid(statement.last_row)
        self.changes, total = statement.counters or (0, 0)
        self._total_offset = total - self._sqlite.total_changes()

    def begin_statement(self) -> None:
        """Start to count."""
        self._total_before = self._sqlite.total_changes()

    def end_statement(self, text: str) -> int:
        """Return how many rows a statement that may write has changed."""
        total = self._sqlite.total_changes()
        if total != self._total_before:
            pinned_total, pinned = self._pinned
            self.changes = pinned if pinned_total == total else self._sqlite.changes()
            return self.changes
        if verb_of(text) in CHANGES:
            self.changes = 0
        return 0

    def pin(self, changes: int) -> None:
        """Keep the count of the user's statement, although the node's own has run after it."""
        self._pinned = self._sqlite.total_changes(), changes

    def _changes(self, *_: object) -> int:
        # Within a trigger, an earlier statement of it may have changed rows.
        is_same = self._sqlite.total_changes() == self._total_before
        return self.changes if is_same else self._sqlite.changes()

    def _total(self, *_: object) -> int:
        return self._sqlite.total_changes() + self._total_offset
