"""Leader election: one client leads, and all can see which one.

An election is a lock with a value that all clients can read. The leader's token is a fencing token,
as with a lock. `async with` cancels its body if the leadership may be lost.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from typing import NamedTuple

from quorate.errors import LockLost, LockNotHeld
from quorate.recipes.callers import knows_callers
from quorate.recipes.changes import wait_for_change
from quorate.recipes.claim import DEFAULT_TTL_SECONDS
from quorate.recipes.context import ClaimContext
from quorate.recipes.held_lock import HeldLock
from quorate.recipes.locks import Lock
from quorate.runtime.concurrency.changes import Changes, singly
from quorate.store.arguments import checked
from quorate.store.compare import create_revision
from quorate.store.types import Content, KeyValue, Put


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
        return _leader_of((await self._first())[0])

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

    def observe(self, *, timeout: float | None = None) -> AsyncGenerator[Leader | None]:
        """Iterate over the current leader, and then each new one, or None while there is none.

        If leaders change quickly, some may be skipped, but never the latest. A loop ends after
        `timeout` seconds without a new leader, and the next loop resumes where it stopped.
        """
        return Changes(singly(self._observe()), timeout)

    async def _observe(self) -> AsyncGenerator[Leader | None]:
        told: Leader | None = None
        first = True
        while True:
            found, revision = await self._first()
            current = _leader_of(found)
            if first or current != told:
                first, told = False, current
                yield current
            start, end = (self._start, self._end) if found is None else (found.key, None)
            await wait_for_change(self._store, start, end, revision)

    async def _first(self) -> tuple[KeyValue | None, int]:
        """Return the leader's key, and the revision after which to watch for changes."""
        while True:
            items, revision = await self._read_queue(Content.KEYS)
            claims = filter(self._is_claim, items)
            first = min(claims, key=lambda each: each.create_revision, default=None)
            if first is None:
                return None, revision
            # The queue was not read at one moment: only a key that was there all the time leads.
            found = await self._store.get(first.key)
            if found is not None and found.create_revision == first.create_revision <= revision:
                return found, revision


def _leader_of(item: KeyValue | None) -> Leader | None:
    return None if item is None else Leader(item.create_revision, item.value)
