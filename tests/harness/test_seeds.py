"""What a run of the tests tries depends on its seed, and on nothing else."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest
from tests.harness.inner_run import ROOT, run_pytest

pytestmark = [pytest.mark.system, pytest.mark.slow]
SHOWS_ITS_CASES = """
import os
from hypothesis import given, strategies
from tests.seeds import seeds_of_run

def test_it():
    if os.environ.get("IMPORT_MORE"):
        import quorate.cli.data.sql
    drawn = []

    @given(strategies.lists(strategies.integers() | strategies.text()))
    def draw(value):
        drawn.append(value)

    draw()
    assert False, f"cases: {seeds_of_run(1)} {hash(ascii(drawn))}."
"""


def output_of(test: Path, **variables: str) -> str:
    return run_pytest(test.parent, "--tb=line", **variables).stdout


@pytest.fixture
def test(tmp_path: Path) -> Path:
    (tmp_path / "test_one.py").write_text(SHOWS_ITS_CASES)
    return tmp_path / "test_one.py"


def cases(output: str) -> str:
    assert "cases: range" in output, output
    return output.partition("cases: range")[2].partition(".")[0]


def test_without_a_seed_the_cases_are_the_same_everywhere(test: Path) -> None:
    here = output_of(test, PYTHONHASHSEED="0")
    assert cases(here) == cases(output_of(test, PYTHONHASHSEED="0", CI="true", IMPORT_MORE="1"))
    assert not (test.parent / ".hypothesis/examples").exists()


def test_a_failure_with_a_seed_comes_with_the_command_that_repeats_it(test: Path) -> None:
    failed = output_of(test, QUORATE_TEST_SEED="7", PYTHONHASHSEED="7", CI="true")
    (command,) = (line for line in failed.splitlines() if line.startswith("QUORATE_TEST_SEED="))
    environment = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT)}
    again = subprocess.run(
        ["sh", "-c", f"{command} --tb=line"],
        cwd=test.parent,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    assert cases(again.stdout) == cases(failed)
    other = output_of(test, QUORATE_TEST_SEED="8", PYTHONHASHSEED="7", CI="true")
    assert not set(cases(other).split()) & set(cases(failed).split())
