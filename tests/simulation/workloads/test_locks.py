"""Tests semaphores, read-write locks, elections and queues under all faults, and their checkers."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from tests.seeds import seeds_of_run
from tests.simulation.workloads.locks import ElementLog, SharedHold, check_queue, check_shares
from tests.simulation.workloads.mixes import CLAIMS

from quorate.recipes import Queue, ReadLock, Semaphore, WriteLock
from quorate.recipes.claim import Place
from quorate.simulation.history import Change, Outcome, RunHistory
from quorate.simulation.plan import draw_plan
from quorate.simulation.world import World
from quorate.store.types import KeyValue


@pytest.fixture(autouse=True)
def quiet() -> Iterator[None]:
    """Nodes that are killed on purpose would fill the log."""
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_no_seed_has_a_violation() -> None:
    for seed in seeds_of_run(2):
        check(seed)


@pytest.mark.soak
@pytest.mark.timeout(600)
@pytest.mark.parametrize("first", range(2, 22, 10))
def test_no_seed_of_many_has_a_violation(first: int) -> None:
    histories = [check(seed) for seed in seeds_of_run(10, first)]
    assert sum(bool(hold.accesses) for each in histories for hold in each.logs(SharedHold)) > 50
    assert (
        sum(bool(element.finished) for each in histories for element in each.logs(ElementLog)) > 50
    )


def check(seed: int) -> RunHistory:
    world = World(draw_plan(seed), CLAIMS)
    assert not world.run().violations, f"seed {seed}"
    return world.history


def one_too_many(self: Any, place: Place) -> bool:
    return bool(len(place.before) <= self._permits)


def nobody_counts(_self: Any, _before: list[KeyValue]) -> tuple[bytes, ...]:
    return ()


async def finishes_whatever_happened(self: Any, taken: Any) -> None:
    await self._store.delete(self._claim_of(taken.item.key))


BROKEN: dict[str, tuple[type, str, Callable[..., Any], str]] = {
    "a semaphore lets one too many in": (Semaphore, "_is_enough", one_too_many, "shared claims"),
    "readers look past a writer": (ReadLock, "_counted", nobody_counts, "shared claims"),
    "writers look past everybody": (WriteLock, "_counted", nobody_counts, "shared claims"),
    "finishing leaves the element": (Queue, "_finish", finishes_whatever_happened, "queue"),
}


RARE = {"a semaphore lets one too many in": 18}
"""The first seed to try for bugs that few seeds find."""


@pytest.mark.soak
@pytest.mark.timeout(300)
@pytest.mark.parametrize("name", BROKEN)
def test_a_broken_recipe_is_found(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    kind, method, broken, checker = BROKEN[name]
    monkeypatch.setattr(kind, method, broken)
    for seed in (RARE.get(name, 0), *range(20)):
        violations = World(draw_plan(seed), CLAIMS).run().violations
        if violations:
            assert violations[0].checker == checker
            return
    pytest.fail("no seed noticed")


def hold(client: str, lock: str, token: int, *accesses: int) -> SharedHold:
    return SharedHold(client, lock, token, b"", list(accesses))


def test_holds_of_shared_locks_are_checked() -> None:
    fine = [
        hold("a", "semaphore/s", 1, 10, 20),
        hold("b", "semaphore/s", 2, 15, 30),
        hold("c", "semaphore/s", 3, 25, 40),
        hold("a", "rw/read/x", 4, 10, 20),
        hold("b", "rw/read/x", 5, 12, 22),
        hold("c", "rw/write/x", 6, 23, 30),
        hold("a", "election/e", 7, 1, 2),
        hold("b", "election/e", 8, 3, 4),
    ]
    assert check_shares(fine) == []
    assert "at most 2" in check_shares([*fine, hold("d", "semaphore/s", 9, 16, 18)])[0]
    assert "at most 1" in check_shares([*fine, hold("c", "election/e", 9, 1, 9)])[0]
    assert "while" in check_shares([*fine, hold("d", "rw/read/x", 9, 29, 31)])[0]
    assert "one token" in check_shares([*fine, hold("d", "election/e", 8, 5, 6)])[0]


def changes(*versions: int) -> list[Change]:
    """One element's key: 1 writes it, 0 deletes it."""
    key = b"queue/elements/80/1"
    return [
        Change(place, place, KeyValue(key, b"x" if version else b"", place, place, version))
        for place, version in enumerate(versions, 2)
    ]


def test_histories_of_a_queue_are_checked() -> None:
    finished = ElementLog(b"x", Outcome.OK, ["a"])
    assert check_queue([finished], changes(1, 0)) == []
    assert check_queue([ElementLog(b"x", Outcome.OK)], changes(1)) == []
    assert check_queue([ElementLog(b"x", Outcome.UNKNOWN)], []) == []
    assert check_queue([ElementLog(b"x", Outcome.OK, [], doubtful=True)], changes(1, 0)) == []
    for element, history, words in (
        (finished, changes(1), "still there"),
        (ElementLog(b"x", Outcome.OK), changes(1, 0), "nobody finished"),
        (ElementLog(b"x", Outcome.OK), [], "never there"),
        (ElementLog(b"x", Outcome.FAILED), changes(1), "said to have failed"),
        (ElementLog(b"x", Outcome.OK, ["a", "b"]), changes(1, 0), "by a and by b"),
    ):
        assert words in check_queue([element], history)[0]
