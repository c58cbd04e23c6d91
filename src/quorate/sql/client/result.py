"""The result of a SQL statement: its rows, and what it changed."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import cached_property
from typing import Any, ClassVar, overload

import msgspec

from quorate.errors import InvalidRequest
from quorate.sql.requests import Rows
from quorate.store.value_types import undefined_name


class Row(tuple[Any, ...]):
    """A row: a tuple whose values you can also access by column name."""

    __slots__ = ()
    _columns: ClassVar[tuple[str, ...]] = ()
    _places: ClassVar[dict[str, int]] = {}

    def __getitem__(self, key: Any) -> Any:
        if isinstance(key, str):
            try:
                return tuple.__getitem__(self, self._places[key.lower()])
            except KeyError:
                known = ", ".join(self._columns) or "none"
                raise KeyError(f"no column is named {key!r}; the columns are: {known}") from None
        return tuple.__getitem__(self, key)

    def keys(self) -> list[str]:
        """Return the names of the columns."""
        return list(self._columns)


class Result(Sequence[Row]):
    """The rows that a statement returned, in order. There is no `fetchall`: iterate over it."""

    def __init__(self, rows: Rows) -> None:
        self.columns: tuple[str, ...] = tuple(name for name, _ in rows.columns)
        """The names of the columns; empty if the statement returns no rows."""
        self.rowcount: int = -1 if rows.columns and not rows.changed else rows.changed
        """How many rows were inserted, updated or deleted; -1 after a query."""
        self.lastrowid: int | None = rows.last_row or None
        """The rowid of the last inserted row, if any."""
        self.content: Rows = rows
        """The node's complete response."""
        self._rows = rows.rows

    @cached_property
    def _kind(self) -> type[Row]:
        places: dict[str, int] = {}
        for place, name in enumerate(self.columns):
            places.setdefault(name.lower(), place)
        names = {"__slots__": (), "_columns": self.columns, "_places": places}
        return type("Row", (Row,), names)

    @overload
    def __getitem__(self, place: int) -> Row: ...

    @overload
    def __getitem__(self, place: slice) -> list[Row]: ...

    def __getitem__(self, place: int | slice) -> Row | list[Row]:
        if isinstance(place, slice):
            return [self._kind(row) for row in self._rows[place]]
        return self._kind(self._rows[place])

    def __len__(self) -> int:
        return len(self._rows)

    def __iter__(self) -> Iterator[Row]:
        return map(self._kind, self._rows)

    def __repr__(self) -> str:
        return f"<Result of {len(self)} rows: {', '.join(self.columns)}>"

    def first(self) -> Row | None:
        """Return the first row, or None."""
        return self[0] if self._rows else None

    def scalar(self) -> Any:
        """Return the first value of the first row, or None if there is no row."""
        return self._rows[0][0] if self._rows else None

    def into[Item](self, kind: type[Item]) -> list[Item]:
        """Return the rows as objects of a class with a field for each column.

        It may be a dataclass, a TypedDict or a msgspec.Struct. Of columns with the same name, the
        first counts, as in a `Row`. Raises InvalidRequest if a value does not fit its field.
        """
        firsts: dict[str, int] = {}
        for place, name in enumerate(self.columns):
            firsts.setdefault(name, place)
        named = [{name: row[place] for name, place in firsts.items()} for row in self._rows]
        try:
            return msgspec.convert(named, list[kind], strict=False)  # type: ignore[valid-type]  # a type at run time
        except NameError as error:
            raise undefined_name(kind, error) from error
        except msgspec.ValidationError as error:
            raise InvalidRequest(f"the rows don't fit {kind.__name__}: {error}") from error
