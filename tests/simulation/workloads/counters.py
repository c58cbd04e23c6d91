"""Workloads and checkers of counters, sequences and rate limiters.

Laws:

- If one call of a counter had ended when another began, the later one gets the larger number. For
  the ids of a sequence, this holds for the calls of one client.
- A rate limiter has two keys: the time at which its bucket is full again, and the clock of the
  client that wrote it. The difference is what the bucket lacks. Taking n tokens adds n intervals,
  less at most the time that has passed by the client's clock. The bucket never lacks more than a
  whole bucket and the client's timeout. So clients never get more than the bucket, the rate, and
  the difference of their clocks allow, and no clock makes others wait.
- Only a cancelled request's tokens are returned, and only while no other request waits behind it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from itertools import chain, pairwise
from operator import attrgetter
from random import Random
from typing import Final

import msgspec
from tests.simulation.workloads.calls import CallLog, calling

from quorate.client.async_client import AsyncClient
from quorate.errors import OutcomeUnknown
from quorate.recipes import RateLimiter
from quorate.simulation.checkers.base import GroundTruth, first_few, seconds
from quorate.simulation.history import Change, Outcome
from quorate.simulation.scheduler import MILLISECOND, SECOND
from quorate.simulation.workloads import RECIPE_ERRORS, WorkloadContext


class GrantLog(msgspec.Struct):
    """One request for tokens. `wall` and `wall_after` are the client's clock before and after."""

    client: str
    tokens: int
    patience: int | None
    """The timeout in nanoseconds; None for no timeout."""
    called: int
    wall: int
    returned: int = -1
    wall_after: int = 0
    outcome: Outcome = Outcome.UNKNOWN
    cancelled: int | None = None
    """When the caller gave up."""


COUNTER: Final = "number"
SEQUENCE: Final = "ids"
KEY: Final = f"{COUNTER}/counter".encode()
ADD: Final = "add"
GET: Final = "get"
NEXT: Final = "next"


def check_counter(calls: Sequence[CallLog], changes: Sequence[Change]) -> list[str]:
    """Check the answers of the counter against its value at each time."""
    adds = [call for call in calls if call.recipe == COUNTER and call.verb == ADD]
    gets = [call for call in calls if call.recipe == COUNTER and call.verb == GET]
    told = [call for call in adds if call.outcome is Outcome.OK]
    tried = [call for call in adds if call.outcome is not Outcome.FAILED]
    numbers = [0, *(int(change.kv.value or 0) for change in GroundTruth(changes).of(KEY))]
    return first_few(
        chain(
            _steps(numbers),
            _final(numbers[-1], told, tried),
            _distinct(told),
            _rising(told),
            chain.from_iterable(_seen(get, told, tried) for get in gets),
        )
    )


def check_sequence(calls: Sequence[CallLog]) -> list[str]:
    """Check that no id was given out twice, and that the ids of each client rise."""
    given = [call for call in calls if call.recipe == SEQUENCE and call.outcome is Outcome.OK]
    clients: dict[str, list[CallLog]] = {}
    for call in given:
        clients.setdefault(call.client, []).append(call)
    return first_few(
        chain(_distinct(given), chain.from_iterable(_rising(each) for each in clients.values()))
    )


def _steps(numbers: Sequence[int]) -> Iterator[str]:
    for before, after in pairwise(numbers):
        if after != before + 1:
            yield f"the counter went from {before} to {after}: a count is 1"


def _final(number: int, told: Sequence[CallLog], tried: Sequence[CallLog]) -> Iterator[str]:
    if not len(told) <= number <= len(tried):
        yield (
            f"the counter ended at {number}: {len(told)} counts were acknowledged, and "
            f"{len(tried)} may have been counted"
        )


def _distinct(calls: Sequence[CallLog]) -> Iterator[str]:
    first: dict[int, CallLog] = {}
    for call in calls:
        other = first.setdefault(call.number, call)
        if other is not call:
            yield f"{_told(call)}, as {_told(other)}"


def _rising(calls: Sequence[CallLog]) -> Iterator[str]:
    ended = sorted(calls, key=attrgetter("returned"))
    most: CallLog | None = None
    place = 0
    for call in sorted(calls, key=attrgetter("called")):
        while ended[place].returned < call.called:
            if most is None or ended[place].number > most.number:
                most = ended[place]
            place += 1
        if most is not None and call.number < most.number:
            yield f"{_told(call)}, after {_told(most)}"


