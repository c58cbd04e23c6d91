"""Marks a restore that has not ended, and stops it once another one has taken over.

Nodes can't check the key when they write maps. So a restore calls `check` just before each batch,
and one that freezes right after that can still write this batch of up to 256 entries.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from quorate.errors import InvalidRequest
from quorate.store.compare import mod_revision
from quorate.store.port import Store
from quorate.store.types import Compare, Operation

FRESH_SECONDS: Final = 0.5


class Fence:
    """A key with the id of the backup. The restore that wrote it last may go on.

    So a process that was frozen does not overwrite what programs wrote after a second restore.
    """

    def __init__(self, store: Store, key: bytes, backup: str) -> None:
        self.key: bytes = key
        self.is_claimed: bool = False
        self._store = store
        self._backup = backup
        self._revision = 0

    @property
    def conditions(self) -> list[Compare]:
        """What holds until another restore takes over."""
        return [mod_revision(self.key) == self._revision] if self.is_claimed else []

    async def claim(self) -> None:
        """Write the key. Do so before the first change that leaves data half restored."""
        self._revision = await self._store.put(self.key, self._backup.encode())
        self.is_claimed = True

    async def check(self) -> None:
        """Raise InvalidRequest if another restore has taken over."""
        now, took = asyncio.get_running_loop().time, 0.0
        # A process that was frozen while it waited has an old answer. A slow network is as slow
        # the next time.
        while True:
            began, expected = now(), 2 * took + FRESH_SECONDS
            await self.commit((), ())
            if (took := now() - began) <= expected:
                return

    async def commit(self, when: Sequence[Compare], then: Sequence[Operation]) -> int:
        """Return the revision of a commit, or 0 if `when` does not hold. Raises as `check`."""
        own = self.conditions
        result = await self._store.commit(when=[*own, *when], then=then)
        if result.succeeded:
            return result.revision
        if not when or not (await self._store.commit(when=own)).succeeded:
            raise InvalidRequest("this restore was stopped because another one took over")
        return 0
