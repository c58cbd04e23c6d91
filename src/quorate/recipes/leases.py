"""Keeps one lease per client and ttl alive. All locks of the client with this ttl share it.

The client counts the ttl from the moment it *sent* the renewal, with a clock that continues while
the machine sleeps. It stops trusting the lease a bit earlier, so it always stops before the store
ends the lease.

With each renewal it also looks whether the keys by which it holds something still exist: an
operator may have deleted them. A lease that nothing needs any more is revoked after its ttl, or at
once if the client has many such leases, as when it computes a ttl for each use.
"""

from __future__ import annotations

import asyncio
import enum
import logging
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final
from weakref import WeakValueDictionary, ref

from quorate.errors import CLIENT_CLOSED, LeaseNotFound, QuorateError, Unavailable
from quorate.platforms import forks
from quorate.recipes.changes import deadline, in_time
from quorate.runtime.concurrency.setup_lock import SetupLock
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.interpreter.process_bound import not_picklable
from quorate.runtime.ports import Clock
from quorate.store.arguments import checked_method
from quorate.store.optional import follow_losses
from quorate.store.port import Store

SECOND: Final = 1_000_000_000
RENEWALS_PER_TTL: Final = 3
MARGIN: Final = 0.1
"""The part of the ttl that is not used, because two clocks may run at different speeds."""
RETRY_SECONDS: Final = 0.1
WAKE_SECONDS: Final = 0.2
"""How soon after the machine has woken up a lease that ended meanwhile is given up."""
CLOSE_SECONDS: Final = 2.0
"""How long `close` waits for the store. After that the leases end by themselves."""
CHECKED_KEYS_MAX: Final = 100
"""The most keys that one renewal reads. Those that the lease no longer lists come first."""
SPARE_LEASES: Final = 8
"""How many unused leases a client keeps for the next use of their ttl."""
RETIRE_PAUSES: Final = (0.01, 0.1, 1.0, 0.0)
"""The backoff while an unused lease still has keys: their deletion may be on its way."""

logger: logging.Logger = logging.getLogger("quorate.client")


@not_picklable
class SharedLease:
    """A lease. `lost` is set, once, when the lease may have ended.

    `with lease:` marks it as in use while a caller has no `Hold` on it yet.
    """

    def __init__(self, identifier: int, ttl: float, sent_at: int, clock: Clock) -> None:
        self.id = identifier
        self.ttl = ttl
        self.lost: asyncio.Event = asyncio.Event()
        self.asked_at = sent_at
        """When a part of the client last asked for the lease, in nanoseconds."""
        self.holds: WeakValueDictionary[bytes, Hold] = WeakValueDictionary()
        """What the client holds with this lease, by key."""
        self.on_unused: Callable[[], None] | None = None
        """Called when its last use has ended."""
        self._users = 0
        self._clock = clock
        self._forks = forks.count
        self._trusted_until = 0
        self.renewed(sent_at, ttl)

    def __enter__(self) -> None:
        self._users += 1

    def __exit__(self, *_: object) -> None:
        self._users -= 1
        self.report_if_unused()

    @property
    def in_use(self) -> bool:
        """Whether the client holds something with it, or is about to."""
        return self._users > 0 or len(self.holds) > 0

    def report_if_unused(self) -> None:
        """Call `on_unused` unless the lease is in use."""
        if self.on_unused is not None and not self.in_use:
            self.on_unused()

    @property
    def remaining(self) -> float:
        """How long the lease is guaranteed to last without a renewal, in seconds."""
        return max((self._trusted_until - self._clock.monotonic()) / SECOND, 0.0)

    @property
    def due_in(self) -> float:
        """How soon to renew it, in seconds. The way of the last renewal has used up some time."""
        return max(self.remaining - self.ttl * (1 - MARGIN - 1 / RENEWALS_PER_TTL), 0.0)

    @property
    def proven(self) -> bool:
        """Whether the lease is guaranteed to be valid now."""
        is_running = self._clock.monotonic() < self._trusted_until
        return is_running and self._forks == forks.count and not self.lost.is_set()

    @property
    def is_inherited(self) -> bool:
        """Whether this is a forked child's copy, which doesn't learn what the parent releases."""
        return self._forks != forks.count

    def renewed(self, sent_at: int, ttl: float) -> None:
        """Note that the lease lives for `ttl` seconds from `sent_at` on."""
        self._trusted_until = sent_at + int(ttl * (1.0 - MARGIN) * SECOND)


