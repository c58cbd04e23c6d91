"""Every mutant can be applied, and has a recorded killer."""

from __future__ import annotations

import ast
import re

import pytest
from tests.mutation.gate import ROOT, read_killers
from tests.mutation.hook import mutated
from tests.mutation.mutants import MUTANTS, Mutant


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_mutant_changes_one_place_and_still_compiles(mutant: Mutant) -> None:
    ast.parse(mutated(mutant))


def test_each_mutant_has_one_record_and_each_record_a_mutant() -> None:
    assert sorted(read_killers()) == sorted(mutant.name for mutant in MUTANTS)


def test_each_record_is_a_seed_or_a_test_that_exists() -> None:
    for killer in read_killers().values():
        if not isinstance(killer, int):
            file, name = killer.partition("[")[0].split("::")
            assert re.search(rf"\n(async )?def {name}\(", (ROOT / file).read_text()), killer
