"""Moves all maps of a store to another engine, while nobody writes to them.

`dht/home.py` has the states and the invariants. The source's entries are never changed.
"""

from __future__ import annotations

import shlex
from collections.abc import AsyncIterator, Callable
from typing import Final, NamedTuple

from msgspec.structs import replace

from quorate.dht.client.backup import Row, rows_of, write_rows
from quorate.dht.client.encoded_keys import EncodedKeyClient
from quorate.dht.client.home_check import need_all_maps, read_home
from quorate.dht.client.listing import MapInfo
from quorate.dht.client.map_client import MapClient
from quorate.dht.client.marks import IN_USE, Mark, need_right_to_mark, read_mark, write_mark
from quorate.dht.client.move_lock import NEEDS_RECORD, MoveLock
from quorate.dht.home import ADOPT, INCOMPLETE, NODES, Home
from quorate.dht.keys import PLAIN, SERIAL, key_of, map_prefix
from quorate.engines.maps.port import MapStore
from quorate.errors import ConfigurationError, InvalidRequest, PermissionDenied, UnsupportedByEngine
from quorate.store.clock import store_time
from quorate.store.port import Store

ROWS_AT_ONCE: Final = 1_000
ENDING_MS: Final = 60_000
"""An entry that expires so soon may be missing on one side: their clocks are not the same."""


class Side(NamedTuple):
    """Some maps, the store that they belong to, and the record that names their engine."""

    maps: MapClient
    store: Store
    home: Home
    url: str
    """That of the store, without a secret."""
    database: MapStore | None = None
    """None if the maps are on the nodes."""


class MapsReport(NamedTuple):
    """How many maps and entries were copied, and the names of the maps that differ."""

    maps: int
    entries: int
    different: list[str]


