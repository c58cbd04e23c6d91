"""Shared numbers: a counter, a sequence of unique ids, a countdown latch, and a rate limiter.

Each is one key, which is changed only if nobody else has changed it meanwhile. So no change is
lost. A write whose outcome is unknown raises OutcomeUnknown, since a retry might count twice.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final, NamedTuple

from quorate.errors import InvalidRequest, LeaseNotFound, QuorateError, WaitTimeout
from quorate.recipes.changes import deadline, in_time, read_key, wait_for_change
from quorate.recipes.context import ClaimContext
from quorate.recipes.turns import BucketLease, BucketRead, LocalTurns
from quorate.store.arguments import checked
from quorate.store.compare import mod_revision
from quorate.store.port import Store
from quorate.store.types import Compare, KeyValue, Put, Range

BATCH: Final = 1000
SECOND: Final = 1_000_000_000
READS_MAX: Final = 10_000
"""Of how many rate limits a client remembers the last read."""
CANCELLED_MAX: Final = 10_000
"""How many cancelled reservations a rate limiter remembers."""
IDLE_SECONDS: Final = 20
"""The keys of a rate limit stay at least so long after its bucket is full again."""
LEASE_USES: Final = 1000
"""How many writes of rate limits share a lease, whose keys all end in one step."""


@checked
class Counter:
    """A shared number. It starts at 0, and may be negative."""

    def __init__(self, store: Store, name: str, turns: LocalTurns | None = None) -> None:
        self._store = store
        self._turns = turns or LocalTurns()
        self._key = _key("counter", name)

    async def get(self) -> int:
        """Return the current number."""
        found = await self._store.get(self._key)
        return int(found.value) if found is not None else 0

    async def change(self, amount: int) -> tuple[Compare, Put]:
        """Return a condition and an operation that add `amount`, for use in your own commit."""
        found = await self._store.get(self._key)
        seen = found.mod_revision if found is not None else 0
        number = (int(found.value) if found is not None else 0) + amount
        return mod_revision(self._key) == seen, Put(self._key, b"%d" % number)

    async def add(self, amount: int = 1) -> int:
        """Add `amount`, and return the new number.

        If you repeat the call after OutcomeUnknown, it may count twice.
        """

        async def attempt() -> int | None:
            unchanged, put = await self.change(amount)
            result = await self._store.commit(when=[unchanged], then=[put])
            return int(put.value) if result.succeeded else None

        return await self._turns.win(self._key, attempt)


@checked
class Sequence:
    """Unique ids that increase within each client, which reserves them in batches.

    The unused ids of a batch are lost, so there are gaps.
    """

    def __init__(self, store: Store, name: str, *, batch: int = BATCH) -> None:
        if batch < 1:
            raise InvalidRequest(f"the batch size must be at least 1, not {batch}")
        self._store = store
        self._end = Counter(store, f"sequence/{name}")
        self._batch = batch
        self._left = range(0)
        self._lock = asyncio.Lock()

    async def next(self) -> int:
        """Return a new id. The first one is 1."""
        async with self._lock:
            if not self._left:
                end = await self._end.add(self._batch)
                self._left = range(end - self._batch + 1, end + 1)
            first = self._left[0]
            self._left = self._left[1:]
            return first


@checked
class Latch:
    """Opens after `count` calls of `count_down`, and stays open.

    The first client sets the count.
    """

    def __init__(
        self, store: Store, name: str, count: int, turns: LocalTurns | None = None
    ) -> None:
        if count < 1:
            raise InvalidRequest(f"the count of a latch must be at least 1, not {count}")
        self._store = store
        self._turns = turns or LocalTurns()
        self._key = _key("latch", name)
        self._count = count

    async def count_down(self) -> int:
        """Count down once, and return how many calls are still needed."""

        async def attempt() -> int | None:
            found = await self._found()
            left = max(int(found.value) - 1, 0)
            result = await self._store.commit(
                when=[mod_revision(self._key) == found.mod_revision],
                then=[Put(self._key, b"%d" % left)],
            )
            return left if result.succeeded else None

        return await self._turns.win(self._key, attempt)

    async def wait(self, *, timeout: float | None = None) -> None:  # noqa: ASYNC109  as with a lock
        """Wait until the latch is open.

        Raises WaitTimeout if that takes more than `timeout` seconds.
        """
        await in_time(self._wait(), deadline(timeout), "the latch did not open")

    async def _wait(self) -> None:
        while True:
            found, revision = await read_key(self._store, self._key)
            if found is None:
                await self._found()
            elif found.value == b"0":
                return
            else:
                await wait_for_change(self._store, self._key, None, revision)

    async def _found(self) -> KeyValue:
        while True:
            found = await self._store.get(self._key)
            if found is not None:
                return found
            await self._store.commit(
                when=[mod_revision(self._key) == 0],
                then=[Put(self._key, b"%d" % self._count)],
            )


def _key(kind: str, name: str) -> bytes:
    if not name:
        raise InvalidRequest(f"the name of a {kind} can't be empty")
    return f"{name}/{kind}".encode()


# The rate limiter is a token bucket in one key.
#
# The key has one number: the time when the bucket will be full again (the generic cell rate
# algorithm, ITU-T I.371). Taking tokens moves this time forward, and its distance from now gives
# the time to wait. The times come from the clients' wall clocks, which may differ. So the key next
# to it has the writer's time, and only the distance between the two counts: a clock that is ahead
# does not make others wait. The client's own reads bound the time since the last write: it came
# after the last read that did not see it, and before the first that did. Without these bounds, a
# clock that is ahead would get more tokens again and again, and one that is behind would get none.
#
# A cancelled waiter's tokens return only from the end of the line. Those behind it already sleep
# until their turns, so a new caller would share a turn with the last of them, and exceed the burst.
#
# A full bucket needs no keys. So they have a lease that nobody renews or revokes, and that ends
# well after the bucket is full, by the store's clock.


class _Reservation(NamedTuple):
    """One write of the bucket. `follows` is the revision of the reservation before it."""

    revision: int
    follows: int
    tokens: int
    wait: int


@checked
class RateLimiter:
    """Allows `rate` tokens per second on average, and at most `burst` at once.

    The limit is for all clients together, and a rejected request takes no tokens. Except on
    ZooKeeper, an idle limiter's keys expire after its bucket is full, in about a minute for most
    rates.
    """

    def __init__(self, workshop: ClaimContext, name: str, rate: float, burst: int = 1) -> None:
        if not name:
            raise InvalidRequest("the name of a rate limiter can't be empty")
        if rate <= 0 or burst < 1:
            raise InvalidRequest(
                f"a rate limiter needs a rate above 0 and a burst of at least 1, not {rate} and "
                f"{burst}"
            )
        self._store = workshop.store
        self._clock = workshop.clock
        self._turns = workshop.turns
        self._reads = workshop.turns.buckets
        self._key = f"{name}/rate".encode()
        self._interval = int(SECOND / rate)
        self._burst = burst
        self._scope = workshop.scope
        self._cancelled: dict[int, _Reservation] = {}

    async def try_acquire(self, tokens: int = 1) -> bool:
        """Take tokens if they are available now. Return whether they were."""
        return await self._take(tokens, 0) is not None

    async def acquire(self, tokens: int = 1, *, timeout: float | None = None) -> None:  # noqa: ASYNC109  how long a turn may be away
        """Take tokens, and wait until they are available. Earlier callers come first.

        Raises WaitTimeout immediately, without taking any, if this would take longer than `timeout`
        seconds. A call that is cancelled while it waits returns its tokens, unless others are
        waiting behind it.
        """
        patience = None if timeout is None else int(timeout * SECOND)
        taken = await self._take(tokens, patience)
        if taken is None:
            raise WaitTimeout(
                f"{tokens} tokens are not available within {timeout} s: take fewer, or try later"
            )
        try:
            await asyncio.sleep(taken.wait / SECOND)
        except asyncio.CancelledError:
            if taken.wait:
                self._note_cancelled(taken)
                self._scope.clean_up(self._refund(), name="rate-refund")
            raise

    async def _take(self, tokens: int, patience: int | None) -> _Reservation | None:
        """Take tokens, unless they are more than `patience` ns away."""
        if not 1 <= tokens <= self._burst:
            raise InvalidRequest(
                f"you can take between 1 and {self._burst} tokens at once, not {tokens}"
            )
        return await self._reserve(tokens, patience)

    async def _refund(self) -> None:
        with suppress(QuorateError):  # tokens that stay taken only delay others
            while (empty := await self._reserve(0, None)) is not None:
                self._note_cancelled(empty)

    def _note_cancelled(self, reservation: _Reservation) -> None:
        self._cancelled[reservation.revision] = reservation
        if len(self._cancelled) > CANCELLED_MAX:
            del self._cancelled[next(iter(self._cancelled))]

    async def _reserve(self, tokens: int, patience: int | None) -> _Reservation | None:
        """Replace the cancelled reservations at the end of the line by one of `tokens`.

        Returns None if that changes nothing, or if the wait would exceed `patience`.
        """
        written = self._key + b"!"

        async def attempt() -> tuple[_Reservation | None] | None:
            page = await self._store.range(Range(self._key, written + b"\x00"))
            values = {item.key: item for item in page.items}
            found = values.get(self._key)
            follows = seen = found.mod_revision if found is not None else 0
            returned = 0
            while (cancelled := self._cancelled.get(follows)) is not None:
                follows, returned = cancelled.follows, returned + cancelled.tokens
            now = self._clock.wall()
            filling = self._filling(found, values.get(written), now) - returned * self._interval
            full_at = now + max(filling, 0) + tokens * self._interval
            wait = max(full_at - self._burst * self._interval - now, 0)
            if not (tokens or returned) or (patience is not None and wait > patience):
                return (None,)
            lease = await self._lease_for(full_at - now)
            puts = Put(self._key, b"%d" % full_at, lease), Put(written, b"%d" % now, lease)
            try:
                result = await self._store.commit(when=[mod_revision(self._key) == seen], then=puts)
            except LeaseNotFound:
                self._turns.bucket_leases.clear()
                return None
            made = _Reservation(result.revision, follows, tokens, wait)
            return (made,) if result.succeeded else None

        return (await self._turns.win(self._key, attempt))[0]

    async def _lease_for(self, filling: int) -> int:
        """Return a lease that outlasts so many ns, or 0 if the store has none that does."""
        able = self._store.capabilities
        if not (able.foreign_leases and able.lease_changes):
            return 0
        # A power of two, so that limiters share leases. A lease is used in its first quarter.
        ttl = 2 << (filling // SECOND + IDLE_SECONDS).bit_length()
        leases, now = self._turns.bucket_leases, self._clock.monotonic()
        lease = leases.get(ttl)
        if lease is None or not lease.uses or lease.usable_until < now:
            grant = await self._store.grant(ttl)
            usable = grant.id if grant.ttl >= ttl else 0
            lease = BucketLease(usable, LEASE_USES, now + ttl * SECOND // 4)
        leases[ttl] = lease._replace(uses=lease.uses - 1)
        return lease.id

    def _filling(self, found: KeyValue | None, written: KeyValue | None, now: int) -> int:
        """Return how many ns the bucket still needs to be full."""
        read = self._record_read(0 if found is None else found.mod_revision)
        if found is None:
            return 0
        if written is None or written.mod_revision != found.mod_revision:
            # An older release wrote it.
            return max(int(found.value) - now, 0)
        passed = max(now - int(written.value), read.read_at - read.written_before)
        if read.written_after is not None:
            passed = min(passed, read.read_at - read.written_after)
        return max(int(found.value) - int(written.value) - passed, 0)

    def _record_read(self, revision: int) -> BucketRead:
        last, now = self._reads.pop(self._key, None), self._clock.monotonic()
        if last is not None and last.revision == revision:
            read = last._replace(read_at=now)
        else:
            read = BucketRead(revision, None if last is None else last.read_at, now, now)
        self._reads[self._key] = read
        if len(self._reads) > READS_MAX:
            del self._reads[next(iter(self._reads))]
        return read
