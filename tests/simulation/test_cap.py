"""Tests that each side of a partition can make exactly the calls that `docs/how-to/cap.md` says."""

from __future__ import annotations

import pytest

from quorate.cli.testing.cap import _rows
from quorate.simulation.cap import SIDES, run_experiment

pytestmark = pytest.mark.slow

EVERYWHERE = {"map put ONE", "map get ONE"}
NOWHERE = {"map put ALL", "map get ALL"}


@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.soak)])
def test_the_consistency_decides_which_calls_work_in_a_partition(seed: int) -> None:
    found = run_experiment(seed)
    assert 0 <= found.crossed < 10**9
    for row in _rows(found):
        goes_on = row.operation in EVERYWHERE or (
            row.side == SIDES[1] and row.operation not in NOWHERE
        )
        if goes_on:
            # If the leader is on the side of one node, the store pauses until the next election.
            assert row.succeeded > (0.5 if "store" in row.operation else 0.95), row
        else:
            assert row.succeeded < 0.2, row
    (lonely,) = (
        row for row in _rows(found) if (row.operation, row.side) == ("map get ONE", SIDES[0])
    )
    assert lonely.stale_seconds > 5
