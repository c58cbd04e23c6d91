"""Keeps the collector from deleting the bytes of open files that others replace or remove.

A client lists their extents in a few keys on a lease, and writes these only if the list changes.
"""

from __future__ import annotations

import logging
from typing import Final

from quorate.errors import PermissionDenied, QuorateError
from quorate.files.client.chunk_router import ChunkRouter
from quorate.files.client.holds import Holds
from quorate.files.objects.keys import EXTENT_BYTES, HOLDS
from quorate.recipes.changes import read_range
from quorate.recipes.leases import LeaseKeeper
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.store.port import Store
from quorate.store.types import prefix_range

TTL_SECONDS: Final = 60.0
IN_A_KEY: Final = 10_000

logger: logging.Logger = logging.getLogger("quorate.client")


class ObjectHolds(Holds):
    """The extents that the open files of one client read."""

    def __init__(
        self, router: ChunkRouter, scope: TaskScope, store: Store, keeper: LeaseKeeper
    ) -> None:
        super().__init__(router, scope)
        self._store = store
        self._keeper = keeper
        self._lease = 0
        self._written: dict[bytes, bytes | None] = {}
        """What this client's keys have. None: that is unknown."""
        self._rounds = 0
        self._has_warned = False

    async def _tell_all(self) -> None:
        try:
            await self._write(sorted({each.id for held in self._held.values() for each in held}))
        except PermissionDenied as error:
            if not self._has_warned:
                logger.warning(
                    "open files are not protected from removal by other clients: %s", error
                )
            self._has_warned = True
        except QuorateError:
            return  # the next round tries again

    def _is_idle(self) -> bool:
        return not self._held and not self._written

    async def _write(self, extents: list[bytes]) -> None:
        lists = [b"".join(extents[at : at + IN_A_KEY]) for at in range(0, len(extents), IN_A_KEY)]
        lease = (await self._keeper.lease(TTL_SECONDS)).id if lists else self._lease
        if lease == self._lease and lists == list(self._written.values()):
            return
        # New keys first, and then the old ones go: an extent may move from one list to another.
        old, self._lease, self._rounds = list(self._written), lease, self._rounds + 1
        for number, listed in enumerate(lists):
            key = HOLDS + b"%x-%x-%x" % (lease, self._rounds, number)
            self._written[key] = None
            await self._store.put(key, listed, lease=lease)
            self._written[key] = listed
        for key in old:
            await self._store.delete(key)
            del self._written[key]


async def held_extents(store: Store) -> set[bytes]:
    """Return the extents that any client holds."""
    lists, _ = await read_range(store, prefix_range(HOLDS))
    return {
        each.value[start : start + EXTENT_BYTES]
        for each in lists
        for start in range(0, len(each.value), EXTENT_BYTES)
    }
