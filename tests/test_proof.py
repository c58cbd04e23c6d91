"""Every long form is in a part of `make proof`, and every part gets its turn."""

from __future__ import annotations

import os
import re
import shlex
import sys
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType

import pytest

ROOT = Path(__file__).parents[1]


@pytest.fixture(scope="module")
def proof() -> ModuleType:
    spec = spec_from_file_location("proof", ROOT / "tools/proof.py")
    assert spec is not None
    assert spec.loader is not None
    module = module_from_spec(spec)
    sys.modules["proof"] = module
    spec.loader.exec_module(module)
    return module


def test_every_file_with_long_forms_is_in_a_part(proof: ModuleType) -> None:
    # Root's parts look into every file, but only for its own tests.
    parts = [part for part in proof.parts() if not part.needs_root]
    covered = {ROOT / argument for part in parts for argument in part.command}
    marked = {
        path
        for path in (ROOT / "tests").rglob("*.py")
        if re.search(r"\bmark\.soak\b|\b(rest_in_soak|in_short)\(", path.read_text())
    } - {ROOT / "tests/seeds.py"}
    assert marked
    assert [path for path in marked if not covered & {path, *path.parents}] == []


def test_every_part_that_fits_gets_its_turn(proof: ModuleType) -> None:
    every = list(proof.parts())
    for minutes in (5.0, 15.0, 60.0):
        ran = {part for turn in range(len(every)) for part in proof.chosen(every, minutes, turn)}
        assert ran == {part for part in every if part.minutes <= minutes}


def test_the_parts_of_a_turn_fit_together(proof: ModuleType) -> None:
    every = list(proof.parts())
    for turn in range(len(every)):
        assert sum(part.minutes for part in proof.chosen(every, 15.0, turn)) <= 15.0


def test_parts_are_chosen_by_their_names(
    proof: ModuleType, capsys: pytest.CaptureFixture[str]
) -> None:
    assert proof.main(["--list", "seeds", "coverage"]) == 0
    assert re.findall(r"== (.+): about", capsys.readouterr().out) == ["seeds", "coverage"]
    with pytest.raises(SystemExit):
        proof.main(["--list", "sedes"])
    assert "there is no part 'sedes'" in capsys.readouterr().err


def test_each_run_draws_a_seed_and_a_failure_says_how_to_repeat_it(
    proof: ModuleType, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    failing = proof.Part("a part", 1, ("sh", "-c", "echo got $QUORATE_TEST_SEED; exit 3"))
    monkeypatch.setattr(proof, "parts", lambda: [failing])

    def run(*arguments: str) -> tuple[str, list[str]]:
        assert proof.main(arguments) == 1
        shown = capfd.readouterr().out
        command = re.findall(r"to repeat: .venv/bin/python tools/proof.py (.*)", shown)[0]
        return re.findall(r"got (\d+)", shown)[0], shlex.split(command)

    seed, arguments = run()
    assert run()[0] != seed
    assert run(*arguments)[0] == seed


def test_root_runs_the_parts_of_a_turn_that_a_user_has_left(
    proof: ModuleType, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def listed(user: int, *arguments: str) -> list[str]:
        monkeypatch.setattr(os, "geteuid", lambda: user)
        assert proof.main(["--list", "--minutes=13", *arguments]) == 0
        return re.findall(r"== (.+): about", capsys.readouterr().out)

    every = list(proof.parts())
    of_root = set()
    for turn in range(len(every)):
        by_user, by_root = (
            listed(1000, f"--turn={turn}"),
            listed(0, f"--turn={turn}", "--root-only"),
        )
        assert sorted(by_user + by_root) == sorted(listed(0, f"--turn={turn}"))
        of_root.update(by_root)
    assert of_root == {part.name for part in every if part.needs_root} != set()


def test_ci_has_time_for_the_longest_part(proof: ModuleType) -> None:
    (minutes,) = re.findall(r"^LONGEST_PART=(\d+)$", (ROOT / ".ci/run").read_text(), re.MULTILINE)
    assert max(part.minutes for part in proof.parts()) <= int(minutes)
