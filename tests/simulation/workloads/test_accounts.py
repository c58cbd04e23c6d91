"""Tests that the simulator finds missing checks of rights and alarms, and gateway bugs."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from typing import Any

import pytest
from tests.simulation.workloads.accounts import AttemptLog, RightLog, check_rights
from tests.simulation.workloads.mixes import CALLERS

from quorate.gateways.etcd import kv
from quorate.gateways.etcd.txn import plan_transaction
from quorate.kv import accounts, authorization, machine
from quorate.simulation.plan import draw_plan
from quorate.simulation.world import World


@pytest.fixture(autouse=True)
def quiet() -> Iterator[None]:
    """Nodes that are killed on purpose would fill the log."""
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)


def nothing(*_: Any, **__: Any) -> None:
    """Do nothing, in place of a check."""


def swaps_without_a_look(request: Any, held: Any) -> Any:
    request = type(request).FromString(request.SerializeToString())
    del request.compare[:]
    return plan_transaction(request, held)


HOLES: dict[str, tuple[Any, str, Any, str]] = {
    "what a commit does is not asked": (authorization, "_check_all", nothing, "rights"),
    "rights are remembered for ever": (accounts.Accounts, "_changed", nothing, "rights"),
    "everybody may watch": (machine.KeyValueMachine, "check_watch", nothing, "rights"),
    "alarms stop nothing": (machine, "check_alarms", nothing, "rights"),
    "conditions are lost in translation": (
        kv,
        "plan_transaction",
        swaps_without_a_look,
        "exactly once",
    ),
}


@pytest.mark.soak
@pytest.mark.timeout(300)
@pytest.mark.parametrize("name", HOLES)
def test_a_missing_check_is_found(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    place, attribute, hole, checker = HOLES[name]
    monkeypatch.setattr(place, attribute, hole)
    for seed in range(20):
        violations = World(draw_plan(seed), CALLERS).run().violations
        if checker in {each.checker for each in violations}:
            return
    pytest.fail("no seed noticed")


GIVEN = RightLog("ann", b"a/", True, 10, 20)
TAKEN = RightLog("ann", b"a/", False, 50, 60)


@pytest.mark.parametrize(
    ("attempt", "wrong"),
    [
        (AttemptLog("ann", b"a/1", "put", 25, 30, True), False),
        (AttemptLog("ann", b"a/1", "put", 25, 30, False), True),
        (AttemptLog("ann", b"a/1", "put", 15, 30, False), False),
        (AttemptLog("ann", b"a/1", "put", 45, 55, False), False),
        (AttemptLog("ann", b"a/1", "put", 65, 70, False), False),
        (AttemptLog("ann", b"a/1", "put", 65, 70, True), True),
        (AttemptLog("ann", b"a/1", "put", 65, 70, None), False),
        (AttemptLog("bob", b"a/1", "put", 25, 30, False), False),
        (AttemptLog("ann", b"b/1", "put", 25, 30, False), False),
    ],
)
def test_rights_are_checked_only_while_they_are_certain(attempt: AttemptLog, wrong: int) -> None:
    assert bool(check_rights([GIVEN, TAKEN], [attempt])) is bool(wrong)


def test_rights_are_uncertain_after_an_unacknowledged_change() -> None:
    lost = RightLog("ann", b"a/", False, 50)
    later = RightLog("ann", b"a/", True, 70, 80)
    refused = AttemptLog("ann", b"a/1", "put", 90, 95, False)
    assert not check_rights([GIVEN, lost, later], [refused])
