"""The part of `quorate migrate` that moves maps."""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from rich.progress import Progress

from quorate.client.async_client import AsyncClient
from quorate.client.engine_table import open_maps
from quorate.dht.client.external import ExternalEngine
from quorate.dht.client.map_client import MapClient
from quorate.dht.client.migration import MapMigration, MapsReport, Side, check_source
from quorate.dht.client.move_lock import MoveLock, unlock
from quorate.dht.client.rehoming import adopt
from quorate.dht.home import FORMAT, NODES, Home
from quorate.engines.cluster import ClusterStore
from quorate.engines.maps.address import parse_maps_address
from quorate.errors import InvalidRequest, UnsupportedByEngine

VARIABLE: Final = "env:"
STILL_LOCKED: Final = (
    "quorate: the maps may still be locked, so that writes are refused: once the store answers, "
    "run `quorate migrate STORE --unlock-maps`"
)


def place_of(text: str) -> str:
    """Return an option's place. With `env:NAME`, other users can't see its password in `ps`."""
    if not text.startswith(VARIABLE):
        return text
    if not (place := os.environ.get(text.removeprefix(VARIABLE))):
        raise argparse.ArgumentTypeError(
            f"{text} refers to an environment variable that is not set"
        )
    return place


@asynccontextmanager
async def migration_of(
    source: AsyncClient, target: AsyncClient, arguments: argparse.Namespace, progress: Progress
) -> AsyncIterator[MapMigration | None]:
    """Return the migration that the options ask for, checked; None if the maps stay."""
    if arguments.target_maps is None:
        yield None
        return
    migration = None
    try:
        async with (
            _side(source, arguments.source_maps, arguments.timeout) as one,
            _side(target, arguments.target_maps, arguments.timeout) as other,
        ):
            if await _stay(one, other):
                yield None  # the store's record of them is carried over
                return
            bar = progress.add_task(
                "", total=None, visible=False, missing="", unit="entries of maps"
            )

            def told(phase: str, entries: int) -> None:
                progress.update(bar, description=phase, completed=entries, visible=True)

            migration = MapMigration(one, other, told)
            await migration.check()
            yield migration
    finally:
        # Only now are the engines closed, so that none of their writes can follow.
        if migration is not None and not await migration.release():
            print(STILL_LOCKED, file=sys.stderr)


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


async def unlock_maps(client: AsyncClient) -> None:
    """Free the lock of a run that is dead, and say so."""
    nodes = client.maps.engine.nodes("nodes") if isinstance(client.store, ClusterStore) else None
    was_locked = await unlock(client.store, nodes)
    print("the maps are unlocked" if was_locked else "the maps were not locked")


async def adopt_maps(client: AsyncClient, place: str, seconds: float) -> None:
    """Make a place the home of a store's maps as it is, and say so."""
    nodes = client.maps.engine.nodes("nodes") if isinstance(client.store, ClusterStore) else None
    lock = MoveLock(client.store, nodes)
    try:
        async with _side(client, place, seconds) as side:
            await adopt(side, lock)
    finally:
        if not await lock.release():
            print(STILL_LOCKED, file=sys.stderr)
    print("the store has recorded the place of its maps, and no entry was moved")
    _print_settings(place)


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


def print_report(report: MapsReport, arguments: argparse.Namespace) -> None:
    """Say what was moved, and what to do next."""
    if report.different:
        print(
            f"the map {report.different[0]!r} differs, because somebody wrote to it: stop the "
            "writers, and run the command again"
        )
        return
    print(f"moved {report.maps} maps with {report.entries} entries: all are equal")
    _print_settings(arguments.target_maps)


def _print_settings(place: str) -> None:
    if place == NODES:
        print("start your programs without maps= and QUORATE_MAPS")
        return
    address = parse_maps_address(place)
    print(f"start your programs with the maps {address.url}, in maps= or QUORATE_MAPS")
    if address.login or address.query:
        print("add their login and the URL's options, which are not shown here")
