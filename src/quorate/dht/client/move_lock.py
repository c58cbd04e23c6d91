"""The lock by which one run of `quorate migrate` owns the move of a store's maps.

The lock is a random number in the store's record. The nodes refuse the requests of every other
move. Cassandra and MongoDB can't make a write depend on another key, and a suspended run can go on
at any instruction. So the lock never expires: its run frees it, or an operator who knows that the
run is dead.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from quorate.dht.client.home_check import read_home, write_home
from quorate.dht.client.router import Router
from quorate.dht.home import HOME, Home
from quorate.dht.requests import AskMaps, MapsStatus, needs_upgrade
from quorate.errors import InvalidRequest, PermissionDenied, QuorateError, Unavailable
from quorate.store.port import Store

MOVE_BITS: Final = 52
"""Every reader of JSON keeps such a number exact."""
PAUSE_SECONDS: Final = 0.05
NEEDS_RECORD: Final = (
    f"a move must read and write the key {HOME.decode()}: use root, or a user with that permission"
)


class MoveLock:
    """The lock of a store. `nodes` is the way to its nodes, if the move reads or writes there."""

    def __init__(self, store: Store, nodes: Router | None) -> None:
        self._store = store
        self._nodes = nodes
        self._is_tried = False
        self.move = secrets.randbits(MOVE_BITS) + 1

    async def acquire(self) -> None:
        """Lock the maps, and wait until all nodes know it. Raises InvalidRequest, Unavailable."""
        try:
            while True:
                home, revision = await read_home(self._store)
                if home.move:
                    raise InvalidRequest(home.locked)
                self._is_tried = True
                if await write_home(self._store, replace(home, move=self.move), revision):
                    break
        except PermissionDenied:
            raise PermissionDenied(NEEDS_RECORD) from None
        await _until_nodes_know(self._nodes, lambda move: move == self.move)

    async def check(self) -> tuple[Home, int]:
        """Return the record and its revision. Raises InvalidRequest if the lock is lost."""
        home, revision = await read_home(self._store)
        if home.move != self.move:
            raise InvalidRequest("the maps were unlocked by someone else, so this move was stopped")
        return home, revision

    async def record(self, change: Callable[[Home], Home]) -> None:
        """Change the record while the lock is held. Raises like `check`."""
        while True:
            home, revision = await self.check()
            if await write_home(self._store, change(home), revision):
                return

    async def release(self) -> bool:
        """Free the lock, and return False if it may still be held.

        Call it when no write of the move can follow.
        """
        if not self._is_tried:
            return True
        try:
            with suppress(InvalidRequest):  # it is free, or belongs to another run
                await self.record(lambda home: replace(home, move=0))
        except QuorateError:
            return False
        await _await_release(self._nodes, self.move)
        return True


async def unlock(store: Store, nodes: Router | None) -> bool:
    """Free the lock of a run that is dead. Return False if there is none."""
    home, revision = await read_home(store)
    if not (home.move and await write_home(store, replace(home, move=0), revision)):
        return False
    await _await_release(nodes, home.move)
    return True


async def _await_release(nodes: Router | None, released: int) -> None:
    # A node that is late only refuses programs for a little longer.
    with suppress(QuorateError):
        await _until_nodes_know(nodes, lambda move: move != released)


async def _until_nodes_know(nodes: Router | None, is_current: Callable[[int], bool]) -> None:
    if nodes is None:
        return
    until = nodes.deadline()
    while True:
        late = []
        for address, status in (await nodes.ask_all(AskMaps)).items():
            if not isinstance(status, MapsStatus):
                late.append(address)
            elif status.move is None:
                raise InvalidRequest(needs_upgrade("moving maps", [address]))
            elif not is_current(status.move):
                late.append(address)
        if not late:
            return
        if asyncio.get_running_loop().time() > until:
            raise Unavailable(
                f"moving maps needs all nodes, and {late[0]} does not answer or is behind: "
                "start it, or remove it"
            )
        await asyncio.sleep(PAUSE_SECONDS)
