"""Reads a table as it was at one position of its database's changes."""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from typing import Any, Protocol, TypeAlias

from quorate.errors import InvalidRequest

Row: TypeAlias = dict[str, Any]
Place: TypeAlias = tuple[int, int]


class Change(Protocol):
    """One change of a row."""

    @property
    def position(self) -> Place:
        """Its place among the changes of its database."""

    @property
    def before(self) -> Row | None:
        """The row before it."""

    @property
    def after(self) -> Row | None:
        """The row after it."""


class Source(Protocol):
    """What a topic needs of `client.database(...)`."""

    name: str

    def batches(self, sql: str, parameters: Any = ()) -> AsyncGenerator[Sequence[Any]]:
        """Iterate over the rows of a query, all from one moment."""

    async def identity(self) -> int:
        """Return a number that changes when the database is deleted or replaced."""

    async def position(self) -> Place:
        """Return the position of the last change."""

    async def poll_changes(self, table: str, since: Place) -> tuple[Sequence[Change], Place]:
        """Return the next changes, and the position up to which that is all. Raises Compacted."""


class Table:
    """A table with a primary key."""

    def __init__(self, source: Source, name: str, columns: list[str], key: list[str]) -> None:
        self._source = source
        self._name = name
        self._columns = columns
        self._key = key

    @classmethod
    async def find(cls, source: Source, name: str) -> Table:
        """Return a table as it is defined now. Raises InvalidRequest."""
        query = "SELECT name, pk FROM pragma_table_info(?)"
        found = [tuple(row) async for rows in source.batches(query, [name]) for row in rows]
        if not found:
            raise InvalidRequest(f"the database {source.name!r} has no table {name!r}")
        key = [column for column, place in sorted(found, key=lambda each: each[1]) if place]
        if not key:
            raise InvalidRequest(f"the table {name!r} needs a primary key, for the messages' keys")
        return cls(source, name, [column for column, _ in found], key)

    def key_of(self, row: Row) -> Row:
        """Return the columns of a row's primary key."""
        return {column: row[column] for column in self._key}

    async def has_equal_keys(self) -> bool:
        """Return whether two rows have the same primary key."""
        key = ", ".join(f"{_quoted(each)} COLLATE BINARY" for each in self._key)
        query = f"SELECT 1 FROM {_quoted(self._name)} GROUP BY {key} HAVING count(*) > 1 LIMIT 1"  # noqa: S608  quoted
        return any([rows async for rows in self._source.batches(query)])

    async def rows_at(self, position: Place) -> AsyncGenerator[list[Row]]:
        """Iterate over the rows that it had then, always in the same order. Raises Compacted.

        A query sees a later moment. So the rows that have changed since come from the changes.
        """
        columns = ", ".join(map(_quoted, self._columns))
        order = ", ".join(f"{_quoted(each)} COLLATE BINARY" for each in self._key)
        query = f"SELECT {columns} FROM {_quoted(self._name)} ORDER BY {order}"  # noqa: S608  quoted
        changed: dict[tuple[Any, ...], Row | None] | None = None
        earlier: deque[tuple[tuple[Any, ...], Row]] = deque()
        async with aclosing(self._source.batches(query)) as pages:
            async for page in pages:
                if changed is None:
                    changed = await self._changed_since(position)
                    earlier += ((key, row) for key in sorted(changed) if (row := changed[key]))
                rows = []
                for values in page:
                    row = dict(zip(self._columns, values, strict=True))
                    key = self._sort_key(row)
                    while earlier and earlier[0][0] <= key:
                        rows.append(earlier.popleft()[1])
                    rows += [] if key in changed else [row]
                yield rows
        yield [row for _, row in earlier]

    async def _changed_since(self, position: Place) -> dict[tuple[Any, ...], Row | None]:
        """Return what the rows were at a position that have changed until now, by their keys."""
        changed: dict[tuple[Any, ...], Row | None] = {}
        now = await self._source.position()
        while position < now:
            changes, position = await self._source.poll_changes(self._name, position)
            for each in changes:
                changed.setdefault(self._sort_key(each.before or each.after or {}), each.before)
        return changed

    def _sort_key(self, row: Row) -> tuple[Any, ...]:
        """Return what sorts as SQLite does: NULL, numbers, texts, blobs."""
        ranks = {type(None): 0, str: 2, bytes: 3}
        return tuple((ranks.get(type(row[each]), 1), row[each]) for each in self._key)


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'
