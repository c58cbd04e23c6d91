"""The rate limiter grants what a token bucket grants, in virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from fractions import Fraction

import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st
from tests.engines.virtual_time import VirtualClock, run
from tests.examples import share_of

from quorate.recipes import RateLimiter
from quorate.recipes.ephemeral_key import is_member_key
from quorate.recipes.uses import Use, use_of
from quorate.store.types import Put, Range

from .virtual_clients import context_on

SECOND = 1_000_000_000
RATES = st.sampled_from([0.5, 1, 4, 5, 20, 125, 1000])
"""Their intervals are whole nanoseconds, so the model can be exact."""
GAPS_MS = st.one_of(st.integers(0, 30), st.integers(0, 3000))
CALLS = st.lists(
    st.tuples(GAPS_MS, st.integers(0, 2), st.integers(1, 3), st.booleans()), min_size=5, max_size=60
)
"""For each call the time before it, its client, its tokens, and whether it waits for them."""


class Bucket:
    """The model. It goes into debt for callers that wait."""

    def __init__(self, rate: float, burst: int) -> None:
        self.rate, self.burst = Fraction(rate), Fraction(burst)
        self.tokens, self.at = self.burst, 0

    def wait_for(self, tokens: int, now: int) -> Fraction:
        self.tokens = min(self.burst, self.tokens + self.rate * Fraction(now - self.at, SECOND))
        self.at = now
        return max((tokens - self.tokens) / self.rate, Fraction(0))


@pytest.mark.slow
@seed(1)
@settings(max_examples=share_of(400), database=None)
@given(RATES, st.integers(1, 5), CALLS)
def test_clients_together_get_what_a_token_bucket_gives(
    rate: float, burst: int, calls: Sequence[tuple[int, int, int, bool]]
) -> None:
    async def body(clock: VirtualClock) -> None:
        limiters = [RateLimiter(context_on(clock), "limit", rate, burst) for _ in range(3)]
        bucket = Bucket(rate, burst)
        for gap, client, wanted, waits in calls:
            await asyncio.sleep(gap / 1000)
            tokens, began = min(wanted, burst), clock.now
            wait = bucket.wait_for(tokens, clock.wall())
            if waits:
                await limiters[client].acquire(tokens)
                assert abs(clock.now - began - wait) < 1e-6
            else:
                assert await limiters[client].try_acquire(tokens) == (wait == 0)
            bucket.tokens -= tokens if waits or wait == 0 else 0

    run(body)


def granted_to(offsets: Sequence[int]) -> list[int]:
    """Return what clients get, whose clocks are so many seconds off, and who ask 50 times a second.

    The first one only takes the first token. The limit is 5 a second, for 4 seconds.
    """

    async def body(clock: VirtualClock) -> list[int]:
        limiters = [RateLimiter(context_on(clock, each), "limit", 5) for each in offsets]
        granted = [int(await limiters[0].try_acquire())] + [0] * len(offsets[1:])
        for _ in range(200):
            await asyncio.sleep(0.02)
            for place in range(1, len(offsets)):
                granted[place] += await limiters[place].try_acquire()
        return granted

    return run(body)


def test_refused_requests_do_not_delay_the_refill() -> None:
    assert granted_to([0, 0]) == [1, 20]


def test_a_clock_that_is_ahead_makes_nobody_wait() -> None:
    assert granted_to([3600, 0]) == [1, 19]


def test_a_clock_that_is_ahead_gains_one_burst_at_most() -> None:
    assert 19 <= sum(granted_to([0, 0, 3600])) <= 22


@pytest.mark.parametrize(
    ("cancelled", "next_turn"), [((0, 1, 2), 1), ((2, 1, 0), 1), ((2,), 3), ((0, 1), 4)]
)
def test_cancelled_waiters_return_their_tokens_unless_others_wait_behind_them(
    cancelled: tuple[int, ...], next_turn: int
) -> None:
    async def body(clock: VirtualClock) -> None:
        limiter, other = (RateLimiter(context_on(clock), "limit", 1) for _ in range(2))
        began = clock.monotonic()
        await limiter.acquire()
        waiters = []
        for _ in range(3):
            waiters.append(asyncio.create_task(limiter.acquire()))
            await asyncio.sleep(0.01)
        for place in cancelled:
            waiters[place].cancel()
            await asyncio.sleep(0.01)
        await other.acquire()
        assert round((clock.monotonic() - began) / SECOND) == next_turn
        await asyncio.wait(waiters)

    run(body)


def test_idle_limiters_leave_no_keys_and_share_their_leases() -> None:
    async def body(clock: VirtualClock) -> None:
        context = context_on(clock)
        for user in range(100):
            await RateLimiter(context, f"user-{user}", 1).acquire()
        assert len({each.lease for each in (await context.store.range(Range())).items}) == 1
        await asyncio.sleep(65)
        assert (await context.store.range(Range())).count == 0

    run(body)


@pytest.mark.parametrize("seconds", [10, 44, 45, 1000, 86_400])
def test_the_keys_stay_until_the_bucket_is_full_also_without_their_client(seconds: int) -> None:
    async def body(clock: VirtualClock) -> None:
        context = context_on(clock)
        await RateLimiter(context, "other", 1 / seconds).acquire()
        await asyncio.sleep(seconds / 3)
        await RateLimiter(context, "limit", 1 / seconds).acquire()
        await context.keeper.close()
        await asyncio.sleep(seconds - 1)
        assert not await RateLimiter(context_on(clock), "limit", 1 / seconds).try_acquire()

    run(body)


def test_a_bucket_that_fills_for_longer_than_any_lease_has_none() -> None:
    async def body(clock: VirtualClock) -> None:
        context = context_on(clock)
        await RateLimiter(context, "limit", 1e-8).acquire()
        assert {each.lease for each in (await context.store.range(Range())).items} == {0}

    run(body)


def test_a_limiter_goes_on_after_its_lease_was_revoked() -> None:
    async def body(clock: VirtualClock) -> None:
        context = context_on(clock)
        limiter = RateLimiter(context, "limit", 1)
        await limiter.acquire()
        await context.store.revoke((await context.store.get(b"limit/rate")).lease)
        assert [await limiter.try_acquire() for _ in range(2)] == [True, False]

    run(body)


def test_a_bucket_of_an_earlier_release_counts_and_ends_after_its_next_use() -> None:
    async def body(clock: VirtualClock) -> None:
        context, now = context_on(clock), clock.wall()
        full_at = Put(b"limit/rate", b"%d" % (now + SECOND))
        await context.store.commit(then=[full_at, Put(b"limit/rate!", b"%d" % now)])
        limiter = RateLimiter(context, "limit", 1)
        assert not await limiter.try_acquire()
        await limiter.acquire()
        keys = (await context.store.range(Range())).items
        assert list(map(use_of, keys)) == [Use("limit", "rate limit"), None]
        assert not any(is_member_key(b"limit/", each) for each in keys)
        await asyncio.sleep(65)
        assert (await context.store.range(Range())).count == 0

    run(body)
