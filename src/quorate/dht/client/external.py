"""Maps in another project's database: `MapEngine` and `EncodedKeyClient` on a `MapStore`.

A client reads the store's record at its first call, or at every call until that exists. While it is
busy, it also asks the database every `FRESH_SECONDS` whether a move has begun.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from contextvars import Context
from functools import partial
from typing import Final

from quorate.dht.client.batches import Write
from quorate.dht.client.changes import VERSIONS_MAX, ChangesMissed, Item, KeyT, MapChange, Value
from quorate.dht.client.encoded_keys import (
    NO_IDLE_TIME,
    EncodedKeyClient,
    check_serial,
    level_of,
    needs_serial,
)
from quorate.dht.client.engine import MapEngine
from quorate.dht.client.home_check import HomeCheck
from quorate.dht.client.listing import MapInfo
from quorate.dht.client.marks import IN_USE, MARKS, may_be_moving, read_mark
from quorate.dht.client.router import Router
from quorate.dht.functions import ValueEncoding
from quorate.dht.keys import KEY_BYTES_MAX, KINDS, MERGING, PLAIN, SERIAL, map_of, name_of
from quorate.dht.requests import Found, Page, Version
from quorate.engines.maps.port import REMOVED, Entries, Entry, KeyWrite, MapStore
from quorate.engines.seal_check import FRESH_SECONDS, VALID_SECONDS, seconds_now
from quorate.errors import (
    CLIENT_CLOSED,
    ChangeUnknown,
    InvalidRequest,
    LimitExceeded,
    OutcomeUnknown,
    QuorateError,
    Unavailable,
    UnsupportedByEngine,
)
from quorate.protocol.leaderless import MapConsistency
from quorate.runtime.concurrency.setup_lock import SetupLock
from quorate.runtime.concurrency.tasks import ended
from quorate.store.owning_loop import OwningLoop

STOPPED: Final = "the client is closed, and no longer watches any maps"
RECHECK_SECONDS: Final = 1.0
"""How often an idle `watch()` reads the store's record, until that names its engine."""


class ExternalEngine(MapEngine):
    """Connects at the first call. Without a `home`, it does not ask the store where maps are."""

    def __init__(self, store: MapStore, home: HomeCheck | None) -> None:
        self.capabilities = store.capabilities
        self.url = store.url
        self.store = store
        self.is_closed = False
        self._home = home
        self._owner = OwningLoop()
        self._setup = SetupLock()
        self._id = ""
        self._connecting: asyncio.Task[str] | None = None
        self.is_agreed = False
        """Whether the store's record names this engine, so that calls need not ask it."""
        self._agreed_at = -math.inf
        """When this client last began to make sure that no move has begun."""
        self._arrived = self._checked = self._waiting = 0
        self._encoded_keys = {kind: ExternalKeyClient(self, kind) for kind in (PLAIN, SERIAL)}

    async def ready(
        self, level: MapConsistency | None = None, *, writes: bool = False, records: bool = True
    ) -> str:
        """Connect and check the store's record, unless that is done. Return the engine's id.

        A call that `writes` records the engine if the store has no record, unless told not to.
        `level` is that of the call.
        """
        self._owner.check()
        if self.is_closed:
            raise Unavailable(CLIENT_CLOSED)
        # A call must not overtake those that wait.
        if self.is_agreed and not self._waiting and self._age() <= FRESH_SECONDS:
            return self._id
        self._arrived = mine = self._arrived + 1
        self._waiting += 1
        try:
            async with self._setup.held():
                self._id = self._id or await self._connect()
                began = seconds_now()
                if self.is_agreed and self._age() > FRESH_SECONDS:
                    self.is_agreed = not await may_be_moving(self.store, _level_of_marks(level))
                    self._agreed_at = began
                # A check that began after a read did is good for that one too.
                if not self.is_agreed and (writes or mine > self._checked):
                    arrived = self._arrived
                    in_use = partial(self._need_in_use, level)
                    self.is_agreed = self._home is None or await self._home.check(
                        self._id, self.url, in_use, writes=writes, records=writes and records
                    )
                    self._checked, self._agreed_at = arrived, began
        finally:
            self._waiting -= 1
        return self._id

    async def write[Result](
        self, send: Callable[[], Awaitable[Result]], level: MapConsistency | None = None
    ) -> Result:
        """Send a write when `ready`. Raises OutcomeUnknown if a move may have missed it."""
        await self.ready(level, writes=True)
        result = await send()
        if self._age() > VALID_SECONDS or not self.is_agreed:
            try:
                await self.ready(level, writes=True)
            except QuorateError as error:
                raise OutcomeUnknown(f"a move may have missed this write: {error}") from error
        return result

    def _age(self) -> float:
        return 0 if self._home is None else seconds_now() - self._agreed_at

    async def _connect(self) -> str:
        """Connect in a task that outlives its caller, who may have less time than this takes."""
        task = self._connecting
        if task is None or (task.done() and (task.cancelled() or task.exception())):
            task = asyncio.create_task(self.store.connect(), name="maps-connect", context=Context())
            task.add_done_callback(lambda done: done.cancelled() or done.exception())
            self._connecting = task
        await ended(task)
        if task.cancelled():
            raise Unavailable(CLIENT_CLOSED)
        return task.result()

    async def _need_in_use(self, level: MapConsistency | None) -> None:
        if (mark := await read_mark(self.store, _level_of_marks(level))) != IN_USE:
            raise mark.refusal(self.url)

    def lacks(self, what: str, others: str = "Quorate's nodes") -> UnsupportedByEngine:
        """Return the error for something that the engine does not offer."""
        return UnsupportedByEngine(
            f"the maps in {self.url} have no {what}: only those on {others} do"
        )

    def for_move(self, move: int) -> MapEngine:
        """Return this engine, which can't tell one move from another."""
        del move
        return self

    def key_client(self, kind: bytes) -> EncodedKeyClient:
        """Return the client for a kind of map. Raises UnsupportedByEngine for merging maps."""
        if kind == MERGING:
            raise self.lacks("merging values")
        return self._encoded_keys[kind]

    def nodes(self, what: str) -> Router:
        """Raise UnsupportedByEngine."""
        raise self.lacks(what)

    async def list(self) -> list[MapInfo]:
        """Return the maps that have entries, by name and kind."""
        await self.ready()
        return await maps_in(self.store)

    async def close(self) -> None:
        """Close the connections."""
        self.is_closed = True
        if self._connecting is not None:
            self._connecting.cancel()
            await ended(self._connecting)
        await self.store.close()


