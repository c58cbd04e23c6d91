"""`MongoMaps`: the maps in one database.

One primary orders all writes to a key, so plain and serial maps differ only in what they allow.
Reads at QUORUM have the read concern "linearizable": with "majority", a primary that has been
replaced without knowing it would return old values.

After a lost response, the driver sends a write again, as one of MongoDB's retryable writes.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from pymongo import WriteConcern
from pymongo.asynchronous.collection import AsyncCollection
from pymongo.read_concern import ReadConcern

from quorate.engines.maps.address import MapsAddress
from quorate.engines.maps.calls import Call, for_each
from quorate.engines.maps.capabilities import MapCapabilities
from quorate.engines.maps.key_order import KeyOrder
from quorate.engines.maps.port import Entries, Entry, KeyWrite, MapStore, delete_each
from quorate.engines.mongodb.changes import follow
from quorate.engines.mongodb.connection import Connection
from quorate.engines.mongodb.documents import (
    FIELDS,
    LIVE_VALUE,
    Document,
    bounds_of,
    entry_of,
    id_of,
    key_in,
    name_in,
    replacement,
)
from quorate.engines.mongodb.setup import (
    ANY_SERVER,
    ENTRIES,
    MAJORITY,
    open_collections,
    server_time_us,
)
from quorate.engines.mongodb.together import Together
from quorate.engines.mongodb.writes import Outcome, Writer
from quorate.errors import OutcomeUnknown, PermissionDenied, QuorateError
from quorate.protocol.leaderless import MapConsistency

KEYS_PER_REQUEST: Final = 500
REQUESTS_AT_ONCE: Final = 4
LISTED_AT_ONCE: Final = 100


class MongoMaps(MapStore):
    """Maps in a collection. Raises InvalidRequest for a wrong option in the URL."""

    capabilities = MapCapabilities(engine="mongodb", changes=True, any_clocks=True)
    _committed: AsyncCollection[Any]
    _writer: Writer

    def __init__(self, address: MapsAddress, timeout: float) -> None:
        self.url = address.url
        self._database = address.name
        self._connection = Connection(address, timeout)
        self._entries: dict[MapConsistency, AsyncCollection[Any]] = {}
        self._order = KeyOrder(self._connection.call)
        self._gets = Together[bytes, Entry | None](self.get_many, writes=False)
        self._puts = Together[KeyWrite, tuple[int, int]](self._write, writes=True)

    async def connect(self) -> str:
        """Connect, create the collections if they are missing, and return the id of the maps."""
        call = self._connection.call()
        database = (await self._connection.open())[self._database]
        identifier = await open_collections(self._connection, call, database)
        now = await server_time_us(self._connection, call, database)
        self._writer = Writer(self._connection, now)
        at = partial(database.get_collection, ENTRIES)
        majority = at(write_concern=MAJORITY, read_concern=ReadConcern("linearizable"))
        self._entries = {
            MapConsistency.ONE: at(None, ANY_SERVER, WriteConcern(1, j=True), ReadConcern("local")),
            MapConsistency.QUORUM: majority,
            MapConsistency.SERIAL: majority,
        }
        self._committed = at(read_concern=ReadConcern("majority"))
        return identifier

    def _reading(self, level: MapConsistency) -> AsyncCollection[Any]:
        """Return the collection with the read concern for a level."""
        if level is not MapConsistency.ONE:
            servers = self._committed.database.client.topology_description.known_servers
            if len(servers) == 1 and len(servers[0].all_hosts) == 1:
                # Nobody can replace the only member of a set. A linearizable read would wait there
                # for the next sync of the journal, which comes every 100 ms.
                return self._committed
        return self._entries[level]

    async def get(self, name: bytes, key: bytes, level: MapConsistency) -> Entry | None:
        """Return a key's entry."""
        if level is MapConsistency.SERIAL:
            return await self._get(self._connection.call(), id_of(name, key), level)
        return await self._gets.add(name, key, level)

    async def _get(self, call: Call, identifier: str, level: MapConsistency) -> Entry | None:
        read = partial(self._reading(level).find_one, {"_id": identifier}, FIELDS)
        while document := await self._connection.run(call, read):
            if level is not MapConsistency.SERIAL or await self._stays_so(call, document):
                return entry_of(document)
        return None

    async def _stays_so(self, call: Call, document: Document) -> bool:
        """Remove a value that has expired. Return False if the document has changed meanwhile.

        Else a change that began just before the expiry could succeed after we have reported it.
        """
        if document["expired"] and "value" in document:
            same = {"_id": document["_id"], "time": document["time"]}
            entries = self._entries[MapConsistency.SERIAL]
            remove = partial(entries.update_one, same, {"$unset": {"value": ""}})
            with suppress(PermissionDenied):  # this user may only read
                return bool((await self._connection.run(call, remove)).matched_count)
        return True

    async def get_many(
        self, name: bytes, keys: Sequence[bytes], level: MapConsistency
    ) -> list[Entry | None]:
        """Return the entry of each key."""
        if len(keys) == 1:
            return [await self._get(self._connection.call(), id_of(name, keys[0]), level)]

        async def read(some: list[str]) -> list[Entry | None]:
            call, wanted = self._connection.call(), {"_id": {"$in": some}}
            find = partial(self._reading(level).find, wanted, FIELDS, batch_size=len(some) + 1)
            found: dict[str, Entry | None] = {}
            for document in await self._connection.run(call, lambda: find().to_list()):
                identifier = document["_id"]
                if level is MapConsistency.SERIAL and document["expired"] and "value" in document:
                    found[identifier] = await self._get(self._connection.call(), identifier, level)
                else:
                    found[identifier] = entry_of(document)
            return [found.get(identifier) for identifier in some]

        every = [id_of(name, key) for key in keys]
        starts = range(0, len(every), KEYS_PER_REQUEST)
        parts = [every[start : start + KEYS_PER_REQUEST] for start in starts]
        return [entry for part in await for_each(parts, read, REQUESTS_AT_ONCE) for entry in part]

    async def put(self, name: bytes, write: KeyWrite, level: MapConsistency) -> tuple[int, int]:
        """Write a key, and return its version."""
        return await self._order.run(name, [write[0]], partial(self._puts.add, name, write, level))

    async def put_many(
        self, name: bytes, writes: Sequence[KeyWrite], level: MapConsistency
    ) -> None:
        """Write different keys, each by itself."""

        async def write_all() -> None:
            outcomes = await self._write(name, writes, level)
            if errors := [each for each in outcomes if isinstance(each, QuorateError)]:
                raise max(errors, key=lambda error: error.may_have_happened)

        await self._order.run(name, (key for key, _, _ in writes), write_all)

    async def _write(
        self, name: bytes, writes: Sequence[KeyWrite], level: MapConsistency
    ) -> list[Outcome]:
        return await self._writer.write(self._entries[level], name, writes)

    async def compare_and_set(self, name: bytes, write: KeyWrite, expected: bytes | None) -> bool:
        """Write a key of a serial map if its value is `expected`; return True if it was."""
        change = partial(self._compare_and_set, name, write, expected)
        return await self._order.run(name, [write[0]], change)

    async def _compare_and_set(self, name: bytes, write: KeyWrite, expected: bytes | None) -> bool:
        key, value, ttl_ms = write
        call, identifier = self._connection.call(), id_of(name, key)
        chosen = [{"$eq": [LIVE_VALUE, expected]}, replacement(value, ttl_ms), "$$ROOT"]
        entries = self._entries[MapConsistency.SERIAL]

        async def change() -> bool:
            async with entries.database.client.start_session(causal_consistency=False) as session:
                pipeline = [{"$replaceWith": {"$cond": chosen}}]
                result = await entries.update_one(
                    {"_id": identifier}, pipeline, upsert=expected is None, session=session
                )
                if result.modified_count or result.did_upsert:
                    return True
                # MongoDB does not remember a write that changed nothing. So if the driver has sent
                # it twice, the first copy may still arrive, and find the expected value.
                if session._server_session.dirty:  # noqa: SLF001  the only sign of a retry
                    raise OutcomeUnknown(f"a write that was sent to {self.url} may still happen")
                return False

        while True:
            if await self._connection.run(call, change, writes=True):
                return True
            # An update that changes nothing asks no other server, so its value may have been old.
            entry = await self._get(call, identifier, MapConsistency.SERIAL)
            if (entry and entry.value) != expected:
                return False

    async def scan(self, name: bytes, level: MapConsistency) -> AsyncGenerator[Entries]:
        """Iterate over the entries that have a value, in the order of their keys."""
        after, end = bounds_of(name)
        while page := await self._page({"$gt": after, "$lt": end}, FIELDS, KEYS_PER_REQUEST, level):
            after = page[-1]["_id"]
            found = ((key_in(document["_id"]), entry_of(document)) for document in page)
            yield [(key, entry) for key, entry in found if entry.value is not None]

    async def names(self) -> list[bytes]:
        """Return the names of the maps that have an entry with a value."""
        found: dict[bytes, None] = {}
        after, fields = "", {"is_live": {"$ne": [LIVE_VALUE, None]}}
        level = MapConsistency.QUORUM
        while page := await self._page({"$gt": after}, fields, LISTED_AT_ONCE, level):
            found |= {name_in(document["_id"]): None for document in page if document["is_live"]}
            after = page[-1]["_id"]
            if name_in(after) in found:
                _, after = bounds_of(name_in(after))
        return list(found)

    async def _page(
        self, ids: Document, fields: Document, count: int, level: MapConsistency
    ) -> list[Document]:
        """Return the first documents of a range: at most `count`, and at most 16 MiB.

        It does not skip those without a value, since a long run of them would take too long.
        """
        find = partial(self._reading(level).find, {"_id": ids}, fields, sort=[("_id", 1)])
        # A negative limit asks for a single batch, so no cursor stays on the server.
        return await self._connection.run(
            self._connection.call(), lambda: find(limit=-count, batch_size=count).to_list()
        )

    async def drop(self, name: bytes, level: MapConsistency) -> bool:
        """Delete all entries of a map, and return whether it had any."""
        return await delete_each(self, name, level)

    def changes(self, name: bytes) -> AsyncGenerator[tuple[bytes, Entry] | None]:
        """Iterate over the writes from now on."""
        database = self._connection.for_changes[self._database]
        entries = database.get_collection(ENTRIES, read_concern=ReadConcern("majority"))
        return follow(self._connection, entries, name)

    async def close(self) -> None:
        """Close the connections."""
        await self._gets.close()
        await self._puts.close()
        await self._connection.close()
        await self._order.close()