def _seen(get: CallLog, told: Sequence[CallLog], tried: Sequence[CallLog]) -> Iterator[str]:
    if get.outcome is not Outcome.OK:
        return
    least = max((call.number for call in told if call.returned < get.called), default=0)
    most = sum(call.called <= get.returned for call in tried)
    if not least <= get.number <= most:
        yield f"{_told(get)}: it was between {least} and {most} then"


def _told(call: CallLog) -> str:
    return (
        f"{call.client}'s {call.verb} of {call.recipe!r} gave {call.number} "
        f"at {seconds(call.returned)}"
    )


LIMITER: Final = "mail"
RATE: Final = 10.0
BURST: Final = 3
LIMITER_KEY: Final = f"{LIMITER}/rate".encode()
CLOCK_KEY: Final = LIMITER_KEY + b"!"
INTERVAL: Final = int(SECOND / RATE)


class _Move:
    """One change of the bucket: what it lacks before and after, in ns, and the writers' clocks."""

    def __init__(self, change: Change, written: int, before: _Move | None) -> None:
        self.at = change.at
        self.written = written
        self.full_at = int(change.kv.value)
        self.after = self.full_at - written
        self.before = 0 if before is None else before.after
        self.elapsed = 0 if before is None else change.at - before.at
        self.written_before = 0 if before is None else before.written
        self.returnable = 0
        """The most that cancelled requests may return with it, in ns."""

    def leads_to(self, lacking: int, drift: float) -> bool:
        """Whether time and returned tokens may have left the bucket lacking so much."""
        # A client whose wall clock is behind counts the time that it has seen pass.
        passed = max(self.written - self.written_before, int(self.elapsed * (1.0 + drift)) + 1)
        return max(self.before - passed - self.returnable, 0) <= lacking <= self.before

    def may_be_refund(self, drift: float) -> bool:
        return self.returnable > 0 and self.leads_to(self.after, drift)


def check_limits(
    grants: Sequence[GrantLog], changes: Sequence[Change], *, drift: float
) -> list[str]:
    """Check the requests for tokens against the changes of the bucket.

    `drift` is how much faster than true time a clock may run, as a fraction.
    """
    moves: list[_Move] = []
    early: list[str] = []
    clocks = {each.revision: each.kv.value for each in GroundTruth(changes).of(CLOCK_KEY)}
    for change in GroundTruth(changes).of(LIMITER_KEY):
        if change.kv.value:
            moves.append(_Move(change, int(clocks[change.revision]), moves[-1] if moves else None))
        elif change.at - moves[-1].at < moves[-1].after:
            early.append(f"the bucket was deleted at {seconds(change.at)}, before it was full")
    told = [grant for grant in grants if grant.outcome is Outcome.OK]
    tried = [grant for grant in grants if grant.outcome is not Outcome.FAILED]
    _find_returnable(moves, tried, drift)
    takings = [move for move in moves if not move.may_be_refund(drift)]
    return first_few(
        chain(
            early,
            _amounts(moves, takings, told, tried),
            (
                f"the bucket went from {move.before} to {move.after} at {seconds(move.at)}: "
                "no taking does that"
                for move in takings
                if not any(_explains(grant, move, drift) for grant in tried)
            ),
            chain.from_iterable(_taken(grant, moves, drift) for grant in told),
        )
    )


def _find_returnable(moves: Sequence[_Move], tried: Sequence[GrantLog], drift: float) -> None:
    """Give each change the tokens of the cancelled requests at the end of the line before it."""
    for place, move in enumerate(moves):
        cancelled = [each for each in tried if each.cancelled and each.cancelled <= move.at]
        for earlier in reversed(moves[:place]):
            own = [
                grant.tokens
                for grant in cancelled
                if earlier.at <= (grant.cancelled or 0) and _explains(grant, earlier, drift)
            ]
            if not own and not earlier.may_be_refund(drift):
                break
            move.returnable += max(own, default=0) * INTERVAL