class ExternalKeyClient(EncodedKeyClient):
    """Reads and writes one kind of map. It refuses what the engine lacks before it connects."""

    def __init__(self, engine: ExternalEngine, kind: bytes) -> None:
        self.kind = kind
        self._engine = engine
        self._store = engine.store

    async def get(self, encoded_key: bytes, level: MapConsistency | None) -> Found | None:
        """Return an encoded key's value."""
        wanted, name = self._level(level), map_of(encoded_key)
        await self._engine.ready(wanted)
        entry = await self._store.get(name, encoded_key[len(name) :], wanted)
        return entry and _found(entry)

    async def get_many(
        self, encoded_keys: Sequence[bytes], level: MapConsistency | None
    ) -> list[Found | None]:
        """Return the values of some encoded keys of one map."""
        if not encoded_keys:
            return []
        wanted, name = self._level(level), map_of(encoded_keys[0])
        await self._engine.ready(wanted)
        keys = [each[len(name) :] for each in encoded_keys]
        return [each and _found(each) for each in await self._store.get_many(name, keys, wanted)]

    async def put(self, write: Write, level: MapConsistency | None) -> Version:
        """Write an encoded key; return its version."""
        wanted, name = self._level(level), map_of(write[0])
        checked = self._checked(name, write)
        put = partial(self._store.put, name, checked, wanted)
        return Version(*await self._engine.write(put, wanted))

    async def put_many(self, writes: Sequence[Write], level: MapConsistency | None) -> None:
        """Write some encoded keys of one map."""
        if writes:
            wanted, name = self._level(level), map_of(writes[0][0])
            checked = [self._checked(name, write) for write in writes]
            await self._engine.write(partial(self._store.put_many, name, checked, wanted), wanted)

    async def compare_and_set(self, write: Write, expected: bytes | None, /) -> bool:
        """Write an encoded key if its value is `expected`; return True if it was."""
        if self.kind != SERIAL:
            raise needs_serial("compare_and_set")
        name = map_of(write[0])
        checked = self._checked(name, write)
        return await self._engine.write(
            partial(self._store.compare_and_set, name, checked, expected)
        )

    async def resolve(self, _: ChangeUnknown, /) -> bool:
        """Raise UnsupportedByEngine."""
        raise self._engine.lacks("resolve()")

    async def update(
        self, encoded_key: bytes, function: str, arguments: bytes, form: ValueEncoding, shape: bytes
    ) -> bytes:
        """Raise UnsupportedByEngine."""
        del encoded_key, function, arguments, form, shape
        raise self._engine.lacks("functions for update()")

    async def find(
        self, prefix: bytes, function: str, form: ValueEncoding, value: bytes, after: bytes
    ) -> Page:
        """Raise UnsupportedByEngine."""
        del prefix, function, form, value, after
        raise self._engine.lacks("functions for find()")

    async def drop(self, prefix: bytes) -> bool:
        """Delete a whole map; return whether it had entries."""
        await self._engine.ready(writes=True, records=False)
        return await self._store.drop(prefix, self._level(None))

    async def pages(
        self, prefix: bytes, level: MapConsistency | None
    ) -> AsyncGenerator[Sequence[Page]]:
        """Iterate over the encoded keys of a map, some at a time."""
        wanted = self._level(level)
        await self._engine.ready(wanted)
        async with aclosing(self._store.scan(prefix, wanted)) as scan:
            async for entries in scan:
                yield [_page_of(prefix, entries)]

    def changes(
        self, prefix: bytes, change_of: Callable[[bytes, Found], MapChange[KeyT, Value]]
    ) -> AsyncGenerator[list[Item[KeyT, Value]]]:
        """Iterate over the changes of a map. Raises UnsupportedByEngine."""
        if not self._store.capabilities.changes:
            raise self._engine.lacks("changes()", "Quorate's nodes and MongoDB")
        return self._changes(prefix, change_of)

    async def _changes(
        self, prefix: bytes, change_of: Callable[[bytes, Found], MapChange[KeyT, Value]]
    ) -> AsyncGenerator[list[Item[KeyT, Value]]]:
        reported: dict[bytes, tuple[int, int]] = {}
        try:
            await self._engine.ready()
            async with aclosing(self._store.changes(prefix)) as writes:
                while True:
                    write = await self._while_agreed(anext(writes))
                    if write is None:
                        reported.clear()
                        yield [ChangesMissed()]
                    elif _is_news(reported, write[0], write[1].version):
                        yield [change_of(prefix + write[0], _found(write[1]))]
        except Unavailable:
            if self._engine.is_closed:
                raise InvalidRequest(STOPPED) from None
            raise

    async def _while_agreed[Result](self, call: Awaitable[Result]) -> Result:
        """Wait for a call that may take for ever. Raises once the store names other maps."""
        if self._engine.is_agreed:
            return await call
        waiting = asyncio.ensure_future(call)
        try:
            while True:
                with suppress(TimeoutError):
                    async with asyncio.timeout(RECHECK_SECONDS):
                        await ended(waiting)
                        return waiting.result()
                with suppress(Unavailable):  # changes() waits for servers as long as it takes
                    await self._engine.ready()
        finally:
            waiting.cancel()
            await ended(waiting)

    def _level(self, level: MapConsistency | None) -> MapConsistency:
        if self.kind == SERIAL:
            check_serial(level)
            return MapConsistency.SERIAL
        wanted, able = level_of(level), self._store.capabilities
        if wanted is MapConsistency.SERIAL:
            raise InvalidRequest(
                "SERIAL is for maps with serial writes: client.map(..., writes=MapWrites.SERIAL)"
            )
        if wanted is MapConsistency.ALL and not able.level_all:
            raise self._engine.lacks("consistency ALL", "Quorate's nodes and Cassandra")
        if wanted is MapConsistency.SLOPPY and not able.level_sloppy:
            raise self._engine.lacks("consistency SLOPPY")
        return wanted

    def _checked(self, name: bytes, write: Write) -> KeyWrite:
        encoded_key, value, ttl_ms, idle_ms = write
        if idle_ms:
            is_serial = self.kind == SERIAL
            raise InvalidRequest(NO_IDLE_TIME) if is_serial else self._engine.lacks("max_idle")
        if len(encoded_key) > KEY_BYTES_MAX:  # from a file that is restored under a longer name
            raise LimitExceeded(
                f"a key, together with its map's name, exceeds {KEY_BYTES_MAX} bytes"
            )
        return encoded_key[len(name) :], value, ttl_ms


