"""The short form of the soak: real faults, and the simulator's checkers on the history."""

from __future__ import annotations

from pathlib import Path

import pytest
from tests.seeds import SEED
from tests.system.soak import soak

# Without root there would be no partitions and no full disks among the faults.
pytestmark = [pytest.mark.system, pytest.mark.root]


@pytest.mark.soak
def test_real_nodes_keep_what_the_simulated_ones_promise(tmp_path: Path) -> None:
    found, run = soak(tmp_path, 5, SEED + 1)
    assert not found
    assert run.history.operations
    assert run.history.holds
    assert run.faults


@pytest.mark.soak
@pytest.mark.timeout(900)
def test_real_nodes_keep_it_through_fifty_faults(tmp_path: Path) -> None:
    found, _ = soak(tmp_path, 50, SEED + 2)
    assert not found
