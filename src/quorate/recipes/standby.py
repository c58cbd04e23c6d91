"""Chooses one of many processes to watch for work, so that an event does not wake them all.

The processes stand in line. The first one watches. The second one checks every second, in case the
first is frozen. The others sleep until a process just ahead of them leaves.

The line only saves requests. Two processes may both think that they are first, so the work itself
must be claimed by a conditional write.
"""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress
from typing import Final

from quorate.errors import QuorateError
from quorate.recipes.changes import wait_for_change
from quorate.recipes.context import ClaimContext
from quorate.recipes.ephemeral_key import EphemeralKey
from quorate.runtime.concurrency.tasks import wait_for_one
from quorate.store.clock import store_time
from quorate.store.optional import read_page
from quorate.store.types import Content, Direction, Range

DEPUTY_SECONDS: Final = 1.0
"""How often the second in line checks for work."""
RECHECK_SECONDS: Final = 5.0
"""How often a sleeping process checks that its own key still exists. That needs no request."""
_POSITION: Final = re.compile(rb"[0-9a-f]{12}-m-[0-9a-f]+-[0-9a-f]+")


class Standby:
    """One process's position in the line of keys under `prefix`. Only one task may wait in it.

    Its key has the host and the process id, and a `note` for the others.
    """

    def __init__(self, context: ClaimContext, prefix: bytes, ttl: float, note: bytes = b"") -> None:
        self._context = context
        self._value = b" ".join(filter(None, (context.client, note)))
        self._store = context.store
        self._prefix = prefix
        self._ttl = ttl
        self.key: EphemeralKey | None = None
        """The key of this process, while it is in line."""
        self._ahead: asyncio.Task[None] | None = None
        """Ends when one of the two processes ahead has left."""
        self._joining = asyncio.Lock()
        self._rank = 0
        self._first = b""
        """The key of the first in line, if this process is the second."""

    async def join(self) -> EphemeralKey:
        """Join the end of the line, unless this process is in it. Return its key."""
        async with self._joining:
            key = self.key
            if key is None:
                arrival = b"%012x-" % (await store_time(self._store)).stamp_ms
                key = EphemeralKey(self._context, self._prefix + arrival, self._ttl)
                await key.put(self._value)
                self.key = key
            elif not key.proven:
                await key.reattach(self._value)
            return key

    async def is_first(self) -> bool:
        """Join the line, and return whether this process has to watch. It waits for nobody."""
        key = await self.join()
        if self._ahead is None or self._ahead.done():
            await self._read_rank(key.key)
        return self._ahead is None

    async def wait(self) -> bool:
        """Join the line, and wait until this process should look for work.

        Return True if it is first, and must go on watching. False asks for a single check.
        """
        while not await self.is_first():
            assert self._ahead is not None
            await wait_for_one(DEPUTY_SECONDS if self._rank == 1 else RECHECK_SECONDS, self._ahead)
            if self._rank == 1 and not self._ahead.done():
                return False
        return True

    def pass_over_first(self) -> None:
        """Remove the first from the line, because a check has found work that it did not take.

        Else a frozen process would slow the work down to one check a second. One that was only
        late goes on watching, and restores its key.
        """
        if self._rank == 1:
            self._context.scope.clean_up(self._remove(self._first), name="standby-remove")

    def leave(self) -> None:
        """Leave the line in the background, which wakes the next process."""
        if self._ahead is not None:
            self._ahead.cancel()
        if self.key is not None:
            self.key.remove_later()
        self.key, self._ahead, self._rank = None, None, 0

    async def _remove(self, key: bytes) -> None:
        with suppress(QuorateError):  # it ends with its lease
            await self._store.delete(key)

    async def _read_rank(self, own: bytes) -> None:
        query = Range(self._prefix, own, 2, direction=Direction.DESCENDING, content=Content.KEYS)
        page = await read_page(self._store, query)
        # Behind a key of something else, which may never leave, this process watches by itself.
        is_line = all(
            each.lease and _POSITION.fullmatch(each.key, len(self._prefix)) for each in page.items
        )
        self._rank, self._ahead = len(page.items) if is_line else 0, None
        if self._rank:
            self._first = page.items[-1].key
            watching = self._wait_for_change(self._first, own, page.revision)
            self._ahead = self._context.scope.spawn(watching, name="standby")

    async def _wait_for_change(self, start: bytes, end: bytes, revision: int) -> None:
        # After an error, the next read of the rank reports it to the caller.
        with suppress(QuorateError):
            await wait_for_change(self._store, start, end, revision)
