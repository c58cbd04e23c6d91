"""The gate passes only if each killer fails with its mutant, and passes without it."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from tests.mutation import gate
from tests.mutation.mutants import MUTANTS, Mutant
from tests.seeds import rest_in_soak

MINORITY = next(each for each in MUTANTS if each.name == "a minority is a quorum")
PROMISE = next(each for each in MUTANTS if each.name == "a promise is told and not kept")
QUICK = (
    "another's unfinished proposal is skipped",
    "a minority is a quorum",
    "previous values are one revision off",
    "a lock is granted without looking at who is before",
)
KILLER = """
import os, pytest
from quorate.protocol.quorum import quorum_size

@pytest.fixture
def majority():
    assert quorum_size(3) == 2

def test_it({fixture}):
    {body}
"""


class Trial:
    """Runs the gate on other mutants and records."""

    def __init__(self, directory: Path, monkeypatch, capsys) -> None:
        self._directory, self._monkeypatch, self._capsys = directory, monkeypatch, capsys
        monkeypatch.setattr(gate, "KILLERS", directory / "killers.json")

    def killer(self, body: str, fixture: str = "") -> str:
        path = self._directory / "test_killer.py"
        path.write_text(KILLER.format(body=body, fixture=fixture))
        return f"{path}::test_it"

    def run(self, killers: dict[Mutant, object], *options: str) -> tuple[int, str]:
        self._monkeypatch.setattr(gate, "MUTANTS", tuple(killers))
        recorded = {each.name: killer for each, killer in killers.items() if killer is not None}
        gate.KILLERS.write_text(json.dumps(recorded))
        return gate.main(["--processes", "1", *options]), self._capsys.readouterr().out


@pytest.fixture
def trial(tmp_path: Path, monkeypatch, capsys) -> Trial:
    return Trial(tmp_path, monkeypatch, capsys)


@pytest.mark.slow
def test_one_survivor_fails_the_gate(trial: Trial) -> None:
    harmless = PROMISE._replace(name="nothing changes", new=PROMISE.old)
    status, said = trial.run({PROMISE: 0, harmless: 0})
    assert status == 1
    assert "SURVIVED: nothing changes (seed 0)" in said
    assert "1 of 2 mutants killed" in said


def test_a_mutant_without_a_record_fails_the_gate(trial: Trial) -> None:
    status, said = trial.run({PROMISE: None})
    assert (status, said.splitlines()[0]) == (1, f"NO RECORD: {PROMISE.name}")


@pytest.mark.slow
def test_a_mutant_that_does_not_fit_the_code_fails_the_gate(trial: Trial) -> None:
    status, said = trial.run({PROMISE._replace(old="no such line"): 0})
    assert status == 1
    assert said.startswith("CRASHED")


@pytest.mark.slow
def test_a_search_records_a_seed_that_the_gate_then_replays(trial: Trial) -> None:
    assert trial.run({PROMISE: None}, "--search")[0] == 0
    assert trial.run({PROMISE: gate.read_killers()[PROMISE.name]})[0] == 0


def test_the_parts_together_have_each_mutant_once(trial: Trial) -> None:
    unrecorded = dict.fromkeys(MUTANTS)
    said = "".join(trial.run(unrecorded, "--part", f"{number}/3")[1] for number in (1, 2, 3))
    judged = [line for line in said.splitlines() if line.startswith("NO RECORD")]
    assert sorted(judged) == sorted(f"NO RECORD: {each.name}" for each in MUTANTS)


@pytest.mark.parametrize("options", [("--part", "0/3"), ("--part", "4/3"), ("--mutant", "typo")])
def test_a_choice_of_no_mutants_is_refused(trial: Trial, options: tuple[str, ...]) -> None:
    with pytest.raises(SystemExit, match="2"):
        trial.run({PROMISE: 0}, *options)


@pytest.mark.slow
def test_a_broken_baseline_fails_the_gate_and_no_search_hides_it(trial: Trial) -> None:
    status, said = trial.run({MINORITY: trial.killer("assert False")}, "--search")
    assert status == 1
    assert said.startswith("FAILS WITHOUT THE MUTANT")


ENDINGS = {
    "fails": ("assert quorum_size(3) == 2", "", "killed"),
    "is not set up": ("pass", "majority", "CRASHED"),
    "passes": ("assert quorum_size(1) == 1", "", "SURVIVED"),
    "exits": ("quorum_size(3) == 2 or os._exit(0)", "", "CRASHED"),
    "is skipped": ("quorum_size(3) == 2 or pytest.skip()", "", "CRASHED"),
    "lacks a name": ("quorum_size(3) == 2 or unknown_name", "", "CRASHED"),
}
"""What a test does with the mutant: its body, its fixture, and the verdict."""


@pytest.mark.slow
@pytest.mark.parametrize("ending", rest_in_soak(list(ENDINGS), 2))
def test_only_a_test_that_runs_and_fails_kills(trial: Trial, ending: str) -> None:
    body, fixture, verdict = ENDINGS[ending]
    status, said = trial.run({MINORITY: trial.killer(body, fixture)})
    assert (status, said.partition(":")[0]) == (int(verdict != "killed"), verdict)


@pytest.mark.slow
def test_a_run_that_does_not_end_fails_the_gate(trial: Trial, monkeypatch) -> None:
    monkeypatch.setattr(gate, "CPU_SECONDS_MAX", 3)
    endless = PROMISE._replace(new="        while True: pass\n")
    status, said = trial.run({endless: 0})
    assert status == 1
    assert said.startswith("DID NOT END")


@pytest.mark.slow
@pytest.mark.parametrize("name", rest_in_soak(QUICK, 1))
def test_a_quick_mutant_is_killed(name: str) -> None:
    assert gate.main(["--mutant", name]) == 0
