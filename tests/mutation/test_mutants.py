"""Tests that every mutant can be applied, and that the simulator finds the quick ones."""

from __future__ import annotations

import ast

import pytest
from tests.mutation.gate import judge
from tests.mutation.hook import mutated
from tests.mutation.mutants import MUTANTS, Mutant
from tests.seeds import rest_in_soak

QUICK = (
    "a minority is a quorum",
    "previous values are one revision off",
    "a lock is granted without looking at who is before",
    "another's unfinished proposal is skipped",
)


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_mutant_changes_one_place_and_still_compiles(mutant: Mutant) -> None:
    ast.parse(mutated(mutant))


@pytest.mark.parametrize("name", rest_in_soak(QUICK, 1))
@pytest.mark.slow
def test_a_quick_mutant_is_killed(name: str) -> None:
    mutant = next(each for each in MUTANTS if each.name == name)
    verdict = judge(mutant, 60.0)
    assert verdict.seed >= 0, verdict
