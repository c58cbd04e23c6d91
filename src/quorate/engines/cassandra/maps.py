"""`CassandraMaps`: the maps in one keyspace."""

from __future__ import annotations

import secrets
from collections.abc import AsyncGenerator, Mapping, Sequence
from functools import partial
from typing import Any, Final

from cassandra import ConsistencyLevel

from quorate.engines.cassandra import clock, plain, schema, serial
from quorate.engines.cassandra.session import Session
from quorate.engines.cassandra.settings import settings_of
from quorate.engines.maps.address import MapsAddress
from quorate.engines.maps.calls import Call, for_each
from quorate.engines.maps.capabilities import MapCapabilities
from quorate.engines.maps.key_order import KeyOrder
from quorate.engines.maps.port import Entries, Entry, KeyWrite, MapStore, delete_each
from quorate.errors import InvalidRequest, UnsupportedByEngine
from quorate.protocol.leaderless import MapConsistency

LEVELS: Final = {
    MapConsistency.ONE: ConsistencyLevel.ONE,
    MapConsistency.QUORUM: ConsistencyLevel.QUORUM,
    MapConsistency.ALL: ConsistencyLevel.ALL,
}
WRITER_BITS: Final = 62


class CassandraMaps(MapStore):
    """Maps in the tables of a keyspace. Raises InvalidRequest for a wrong option in the URL."""

    capabilities = MapCapabilities(engine="cassandra", level_all=True)
    _layout: schema.Layout
    _plain: plain.PlainTable
    _serial: serial.SerialTable

    def __init__(self, address: MapsAddress, timeout: float) -> None:
        self.url = address.url
        self._settings = settings_of(address)
        self._session = Session(self._settings, timeout)
        self._clock: clock.NodeClock | None = None
        self._order = KeyOrder(self._session.call)
        """For serial maps. Plain writes are ordered by their timestamps."""

    async def connect(self) -> str:
        """Connect, create the tables if they are missing, and return the id of the maps."""
        session, call = self._session, self._session.call()
        await session.connect(call)
        call.renew()
        layout = self._layout = await schema.open_layout(session, call, self._settings)
        for_plain = await self._prepare(call, plain.STATEMENTS, layout.table(schema.PLAIN))
        for_serial = await self._prepare(call, serial.STATEMENTS, layout.table(schema.SERIAL))
        time = self._clock = clock.NodeClock(session, await session.prepare(call, clock.QUERY))
        writer = secrets.randbits(WRITER_BITS)
        self._plain = plain.PlainTable(session, time, layout, for_plain, writer)
        self._serial = serial.SerialTable(session, time, layout, for_serial, writer)
        return layout.id

    async def _prepare(self, call: Call, texts: Mapping[str, str], table: str) -> dict[str, Any]:
        prepared = {}
        for name, text in texts.items():
            while name not in prepared:
                try:
                    prepared[name] = await self._session.prepare(call, text.format(table=table))
                except InvalidRequest:
                    await call.pause()  # this node does not know the new table yet
        return prepared

    async def get(self, name: bytes, key: bytes, level: MapConsistency) -> Entry | None:
        """Return a key's entry."""
        if level is MapConsistency.SERIAL:
            return await self._serial.get(name, key)
        return await self._plain.get(name, key, LEVELS[level])

    async def get_many(
        self, name: bytes, keys: Sequence[bytes], level: MapConsistency
    ) -> list[Entry | None]:
        """Return the entry of each key."""
        return await for_each(keys, lambda key: self.get(name, key, level), plain.KEYS_AT_ONCE)

    async def put(self, name: bytes, write: KeyWrite, level: MapConsistency) -> tuple[int, int]:
        """Write a key, and return its version."""
        if level is not MapConsistency.SERIAL:
            return await self._plain.put(name, [write], LEVELS[level])
        change = partial(self._serial.change, name, write, None)
        version = await self._order.run(name, [write[0]], change)
        assert version is not None, "a change without a condition is made"
        return version

    async def put_many(
        self, name: bytes, writes: Sequence[KeyWrite], level: MapConsistency
    ) -> None:
        """Write different keys, each by itself."""
        if level is not MapConsistency.SERIAL:
            await self._plain.put(name, writes, LEVELS[level])
            return
        change = partial(self._serial.change, name, expected=None)
        keys = (key for key, _, _ in writes)
        await self._order.run(name, keys, partial(for_each, writes, change, plain.KEYS_AT_ONCE))

    async def compare_and_set(self, name: bytes, write: KeyWrite, expected: bytes | None) -> bool:
        """Write a key of a serial map if its value is `expected`; return True if it was."""
        change = partial(self._serial.change, name, write, (expected,))
        return await self._order.run(name, [write[0]], change) is not None

    def scan(self, name: bytes, level: MapConsistency) -> AsyncGenerator[Entries]:
        """Iterate over the entries that have a value."""
        buckets = range(self._layout.buckets)
        if level is MapConsistency.SERIAL:
            # A majority has every change that was acknowledged, or that a read has returned.
            return self._serial.scans.pages(name, buckets, ConsistencyLevel.QUORUM)
        return self._plain.scans.pages(name, buckets, LEVELS[level])

    async def names(self) -> list[bytes]:
        """Return the names of the maps that have an entry with a value."""
        return [*await self._plain.scans.names(), *await self._serial.scans.names()]

    async def drop(self, name: bytes, level: MapConsistency) -> bool:
        """Delete all entries of a map, and return whether it had any."""
        if level is MapConsistency.SERIAL:
            return await delete_each(self, name, level)
        return await self._plain.drop(name)

    def changes(self, name: bytes) -> AsyncGenerator[tuple[bytes, Entry] | None]:
        """Raise UnsupportedByEngine: Cassandra tells its changes only to programs on its nodes."""
        del name
        raise UnsupportedByEngine(f"the maps in {self.url} don't support watch()")

    async def close(self) -> None:
        """Close the connections."""
        await self._session.close()
        if self._clock is not None:
            await self._clock.close()
        await self._order.close()
