"""Describes a table's columns and keys, so that its rows can be recorded and restored."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final, NamedTuple, NoReturn, TypeAlias
from urllib.parse import quote

from quorate.errors import InvalidRequest

KEY_MAX: Final = 200
"""Longer keys are named by their hash in the names of rows."""
HOLE: Final = "\0"
"""Where a column or a value belongs in a piece of SQL. No name can contain it."""
TOO_LONG: Final = "too long"
"""The image of a value that MariaDB or MySQL can't return."""
Image: TypeAlias = tuple[Any, ...]
"""The values of a row, in a form that no driver converts."""


class Column(NamedTuple):
    """A column, with the SQL that moves its values without any loss."""

    name: str
    quoted: str
    type: str
    image: str
    """Makes an image of the column in the hole."""
    restored: str
    """Makes a value of the image in the hole."""
    identity: str
    """For a key: a text that is the same if and only if the database takes two keys as equal."""
    is_generated: bool = False
    is_refreshed: bool = False
    """It changes by itself with every update of its row."""
    is_counter: bool = False
    """AUTO_INCREMENT."""
    is_invisible: bool = False
    is_indexed: bool = True
    is_zoned: bool = False
    """MariaDB stores what it has generated in the time zone of the session."""
    collation: str = ""
    """What a comparison needs to agree with the primary key."""
    operator_schema: str = ""
    """Where PostgreSQL has the `=` of a unique column, if it is from an extension."""

    @property
    def equals(self) -> str:
        """Its `=`, whatever the search path."""
        return f"OPERATOR({self.operator_schema}.=)" if self.operator_schema else "="


class Reference(NamedTuple):
    """A foreign key that refers to a table."""

    child: tuple[str, ...]
    """The schema and name of the table that has it."""
    columns: tuple[str, ...]
    parent_columns: tuple[str, ...]
    acts_on_delete: bool
    """Whether it deletes or changes the rows that refer to a deleted one."""
    acts_on_update: bool


class Parent(NamedTuple):
    """A foreign key of a table."""

    parts: tuple[str, ...]
    """The schema and name of the table to which it refers."""
    columns: tuple[str, ...]
    parent_columns: tuple[str, ...]


class Stamp(NamedTuple):
    """A trigger of PostgreSQL that only fills in columns of its own row."""

    trigger: str
    enabling: str
    """The words that turn it on as it was."""
    function: str
    columns: frozenset[str]


class Row(NamedTuple):
    """A row as it is in the database."""

    name: str
    image: Image


@dataclass(frozen=True, eq=False)
class Table:
    """A table whose changes can be undone."""

    parts: tuple[str, ...]
    """Its schema and name."""
    name: str
    """Its whole name in SQL."""
    label: str
    """Its whole name in the names of rows."""
    columns: tuple[Column, ...]
    keys: tuple[int, ...]
    """Which of the columns are the primary key."""
    literal: Callable[[Any], str]
    version: str = ""
    """Differs after each change of its definition."""
    only: str = ""
    """What keeps a statement from the tables that inherit from it."""
    settings: str = "'{}'"
    """SQL for the settings of the session that its images depend on, as JSON."""
    functions: frozenset[str] = frozenset()
    """What its defaults, checks and policies call."""
    unique: tuple[tuple[tuple[str, int | None], ...], ...] = ()
    """MariaDB's unique keys: the columns, each with the length of its prefix."""
    hides_rows: bool = False
    """Whether it has row-level security."""
    cascades: bool | None = None
    """Whether foreign keys with actions refer to it. None if its version does not tell."""
    is_partitioned: bool = False
    is_inherited: bool = False
    has_conflict_clause: bool = False
    """Whether its constraints in SQLite replace rows, or keep half of a statement."""
    parents: tuple[Parent, ...] = ()
    needs_trial: bool = False
    """Whether its rights, policies or constraints may allow a change, but not the undo of it."""
    stamps: tuple[Stamp, ...] = ()

    @cached_property
    def key_columns(self) -> list[Column]:
        """The columns of the primary key."""
        return [self.columns[place] for place in self.keys]

    def selection(self, prefix: str = "") -> list[str]:
        """Return what a query has to select for `row`."""
        return [
            *(each.identity.replace(HOLE, prefix + each.quoted) for each in self.key_columns),
            *(each.image.replace(HOLE, prefix + each.quoted) for each in self.columns),
        ]

    def row(self, values: Sequence[Any]) -> Row:
        """Return what a query for `selection` has found. Raises InvalidRequest."""
        image = tuple(values[len(self.keys) :])
        if None in self.key_of(image):
            refuse(self.name, "a row has NULL in its primary key")
        if TOO_LONG in image and any(TOO_LONG in column.image for column in self.columns):
            refuse(self.name, "a value is longer than half of max_allowed_packet")
        key = ",".join(map(_escaped, map(str, values[: len(self.keys)])))
        if len(key) > KEY_MAX:
            key = f"~{hashlib.sha256(key.encode()).hexdigest()}"
        return Row(f"{self.label}/{key}", image)

    def key_of(self, image: Image) -> Image:
        """Return the primary key of a row."""
        return tuple(image[place] for place in self.keys)

    def place(self, column: str) -> int:
        """Return where an image has a column."""
        names = [each.name for each in self.columns]
        if column in names:
            return names.index(column)
        return [name.lower() for name in names].index(column.lower())

    def value(self, place: int, image: Any) -> str:
        """Return SQL for the value that an image stands for."""
        return self.columns[place].restored.replace(HOLE, self.literal(image))

    def is_only_refreshed(self, old: Image, new: Image) -> bool:
        """Return whether two versions of a row differ just in columns that change by themselves."""
        differing = [c for c, a, b in zip(self.columns, old, new, strict=True) if a != b]
        return any(c.is_refreshed for c in differing) and all(
            c.is_refreshed or c.is_generated for c in differing
        )

    def moves_key(self, assigned: frozenset[str]) -> bool:
        """Return whether the primary key can change when the columns with these names do."""
        return any(column in self.key_columns for column in self.may_change(assigned))

    def may_change(self, assigned: frozenset[str]) -> list[Column]:
        """Return the columns that can change when those with these names get values."""
        by_row_id = not assigned.isdisjoint({"rowid", "oid", "_rowid_", "_rowid"})
        return [
            column
            for column in (self.columns if assigned else ())
            if column.name.lower() in assigned
            or column.is_generated
            or column.is_refreshed
            or (by_row_id and column in self.key_columns)
        ]


def _escaped(text: str) -> str:
    return text if text.isascii() and text.isalnum() else quote(text, safe="")


def parents_of(rows: Iterable[Sequence[Any]]) -> tuple[Parent, ...]:
    """Return foreign keys from rows with an id, a column, the parent's column, and its name."""
    found: dict[object, Parent] = {}
    for key, own, other, *parts in rows:
        known = found.get(key, Parent(tuple(parts), (), ()))
        found[key] = Parent(known.parts, (*known.columns, own), (*known.parent_columns, other))
    return tuple(found.values())


def label_of(*parts: str) -> str:
    """Return a table's name in the names of rows."""
    return ".".join(quote(part, safe="") for part in parts)


def refuse(table: str, reason: str) -> NoReturn:
    """Raise InvalidRequest."""
    raise InvalidRequest(f"the table {table} can't be changed under automatic undo: {reason}")
