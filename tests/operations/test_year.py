"""After every documented procedure, all acknowledged data is there or was named as lost."""

from __future__ import annotations

import gc
import logging
from contextlib import closing
from itertools import chain
from pathlib import Path

import pytest
import uvloop
from tests.operations.real import RealSite
from tests.operations.year import Year
from tests.operations.years import simulate
from tests.seeds import moved_by_run, seeds_of_run

from quorate.node import Node

pytestmark = pytest.mark.slow

SEASONS = {
    "members": ("restart_one", "grow", "shrink", "replace", "change_addresses", "restart_all"),
    "losses": ("turn_accounts_on", "lose_disk", "change_copies", "grow", "lose_minority"),
    "backups": ("back_up", "restore_one", "lose_majority", "restore_everything"),
    "copies": ("rehearse", "try_move", "hand_over"),
}
"""A cluster of three can do each of these, and all in this order."""


def test_a_year_with_every_procedure_loses_nothing() -> None:
    procedures = ("set_clock_wrong", *chain(*SEASONS.values()), "fill_disks")
    simulate(0, len(procedures), procedures)


def test_a_year_repeats_exactly() -> None:
    assert simulate(1, months=3) == simulate(1, months=3)


@pytest.mark.slow
def test_nodes_that_were_killed_during_requests_are_garbage_collected(
    caplog: pytest.LogCaptureFixture,
) -> None:
    def count_nodes() -> int:
        while gc.collect():
            pass
        return sum(type(each) is Node for each in gc.get_objects())

    caplog.set_level(logging.CRITICAL + 1, "quorate")  # captured records would refer to nodes
    before = count_nodes()
    simulate(2_000_000, months=5)
    assert count_nodes() <= before


@pytest.mark.soak
@pytest.mark.parametrize("seed", moved_by_run(range(2_000_000, 2_000_100)))
def test_a_drawn_year_loses_nothing(seed: int) -> None:
    """`python -m tests.operations.years SEED COUNT` explores others."""
    simulate(seed)


def run_on_processes(directory: Path, seed: int, months: int, first: tuple[str, ...] = ()) -> None:
    with closing(RealSite(directory)) as site:
        year = Year(site, seed)
        try:
            uvloop.run(year.run(months, first))
        except BaseException as error:
            error.add_note("\n".join((f"seed {seed}", *year.diary)))
            raise


@pytest.mark.soak
@pytest.mark.system
@pytest.mark.parametrize("procedures", SEASONS.values(), ids=SEASONS)
def test_procedures_work_by_the_command_line(tmp_path: Path, procedures: tuple[str, ...]) -> None:
    run_on_processes(tmp_path, 0, len(procedures), procedures)


@pytest.mark.soak
@pytest.mark.system
@pytest.mark.parametrize("seed", seeds_of_run(3))
def test_drawn_months_on_real_processes_lose_nothing(tmp_path: Path, seed: int) -> None:
    run_on_processes(tmp_path, seed, 4)