class MapMigration:
    """Copies the maps of `source` to `target`. Both may belong to the same store.

    `told` is called with what is being done, and with the number of entries so far.
    """

    def __init__(self, source: Side, target: Side, told: Callable[[str, int], None]) -> None:
        self._source = source
        self._target = target
        self._told = told
        locked = (source, target) if source.store is target.store else (target,)
        nodes = (side.maps.engine.nodes("nodes") for side in locked if side.home.id == NODES)
        self._lock = MoveLock(target.store, next(nodes, None))

    async def check(self) -> None:
        """Raise InvalidRequest if the maps are elsewhere, can't move, or would replace others.

        Raises PermissionDenied if the user can't see all of them.
        """
        try:
            home, _ = await read_home(self._target.store)
        except PermissionDenied:
            raise PermissionDenied(NEEDS_RECORD) from None
        if home.move not in (0, self._lock.move):
            raise InvalidRequest(home.locked)
        if self._target.database is not None and home.id == self._target.home.id:
            raise InvalidRequest(
                f"the maps have already moved to {home.url}: if programs are refused there, "
                f"finish that move with `{ADOPT} URL`"
            )
        if (source := await check_source(self._source)).move not in (0, self._lock.move):
            raise InvalidRequest(source.locked)
        for side in (self._source, self._target):
            if side.home.id == NODES:
                await need_all_maps(side.store, "a move")
        for info in await self._source.maps.list():
            if info.kind == "merging":
                raise UnsupportedByEngine(
                    f"the merging map {info.name!r} can't be moved: save it with `quorate map "
                    "save --merging`, and drop it"
                )
        database = self._target.database
        mark = IN_USE if database is None else await read_mark(database)
        is_copy = home.has_copy if database is None else bool(mark.copy_of)
        if not is_copy and (there := await self._target.maps.list()):
            raise InvalidRequest(
                f"the target already has maps, such as {there[0].name!r}: "
                f"{self._how_to_empty(home, mark, there[0].name)}"
            )

    def _how_to_empty(self, home: Home, mark: Mark, name: str) -> str:
        if mark.left_for:
            return (
                "they are the old copies from an earlier move. Choose an empty keyspace or "
                "database, or drop all tables or collections there whose names begin with quorate_"
            )
        if self._target.database is not None:
            return (
                "they may be in use, so choose an empty keyspace or database. If they are newer "
                f"than this store's, as after a restore, continue with them by running `{ADOPT} "
                "URL`"
            )
        if home.on_nodes:
            return "they may be in use, so choose an empty store"
        # Without the last option, QUORATE_MAPS would direct this to the maps that are in use.
        return (
            "they are the old copies on the nodes. Drop each one there with `quorate map drop "
            f'{shlex.quote(name)} --url {shlex.quote(self._target.url)} --maps-url ""`'
        )

    async def run(self) -> MapsReport:
        """Lock the maps, copy them, and compare both sides. Raises like `check`.

        Raises UnsupportedByEngine at an entry with a `max_idle` that the target does not offer.
        Call `release` afterwards, also after an error.
        """
        await self._lock.acquire()
        if self._source.store is self._target.store:
            self._source = self._locked(self._source)
        self._target = self._locked(self._target)
        await self.check()
        if (left := self._left_database()) is not None:
            await need_right_to_mark(left)
        if (database := self._target.database) is None:
            await self._lock.record(lambda home: replace(home, has_copy=True))
        else:
            await self._lock.check()
            await write_mark(database, Mark(copy_of=self._lock.move))
        for earlier in await self._target.maps.list():
            await self._need_target()
            await self._target.maps.drop(earlier.name, earlier.kind)
        maps, entries = await self._source.maps.list(), 0
        for each in maps:
            prefix, source, target = self._clients(each)
            async for rows in _rows(source, prefix):
                self._check_idle_times(each.name, prefix, rows)
                # This limits the harm of a run whose lock was freed although it was alive.
                await self._need_target()
                await write_rows(target, prefix, rows, self._target.store)
                entries += len(rows)
                self._told("copying", entries)
        return MapsReport(len(maps), entries, await self._different())

    async def finish(self) -> None:
        """Record that the maps are at the target. Clients that name the source are refused then."""
        await self._need_target()
        if (left := self._left_database()) is not None:
            await write_mark(left, Mark(left_for=self._target.home.url or "the store's nodes"))
        if self._target.database is not None:
            # Without its mark and without a record, a forgotten copy could be taken for the maps.
            await self._lock.record(lambda _: replace(self._target.home, move=self._lock.move))
            await write_mark(self._target.database, IN_USE)
        await self._lock.record(lambda _: self._target.home)

    async def release(self) -> bool:
        """Free the lock, and return False if it may still be held.

        Call it when no write to the target can follow.
        """
        return await self._lock.release()

    def _left_database(self) -> MapStore | None:
        """Return the database that the move abandons. That of another store stays its home."""
        return self._source.database if self._source.store is self._target.store else None

    async def _need_target(self) -> None:
        """Raise InvalidRequest unless this run still owns the lock and the target."""
        await self._lock.check()
        database = self._target.database
        if database is not None and (await read_mark(database)).copy_of != self._lock.move:
            raise InvalidRequest(f"another store has taken {database.url}, so this move stops")

    def _locked(self, side: Side) -> Side:
        return side._replace(maps=MapClient(side.maps.engine.for_move(self._lock.move)))

    def _check_idle_times(self, name: str, prefix: bytes, rows: list[Row]) -> None:
        key = next((row[0] for row in rows if row[3]), None)
        if key is not None and not self._target.maps.capabilities.max_idle:
            raise UnsupportedByEngine(
                f"the key {key_of(prefix + key)!r:.100} of the map {name!r} can't be moved, since "
                f"the maps in {self._target.home.url} don't support max_idle: write such entries "
                "again with a ttl, or drop the map"
            )

    async def _different(self) -> list[str]:
        different, compared = [], 0
        for each in sorted({*await self._source.maps.list(), *await self._target.maps.list()}):
            prefix, source, target = self._clients(each)
            is_equal = each.kind != "merging"
            for one, other in ((source, target), (target, source)) if is_equal else ():
                async for rows in _rows(one, prefix):
                    is_equal = is_equal and await self._has_all(other, prefix, rows)
                    compared += len(rows)
                    self._told("comparing", compared // 2)
            different += [] if is_equal else [each.name]
        return different

    async def _has_all(self, client: EncodedKeyClient, prefix: bytes, rows: list[Row]) -> bool:
        others = await client.get_many([prefix + row[0] for row in rows], None)
        soon = (await store_time(self._target.store)).stamp_ms + ENDING_MS
        for (_, value, expires_ms, idle_ms), other in zip(rows, others, strict=True):
            if other is None or other.value is None:
                if not (0 < expires_ms <= soon or idle_ms):
                    return False
            elif (other.value, other.ends) != (value, bool(expires_ms or idle_ms)):
                return False
        return True

    def _clients(self, info: MapInfo) -> tuple[bytes, EncodedKeyClient, EncodedKeyClient]:
        kind = SERIAL if info.kind == "serial" else PLAIN
        source, target = (side.maps.key_client(kind) for side in (self._source, self._target))
        return map_prefix(info.name, kind), source, target


async def check_source(source: Side) -> Home:
    """Return the record of a side's store. Raises ConfigurationError if it names other maps."""
    home, _ = await read_home(source.store)
    if source.database is None and home.on_nodes:
        if home.has_copy:
            raise ConfigurationError(INCOMPLETE)
        return home
    if source.database is not None and home.id == source.home.id:
        if (mark := await read_mark(source.database)) != IN_USE:
            raise mark.refusal(source.home.url)
        return home
    if home.on_nodes:
        raise ConfigurationError(
            f"the source has no record of maps in {source.home.url}: if they are on its nodes, "
            "leave out --source-maps"
        )
    raise ConfigurationError(f"the source keeps its maps in {home.url}: pass that as --source-maps")


async def _rows(client: EncodedKeyClient, prefix: bytes) -> AsyncIterator[list[Row]]:
    async for pages in client.pages(prefix, None):
        rows = [row for page in pages for row in rows_of(page, len(prefix))]
        for start in range(0, len(rows), ROWS_AT_ONCE):
            yield rows[start : start + ROWS_AT_ONCE]
