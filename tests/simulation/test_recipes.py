"""Tests all mixes of workloads under all faults, and that the checkers find broken recipes."""

from __future__ import annotations

import logging
from collections import Counter as Tally
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from tests.seeds import seeds_of_run
from tests.simulation.workloads.accounts import AttemptLog
from tests.simulation.workloads.barriers import PartyLog
from tests.simulation.workloads.calls import CallLog
from tests.simulation.workloads.counters import GrantLog
from tests.simulation.workloads.locks import SharedHold
from tests.simulation.workloads.maps import MapCall, MapOperation
from tests.simulation.workloads.mixes import MIXES
from tests.simulation.workloads.transactions import TransactionLog

from quorate.recipes import (
    Barrier,
    Config,
    Counter,
    DoubleBarrier,
    Group,
    Latch,
    RateLimiter,
    Sequence,
    View,
)
from quorate.recipes.changes import read_key, wait_for_change
from quorate.recipes.config import Version
from quorate.recipes.counters import _Reservation
from quorate.recipes.ephemeral_key import EphemeralKey
from quorate.recipes.groups import ChangeKind, Member, MemberChange
from quorate.recipes.held_lock import Tenure
from quorate.recipes.leases import Hold
from quorate.recipes.registry import KeptRegistration
from quorate.simulation.history import Outcome, RunHistory
from quorate.simulation.plan import draw_plan
from quorate.simulation.workloads.databases import Transfer
from quorate.simulation.workloads.files import FileOperation
from quorate.simulation.workloads.streams import Seen, Sent
from quorate.simulation.workloads.znodes import Checked
from quorate.simulation.world import World
from quorate.store.types import Event, EventKind, KeyValue, Put, Range, ReadConsistency, prefix_end

pytestmark = pytest.mark.slow

RECIPES = {
    "numbers": ("number", "ids", "latch", "settings", "mail"),
    "presence": ("gate", "meeting", "group", "service", "re-entrant"),
    "callers": ("ann", "bob", "etcd"),
    "maps": ("map", "serial"),
    "databases": ("transfer", "query"),
    "files": ("file put", "file get"),
    "transactions": ("committed", "undone"),
    "streams": ("sent", "consumed"),
    "znodes": ("written", "event", "locked", "resumed"),
    "bulk": (),  # it logs no calls: its own checker demands that all succeed after the faults
}


@pytest.fixture(autouse=True)
def quiet() -> Iterator[None]:
    """Nodes that are killed on purpose would fill the log."""
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", MIXES)
def test_no_seed_has_a_violation(name: str) -> None:
    for seed in seeds_of_run(1):
        check(name, seed)


@pytest.mark.soak
@pytest.mark.timeout(600)
@pytest.mark.parametrize("first", range(1, 17, 8))
@pytest.mark.parametrize("name", MIXES)
def test_no_seed_of_many_has_a_violation(name: str, first: int) -> None:
    used = sum((used_well(check(name, seed)) for seed in seeds_of_run(8, first)), Tally())
    for recipe in RECIPES[name]:
        assert used[recipe] > 15, recipe


def check(name: str, seed: int) -> RunHistory:
    world = World(draw_plan(seed), MIXES[name])
    assert not world.run().violations, f"seed {seed} of the mix {name!r}"
    return world.history


def used_well(history: RunHistory) -> Tally[str]:
    """Count the successful calls of each recipe."""
    names = [call.recipe for call in history.logs(CallLog) if call.outcome is Outcome.OK]
    names += ["mail" for grant in history.logs(GrantLog) if grant.outcome is Outcome.OK]
    names += [party.meeting for party in history.logs(PartyLog) if party.left > 0]
    names += [hold.lock for hold in history.logs(SharedHold) if hold.accesses]
    names += [attempt.user for attempt in history.logs(AttemptLog) if attempt.allowed]
    names += ["map" for call in history.logs(MapCall) if call.outcome is Outcome.OK]
    names += ["serial" for call in history.logs(MapOperation) if call.outcome is Outcome.OK]
    names += [
        "query" if transfer.saw else "transfer"
        for transfer in history.logs(Transfer)
        if transfer.outcome is Outcome.OK
    ]
    names += [
        f"file {call.kind.value}"
        for call in history.logs(FileOperation)
        if call.outcome is Outcome.OK
    ]
    names += [
        "committed" if transaction.committed else "undone"
        for transaction in history.logs(TransactionLog)
        if transaction.committed is not None
    ]
    names += ["sent" for sent in history.logs(Sent) if sent.outcome is Outcome.OK]
    names += ["consumed" for seen in history.logs(Seen) if seen.group]
    names += [each.what for each in history.logs(Checked)]
    names += ["etcd" for operation in history.operations if operation.outcome is Outcome.OK]
    return Tally(name.partition("/")[0] for name in names)


async def adds_blindly(self: Any, amount: int = 1) -> int:
    number = int(await self.get()) + amount
    await self._store.put(self._key, b"%d" % number)
    return number


async def gives_the_last_id_again(self: Any) -> int:
    async with self._lock:
        if not self._left:
            end = await self._end.add(self._batch)
            self._left = range(end - self._batch, end + 1)
        first, self._left = self._left[0], self._left[1:]
        return int(first)


async def opens_one_too_early(self: Any) -> None:
    while True:
        found, revision = await read_key(self._store, self._key)
        if found is not None and int(found.value) < 2:
            return
        await wait_for_change(self._store, self._key, None, revision)


async def sleeps_on(self: Any) -> None:
    while True:
        found, revision = await read_key(self._store, self._key)
        if found is not None and found.value == b"0":
            return
        await wait_for_change(self._store, self._key, None, revision + 15)


