"""The invariants of Paxos hold after each step of random schedules with all faults."""

from __future__ import annotations

import pytest
from tests.protocol.paxos.schedules import Schedule
from tests.seeds import moved_by_run

pytestmark = pytest.mark.slow

SEEDS = 250
SOAK_SEEDS = 20_000


def test_the_invariants_hold_in_random_schedules() -> None:
    for seed in range(SEEDS):
        Schedule(seed).run()


@pytest.mark.soak
def test_the_invariants_hold_in_very_many_schedules() -> None:
    for seed in moved_by_run(range(SEEDS, SOAK_SEEDS)):
        Schedule(seed).run()
