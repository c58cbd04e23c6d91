"""Changes a store's record of its maps without moving an entry."""

from __future__ import annotations

from msgspec.structs import replace

from quorate.dht.client.home_check import read_home, write_home
from quorate.dht.client.marks import IN_USE, read_mark, write_mark
from quorate.dht.client.migration import Side
from quorate.dht.client.move_lock import MoveLock
from quorate.dht.home import Home
from quorate.errors import InvalidRequest
from quorate.store.port import Store


async def adopt(place: Side, lock: MoveLock, *, force: bool = False) -> None:
    """Put a place in use as it is, and record it. Release the lock afterwards.

    Raises InvalidRequest for the unfinished copy of a move, unless it is forced.
    """
    await lock.acquire()
    if not force and await _is_unfinished(place):
        raise InvalidRequest(
            f"{place.home.url or 'the nodes'} got only an unfinished copy of the maps: run that "
            "`quorate migrate` again, or pass --force to accept that entries may be missing"
        )
    if place.database is not None:
        await write_mark(place.database, IN_USE)
    await lock.record(lambda _: place.home)


async def _is_unfinished(place: Side) -> bool:
    home, _ = await read_home(place.store)
    if place.database is None:
        return home.has_copy
    # A move records its target only when that is complete.
    return home.id != place.home.id and bool((await read_mark(place.database)).copy_of)


async def unlocked_home(store: Store) -> Home:
    """Return a store's record. Raises InvalidRequest during a move, which is about to change it."""
    home, _ = await read_home(store)
    if home.move:
        raise InvalidRequest(home.locked)
    return home


async def carry_home(source: Store, target: Store) -> None:
    """Tell the copy of a store which database has its maps. Raises like `unlocked_home`.

    A record of the source's nodes says nothing about the target, which may have none.
    """
    home = await unlocked_home(source)
    while not home.on_nodes:
        there, revision = await read_home(target)
        if await write_home(target, replace(there, id=home.id, url=home.url), revision):
            return
