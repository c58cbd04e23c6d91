"""The seed of a test run: a fresh one for `make explore`, and 0 for all other commands."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Any, Final

import pytest

SEED: Final = int(os.environ.get("QUORATE_TEST_SEED", "0"))
FIRST: Final = 1_000_000
PER_RUN: Final = 1_000
"""The most seeds that a test can draw in one run."""


def seeds_of_run(count: int, first: int = 0) -> range:
    """Return `count` seeds of this run, from its `first` one on."""
    assert first + count <= PER_RUN
    begin = FIRST + SEED * PER_RUN + first
    return range(begin, begin + count)


def moved_by_run(seeds: range) -> range:
    """Return these seeds, or in a run with a fresh seed as many others."""
    return range(seeds.start + SEED * seeds.stop, (1 + SEED) * seeds.stop, seeds.step)


def rest_in_soak(cases: Sequence[object], count: int) -> list[Any]:
    """Return cases as parameters: the first `count` as they are, the rest marked `soak`.

    A tuple has one value for each parameter.
    """
    return [
        pytest.param(
            *(case if isinstance(case, tuple) else (case,)),
            marks=() if place < count else pytest.mark.soak,
        )
        for place, case in enumerate(cases)
    ]
