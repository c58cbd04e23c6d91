"""Leader election: one client leads, and all can see which one.

An election is a lock with a value that all clients can read. The leader's token is a fencing token,
as with a lock. `async with` cancels its body if the leadership may be lost.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from typing import NamedTuple

import msgspec

from quorate.errors import LockLost, LockNotHeld
from quorate.recipes.callers import knows_callers
from quorate.recipes.changes import wait_for_change
from quorate.recipes.claim import DEFAULT_TTL_SECONDS
from quorate.recipes.context import ClaimContext
from quorate.recipes.held_lock import HeldLock
from quorate.recipes.locks import PAGE, Lock
from quorate.runtime.concurrency.changes import Changes, singly
from quorate.store.arguments import checked
from quorate.store.compare import create_revision
from quorate.store.types import Direction, Put, Range, RangeOrder


class Leader(NamedTuple):
    """The current leader: the token of its leadership, and the value that it published."""

    token: int
    value: bytes


@knows_callers("proclaim")
@checked
class Election(Lock):
    """A leader election. Clients can run for leader, or only observe.

    `acquire` (or `async with`) waits to become the leader, and `release` resigns.
    """

    kind = "election"

    def __init__(
        self,
        workshop: ClaimContext,
        name: str,
        *,
        ttl: float = DEFAULT_TTL_SECONDS,
        value: bytes = b"",
        timeout: float | None = None,
    ) -> None:
        super().__init__(workshop, name, ttl=ttl, timeout=timeout)
        self._value = value

    async def leader(self) -> Leader | None:
        """Return the current leader, or None."""
        return (await self._leader())[0]

    async def proclaim(self, value: bytes | str) -> None:
        """Publish a new value as the leader. Raises LockNotHeld and LockLost."""
        await self._proclaim(self.held, value)

    async def _proclaim(self, held: HeldLock | None, value: bytes | str) -> None:
        if held is None:
            raise LockNotHeld(f"this object is not the leader of {self._name!r}")
        text = value.encode() if isinstance(value, str) else value
        result = await self._store.commit(
            when=[create_revision(held.key) == held.token],
            then=[Put(held.key, text, held.lease.id)],
        )
        if not result.succeeded:
            held.end(deleted=True)
            raise LockLost(f"{self._name!r} may have another leader now: stop leading")
        self._value = text

    def observe(self, *, timeout: float | None = None) -> AsyncGenerator[Leader | None, None]:
        """Iterate over the current leader, and then each new one, or None while there is none.

        If leaders change quickly, some may be skipped, but never the latest. A loop ends after
        `timeout` seconds without a new leader, and the next loop resumes where it stopped.
        """
        return Changes(singly(self._observe()), timeout)

    async def _observe(self) -> AsyncGenerator[Leader | None, None]:
        told: Leader | None = None
        first = True
        while True:
            current, revision = await self._leader()
            if first or current != told:
                first, told = False, current
                yield current
            await wait_for_change(self._store, self._start, self._end, revision)

    async def _leader(self) -> tuple[Leader | None, int]:
        """Return the leader and the revision: the oldest key, except keys of something else."""
        query = Range(
            self._start,
            self._end,
            limit=1,
            order=RangeOrder.CREATE_REVISION,
            direction=Direction.ASCENDING,
        )
        revision = 0
        while True:
            found = await self._store.range(query)
            revision = revision or found.revision
            first = next(filter(self._is_claim, found.items), None)
            if first is not None:
                return Leader(first.create_revision, first.value), revision
            if not found.more:
                return None, revision
            query = msgspec.structs.replace(
                query,
                limit=min(len(found.items) * 8, PAGE),
                min_create_revision=found.items[-1].create_revision,
            )
