"""Moves maps between the nodes, Cassandra and MongoDB, and repairs the record of where they are."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from quorate.client.async_client import AsyncClient
from quorate.client.engine_table import open_maps
from quorate.cutover.plan import Observer, Plan
from quorate.dht.client.external import ExternalEngine
from quorate.dht.client.map_client import MapClient
from quorate.dht.client.migration import MapMigration, MapsReport, Side, check_source
from quorate.dht.client.move_lock import MoveLock, unlock
from quorate.dht.client.rehoming import adopt
from quorate.dht.home import FORMAT, NODES, Home
from quorate.engines.cluster import ClusterStore
from quorate.engines.maps.address import parse_maps_address
from quorate.errors import InvalidRequest, UnsupportedByEngine

STILL_LOCKED: Final = (
    "quorate: the maps may still be locked, so that writes are refused: once the store answers, "
    "run `quorate migrate STORE --unlock-maps`"
)


async def move_maps(client: AsyncClient, plan: Plan, observer: Observer) -> MapsReport:
    """Move only the maps of a store. They stay at the source if the report names a difference."""
    async with migration_of(client, client, plan, observer) as migration:
        assert migration is not None
        report = await migration.run()
        if not report.different:
            await migration.finish()
        return report


@asynccontextmanager
async def migration_of(
    source: AsyncClient, target: AsyncClient, plan: Plan, observer: Observer
) -> AsyncIterator[MapMigration | None]:
    """Return the migration that the plan asks for, checked; None if the maps stay."""
    if plan.target_maps is None:
        yield None
        return
    migration = None
    try:
        async with (
            _side(source, plan.source_maps, plan.timeout) as one,
            _side(target, plan.target_maps, plan.timeout) as other,
        ):
            if await _stay(one, other):
                yield None  # the store's record of them is carried over
                return
            migration = MapMigration(one, other, observer.on_maps, is_handed_over=plan.handover)
            await migration.check()
            try:
                yield migration
            finally:
                await migration.withdraw()
    finally:
        # Only now are the engines closed, so that none of their writes can follow.
        if migration is not None and not await migration.release():
            observer.on_notice(STILL_LOCKED)


async def _stay(one: Side, other: Side) -> bool:
    """Return whether two stores name the same database. Raises if that is not certain."""
    if one.home.id != other.home.id:
        return False
    if one.store is other.store:
        raise InvalidRequest("--source-maps and --target-maps point to the same place")
    if one.home.id == NODES:
        return False
    await check_source(one)
    if one.home.url != other.home.url:
        raise InvalidRequest(
            f"{other.home.url} is {one.home.url} or a copy of it: give the same URL twice to "
            "leave the maps there, or name an empty keyspace or database"
        )
    return True


async def unlock_maps(client: AsyncClient) -> bool:
    """Free the lock of a run that is dead. Return whether the maps were locked."""
    nodes = client.maps.engine.nodes("nodes") if isinstance(client.store, ClusterStore) else None
    return await unlock(client.store, nodes)


async def adopt_maps(
    client: AsyncClient, place: str, seconds: float, observer: Observer, *, force: bool
) -> None:
    """Record that a store's maps are at `place`, without moving an entry."""
    nodes = client.maps.engine.nodes("nodes") if isinstance(client.store, ClusterStore) else None
    lock = MoveLock(client.store, nodes)
    try:
        async with _side(client, place, seconds) as side:
            await adopt(side, lock, force=force)
    finally:
        if not await lock.release():
            observer.on_notice(STILL_LOCKED)


@asynccontextmanager
async def _side(client: AsyncClient, place: str, seconds: float) -> AsyncIterator[Side]:
    if place == NODES:
        try:
            maps = client.maps
        except UnsupportedByEngine:
            raise UnsupportedByEngine(
                f"{client.url} has no nodes to store maps: pass a Cassandra or MongoDB URL "
                f"instead of `{NODES}`, which is the default of --source-maps"
            ) from None
        yield Side(maps, client.store, Home(FORMAT, NODES), client.url)
        return
    # Not through the client, which would refuse an engine that its store does not name yet.
    engine = ExternalEngine(open_maps(parse_maps_address(place), seconds), None)
    try:
        home = Home(FORMAT, await engine.ready(), engine.store.url)
        yield Side(MapClient(engine), client.store, home, client.url, engine.store)
    finally:
        await engine.close()