class HoldState(enum.Enum):
    """The state of a hold. It only ever moves down this list."""

    HELD = "held"
    LOST = "lost"
    """Its lease was not renewed in time, its key was deleted, or somebody else released it."""
    RELEASED = "released"
    RELEASED_AFTER_LOSS = "released after its loss"


_OVER: Final = (HoldState.RELEASED, HoldState.RELEASED_AFTER_LOSS)


@not_picklable
class Hold:
    """A key by which this client holds something, such as a lock.

    `abandoned` is called, in any thread, if nothing refers to this object before its release.
    """

    def __init__(self, key: bytes, token: int, lease: SharedLease) -> None:
        self.token = token
        self.lease = lease
        self.abandoned: Callable[[], None] | None = None
        self.thread: threading.Thread | None = None
        """The thread that took it, if that used the blocking client. It may have ended."""
        self.listeners: list[Callable[[], None]] = []
        """Called when it may be lost, and when it is released."""
        self.on_end: Callable[[], None] | None = None
        """One more listener."""
        self._key = key
        self._state = HoldState.HELD
        self._over: asyncio.Event | None = None
        lease.holds[key] = self

    def __del__(self) -> None:
        self.abandon()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._key!r}, token {self.token}, {self.state.value}>"

    def abandon(self) -> None:
        """Note that nobody will release it."""
        abandoned, self.abandoned = self.abandoned, None
        if abandoned is not None:
            self._state = HoldState.RELEASED_AFTER_LOSS
            abandoned()

    @property
    def state(self) -> HoldState:
        """Its state: LOST as soon as the lease may have ended, even if the loop is blocked."""
        state = self._state
        return HoldState.LOST if state is HoldState.HELD and not self.lease.proven else state

    @property
    def lost(self) -> bool:
        """Whether it may have been lost. After a release, whether that was so before it."""
        state = self._state
        return not self.lease.proven if state is HoldState.HELD else state is not HoldState.RELEASED

    @property
    def released(self) -> bool:
        """Whether it was released."""
        return self._state in _OVER

    @property
    def key(self) -> bytes:
        """The holder's key, for conditions in your own commits."""
        return self._key

    @property
    def remaining(self) -> float:
        """How long it is guaranteed to be held without a renewal, in seconds."""
        return self.lease.remaining if self.state is HoldState.HELD else 0.0

    @checked_method
    async def wait_lost(self, *, timeout: float | None = None) -> None:  # noqa: ASYNC109  as with a lock
        """Wait until it may have been lost, or is released.

        Raises WaitTimeout if it is still held after `timeout` seconds.
        """
        if self.state is HoldState.HELD:
            self._over = self._over or asyncio.Event()
            await in_time(self._over.wait(), deadline(timeout), "the hold did not end")

    def release(self) -> None:
        """Note that the client gives it back."""
        self._state = HoldState.RELEASED_AFTER_LOSS if self.lost else HoldState.RELEASED
        self.abandoned = None
        if self.lease.holds.get(self._key) is self:
            del self.lease.holds[self._key]
            self.lease.report_if_unused()
        self.end()

    def end(self, *, deleted: bool = False) -> None:
        """Tell those who wait for its end. With `deleted`, it is lost although its lease lives."""
        if deleted and self._state is HoldState.HELD:
            self._state = HoldState.LOST
        if self._over is not None:
            self._over.set()
        for listener in (*self.listeners, self.on_end):
            if listener is not None:
                listener()


