"""Every long form is in a part of `make proof`, and every part gets its turn."""

from __future__ import annotations

import re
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
    covered = {ROOT / argument for part in proof.parts() for argument in part.command}
    marked = {
        path
        for path in (ROOT / "tests").rglob("*.py")
        if re.search(r"\bmark\.soak\b|\bin_(turns|short)\(", path.read_text())
    } - {ROOT / "tests/turns.py"}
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