async def takes_any_change_for_a_lift(self: Any) -> None:
    found, revision = await read_key(self._store, self._key)
    if found is not None:
        await wait_for_change(self._store, self._key, None, revision)


async def enters_alone(self: Any) -> None:
    await self._own.put(b"")


async def leaves_alone(self: Any) -> None:
    await self._own.remove()


def leaves_it_there(_self: Any) -> None:
    return


async def reads_what_was(self: Any) -> tuple[list[KeyValue], int]:
    query = Range(self._prefix, prefix_end(self._prefix))
    found = await self._store.range(query, consistency=ReadConsistency.STALE)
    return list(found.items), found.revision


def takes_news_for_a_joining(self: Any, event: Event, _known: Any) -> MemberChange:
    kind = ChangeKind.LEFT if event.kind is EventKind.DELETE else ChangeKind.JOINED
    return MemberChange(kind, Member(self._id(event.kv.key), event.kv.value))


def forgets_nobody(self: Any, change: MemberChange) -> None:
    self._members[change.member.id] = change.member


take_a_seat = KeptRegistration._take


async def comes_back_in_words(self: Any) -> None:
    if self._keeping is None:
        await take_a_seat(self)
    else:
        self._lease = await self._keeper.lease(self._ttl)
        self._attempted, self._hold = True, Hold(self._key, 1, self._lease)


async def stays_for_ever(_self: Any) -> None:
    return


let_go = Tenure.let_go


def gives_back_the_first(self: Any, held: Any, by: Any, **named: Any) -> bool:
    self.depth = 1
    return let_go(self, held, by, **named)


async def takes_blindly(self: Any, tokens: int, _patience: int | None) -> _Reservation:
    found = await self._store.get(self._key)
    now = self._clock.wall()
    full_at = max(int(found.value), now) if found is not None else now
    full_at += tokens * self._interval
    await self._store.commit(
        then=[Put(self._key, b"%d" % full_at), Put(self._key + b"!", b"%d" % now)]
    )
    return _Reservation(-1, 0, tokens, max(full_at - self._burst * self._interval - now, 0))


async def does_not_wait(self: Any, tokens: int = 1, *, timeout: float | None = None) -> None:  # noqa: ASYNC109  as the recipe has it
    await self._take(tokens, None if timeout is None else int(timeout * 1e9))


async def takes_twice_the_burst(self: Any, tokens: int = 1) -> bool:
    return await self._take(tokens, self._burst * self._interval) is not None


async def updates_blindly(self: Any, change: Callable[[Any], Any]) -> Version[Any]:
    value = change((await self.get()).value)
    return Version(value, await self.set(value))


async def goes_nowhere(self: Any, _revision: int) -> Version[Any]:
    now = await self.get()
    return Version(now.value, await self.set(now.value))


async def tells_it_again(self: Any) -> Any:
    while True:
        found, revision = await read_key(self._store, self._key)
        yield self._version(found)
        await wait_for_change(self._store, self._key, None, revision - 1)


BROKEN: dict[str, tuple[str, type, str, Callable[..., Any], str]] = {
    "a counter loses counts": ("numbers", Counter, "add", adds_blindly, "counter"),
    "batches of ids overlap": ("numbers", Sequence, "next", gives_the_last_id_again, "sequence"),
    "a latch opens early": ("numbers", Latch, "wait", opens_one_too_early, "latch"),
    "a latch wakes nobody": ("numbers", Latch, "wait", sleeps_on, "liveness"),
    "the limit loses takings": ("numbers", RateLimiter, "_take", takes_blindly, "rate limiter"),
    "nobody waits": ("numbers", RateLimiter, "acquire", does_not_wait, "rate limiter"),
    "the bucket is too large": (
        "numbers",
        RateLimiter,
        "try_acquire",
        takes_twice_the_burst,
        "rate limiter",
    ),
    "an update is lost": ("numbers", Config, "update", updates_blindly, "configuration"),
    "a roll back keeps it": ("numbers", Config, "roll_back", goes_nowhere, "configuration"),
    "versions are told twice": ("numbers", Config, "changes", tells_it_again, "configuration"),
    "a barrier lets go": ("presence", Barrier, "wait", takes_any_change_for_a_lift, "barrier"),
    "a party enters alone": ("presence", DoubleBarrier, "enter", enters_alone, "double barrier"),
    "a party leaves alone": ("presence", DoubleBarrier, "leave", leaves_alone, "double barrier"),
    "who gave up stays": ("presence", EphemeralKey, "remove_later", leaves_it_there, "liveness"),
    "members are read late": ("presence", Group, "_read", reads_what_was, "groups"),
    "all have just joined": ("presence", Group, "_change", takes_news_for_a_joining, "groups"),
    "a view forgets nobody": ("presence", View, "take", forgets_nobody, "liveness"),
    "an instance is not written": (
        "presence",
        KeptRegistration,
        "_take",
        comes_back_in_words,
        "groups",
    ),
    "an instance stays": (
        "presence",
        KeptRegistration,
        "_leave_for_good",
        stays_for_ever,
        "liveness",
    ),
    "an inner release is one": (
        "presence",
        Tenure,
        "let_go",
        gives_back_the_first,
        "shared claims",
    ),
}


RARE = {"who gave up stays": 44}
"""The first seed to try for bugs that few seeds find."""


@pytest.mark.soak
@pytest.mark.timeout(300)
@pytest.mark.parametrize("name", BROKEN)
def test_a_broken_recipe_is_found(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    mix, kind, method, broken, checker = BROKEN[name]
    monkeypatch.setattr(kind, method, broken)
    for seed in (RARE.get(name, 0), *range(60)):
        violations = World(draw_plan(seed), MIXES[mix]).run().violations
        if violations:
            assert violations[0].checker == checker
            return
    pytest.fail("no seed noticed")