async def maps_in(store: MapStore) -> list[MapInfo]:
    """Return the maps that have entries in a connected database, whatever its mark says."""
    names = (each for each in await store.names() if each != MARKS)
    return sorted(MapInfo(name_of(each), KINDS[each[:1]]) for each in names)


def _level_of_marks(level: MapConsistency | None) -> MapConsistency:
    """A call at ONE must work without a majority."""
    return level if level is MapConsistency.ONE else MapConsistency.QUORUM


def _found(entry: Entry) -> Found:
    return Found(entry.value, Version(*entry.version), entry.expires_ms)


def _page_of(prefix: bytes, entries: Entries) -> Page:
    pairs = tuple((prefix + key, entry.value or b"") for key, entry in entries)
    ends = ((place, entry.expires_ms, 0) for place, (_, entry) in enumerate(entries))
    return Page(pairs, b"", more=False, ends=tuple(each for each in ends if each[1]))


def _is_news(reported: dict[bytes, tuple[int, int]], key: bytes, version: tuple[int, int]) -> bool:
    """Return whether a version is newer than the last one reported of its key, and note it."""
    known = reported.pop(key, None)
    if version[1] == REMOVED:
        return True
    reported[key] = max(version, known or version)
    if len(reported) > VERSIONS_MAX:
        del reported[next(iter(reported))]
    return known is None or version > known
