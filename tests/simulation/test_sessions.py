"""Sessions of ZooKeeper's clients in simulated worlds, and that the checks find planted bugs."""

from __future__ import annotations

import logging
from collections.abc import Iterator

import pytest
from tests.seeds import seeds_of_run
from tests.simulation.workloads.mixes import MIXES

from quorate.gateways.zookeeper.lease import Lease
from quorate.gateways.zookeeper.reads import Reads
from quorate.simulation.plan import draw_plan
from quorate.simulation.world import World
from quorate.tree.machine import TreeMachine
from quorate.tree.server.expiry import Expiry

pytestmark = [pytest.mark.soak, pytest.mark.timeout(900)]
WRITE = TreeMachine._write


@pytest.fixture(autouse=True)
def quiet() -> Iterator[None]:
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)


@pytest.mark.parametrize("first", range(100, 250, 25))
def test_many_worlds_have_no_violation(first: int) -> None:
    for seed in seeds_of_run(25, first):
        assert not World(draw_plan(seed), MIXES["znodes"]).run().violations, f"seed {seed}"


def lasts_for_ever(self, _asked_at) -> None:
    self.until = 2**62


def never_asks(self, _now) -> None:
    self.is_heard = False


def takes_any_number(self, write) -> None:
    if session := self.sessions.get(write.session):
        session.writes = write.first
    WRITE(self, write)


def misses_nothing(self, path, mode, _missed) -> None:
    self._watches.add(self._watcher, path, mode)


def renews_nothing(_self, _sessions, _now) -> list[int]:
    return []


BUGS = {
    "a node answers without a lease": [
        (Lease, "confirmed", lasts_for_ever),
        (Lease, "asked", never_asks),
    ],
    "a write that is sent again happens again": [(TreeMachine, "_write", takes_any_number)],
    "a resumed watch misses a change": [(Reads, "_resume", misses_nothing)],
    "the leader confirms without renewing": [(Expiry, "renew", renews_nothing)],
}


@pytest.mark.parametrize("name", BUGS)
def test_a_planted_bug_is_found(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for patch in BUGS[name]:
        monkeypatch.setattr(*patch)
    for seed in range(100):
        if violations := World(draw_plan(seed), MIXES["znodes"]).run().violations:
            assert violations[0].checker in ("sessions", "two holders"), violations[0]
            return
    pytest.fail("no seed noticed")
