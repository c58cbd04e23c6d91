"""Writes INSERT statements for many rows. A statement for 50 rows is faster than 50 statements."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Any, Final, TypeAlias

from quorate.sql.names import quoted

Row: TypeAlias = Sequence[Any]

ROWS_JOINED: Final = 50
PARAMETERS_MAX: Final = 32_766
"""How many parameters SQLite takes."""


def inserts(
    table: str, columns: Sequence[str], rows: Sequence[Row]
) -> Iterator[tuple[str, list[tuple[Any, ...]]]]:
    """Give statements that insert rows together, each with all sets of its parameters."""
    names = ", ".join(map(quoted, columns))
    begin = f"INSERT INTO {quoted(table)} ({names}) VALUES "  # noqa: S608  quoted
    places = f"({', '.join('?' * len(columns))})"
    joined = max(min(ROWS_JOINED, PARAMETERS_MAX // len(columns)), 1)
    end = len(rows) - len(rows) % joined
    if end:
        groups = (rows[at : at + joined] for at in range(0, end, joined))
        together = [tuple(chain.from_iterable(group)) for group in groups]
        yield begin + ", ".join([places] * joined), together
    if rows[end:]:
        yield begin + places, list(map(tuple, rows[end:]))