def _amounts(
    moves: Sequence[_Move],
    takings: Sequence[_Move],
    told: Sequence[GrantLog],
    tried: Sequence[GrantLog],
) -> Iterator[str]:
    if len(told) > len(moves) or len(takings) > len(tried):
        yield (
            f"the bucket changed {len(moves)} times: {len(told)} takings were acknowledged, "
            f"and {len(tried)} may have happened"
        )


def _explains(grant: GrantLog, move: _Move, drift: float) -> bool:
    """Whether a request may have made this change, by the client's clock at that time."""
    if move.at < grant.called or (grant.outcome is Outcome.OK and move.at > grant.returned):
        return False
    took = grant.tokens * INTERVAL
    latest = grant.wall + int((move.at - grant.called) * (1.0 + drift)) + 1
    if not grant.wall <= move.written <= latest:
        return False
    if not move.leads_to(move.after - took, drift):
        return False
    return grant.patience is None or move.after - BURST * INTERVAL <= grant.patience


def _taken(grant: GrantLog, moves: Sequence[_Move], drift: float) -> Iterator[str]:
    own = [move for move in moves if _explains(grant, move, drift)]
    name = f"{grant.client}'s taking of {grant.tokens} at {seconds(grant.returned)}"
    if not own:
        yield f"{name} left no change in the bucket"
    elif grant.wall_after < min(move.full_at for move in own) - BURST * INTERVAL:
        yield f"{name} came before the tokens were there"


async def teller(context: WorkloadContext, client: AsyncClient, name: str, rng: Random) -> None:
    """Add to the counter, read it, and take ids, sometimes several at once."""
    counter = client.counter(COUNTER)
    ids = client.sequence(SEQUENCE, batch=rng.choice((1, 3, 10)))
    calls: tuple[tuple[str, str, Callable[[], Awaitable[int]]], ...] = (
        (COUNTER, ADD, counter.add),
        (COUNTER, ADD, counter.add),
        (COUNTER, GET, counter.get),
        (SEQUENCE, NEXT, ids.next),
        (SEQUENCE, NEXT, ids.next),
    )

    async def call() -> None:
        recipe, verb, ask = rng.choice(calls)
        patience = rng.choice((0.1, 20.0, 20.0))
        with suppress(*RECIPE_ERRORS):
            async with asyncio.timeout(patience):
                with calling(context, name, recipe, verb) as noted:
                    noted.number = await ask()

    while context.running():
        await asyncio.sleep(rng.expovariate(3.0))
        await asyncio.gather(*(call() for _ in range(rng.choice((1, 1, 1, 3)))))


async def spender(context: WorkloadContext, client: AsyncClient, name: str, rng: Random) -> None:
    """Take tokens with different timeouts, while the client's wall clock sometimes jumps."""
    limiter = client.rate_limiter(LIMITER, RATE, BURST)
    clock = context.processes[name].clock
    while context.running():
        await asyncio.sleep(rng.expovariate(3.0))
        if rng.random() < 0.1:
            clock.wall_offset_ns += rng.randrange(-2000, 2000) * MILLISECOND
        patience = rng.choice((0, 0, SECOND, None))
        tokens = rng.randrange(1, BURST + 1)
        grant = GrantLog(name, tokens, patience, context.scheduler.now, clock.wall())
        context.history.logs(GrantLog).append(grant)
        outcome = Outcome.UNKNOWN
        with suppress(*RECIPE_ERRORS):
            async with asyncio.timeout(rng.choice((0.2, 5.0, 20.0))):
                try:
                    outcome = await _took(limiter, tokens, patience)
                except asyncio.CancelledError:
                    grant.cancelled = context.scheduler.now
                    raise
        grant.outcome = outcome
        if outcome is not Outcome.UNKNOWN:
            grant.returned, grant.wall_after = context.scheduler.now, clock.wall()


async def _took(limiter: RateLimiter, tokens: int, patience: int | None) -> Outcome:
    try:
        if patience == 0:
            return Outcome.OK if await limiter.try_acquire(tokens) else Outcome.FAILED
        await limiter.acquire(tokens, timeout=None if patience is None else patience / SECOND)
    except OutcomeUnknown:
        return Outcome.UNKNOWN
    except RECIPE_ERRORS:
        return Outcome.FAILED
    return Outcome.OK
