"""Plain maps: each write has a timestamp, and the greatest one wins.

An entry is one cell, since Cassandra would settle a tie between two writes for each cell by itself.
A deletion is an entry too, so that it has a version.
The size beside it only plans the pages of scans.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping, Sequence
from typing import Any, Final

from cassandra import ConsistencyLevel

from quorate.engines.cassandra import listing
from quorate.engines.cassandra.clock import NodeClock
from quorate.engines.cassandra.scans import QUERIES_AT_ONCE, SIZES, Scans, in_groups
from quorate.engines.cassandra.schema import Layout, row_ttl
from quorate.engines.cassandra.session import Session
from quorate.engines.maps.calls import for_each
from quorate.engines.maps.port import Entry, KeyWrite

KEYS_AT_ONCE: Final = 128
"""Of a call with many keys. Cassandra's own batches are slower than single statements."""
HEADER: Final = struct.Struct(">qqq?")
"""The time in microseconds, the writer, when it expires in ms or 0, and whether a value follows."""
_ROW: Final = "map = ? AND bucket = ? AND key = ?"
STATEMENTS: Final = {
    "get": f"SELECT entry FROM {{table}} WHERE {_ROW}",
    "put": f"UPDATE {{table}} USING TIMESTAMP ? AND TTL ? SET entry = ?, size = ? WHERE {_ROW}",
    "scan": "SELECT key, entry FROM {table} WHERE map = ? AND bucket IN ?",
    "sizes": SIZES,
    "partitions": listing.STATEMENT,
    "drop": "DELETE FROM {table} USING TIMESTAMP ? WHERE map = ? AND bucket IN ?",
}


def _entry_of(columns: Sequence[Any], now_ms: int) -> Entry:
    cell = columns[0]
    time, writer, expires_ms, has_value = HEADER.unpack_from(cell)
    is_live = has_value and not 0 < expires_ms <= now_ms
    return Entry(cell[HEADER.size :] if is_live else None, (time, writer), expires_ms)


class PlainTable:
    """The table of the plain maps. `prepared` has the `STATEMENTS`, and `writer` is random."""

    def __init__(
        self,
        session: Session,
        clock: NodeClock,
        layout: Layout,
        prepared: Mapping[str, Any],
        writer: int,
    ) -> None:
        self._session = session
        self._clock = clock
        self._layout = layout
        self._prepared = prepared
        self._writer = writer
        self.scans = Scans(session, clock, prepared, _entry_of)

    async def get(self, name: bytes, key: bytes, level: int) -> Entry | None:
        """Return a key's entry."""
        call = self._session.call()
        await self._clock.check(call)
        statement = self._prepared["get"].bind((name, self._layout.bucket_of(key), key))
        statement.consistency_level = level
        rows = (await self._session.execute(call, statement)).current_rows
        if not rows:
            return None
        entry = _entry_of(rows[0], self._clock.now_ms())
        self._clock.saw(entry.version[0])
        return entry

    async def put(self, name: bytes, writes: Sequence[KeyWrite], level: int) -> tuple[int, int]:
        """Write different keys, and return their version.

        They share one timestamp, so that those sent last can't replace the writes of a later call.
        """
        first = self._session.call()
        await self._clock.check(first)
        time = self._clock.timestamp()
        if self._clock.has_future_writes:
            found = await for_each(
                writes, lambda each: self.get(name, each[0], level), KEYS_AT_ONCE
            )
            time = max((time, *(each.version[0] + 1 for each in found if each)))

        async def put_one(write: KeyWrite) -> None:
            key, value, ttl_ms = write
            now_ms = self._clock.latest_ms()
            header = HEADER.pack(time, self._writer, ttl_ms and now_ms + ttl_ms, value is not None)
            cell, bucket = header + (value or b""), self._layout.bucket_of(key)
            kept = row_ttl(value, ttl_ms, now_ms)
            statement = self._prepared["put"].bind((time, kept, cell, len(cell), name, bucket, key))
            statement.consistency_level = level
            call = first if write is writes[0] else self._session.call()
            await self._session.execute(call, statement, writes=True)

        await for_each(writes, put_one, KEYS_AT_ONCE)
        await self._clock.wait_past(time)
        return time, self._writer

    async def drop(self, name: bytes) -> bool:
        """Delete the partitions of a map, and return whether it had entries."""
        buckets = range(self._layout.buckets)
        existed = await self.scans.has_entries(name, buckets)
        time = self._clock.timestamp()

        async def delete(group: list[int]) -> None:
            statement = self._prepared["drop"].bind((time, name, group))
            statement.consistency_level = ConsistencyLevel.QUORUM
            await self._session.execute(self._session.call(), statement, writes=True)

        await for_each(in_groups(buckets), delete, QUERIES_AT_ONCE)
        await self._clock.wait_past(time)
        return existed
