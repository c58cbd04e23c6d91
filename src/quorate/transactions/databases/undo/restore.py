"""Puts back the rows that a local transaction has changed: all of them exactly, or none."""

from __future__ import annotations

import json
from collections.abc import Sequence
from itertools import product
from typing import Final

from quorate.errors import InvalidRequest, RowChanged
from quorate.transactions.databases.postgresql import DURABLE
from quorate.transactions.databases.undo import orphans, records
from quorate.transactions.databases.undo.catalogs import current_table, postgresql, sqlite, stamps
from quorate.transactions.databases.undo.changes import Change, name_of, net
from quorate.transactions.databases.undo.queries import Queries
from quorate.transactions.databases.undo.records import Record, Shape
from quorate.transactions.databases.undo.steps import Blocked, Step, Steps, is_same
from quorate.transactions.databases.undo.tables import HOLE, Column, Image, Row, Table

SHOWN: Final = 5
LOCK_SECONDS: Final = 10
"""How long one try waits for a lock. Its holder may hang, and only a failure is reported."""
EXACT_VALUES: Final = "time_zone = '+00:00', sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES'"
"""The settings under which MariaDB and MySQL store images as they were."""
BEGIN: Final = {
    "postgresql": (
        # Rows that refer to ours must be seen, however late they were committed.
        "SET TRANSACTION ISOLATION LEVEL READ COMMITTED",
        "SET LOCAL lock_timeout = '{0}s'",
        DURABLE,
    ),
    "mysql": ("SET innodb_lock_wait_timeout = {0}, lock_wait_timeout = {0}, " + EXACT_VALUES,),
    "sqlite": (),
}


def undo(queries: Queries, name: str, number: int) -> None:
    """Undo a local transaction in one of its own, and commit that.

    Raises RowChanged if a row or a table is not as the transaction has left it. Nothing is undone
    then. In MariaDB and MySQL, the settings of the session stay changed.
    """
    record = _begin(queries, name, number)
    if record is not None and queries.dialect == "sqlite":
        own = str(queries.run("PRAGMA foreign_keys")[0][0])
        wanted = json.loads(next(iter(record.tables.values())).settings).get("foreign_keys", own)
        if wanted != own:  # which can change only outside of a transaction
            queries.driver.rollback()
            queries.run(f"PRAGMA foreign_keys = {int(wanted)}")
            try:
                undo(queries, name, number)
            finally:
                queries.driver.rollback()
                queries.run(f"PRAGMA foreign_keys = {own}")
            return
    try:
        if record is not None:
            Undo(queries, name, record).run()
        queries.driver.commit()
    except (Blocked, queries.error) as error:
        if not (isinstance(error, Blocked) or queries.breaks_constraint(error)):
            raise
        raise RowChanged(
            f"the rows of the transaction {name} can't be restored, because that conflicts with "
            f"later writes: {error}"
        ) from error


def _begin(queries: Queries, name: str, number: int) -> Record | None:
    queries.begin()
    for text in BEGIN[queries.dialect]:
        queries.run(text.format(LOCK_SECONDS))
    return records.take(queries, name, number)