class LeaseKeeper:
    """The leases of one client."""

    def __init__(self, store: Store, clock: Clock, scope: TaskScope) -> None:
        self._store = store
        self._clock = clock
        self._scope = scope
        self._leases: dict[float, SharedLease] = {}
        self._granting: WeakValueDictionary[float, SetupLock] = WeakValueDictionary()
        self._spare: dict[float, SharedLease] = {}
        """The unused leases, the least recently used first."""
        self.is_closed: bool = False
        """Whether it is closed for good, with its client."""
        follow_losses(store, self._give_up_all)

    async def lease(self, ttl: float) -> SharedLease:
        """Return the client's lease with this ttl. Grant one if there is none.

        Raises Unavailable once it is closed for good, which wakes waiters that would start again.
        """
        if self.is_closed:
            raise Unavailable(CLIENT_CLOSED)
        if (lease := self.living(ttl)) is not None:
            return lease
        granting = self._granting.setdefault(ttl, SetupLock())
        async with granting.held():
            if (lease := self.living(ttl)) is not None:
                return lease
            sent_at = self._clock.monotonic()
            grant = await self._store.grant(ttl)
            lease = SharedLease(grant.id, grant.ttl, sent_at, self._clock)
            if not lease.due_in:  # connecting has taken long, and nobody relies on the lease yet
                sent_at = self._clock.monotonic()
                with suppress(QuorateError):
                    lease.renewed(sent_at, await self._store.keep_alive(lease.id))
            lease.on_unused = partial(self._keep_as_spare, ttl, lease)
            self._leases[ttl] = lease
            self._scope.spawn(self._keep(ttl, lease), name="lease-keeper")
            if getattr(self._clock, "may_jump", False):
                self._watch_for_sleep(lease)
            return lease

    def living(self, ttl: float) -> SharedLease | None:
        """Return the lease with this ttl if it certainly lives, and note that it is needed."""
        lease = self._leases.get(ttl)
        if lease is None or not lease.proven:
            return None
        lease.asked_at = self._clock.monotonic()
        self._spare.pop(ttl, None)
        return lease

    async def close(self, *, for_good: bool = False) -> None:
        """Revoke all leases, so that other clients don't have to wait for their ends.

        It grants new ones afterwards, unless it is closed `for_good`.
        """
        self.is_closed |= for_good
        leases, self._leases = list(self._leases.values()), {}
        for lease in leases:
            self._give_up(lease)
        try:
            async with asyncio.timeout(CLOSE_SECONDS):
                await asyncio.gather(*map(self._revoke, leases))
        except TimeoutError:
            return

    def _give_up_all(self) -> None:
        """Stop using all leases, since keys of them may be gone, or back after their deletion."""
        for lease in list(self._leases.values()):
            self._give_up(lease)

    def _give_up(self, lease: SharedLease) -> None:
        lease.lost.set()
        for hold in list(lease.holds.values()):
            hold.end()

    def _watch_for_sleep(self, lease: SharedLease) -> None:
        """Look at the clock often: the timers of `_keep` stand still while the machine sleeps."""
        if lease.lost.is_set():
            return
        if lease.proven:
            asyncio.get_running_loop().call_later(WAKE_SECONDS, self._watch_for_sleep, lease)
        else:
            self._give_up(lease)

    async def _revoke(self, lease: SharedLease) -> None:
        try:
            await self._store.revoke(lease.id)
        except QuorateError:
            return

    def _keep_as_spare(self, ttl: float, lease: SharedLease) -> None:
        if self._leases.get(ttl) is not lease:
            return
        self._spare[ttl] = lease
        if len(self._spare) > SPARE_LEASES:
            oldest = next(iter(self._spare))
            self._scope.clean_up(self._retire(oldest, self._spare.pop(oldest)), name="lease-retire")

    async def _retire(self, ttl: float, lease: SharedLease) -> None:
        """Revoke a lease that has no keys, unless it is used again."""
        for pause in RETIRE_PAUSES:
            empty = await self._is_empty(lease)
            if lease.in_use or ttl in self._spare or not lease.proven:
                return
            if empty:
                self._forget(ttl, lease)
                lease.lost.set()
                await self._revoke(lease)
                return
            await asyncio.sleep(pause)

    async def _keep(self, ttl: float, lease: SharedLease) -> None:
        """Renew the lease until it is lost, or not needed. A failed renewal is repeated."""
        wait = lease.due_in
        looked: dict[bytes, None] = {}
        try:
            while lease.proven and not lease.lost.is_set():
                try:
                    async with asyncio.timeout(min(wait, lease.remaining)):
                        await lease.lost.wait()
                except TimeoutError:
                    if await self._is_idle(lease):
                        self._forget(ttl, lease)
                        await self._revoke(lease)
                        return
                    wait = await self._renew(lease)
                    looked = await self._check_holds(lease, looked)
                else:
                    return
        finally:
            self._forget(ttl, lease)
            self._give_up(lease)

    def _forget(self, ttl: float, lease: SharedLease) -> None:
        if self._leases.get(ttl) is lease:
            del self._leases[ttl]
            self._spare.pop(ttl, None)
        lease.on_unused = None

    async def _renew(self, lease: SharedLease) -> float:
        """Renew the lease once. Return how long to wait before the next renewal."""
        sent_at = self._clock.monotonic()
        try:
            async with asyncio.timeout(lease.remaining):
                ttl = await self._store.keep_alive(lease.id)
        except LeaseNotFound:
            lease.lost.set()
        except QuorateError, TimeoutError:
            return RETRY_SECONDS
        else:
            # After a blocked loop, holders may have seen the loss already, and it stays one.
            if lease.proven:
                lease.renewed(sent_at, ttl)
        return lease.due_in

    async def _is_idle(self, lease: SharedLease) -> bool:
        """Return True if the lease has no keys, and nobody asked for it during its ttl."""
        if lease.in_use or self._clock.monotonic() - lease.asked_at < lease.ttl * SECOND:
            return False
        return await self._is_empty(lease)

    async def _is_empty(self, lease: SharedLease) -> bool:
        """Return True if the store has no keys of the lease, and nobody asked for it meanwhile."""
        asked_at = lease.asked_at
        try:
            # Not longer, or the next renewal would be late.
            async with asyncio.timeout(min(lease.remaining, lease.ttl * MARGIN)):
                status = await self._store.time_to_live(lease.id)
        except QuorateError, TimeoutError:
            return False
        return not status.keys and lease.asked_at == asked_at

    async def _check_holds(
        self, lease: SharedLease, before: dict[bytes, None]
    ) -> dict[bytes, None]:
        """Find holds whose key was deleted.

        Only those are looked at that existed `before`, since most are short. Return those that
        exist now, in the order in which to look at them.
        """
        # Only keys: the traceback of a failed read would keep a dropped hold alive.
        keys = [key for key in before if key in lease.holds]
        try:
            # Not longer, or the next renewal would be late.
            async with asyncio.timeout(lease.ttl * MARGIN):
                if len(keys) > CHECKED_KEYS_MAX:
                    await self._put_missing_first(lease, keys)
                await asyncio.gather(*map(partial(self._look_at, lease), keys[:CHECKED_KEYS_MAX]))
        except TimeoutError:
            logger.info(
                "checking this client's locks timed out; the check continues after the next lease "
                "renewal"
            )
        return dict.fromkeys((*keys[CHECKED_KEYS_MAX:], *lease.holds))

    async def _put_missing_first(self, lease: SharedLease, keys: list[bytes]) -> None:
        with suppress(QuorateError):
            present = set((await self._store.time_to_live(lease.id)).keys)
            keys.sort(key=lambda key: key in present)

    async def _look_at(self, lease: SharedLease, key: bytes) -> None:
        """Note that a hold is lost if somebody deleted its key."""
        if (hold := lease.holds.get(key)) is None:
            return
        # The answer says nothing about a later hold with the same key.
        checked, token = ref(hold), hold.token
        del hold
        try:
            found = await self._store.get(key)
        except QuorateError:
            return
        if (found is None or found.create_revision != token) and (hold := checked()) is not None:
            hold.end(deleted=True)
