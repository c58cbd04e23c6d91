"""The log of what one local transaction has changed, and what that comes to in the end."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from quorate.errors import InvalidRequest
from quorate.transactions.databases.undo.tables import Row, Table, refuse

ROWS_MAX: Final = 100_000
"""How many changes of rows a local transaction may make. Each row is locked in the store."""


class Change(NamedTuple):
    """What became of a row. One of the two can be missing."""

    table: str
    """Its label."""
    old: Row | None
    new: Row | None


class Changes:
    """What the database has said of one local transaction."""

    def __init__(self) -> None:
        self.log: list[Change] = []
        self.tables: dict[str, tuple[Table, str]] = {}
        """By their labels, each with the settings under which its images were made."""
        self.locked: list[str] = []
        """The rows that others must not change, even if this transaction does not."""
        self.failure = ""
        """Why the transaction must not commit: it has changes that are not in the log."""
        self._savepoints: list[tuple[str, int, int]] = []

    def add(
        self, table: Table, settings: str, pairs: Iterable[tuple[Row | None, Row | None]]
    ) -> None:
        """Note changed rows, as they were and as they are. Raises InvalidRequest."""
        known = self.tables.get(table.label)
        if known is None:
            if int(json.loads(settings).get("extra_float_digits", 1)) < 1:
                refuse(table.name, "extra_float_digits is below 1, which rounds numbers")
            self.tables[table.label] = (table, settings)
        elif known[1] != settings:
            refuse(table.name, f"it was changed with the settings {known[1]}: commit that first")
        for old, new in pairs:
            if _exact(old) != _exact(new):
                self.log.append(Change(table.label, old, new))
            elif new is not None:  # it may have got these values from one that is undone later
                self.locked.append(new.name)
        self.check_size(0)

    def check_size(self, more: int) -> None:
        """Raise InvalidRequest if so many further rows are too many."""
        if len(self.log) + len(self.locked) + more > ROWS_MAX:
            raise InvalidRequest(
                "under automatic undo, a local transaction can change or lock at most "
                f"{ROWS_MAX:,} rows: commit in smaller steps, or enlist without undo=True"
            )

    def savepoint(self, name: str) -> None:
        """Note a savepoint."""
        self._savepoints.append((name, len(self.log), len(self.locked)))

    def release(self, name: str) -> None:
        """Forget a savepoint, and all later ones."""
        del self._savepoints[self._place(name) :]

    def roll_back_to(self, name: str) -> None:
        """Forget what was done since a savepoint."""
        place = self._place(name)
        if place == len(self._savepoints):
            self.failure = f"the savepoint {name} is not known"
            return
        _, changed, locked = self._savepoints[place]
        del self._savepoints[place + 1 :], self.log[changed:], self.locked[locked:]
        self.failure = ""

    def _place(self, name: str) -> int:
        places = reversed(range(len(self._savepoints)))
        return next((n for n in places if self._savepoints[n][0] == name), len(self._savepoints))


def net(log: Sequence[Change]) -> list[Change]:
    """Return one change for each row that differs in the end, in the order of their last changes.

    Each version of a row that was made and then replaced cancels out. So the order of the log does
    not matter, which triggers don't keep. Raises InvalidRequest if the log has a gap.
    """
    if len(log) == 1 and (not (log[0].old and log[0].new) or log[0].old.name == log[0].new.name):
        return list(log)
    balance: Counter[tuple[str, Row, object]] = Counter()
    last: dict[str, int] = {}
    for place, (table, old, new) in enumerate(log):
        for row, sign in ((new, 1), (old, -1)):
            if row is not None:
                balance[table, row, _exact(row)] += sign
                last[row.name] = 2 * place + (sign < 0)
    found: dict[str, Change] = {}
    for (table, row, _), count in balance.items():
        if count:
            known = found.get(row.name, Change(table, None, None))
            if abs(count) > 1 or (known.new if count > 0 else known.old):
                refuse(table, f"the row {row.name} was also changed in a way that is not recorded")
            found[row.name] = known._replace(new=row) if count > 0 else known._replace(old=row)
    return [found[name] for name in sorted(found, key=last.__getitem__)]


def _exact(row: Row | None) -> object:
    """Return what tells versions of a row apart. In SQLite, 1 and 1.0 are different values."""
    return row and (row, tuple(map(type, row.image)))


def name_of(change: Change) -> str:
    """Return the name of the row that a change has left or deleted."""
    row = change.new or change.old
    assert row is not None
    return row.name
