"""Reads whole maps from a table, and finds the maps that it has."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from itertools import accumulate
from typing import Any, Final

from cassandra import ConsistencyLevel

from quorate.engines.cassandra.clock import NodeClock
from quorate.engines.cassandra.listing import buckets_by_map
from quorate.engines.cassandra.session import TRIES, ReadTooLarge, Session
from quorate.engines.maps.calls import for_each
from quorate.engines.maps.port import Entries, Entry

BUCKETS_PER_QUERY: Final = 16
QUERIES_AT_ONCE: Final = 8
FIRST_ROWS: Final = 32
MOST_ROWS: Final = 300
GROWTH: Final = 4
PAGE_BYTES: Final = 2 * 1024 * 1024
"""Cassandra limits a page only by its rows. So a scan first reads the sizes of the next rows."""
SIZES: Final = "SELECT size FROM {table} WHERE map = ? AND bucket IN ?"


def in_groups(buckets: Sequence[int]) -> list[list[int]]:
    """Split buckets into the groups that one statement names."""
    starts = range(0, len(buckets), BUCKETS_PER_QUERY)
    return [list(buckets[start : start + BUCKETS_PER_QUERY]) for start in starts]


@dataclass
class _Cursor:
    """How far some buckets were read."""

    name: bytes
    buckets: list[int]
    level: int
    rows: int = 0
    """How many rows the next page may have."""
    position: bytes | None = None


@dataclass(frozen=True)
class Scans:
    """The scans of one table.

    Of the `prepared` statements, "scan" returns a key and the columns from which `entry_of` makes
    its entry at some time. "sizes" returns the sizes of the same rows.
    """

    session: Session
    clock: NodeClock
    prepared: Mapping[str, Any]
    entry_of: Callable[[Sequence[Any], int], Entry | None]

    async def pages(
        self, name: bytes, buckets: Sequence[int], level: int
    ) -> AsyncGenerator[Entries]:
        """Iterate over the entries with a value in some buckets of a map."""
        waiting = [_Cursor(name, group, level) for group in in_groups(buckets)]
        rows = FIRST_ROWS
        while waiting:
            some = waiting[:QUERIES_AT_ONCE]
            for cursor in some:
                cursor.rows = cursor.rows or rows
            pages = await for_each(some, self._read, QUERIES_AT_ONCE)
            rows = min(cursor.rows for cursor in some)
            waiting[:QUERIES_AT_ONCE] = [cursor for cursor in some if cursor.position]
            yield [item for page in pages for item in page]

    async def _read(self, cursor: _Cursor) -> Entries:
        """Return a cursor's next page, and advance it."""
        while True:
            try:
                result = await self._next_page(cursor)
                break
            except ReadTooLarge:  # a page adds up the tombstones between all its rows
                if cursor.rows == 1:
                    raise
                cursor.rows = max(1, cursor.rows // GROWTH)
        cursor.position = result.paging_state
        now_ms = self.clock.now_ms()
        found = ((key, self.entry_of(columns, now_ms)) for key, *columns in result.current_rows)
        return [(key, entry) for key, entry in found if entry and entry.value is not None]

    async def _next_page(self, cursor: _Cursor) -> Any:
        sizes = await self._select("sizes", cursor, cursor.rows)
        if not sizes.current_rows:
            return sizes
        totals = list(accumulate(size or 0 for (size,) in sizes.current_rows))
        fitting = bisect_right(totals, PAGE_BYTES)
        # One more row shows that the buckets have ended, which saves another request.
        is_last = fitting == len(totals) < cursor.rows
        result = await self._select("scan", cursor, max(1, fitting + is_last))
        cursor.rows = min(MOST_ROWS, max(FIRST_ROWS, GROWTH * fitting), GROWTH * cursor.rows)
        return result

    async def _select(self, which: str, cursor: _Cursor, rows: int) -> Any:
        call = self.session.call()
        await self.clock.check(call)
        statement = self.prepared[which].bind((cursor.name, cursor.buckets))
        statement.consistency_level = cursor.level
        statement.fetch_size = rows
        tries, position = 1 if cursor.rows > 1 else TRIES, cursor.position
        # A position is a partition and a row, so it fits both statements.
        return await self.session.execute(call, statement, scan_tries=tries, paging_state=position)

    async def has_entries(self, name: bytes, buckets: Sequence[int]) -> bool:
        """Return whether some buckets of a map have an entry with a value, or may have one."""
        try:
            async with aclosing(self.pages(name, buckets, ConsistencyLevel.QUORUM)) as pages:
                async for page in pages:
                    if page:
                        return True
        except ReadTooLarge:
            return True  # such a map has to be listed and dropped most of all
        return False

    async def names(self) -> list[bytes]:
        """Return the names of the maps that have an entry with a value."""
        found = await buckets_by_map(self.session, self.prepared["partitions"])
        return [name for name in found if await self.has_entries(name, sorted(found[name]))]