class Undo:
    """The undo of one record. A trial leaves stamps on, so that it need not lock whole tables."""

    def __init__(
        self, queries: Queries, name: str, record: Record, *, is_trial: bool = False
    ) -> None:
        self._is_trial = is_trial
        self._queries = queries
        self._name = name
        self._record = record
        self._changes = net(record.log)
        self._tables = {label: self._table(label, shape) for label, shape in record.tables.items()}
        self._places = {
            label: [table.place(column) for column in record.tables[label].columns]
            for label, table in self._tables.items()
        }
        own: dict[Table, set[Image]] = {table: set() for table in self._tables.values()}
        for label, old, new in self._changes:
            own[self._tables[label]].update(self._key(label, row) for row in (old, new) if row)
        settings = {self._tables[label]: shape.settings for label, shape in record.tables.items()}
        self._steps = Steps(queries, settings, own)

    def run(self) -> None:
        """Put the rows back. Raises RowChanged and Blocked."""
        stamped = [table for label, table in self._tables.items() if self._turns_off(label, table)]
        with stamps.turned_off(self._queries, stamped):
            self._put_back()

    def _turns_off(self, label: str, table: Table) -> bool:
        """Return whether the undo would fire stamps. It does not if it only deletes rows."""
        may = bool(table.stamps) and not self._is_trial
        return may and any(old for own, old, _ in self._record.log if own == label)

    def _put_back(self) -> None:
        self._find_operators()
        now = self._rows_now()
        # A row that has its former values again counts too: a deposit may equal our withdrawal.
        changed = [
            name_of(change)
            for change, found in zip(self._changes, now, strict=True)
            if not self._is(change, found, change.new) and not self._was_unwritten(change, found)
        ]
        if changed:
            shown = ", ".join(changed[:SHOWN]) + (", ..." if len(changed) > SHOWN else "")
            raise RowChanged(
                f"{len(changed)} rows were changed by somebody after the transaction {self._name}, "
                f"without a transaction of their own, or are hidden by a policy: {shown}",
                changed,
            )
        direct = self._differences(now)
        # Each row goes straight to its first version. If rows stand in each other's way, as after a
        # swap of unique values, they go back as they came. Last, they are deleted and inserted.
        ways = [(direct, False)]
        if len(direct) == len(self._changes):
            ways.append((self._backwards(now), True))
        deletions = [step._replace(wanted=None) for step in direct if step.now]
        ways.append(
            ([*deletions, *(step._replace(now=None) for step in direct if step.wanted)], True)
        )
        obstacles = []
        is_zoned = any(c.is_zoned for table in self._tables.values() for c in table.columns)
        for in_utc, (steps, in_order) in product((False, True) if is_zoned else (False,), ways):
            self._steps.in_utc = in_utc
            try:
                self._go(steps, in_order=in_order)
            except Blocked as error:
                self._steps.forget_settings()
                obstacles.append(error)
            else:
                if self._queries.dialect == "sqlite":
                    orphans.check_children(self._queries, self._name, self._changes, direct)
                return
        raise obstacles[0]

    def _find_operators(self) -> None:
        """Add the schemas of the keys' operators to the search path: IN can't name a schema."""
        schemas = {c.operator_schema for table in self._tables.values() for c in table.columns}
        if added := ", ".join(sorted(schemas - {""})):
            self._queries.run(
                "SELECT set_config('search_path', concat_ws(', ', "
                f"NULLIF(current_setting('search_path'), ''), CAST({HOLE} AS text)), true)",
                added,
            )

    def _go(self, steps: Sequence[Step], *, in_order: bool) -> None:
        queries = self._queries
        with queries.atomically("quorate_way"):
            if queries.dialect == "postgresql":
                queries.run("SET CONSTRAINTS ALL DEFERRED")
            elif queries.dialect == "sqlite" and in_order:
                queries.run("PRAGMA defer_foreign_keys = 1")
            self._steps.take(steps, in_order=in_order)
            # A cascade among our own rows may have moved some of them on.
            if rest := self._differences(self._rows_now()):
                self._steps.take(rest)
                if rest := self._differences(self._rows_now()):
                    raise Blocked(
                        f"rows of {rest[0].table.name} can't be restored to their former values"
                    )

    def _table(self, label: str, shape: Shape) -> Table:
        """Return a table as it is now. Raises RowChanged if the record does not fit it any more."""
        queries, shown = self._queries, ".".join(shape.parts)
        try:
            table = current_table(queries, shape.parts)
            if queries.dialect == "postgresql":  # no migration may come between from now on
                mode = "SHARE ROW" if self._turns_off(label, table) else "ROW"
                queries.run(f"LOCK TABLE {table.name} IN {mode} EXCLUSIVE MODE")
                table = current_table(queries, shape.parts)
        except InvalidRequest as error:
            raise RowChanged(
                f"{shown} was altered after the transaction {self._name}: {error}"
            ) from error
        if queries.dialect == "postgresql":
            table = postgresql.as_recorded(table, shape.columns, shape.types)
        kept = [column for column in table.columns if column.name in shape.columns]
        if queries.dialect != "postgresql":  # where only a dropped or renamed column seems to move
            kept.sort(key=lambda column: shape.columns.index(column.name))
        # A new column is no obstacle while rows only get their former values in the others.
        only_updates = all(
            old and new and old.name == new.name
            for own, old, new in self._record.log
            if own == label
        )
        if (
            [column.name for column in kept] != shape.columns
            or not self._has_types(kept, shape.types)
            or any(column not in kept for column in table.key_columns)
            or (len(kept) < len(table.columns) and not only_updates)
        ):
            raise RowChanged(
                f"the columns of {shown} have changed since the transaction {self._name}: restore "
                "its rows manually"
            )
        return table

    def _has_types(self, columns: Sequence[Column], recorded: list[str] | None) -> bool:
        kind = sqlite.affinity if self._queries.dialect == "sqlite" else str
        return recorded is None or list(map(kind, recorded)) == [kind(c.type) for c in columns]

    def _image(self, label: str, row: Row, now: Image | None = None) -> Image:
        """Return a recorded row with the table's columns. Added ones stay as they are `now`."""
        width = len(self._tables[label].columns)
        if self._places[label] == list(range(width)):
            return row.image
        image = list(now or [None] * width)
        for place, value in zip(self._places[label], row.image, strict=True):
            image[place] = value
        return tuple(image)

    def _key(self, label: str, row: Row) -> Image:
        return self._tables[label].key_of(self._image(label, row))

    def _rows_now(self) -> list[Image | None]:
        """Lock the rows, and return for each change how its row is now."""
        keys: dict[str, list[Image]] = {label: [] for label in self._tables}
        for label, old, new in self._changes:
            keys[label] += dict.fromkeys(self._key(label, row) for row in (old, new) if row)
        found: dict[tuple[str, object], Image] = {}
        lock = "" if self._queries.dialect == "sqlite" else " FOR UPDATE"
        for label, table in self._tables.items():
            self._steps.use_settings(table)
            for name, image in self._queries.rows_at(table, keys[label], lock).values():
                found[label, name] = found[label, table.key_of(image)] = image
        return [
            found.get((change.table, name_of(change)))
            or found.get((change.table, self._key(change.table, row)))
            for change in self._changes
            if (row := change.new or change.old)
        ]

    def _is(self, change: Change, now: Image | None, row: Row | None) -> bool:
        """Return whether a row is as it was recorded."""
        if now is None or row is None:
            return now is None and row is None
        columns, image = self._tables[change.table].columns, self._image(change.table, row, now)
        pairs = zip(columns, now, image, strict=True)
        fired = self._tables[change.table].stamps if self._is_trial else ()
        return all(
            is_same(found, recorded)
            or any(column.name in stamp.columns for stamp in fired)
            # Old records lack the values that were generated in a time zone.
            or (column.is_generated and not (column.is_zoned and recorded is not None))
            for column, found, recorded in pairs
        )

    def _was_unwritten(self, change: Change, now: Image | None) -> bool:
        """Return whether an old record has an ON UPDATE time that only a trigger has seen."""
        label, old, new = change
        if not (old and new and self._is(change, now, old)):
            return False
        images = (self._image(label, row, now) for row in (old, new))
        return self._tables[label].is_only_refreshed(*images)

    def _differences(self, now: Sequence[Image | None]) -> list[Step]:
        """Return a step for each row that is not as it was before, the last changed one first."""
        return [
            Step(self._tables[label], found, self._image(label, old, found) if old else None)
            for change, found in zip(reversed(self._changes), reversed(now), strict=True)
            if not self._is(change, found, change.old)
            for label, old, _ in [change]
        ]

    def _backwards(self, now: Sequence[Image | None]) -> list[Step]:
        """Return the steps that take back each change of the log."""
        found = dict(zip(map(name_of, self._changes), now, strict=True))
        return [
            Step(
                self._tables[label],
                self._image(label, new, found.get(new.name)) if new else None,
                self._image(label, old, found.get(old.name)) if old else None,
            )
            for label, old, new in reversed(self._record.log)
        ]
