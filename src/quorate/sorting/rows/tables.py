"""Rows in memory: what all formats have in common, and samples, duplicates and checks."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from typing import Final, Protocol, Self

import numpy as np

from quorate.platforms.memory import peak_bytes
from quorate.sorting.formats import Format, Lines, Records
from quorate.sorting.plan import KEY_BYTES_MAX, ROW_BYTES, cost
from quorate.sorting.rows.row_hashes import Bytes
from quorate.sorting.rows.row_order import Keys, Places, equal_to_previous, first_disorder
from quorate.sorting.splits import Sample, Search
from quorate.sorting.workers.tasks import BucketSorted, Tally

UNLIMITED: Final = 1 << 62
"""A memory budget that keeps all rows in one table."""


class KeyedRows(Protocol):
    """Rows whose keys can be read one by one."""

    def __len__(self) -> int:
        """Return the number of rows."""

    def key(self, place: int) -> bytes:
        """Return the key of one row."""


class CheckableRows(Keys, KeyedRows, Protocol):
    """Rows that can be checked: whether they are in order, and complete."""

    def tally(self) -> Tally:
        """Return the number of rows, and the sum of their hashes."""


class SelectableRows(CheckableRows, Protocol):
    """Rows of which some can be selected."""

    def chosen(self, places: Places) -> Self:
        """Return the rows at these positions."""


class Table(CheckableRows, Protocol):
    """Rows that lie one after the other in memory."""

    @property
    def data(self) -> Bytes:
        """The bytes of all rows."""

    @property
    def offsets(self) -> Places:
        """Where each row begins in the data, and where the last one ends."""

    def chosen(self, places: Places) -> Table:
        """Return the rows at these positions."""

    def sorted(self) -> Iterator[Table]:
        """Yield the sorted rows, a part at a time. Each table is valid until the next."""


def tables_of(kind: Format, padded: Bytes, size: int, budget: int) -> Iterator[Table]:
    """Yield the rows in `size` bytes, in tables that are small enough to sort them in `budget`.

    `padded` has at least BLOCK_BYTES more, with any content.
    """
    # Import only the module of this format: the one for lines needs a large library.
    if isinstance(kind, Records):
        from quorate.sorting.rows import records

        return records.tables_of(kind, padded, size, budget)
    from quorate.sorting.rows import strings

    assert isinstance(kind, Lines)
    return strings.tables_of(kind, padded, size, budget)


def position_of(table: KeyedRows, search: Search) -> int:
    """Return how many rows of a sorted table lie before the bound that is searched for."""
    bisect = bisect_right if search.behind_equals else bisect_left
    return bisect(range(len(table)), search.key, key=table.key)


class Sampler:
    """Takes samples of a sorted run. The rows between two samples cost `distance` bytes."""

    def __init__(self, distance: int) -> None:
        self.samples: list[Sample] = []
        self.size = 0
        self.rows = 0
        self._distance = distance
        self._next = 0

    def add(self, table: Table) -> None:
        """Take samples from the next rows of the run."""
        offsets = table.offsets
        reached = offsets[:-1] + ROW_BYTES * np.arange(len(table)) + cost(self.size, self.rows)
        wanted = np.arange(self._next, reached[-1] + 1, self._distance)
        self._next += len(wanted) * self._distance
        # Several samples can fall on one row.
        for place in dict.fromkeys(np.searchsorted(reached, wanted).tolist()):
            key = table.key(place)
            self.samples.append(
                Sample(
                    key=key[:KEY_BYTES_MAX],
                    cut=len(key) > KEY_BYTES_MAX,
                    offset=self.size + int(offsets[place]),
                    row=self.rows + place,
                )
            )
        self.size += int(offsets[-1])
        self.rows += len(table)


class Deduplicator:
    """Keeps the first row of each key, and counts the others in `left_out`."""

    def __init__(self) -> None:
        self.left_out = Tally()

    def filter[Rows: SelectableRows](self, tables: Iterable[Rows]) -> Iterator[Rows]:
        """Yield sorted rows without duplicates. Each table is valid until the next."""
        last: bytes | None = None
        for table in tables:
            again = equal_to_previous(table)
            again[0] = table.key(0) == last
            last = table.key(-1)
            if not again.any():
                yield table
                continue
            self.left_out += table.chosen(np.flatnonzero(again)).tally()
            if not again.all():
                yield table.chosen(np.flatnonzero(~again))


class OutputCheck:
    """Checks that the rows of a bucket are written in order, and counts them."""

    def __init__(self) -> None:
        self.tally = Tally()
        self.first = b""
        self.last = b""

    def add(self, table: CheckableRows) -> bool:
        """Return whether these rows are in order, and come after the earlier ones."""
        first = table.key(0)
        in_order = first >= self.last and first_disorder(table) is None
        self.first = self.first if self.tally.rows else first
        self.last = table.key(-1)
        self.tally += table.tally()
        return in_order


def bucket_sorted(number: int, check: OutputCheck, left_out: Tally) -> BucketSorted:
    """Return the answer for a finished bucket."""
    first, last = check.first[:KEY_BYTES_MAX], check.last[:KEY_BYTES_MAX]
    return BucketSorted(number, check.tally, first, last, peak_bytes(), left_out)
