"""Lets the tasks of one client take turns, before they compete with other clients in the store."""

from __future__ import annotations

import asyncio
import itertools
import math
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from typing import Final, NamedTuple
from weakref import WeakValueDictionary

from quorate.errors import OutcomeUnknown, Unavailable
from quorate.recipes.callers import Caller

LOSSES_MIN: Final = 100
"""So often a conditional change is tried, however slow the store is."""
QUEUED_MAX: Final = 32
"""So many tasks of one client wait for a shared lock in the store. Each follows all others."""


class BucketRead(NamedTuple):
    """What a client's reads of a rate limit tell about its last write, in monotonic ns."""

    revision: int
    written_after: int | None
    """The last read that did not see this revision, if there was one."""
    written_before: int
    """The first read that saw it."""
    read_at: int


class BucketLease(NamedTuple):
    """A lease that nobody renews. It takes `uses` more writes, up to a monotonic time in ns."""

    id: int
    uses: int
    usable_until: int


class LocalTurns:
    """Makes the tasks of one client take turns when they use the same key for a lock."""

    def __init__(self, timeout: float = math.inf) -> None:
        self._timeout = timeout
        self._waiting: dict[bytes, dict[asyncio.Future[None], None]] = {}
        """For each key that a task uses, the tasks that wait for it."""
        self._ending: set[bytes] = set()
        self._gates: WeakValueDictionary[bytes, asyncio.Semaphore] = WeakValueDictionary()
        self._numbers = itertools.count(1)
        self.read_write: dict[bytes, tuple[bytes, Caller]] = {}
        """The key of each held read or write lock, with what it locks and its caller."""

        self.buckets: dict[bytes, BucketRead] = {}
        """The last read of each rate limit."""
        self.bucket_leases: dict[int, BucketLease] = {}
        """The leases for the keys of rate limits, by their ttl."""

    def number(self) -> int:
        """Return a number that is unique within this client."""
        return next(self._numbers)

    def begin(self, key: bytes) -> bool:
        """Begin the caller's turn if no other task uses the key. Return whether it did."""
        if key in self._waiting:
            return False
        self._waiting[key] = {}
        return True

    async def enter(self, key: bytes) -> None:
        """Wait for the caller's turn."""
        if self.begin(key):
            return
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting[key][turn] = None
        try:
            await turn
        except asyncio.CancelledError:
            if turn.cancelled():
                self._waiting.get(key, {}).pop(turn, None)
            elif turn.exception() is None:
                self.exit(key)
            raise

    def exit(self, key: bytes) -> None:
        """End the turn, so that the next task continues."""
        self.read_write.pop(key, None)
        self._ending.discard(key)
        waiting = self._waiting[key]
        for turn in waiting:
            if not turn.done():
                del waiting[turn]
                turn.set_result(None)
                return
        del self._waiting[key]

    async def win[Result](
        self, key: bytes, attempt: Callable[[], Awaitable[Result | None]]
    ) -> Result:
        """Repeat a conditional change of a key until it returns something.

        Tasks that have lost take turns: else each change would make all the others try again.
        Raises Unavailable if other clients were faster each time, for as long as the timeout.
        """
        if key not in self._waiting and (result := await attempt()) is not None:
            return result
        await self.enter(key)
        try:
            return await self._repeat(key, attempt)
        except (Unavailable, OutcomeUnknown) as error:
            # Else each would wait for its own timeout, one after the other.
            for turn in (each for each in self._waiting[key] if not each.done()):
                turn.set_exception(Unavailable(f"nothing was changed: {error}"))
            raise
        finally:
            self.exit(key)

    async def _repeat[Result](
        self, key: bytes, attempt: Callable[[], Awaitable[Result | None]]
    ) -> Result:
        began, losses = asyncio.get_running_loop().time(), 0
        while (result := await attempt()) is None:
            losses += 1
            self.check_losses(key, losses, began)
        return result

    def check_losses(self, key: bytes, losses: int, began: float) -> None:
        """Raise Unavailable if a change has lost too often. `began` is a time of the loop."""
        if losses >= LOSSES_MIN and asyncio.get_running_loop().time() > began + self._timeout:
            raise Unavailable(
                f"other clients changed {key.decode(errors='replace')!r} first, {losses} times in "
                "a row: there is too much contention for a client with this much latency"
            )

    @asynccontextmanager
    async def admitted(self, name: bytes, until: float | None) -> AsyncIterator[float | None]:
        """Let `QUEUED_MAX` tasks into the body, and each other one at its deadline.

        Gives the seconds that are left after a wait, or else None.
        """
        gate = self._gates.setdefault(name, asyncio.Semaphore(QUEUED_MAX))
        has_waited, is_counted = gate.locked(), False
        with suppress(TimeoutError):
            async with asyncio.timeout_at(until if has_waited else None):
                is_counted = await gate.acquire()
        now = asyncio.get_running_loop().time()
        try:
            yield max(until - now, 0) if has_waited and until is not None else None
        finally:
            if is_counted:
                gate.release()

    def end(self, key: bytes) -> None:
        """Note that the current task only removes its old key."""
        self.read_write.pop(key, None)
        self._ending.add(key)

    def ending(self) -> frozenset[bytes]:
        """Return the keys that this client has given up, and is still removing."""
        return frozenset(self._ending)

    def taken(self, key: bytes) -> bool:
        """Return whether a task uses the key or waits for it, except to remove it."""
        waiting = self._waiting.get(key)
        return waiting is not None and (bool(waiting) or key not in self._ending)
