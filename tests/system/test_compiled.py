"""Tests that a release, with its compiled modules, runs every seed exactly as plain Python does."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
from tests.client import garbage
from tests.simulation.workloads.mixes import MIXES

ROOT = Path(__file__).parents[2]
RUN = """
import logging, sys
from quorate.simulation.plan import FaultKind, draw_plan
from quorate.simulation.workloads import STORE
from quorate.simulation.world import World
from tests.simulation.workloads.mixes import MIXES

logging.disable(logging.CRITICAL)
full_disks = draw_plan(4, kinds=(FaultKind.FULL_DISK,))
for plan in (*map(draw_plan, range(4)), full_disks):
    result = World(plan, MIXES.get(sys.argv[1], STORE)).run()
    print(plan.seed, result.trace, result.violations)
"""


def run(python: str, program: str, *arguments: str) -> str:
    return subprocess.run(
        [python, "-c", program, *arguments],
        check=True,
        stdout=subprocess.PIPE,
        text=True,
        cwd=ROOT,
    ).stdout


@pytest.fixture(scope="module")
def compiled() -> str:
    # Tests that run beside each other wait for one build.
    subprocess.run(["flock", "Makefile", "make", ".venv-compiled/.installed"], cwd=ROOT, check=True)
    return str(ROOT / ".venv-compiled" / "bin" / "python")


@pytest.mark.soak
@pytest.mark.timeout(3600)  # the first one waits for the build
@pytest.mark.parametrize("mix", ["store", *MIXES])
def test_compiled_modules_give_the_same_traces(compiled: str, mix: str) -> None:
    asked = "import quorate.protocol.raft.core as core; print(core.__file__)"
    assert run(compiled, asked).strip().endswith(".so")
    theirs = run(compiled, RUN, mix)
    assert theirs == run(sys.executable, RUN, mix)


@pytest.mark.soak
@pytest.mark.timeout(3600)
def test_compiled_modules_leave_no_garbage(compiled: str, tmp_path: Path) -> None:
    """There, a nested function that refers to its own method is in a cycle with its variables."""
    assert float(run(compiled, Path(garbage.__file__).read_text(), str(tmp_path))) < 1
