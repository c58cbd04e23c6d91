"""Makes all clients of a store agree on the engine that has its maps."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from quorate.dht.client.listing import MapInfo
from quorate.dht.home import ADOPT, FORMAT, HOME, NO_RECORD, Home, home_in
from quorate.dht.keys import MAPS
from quorate.errors import (
    ConfigurationError,
    InvalidRequest,
    OutcomeUnknown,
    PermissionDenied,
    Unavailable,
)
from quorate.store.compare import mod_revision
from quorate.store.ownership import current_ownership, note_server
from quorate.store.port import Store
from quorate.store.types import Content, Delete, Put, Range, prefix_end

NODES_SECONDS: Final = 1.0
"""How often a client that only reads looks for maps on the nodes, while there is no record."""


class MapsOnNodesError(ConfigurationError):
    """A client names a database, but the store has recorded none and has maps on its nodes."""


class HomeCheck:
    """Compares a client's engine with the store's record.

    `maps_on_nodes` returns the maps on the store's own nodes, and None if it has no nodes.
    """

    def __init__(
        self, store: Store, maps_on_nodes: Callable[[], Awaitable[list[MapInfo] | None]]
    ) -> None:
        self._store = store
        self._maps_on_nodes = maps_on_nodes
        self._next_listing = float("-inf")

    async def check(
        self,
        identifier: str,
        url: str,
        need_in_use: Callable[[], Awaitable[None]],
        *,
        writes: bool,
        records: bool,
    ) -> bool:
        """Raise ConfigurationError unless the maps are in this engine, or there are none yet.

        The first client that `records` names its engine in the store. A call that `writes` gets
        InvalidRequest during a move. Returns whether the client need not ask again.
        """
        while True:
            home, revision = await read_home(self._store)
            if home.id == identifier:
                await _need_usable(home, need_in_use, writes=writes)
                ownership = await current_ownership(self._store)
                if writes and not ownership.owns(home.id):
                    raise ConfigurationError(
                        f"the maps in {url} are read-only: {ownership.as_copy}"
                    )
                return not home.move and ownership.owns(home.id)
            if home.url == url:
                raise ConfigurationError(
                    f"{url} does not contain this store's maps: was it emptied, or is it another "
                    f"server? To continue with what it has, run `{ADOPT} URL`"
                )
            if revision:
                raise ConfigurationError(home.trouble or home.advice)
            await self._need_empty_nodes(records=records)
            await need_in_use()
            if not records:
                return False
            await note_server(self._store)
            try:
                await write_home(self._store, Home(FORMAT, identifier, url), revision)
            except OutcomeUnknown as error:
                raise Unavailable(str(error)) from error  # the caller's own write was not sent

    async def _need_empty_nodes(self, *, records: bool) -> None:
        now = asyncio.get_running_loop().time
        if not records and now() < self._next_listing:
            return
        if left := await self._maps_on_nodes():
            raise MapsOnNodesError(
                f"this store has maps on its own nodes, such as {left[0].name!r}: leave out "
                "maps= and QUORATE_MAPS, or move them with `quorate migrate`"
            )
        if left is not None:
            # Also for a read: the maps that this user can't see may be the live ones.
            who = f"until `{ADOPT} URL` or a first write has recorded a database, its client"
            await need_all_maps(self._store, who)
        self._next_listing = now() + NODES_SECONDS


async def _need_usable(
    home: Home, need_in_use: Callable[[], Awaitable[None]], *, writes: bool
) -> None:
    """Raise an error if a lock or a mark forbids a call to the database that the record names."""
    if home.move and writes:
        raise InvalidRequest(home.locked)
    try:
        await need_in_use()
    except ConfigurationError:
        if home.move:  # the run may be alive, and about to settle that by itself
            raise InvalidRequest(home.locked) from None
        raise


async def need_all_maps(store: Store, what: str) -> None:
    """Raise PermissionDenied unless the user's listing of the maps on the nodes is complete."""
    try:
        # Permissions on maps are permissions on these keys.
        await store.range(Range(MAPS, prefix_end(MAPS), limit=1, content=Content.KEYS))
    except PermissionDenied:
        raise PermissionDenied(
            f"{what} must see all maps on the nodes: use root, or a user who may read the keys "
            f"under {MAPS.decode()!r}"
        ) from None


async def read_home(store: Store) -> tuple[Home, int]:
    """Return the store's record, and its revision; 0 if there is none."""
    found = await store.get(HOME)
    return home_in(found), 0 if found is None else found.mod_revision


async def write_home(store: Store, home: Home, revision: int) -> bool:
    """Replace the record that has a revision. Return False if it has another one by now."""
    change = Delete(HOME) if home == NO_RECORD else Put(HOME, msgspec.json.encode(home))
    return (await store.commit(when=[mod_revision(HOME) == revision], then=[change])).succeeded
