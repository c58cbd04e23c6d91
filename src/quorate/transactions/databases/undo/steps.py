"""Takes rows from one version to another, in an order that constraints allow.

No foreign key may act on a row of others. Before a row is deleted or its key changes, the rows
that refer to it are looked for.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import groupby
from typing import Final, NamedTuple

from quorate.transactions.databases.undo.catalogs import mysql, references
from quorate.transactions.databases.undo.queries import ROWS_AT_ONCE, Queries, sqlstate
from quorate.transactions.databases.undo.tables import HOLE, Image, Reference, Table

BYTES_AT_ONCE: Final = 2**17
TRIES_PER_STEP: Final = 8
"""Keeps the time linear, however the rows stand in each other's way."""
ROW_IS_REFERENCED: Final = 1451
GENERATED_ALWAYS: Final = "428C9"
HIDDEN: Final = f"SELECT row_security_active(to_regclass({HOLE}))"
WRITTEN: Final = f"""
SELECT sum(pg_stat_get_xact_tuples_updated(relid) + pg_stat_get_xact_tuples_deleted(relid))::int8,
    current_setting('track_counts')::bool
FROM (SELECT to_regclass({HOLE}) AS own) AS given,
    LATERAL (SELECT own AS relid UNION SELECT relid FROM pg_partition_tree(own)) AS tables
"""


class Step(NamedTuple):
    """One row to change."""

    table: Table
    now: Image | None
    wanted: Image | None

    def shape(self) -> tuple[Table, str, tuple[int, ...]]:
        """Return what steps have in common that one statement can take."""
        if self.now is None or self.wanted is None:
            return self.table, "INSERT" if self.now is None else "DELETE", ()
        pairs = zip(self.table.columns, self.now, self.wanted, strict=True)
        changed = (
            place
            for place, (column, now, wanted) in enumerate(pairs)
            if not column.is_generated and (column.is_refreshed or not is_same(now, wanted))
        )
        return self.table, "UPDATE", tuple(changed)


class Blocked(Exception):  # noqa: N818  it says that another order has to be tried
    """A step can't be taken now."""


