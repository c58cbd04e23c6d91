"""Tests that simulated clusters have no violations, and that each seed repeats its run exactly."""

from __future__ import annotations

import json
import logging
import os
import subprocess
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest
from tests.seeds import rest_in_soak, seeds_of_run
from tests.simulation.workloads.mixes import MIXES

from quorate.cli.testing import simulate
from quorate.simulation.plan import draw_plan
from quorate.simulation.workloads import STORE, Mix
from quorate.simulation.world import Result, World

ROOT = Path(__file__).parents[2]
CHUNK = 4
REPLAYED = [
    tuple(line.partition("#")[0].split())
    for line in (Path(__file__).parent / "seeds.txt").read_text().splitlines()
    if line.partition("#")[0].strip()
]


def chunks(seeds: range) -> list[range]:
    return [seeds[first : first + CHUNK] for first in range(0, len(seeds), CHUNK)]


@pytest.fixture(autouse=True)
def quiet() -> Iterator[None]:
    """Nodes that are killed on purpose would fill the log."""
    logging.disable(logging.CRITICAL)
    yield
    logging.disable(logging.NOTSET)


def run(seed: int, mix: Mix = STORE) -> Result:
    return World(draw_plan(seed), mix).run()


def check(seeds: Iterable[int]) -> None:
    for seed in seeds:
        assert not run(seed).violations, f"quorate simulate --seed {seed}"


@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", [*rest_in_soak(range(4), 1), *seeds_of_run(2)])
def test_no_seed_has_a_violation(seed: int) -> None:
    check([seed])


@pytest.mark.soak
@pytest.mark.timeout(600)
@pytest.mark.parametrize("seeds", chunks(seeds_of_run(160, first=2)), ids=str)
def test_no_seed_of_many_has_a_violation(seeds: range) -> None:
    check(seeds)


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize(("seed", "mix"), REPLAYED)
def test_a_seed_that_found_a_bug_passes(seed: str, mix: str) -> None:
    assert not run(int(seed), {"store": STORE, **MIXES}[mix]).violations


@pytest.mark.slow
def test_a_seed_gives_its_own_run_whatever_ran_before() -> None:
    alone, other, again = run(7), run(100), run(7)
    assert alone.trace == again.trace != other.trace
    assert alone.steps == again.steps


TRACE = """
import logging, sys
from tests.simulation.workloads.mixes import MIXES
from quorate.simulation.plan import draw_plan
from quorate.simulation.workloads import STORE
from quorate.simulation.world import World

logging.disable(logging.CRITICAL)
print(World(draw_plan(7), {"store": STORE, **MIXES}[sys.argv[1]]).run().trace)
"""


@pytest.mark.parametrize(
    "mix", ["store", *(pytest.param(name, marks=pytest.mark.soak) for name in MIXES)]
)
@pytest.mark.slow
def test_the_same_seed_gives_the_same_run_under_another_hash_seed(mix: str) -> None:
    traces = {
        subprocess.run(
            [sys.executable, "-c", TRACE, mix],
            cwd=ROOT,
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for hash_seed in ("1", "4711")
    }
    assert len(traces) == 1


@pytest.mark.slow
@pytest.mark.parametrize("workload", ["databases", "files", "streams", "znodes"])
def test_the_command_runs_the_workload_that_it_is_given(
    workload: str, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch
) -> None:
    monkeypatch.setattr(simulate, "_prepare_process", lambda: None)
    monkeypatch.setattr(simulate.logging, "disable", lambda _: None)
    trace = tmp_path / "trace"
    arguments = ["--workload", workload, "--seed", "1", "--seconds", "11", "--faults", "none"]
    assert simulate.run([*arguments, "--trace", str(trace), "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["violations"] == []
    expected = World(draw_plan(1, seconds=11, kinds=()), MIXES[workload]).run()
    assert trace.read_text().endswith(f"digest {expected.trace}\n")
