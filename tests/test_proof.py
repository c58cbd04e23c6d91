"""`make proof` has every test and goes on where it stopped; `make explore` draws new seeds."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

import pytest
from tools import explore, proof, units
from tools.units import ROOT, Unit

INTERRUPTS = "kill -{} $PPID; while :; do sleep 1; done"


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    subprocess.run(["git", "init", "--quiet", str(tmp_path)], check=True)
    (tmp_path / ".gitignore").write_text("build/\n")
    (tmp_path / "build").mkdir()
    return tmp_path


def unit(tree: Path, name: str, script: str = "true") -> Unit:
    return Unit(name, ("sh", "-c", f"cd {tree}; echo {name} >> build/ran; {script}"))


def ran(tree: Path) -> list[str]:
    """Return the units that have run since the last call."""
    with (tree / "build/ran").open("a+") as file:
        file.seek(0)
        names = file.read().split()
        file.truncate(0)
    return names


@pytest.mark.parametrize("areas", [units.AREAS, units.AREAS_OF_ROOT], ids=["user", "root"])
def test_every_file_of_tests_is_in_one_area(areas) -> None:
    files = units.files_of(areas)
    assert all(files.values())
    assert all((ROOT / "tests" / path).exists() for each in areas for path in each.paths.split())
    assert sorted(ROOT / file for each in files.values() for file in each) == sorted(
        ROOT.glob("tests/**/test_*.py")
    )


def test_no_two_units_share_a_record() -> None:
    names = [each.name for each in units.all_units()]
    assert len(set(names)) == len(names)


@pytest.mark.parametrize("name", ["INT", "TERM"])
def test_an_interrupted_proof_goes_on_where_it_stopped(tree: Path, name: str) -> None:
    first, last = unit(tree, "first"), unit(tree, "last")
    interrupted = unit(tree, "second", INTERRUPTS.format(name))
    assert proof.prove(tree, [first, interrupted, last]) == proof.INTERRUPTED
    assert ran(tree) == ["first", "second"]
    assert proof.prove(tree, [first, unit(tree, "second"), last]) == 0
    assert ran(tree) == ["second", "last"]
    assert proof.prove(tree, [first, unit(tree, "second"), last]) == 0
    assert ran(tree) == []


def test_a_failure_keeps_its_log_and_stops_no_other_unit(tree: Path, capsys) -> None:
    both = [unit(tree, "bad", "echo the reason; exit 3"), unit(tree, "good")]
    assert proof.prove(tree, both) == 1
    log = re.findall(r"bad +FAILED: see (.*)", capsys.readouterr().out)[-1]
    assert (tree / log).read_text() == "the reason\n"
    assert ran(tree) == ["bad", "good"]
    assert proof.prove(tree, both) == 1
    assert ran(tree) == ["bad"]


def test_a_result_holds_only_for_the_files_that_were_tested(tree: Path) -> None:
    for content in ("one", "other"):
        (tree / "module.py").write_text(content)
        assert proof.prove(tree, [unit(tree, "only")]) == 0
        assert ran(tree) == ["only"]
    with pytest.raises(SystemExit, match="files changed"):
        proof.prove(tree, [unit(tree, "editing", "echo edited > module.py")])
    (tree / "module.py").write_text("other")
    assert proof.prove(tree, [unit(tree, "editing")]) == 0
    assert ran(tree) == ["editing", "editing"]


def test_a_proof_is_not_complete_without_the_units_of_root(tree: Path, monkeypatch) -> None:
    both = [unit(tree, "user"), unit(tree, "root")._replace(needs_root=True)]
    for user, code, expected in ((1000, 1, ["user"]), (0, 0, ["root"])):
        monkeypatch.setattr(os, "geteuid", lambda user=user: user)
        assert proof.prove(tree, both) == code
        assert ran(tree) == expected


def test_a_proof_has_fixed_seeds_whatever_the_shell_has_set(tree: Path, monkeypatch) -> None:
    monkeypatch.setenv("QUORATE_TEST_SEED", "7")
    assert proof.prove(tree, [unit(tree, "only", 'test "$QUORATE_TEST_SEED" = 0')]) == 0


def test_units_are_selected_by_the_start_of_their_names() -> None:
    every = list(units.all_units())
    chosen = units.selected(every, ["mutants", "lint"])
    assert [each.name for each in chosen] == ["lint", "mutants-1", "mutants-2"]
    with pytest.raises(ValueError, match="there is no unit 'sedes'"):
        units.selected(every, ["sedes"])


def test_exploring_draws_new_seeds_and_keeps_the_log_of_each_finding(tree: Path) -> None:
    third_stops = f"if [ $(wc -l < build/ran) -eq 3 ]; then {INTERRUPTS.format('INT')}; fi"
    failing = unit(tree, "bad", f"{third_stops}; echo $QUORATE_TEST_SEED; exit 1")
    logs = explore.explore(tree / "build", [failing], minutes=60)
    seeds = [log.read_text().strip() for log in logs]
    assert len(set(seeds)) == 2
    assert [log.name for log in logs] == [f"bad-{seed}.log" for seed in seeds]


def test_exploring_ends_a_unit_when_the_time_is_over(tree: Path) -> None:
    endless = unit(tree, "endless", "while :; do sleep 1; done")
    assert explore.explore(tree / "build", [endless], minutes=0) == []


def test_each_fuzzer_gets_its_share_of_the_time(monkeypatch) -> None:
    monkeypatch.setattr(explore, "find_spec", lambda name: name)
    fuzzers = explore.units_for(["fuzz"], minutes=5 * len(units.FUZZ_TARGETS))
    assert [each.command[-3:] for each in fuzzers] == [
        (name, "--seconds", "300") for name in units.FUZZ_TARGETS
    ]
    assert {each.name for each in fuzzers} < {each.name for each in explore.units_for([], 10)}


def test_exploring_goes_on_where_the_fuzzer_has_no_wheel(monkeypatch, capsys) -> None:
    monkeypatch.setattr(explore, "find_spec", lambda _: None)
    assert {each.command[-1] for each in explore.units_for([], 10)} == {"--exitfirst"}
    assert "atheris is not installed" in capsys.readouterr().out