class Steps:
    """Takes the steps of one undo."""

    def __init__(
        self, queries: Queries, settings: dict[Table, str], own: dict[Table, set[Image]]
    ) -> None:
        self._queries = queries
        self._settings = settings
        self._own = own
        """The keys of the rows that the transaction has left."""
        self._references = {table: references(queries, table.parts) for table in settings}
        self._in_use = "{}"
        self._obstacle = ""
        self.in_utc = False
        """Whether MariaDB generates all columns in UTC, and not in the recorded time zone."""

    def use_settings(self, table: Table) -> None:
        """Let PostgreSQL's rows and values look as they did when they were recorded."""
        settings = self._settings[table]
        if self._queries.dialect == "postgresql" and settings != self._in_use:
            before, self._in_use = json.loads(self._in_use), settings
            role = {"role": "none"} if "role" in before else {}
            for name, value in (role | json.loads(settings)).items():
                self._queries.run(f"SELECT set_config({HOLE}, {HOLE}, true)", name, value or "")

    def forget_settings(self) -> None:
        """Note that a rollback to a savepoint has taken the settings back."""
        self._in_use = "{}"

    def take(self, steps: Sequence[Step], *, in_order: bool = False) -> None:
        """Take all steps, or raise Blocked. `in_order` keeps the order of those of one row."""
        tries = TRIES_PER_STEP * len(steps) + 1_000
        while steps:
            left: list[Step] = []
            waiting: set[tuple[Table, Image]] = set()
            for batch in _batches(steps, in_order=in_order):
                self._take_some(batch, left, waiting if in_order else None)
            tries -= len(steps)
            if len(left) == len(steps) or (left and tries < 0):
                raise Blocked(self._obstacle)
            # A chain of rows that wait for each other resolves in one of the two directions.
            steps = left if in_order else left[::-1]

    def _take_some(
        self, steps: Sequence[Step], left: list[Step], waiting: set[tuple[Table, Image]] | None
    ) -> None:
        rows = {row for step in steps for row in _rows_of(step)} if waiting is not None else set()
        if not (waiting and rows & waiting) and self._try(steps):
            return
        if len(steps) == 1:
            left += steps
            if waiting is not None:
                waiting |= rows
            return
        size = max(len(steps) // 20, 1)
        for start in range(0, len(steps), size):
            self._take_some(steps[start : start + size], left, waiting)

    def _try(self, steps: Sequence[Step]) -> bool:
        queries = self._queries
        table, verb, changed = steps[0].shape()
        if verb == "UPDATE" and not changed:
            return True
        self.use_settings(table)
        try:
            with queries.atomically(), self._time_zone(table):
                self._run(steps, verb, changed)
        except (Blocked, queries.error) as error:
            is_order = queries.breaks_constraint(error) or sqlstate(error) == GENERATED_ALWAYS
            if not (isinstance(error, Blocked) or is_order):
                raise
            self._obstacle = str(error)
            return False
        return True

    @contextmanager
    def _time_zone(self, table: Table) -> Iterator[None]:
        """Let MariaDB generate columns in the transaction's time zone. Old records lack it."""
        queries = self._queries
        if self.in_utc or not any(column.is_zoned for column in table.columns):
            yield
            return
        settings = queries.catalog.defaults | json.loads(self._settings[table])
        queries.run(f"SET time_zone = {HOLE}", settings["time_zone"])
        try:
            yield
        finally:
            queries.run("SET time_zone = '+00:00'")

    def _run(self, steps: Sequence[Step], verb: str, changed: tuple[int, ...]) -> None:
        queries, table = self._queries, steps[0].table
        hidden = self._check_references(steps, verb, changed) if verb != "INSERT" else []
        counts = [self._written(child) for child in hidden]
        for text in _statements(queries, steps, verb, changed):
            try:
                queries.run(text)
            except queries.error as error:
                if verb != "DELETE" or error.args[:1] != (ROW_IS_REFERENCED,):
                    raise
                self._delete_cycle(steps, text, error)
        for child, count in zip(hidden, counts, strict=True):
            if self._written(child) != count + len(steps) * (child == table.parts):
                raise Blocked(f"hidden rows of {'.'.join(child)} refer to {table.name}")

    def _delete_cycle(self, steps: Sequence[Step], deletion: str, error: Exception) -> None:
        """Delete rows to which only they themselves refer: InnoDB checks each one alone."""
        queries, table = self._queries, steps[0].table
        keys = mysql.references(queries, table.parts, every=True)
        has_own = any(key.child == table.parts for key in keys)
        if not has_own or not all(self._may_act(key, steps, "DELETE") for key in keys):
            raise error
        queries.run("SET @quorate_checks = @@foreign_key_checks, foreign_key_checks = 0")
        try:
            queries.run(deletion)
        finally:
            queries.run("SET foreign_key_checks = @quorate_checks")

    def _written(self, table: tuple[str, ...]) -> int:
        """Return a number that grows with each row that this connection changes in a table."""
        ((count, is_counted),) = self._queries.run(WRITTEN, self._queries.quoted(*table))
        if not is_counted:
            raise Blocked(f"{'.'.join(table)} has row-level security, and track_counts is off")
        return int(count)

    def _check_references(
        self, steps: Sequence[Step], verb: str, changed: tuple[int, ...]
    ) -> list[tuple[str, ...]]:
        """Raise Blocked if a foreign key would act. Return the tables whose rows may be hidden."""
        queries, table = self._queries, steps[0].table
        hidden = []
        for key in self._references[table]:
            places = [table.place(column) for column in key.parent_columns]
            if verb == "DELETE" and not key.acts_on_delete:
                continue
            moved = [
                step
                for step in steps
                if step.now
                and (not step.wanted or any(step.now[n] != step.wanted[n] for n in places))
            ]
            if verb == "UPDATE" and not (key.acts_on_update and moved and changed):
                continue
            if (
                queries.dialect == "postgresql"
                and queries.run(HIDDEN, queries.quoted(*key.child))[0][0]
            ):
                hidden.append(key.child)
            elif not self._may_act(key, moved, verb):
                raise Blocked(f"rows of {'.'.join(key.child)} refer to {table.name}")
        return hidden

    def _may_act(self, key: Reference, steps: Sequence[Step], verb: str) -> bool:
        """Return whether a foreign key would act on no rows but those that are put back."""
        queries, table = self._queries, steps[0].table
        keys = [table.key_of(step.now) for step in steps if step.now]
        child = next((each for each in self._own if each.parts == key.child), None)
        pairs = zip(key.parent_columns, key.columns, strict=True)
        same = " AND ".join(f"p.{queries.quoted(a)} = c.{queries.quoted(b)}" for a, b in pairs)
        selected = queries.selection(child, "c.") if child else "1"
        found = queries.run(
            f"SELECT {selected} FROM {table.only}{table.name} AS p "
            f"JOIN {queries.quoted(*key.child)} AS c ON {same} "
            f"WHERE {queries.at(table, keys, 'p.')}{'' if child else ' LIMIT 1'}{queries.current}"
        )
        if not found or child is None:
            return not found
        referring = {child.key_of(child.row(row).image) for row in found}
        if verb == "DELETE":
            return child is table and referring <= set(keys)
        goes_on = any(
            each.acts_on_update and set(each.parent_columns) & set(key.columns)
            for each in self._references[child]
        )
        return not goes_on and referring <= self._own[child]


def is_same(first: object, second: object) -> bool:
    """Return whether two values of images are the same. In SQLite, 1 and 1.0 are not."""
    return first == second and type(first) is type(second)


def insertion(queries: Queries, table: Table, images: Sequence[Image]) -> str:
    """Return the statement that inserts rows exactly as they were."""
    places = [place for place, column in enumerate(table.columns) if not column.is_generated]
    names = ", ".join(table.columns[place].quoted for place in places)
    rows = ", ".join(f"({', '.join(table.value(n, each[n]) for n in places)})" for each in images)
    verb = "INSERT OR ABORT" if queries.dialect == "sqlite" else "INSERT"
    overriding = " OVERRIDING SYSTEM VALUE" if queries.dialect == "postgresql" else ""
    return f"{verb} INTO {table.name} ({names}){overriding} VALUES {rows}"


def _statements(
    queries: Queries, steps: Sequence[Step], verb: str, changed: tuple[int, ...]
) -> Iterator[str]:
    table = steps[0].table
    keys = [table.key_of(step.now) for step in steps if step.now]
    wanted = [step.wanted for step in steps if step.wanted]
    names = [table.columns[place].quoted for place in changed]
    if verb == "INSERT":
        yield insertion(queries, table, wanted)
    elif verb == "DELETE":
        yield f"DELETE FROM {table.only}{table.name} WHERE {queries.at(table, keys)}"
    elif queries.dialect == "postgresql":
        rows = (
            [
                *(table.value(n, image[n]) for n in changed),
                *map(table.value, table.keys, key, strict=False),
            ]
            for image, key in zip(wanted, keys, strict=True)
        )
        values = ", ".join(f"({', '.join(row)})" for row in rows)
        given = ", ".join(f"{name} = v.column{n}" for n, name in enumerate(names, 1))
        same = " AND ".join(
            f"t.{column.quoted} = v.column{n}"
            for n, column in enumerate(table.key_columns, len(names) + 1)
        )
        yield (
            f"UPDATE {table.only}{table.name} AS t SET {given} FROM (VALUES {values}) AS v "
            f"WHERE {same} AND {queries.at(table, keys, 't.')}"
        )
    else:
        update = "UPDATE OR ABORT" if queries.dialect == "sqlite" else "UPDATE"
        for image, key in zip(wanted, keys, strict=True):
            pairs = zip(names, changed, strict=True)
            given = ", ".join(f"{name} = {table.value(n, image[n])}" for name, n in pairs)
            yield f"{update} {table.name} SET {given} WHERE {queries.at(table, [key])}"


def _rows_of(step: Step) -> list[tuple[Table, Image]]:
    return [(step.table, step.table.key_of(image)) for image in step[1:] if image is not None]


def _batches(steps: Sequence[Step], *, in_order: bool) -> Iterator[list[Step]]:
    """Give the steps that one statement can take. None of them has a row twice."""
    for _, alike in groupby(steps, Step.shape):
        batch: list[Step] = []
        rows: set[tuple[Table, Image]] = set()
        size = 0
        for step in alike:
            own = _rows_of(step) if in_order else []
            length = sum(len(each) for each in step.wanted or () if isinstance(each, str | bytes))
            is_full = len(batch) == ROWS_AT_ONCE or size + length > BYTES_AT_ONCE
            if batch and (is_full or not rows.isdisjoint(own)):
                yield batch
                batch, rows, size = [], set(), 0
            batch.append(step)
            rows.update(own)
            size += length
        yield batch
