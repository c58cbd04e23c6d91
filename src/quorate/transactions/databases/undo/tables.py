"""Describes a table's columns and key, so that its rows can be recorded and restored."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple
from urllib.parse import quote

from quorate.errors import InvalidRequest
from quorate.transactions.databases.undo.fragments import Fragment, Value, join

KEY_MAX: Final = 200
"""Longer keys are named by their hash in the names of rows."""


class Column(NamedTuple):
    """A column, with the SQL that moves its values without any loss."""

    name: str
    quoted: str
    image: str
    """Its value in a form that every driver returns unchanged."""
    restored: str
    """The value again, where `{}` stands for what `image` gave."""
    identity: str = ""
    """For a key: a text that is the same if and only if the database takes two keys as equal."""
    is_generated: bool = False
    """The database computes it from other columns."""
    is_refreshed: bool = False
    """It changes by itself with every update of its row."""
    is_automatic: bool = False
    """Without a value, it gets a new one from the database, or none."""

    def restore(self, value: Any) -> Fragment:
        """Return the value that an image has stood for."""
        before, _, after = self.restored.partition("{}")
        return (before, Value(value), after)


class Found(NamedTuple):
    """A row as it is in the database."""

    key: tuple[Any, ...]
    name: str
    image: tuple[Any, ...]


class Table(NamedTuple):
    """A table whose changes can be undone."""

    name: str
    """Its whole name, in quotes where it needs them."""
    label: str
    """Its whole name in the names of rows."""
    place: str
    """Tells in a query whether the name in a statement still means this table."""
    place_found: Any
    columns: tuple[Column, ...]
    keys: tuple[int, ...]
    """Which of the columns are the primary key."""
    unique: tuple[tuple[str, ...], ...]
    """The columns of each unique key, the primary one first. None for a key of expressions or of a
    part of the rows."""
    has_row_ids: bool
    """Whether its primary key is a number that the database counts up for new rows."""
    deletes_others: bool
    """Whether rows of other tables change when one is deleted, or its key changes."""
    insertion: str = ""
    """What an INSERT needs before VALUES, so that it may give all columns."""

    def __hash__(self) -> int:
        """Return the hash of its name alone, since it is often looked up."""
        return hash(self.name)

    @property
    def key_columns(self) -> list[Column]:
        """The columns of the primary key."""
        return [self.columns[place] for place in self.keys]

    def selection(self) -> str:
        """Return what a query has to select for `found`."""
        return ", ".join(
            [
                self.place,
                *(column.identity for column in self.key_columns),
                *(column.image for column in self.columns),
            ]
        )

    @property
    def width(self) -> int:
        """How many values `selection` selects."""
        return 1 + len(self.keys) + len(self.columns)

    def found(self, row: Sequence[Any]) -> Found:
        """Return what a query for `selection` has found."""
        identities, image = row[1 : 1 + len(self.keys)], tuple(row[1 + len(self.keys) :])
        return Found(self.key_of(image), self.row_name(identities), image)

    def key_of(self, image: Sequence[Any]) -> tuple[Any, ...]:
        """Return the primary key of a row's image."""
        return tuple(image[place] for place in self.keys)

    def at(self, key: Iterable[Any]) -> Fragment:
        """Return the condition for the row with a primary key."""
        parts = (
            (f"{column.quoted} = ", *column.restore(value))
            for column, value in zip(self.key_columns, key, strict=True)
        )
        return ("(", *join(" AND ", parts), ")")

    def column(self, name: str) -> Column:
        """Return a column by the name that a statement gives it."""
        for column in self.columns:
            if column.name == name:
                return column
        for column in self.columns:
            if column.name.lower() == name.lower():
                return column
        raise InvalidRequest(f"the table {self.name} has no column {name!r}")

    def row_name(self, identities: Sequence[Any]) -> str:
        """Return the name of a row in its database, which is the same for all drivers."""
        key = ",".join(quote(str(each), safe="") for each in identities)
        if len(key) > KEY_MAX:
            key = f"~{hashlib.sha256(key.encode()).hexdigest()}"
        return f"{self.label}/{key}"
