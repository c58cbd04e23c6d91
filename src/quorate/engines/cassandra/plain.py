"""Plain maps: each write has a timestamp, and the greatest one wins.

An entry is one cell, since Cassandra would settle a tie between two writes for each cell by itself.
A deletion is an entry too, so that it has a version.
The size beside it only plans the pages of scans.

If the nodes' clocks were ahead and are set back, some entries are from the future, and would beat
new writes. So writers note their time in one more row, the *horizon*. While that is in the future,
each write reads its key first, and goes above it.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Mapping, Sequence
from typing import Any, Final

from cassandra import ConsistencyLevel

from quorate.engines.cassandra import listing
from quorate.engines.cassandra.clock import SAMPLE_SECONDS, NodeClock
from quorate.engines.cassandra.scans import QUERIES_AT_ONCE, SIZES, Scans, in_groups
from quorate.engines.cassandra.schema import Layout, row_ttl
from quorate.engines.cassandra.session import Session
from quorate.engines.maps.calls import for_each
from quorate.engines.maps.port import Entry, KeyWrite
from quorate.runtime.concurrency.tasks import ended

KEYS_AT_ONCE: Final = 128
"""Of a call with many keys. Cassandra's own batches are slower than single statements."""
HEADER: Final = struct.Struct(">qqq?")
"""The time in microseconds, the writer, when it expires in ms or 0, and whether a value follows."""
OWN_ROWS: Final = b"\0"
"""No map has this name. Its key HORIZON, and the names of maps that were dropped, have a time."""
HORIZON: Final = b"\0"
HORIZON_STEP_US: Final = 2_000_000
"""A writer reads and moves the horizon when its own time has changed by so much."""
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
        self._horizon_at = 0
        self._following: asyncio.Task[int] | None = None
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
        await self._follow_horizon(time)
        if self._clock.has_future_writes:
            rows = [(OWN_ROWS, name), *((name, key) for key, _, _ in writes)]
            found = await for_each(rows, lambda row: self.get(*row, level), KEYS_AT_ONCE)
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
        horizon = await self._exchange_horizon(time)
        if self._clock.has_future_writes:
            time = max(time, horizon + HORIZON_STEP_US + 1)
            await self._exchange_horizon(time)
        # No row shows the time of a partition's deletion, which later writes have to go above.
        await self._session.execute(self._session.call(), self._noting(name, time), writes=True)

        async def delete(group: list[int]) -> None:
            statement = self._prepared["drop"].bind((time, name, group))
            statement.consistency_level = ConsistencyLevel.QUORUM
            await self._session.execute(self._session.call(), statement, writes=True)

        await for_each(in_groups(buckets), delete, QUERIES_AT_ONCE)
        await self._clock.wait_past(time)
        return existed

    async def _follow_horizon(self, time: int) -> None:
        """Read and move the horizon, if that is due. Concurrent writes share this."""
        if abs(time - self._horizon_at) > HORIZON_STEP_US:
            self._horizon_at = time
            self._following = asyncio.create_task(self._exchange_horizon(time), name="maps-horizon")
        if self._following is not None:
            await ended(self._following)

    async def _exchange_horizon(self, time: int) -> int:
        """Move the horizon to a time, and return where it was. No failure keeps a write waiting."""
        read = self._prepared["get"].bind((OWN_ROWS, self._layout.bucket_of(HORIZON), HORIZON))
        write = self._noting(HORIZON, time)
        read.consistency_level, write.consistency_level = ConsistencyLevel.ONE, ConsistencyLevel.ANY
        asked = (self._session.ask_node(None, each, SAMPLE_SECONDS) for each in (read, write))
        row, _ = await asyncio.gather(*asked)
        horizon: int = HEADER.unpack_from(row[0])[0] if row else 0
        self._clock.saw(horizon + HORIZON_STEP_US)
        return horizon

    def _noting(self, key: bytes, time: int) -> Any:
        """Return the statement that gives one of the `OWN_ROWS` a time."""
        cell, bucket = HEADER.pack(time, self._writer, 0, False), self._layout.bucket_of(key)  # noqa: FBT003  a field
        statement = self._prepared["put"].bind((time, 0, cell, len(cell), OWN_ROWS, bucket, key))
        statement.consistency_level = ConsistencyLevel.QUORUM
        return statement
