"""Random schedules of crashes, network cuts and moves keep the guarantees of maps."""

from __future__ import annotations

import logging
from collections.abc import Iterator

import pytest
from tests.dht.server.schedules import Schedule
from tests.seeds import moved_by_run, rest_in_soak

pytestmark = pytest.mark.slow

SEEDS = 10
SOAK = 1_500
LONG_CHUNK = 250


@pytest.fixture(autouse=True)
def quiet() -> Iterator[None]:
    """Silence the log: the nodes lose power on purpose."""
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)


@pytest.mark.parametrize("seed", rest_in_soak(range(SEEDS), 3))
def test_random_schedules_keep_the_guarantees(seed: int) -> None:
    Schedule(seed).run()


def test_schedules_that_once_found_a_bug_pass() -> None:
    # Two copies of one vote passed for a decision.
    Schedule(1203).run()
    # The second copy of a change was refused for its old epoch, after the first had been applied.
    Schedule(1798).run()


@pytest.mark.soak
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("first", moved_by_run(range(SEEDS, SOAK, LONG_CHUNK)))
def test_many_schedules_keep_the_guarantees(first: int) -> None:
    for seed in range(first, first + LONG_CHUNK):
        Schedule(seed).run()
