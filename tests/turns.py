"""Chooses other seeds and cases for each commit, by the number of commits."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import pytest

FIRST: Final = 1_000_000
PER_COMMIT: Final = 1_000
"""The most seeds that the tests of one commit can draw."""


def _commits() -> int:
    command = ("git", "rev-list", "--count", "HEAD")
    done = subprocess.run(
        command, cwd=Path(__file__).parent, capture_output=True, text=True, check=False
    )
    return int(done.stdout or 0)


# Test ids must be the same in all processes of a run, also if somebody commits meanwhile.
COMMITS: Final = int(os.environ.setdefault("QUORATE_TEST_COMMITS", str(_commits())))


def fresh_seeds(count: int, first: int = 0) -> range:
    """Return `count` seeds of this commit, from its `first` one on."""
    assert first + count <= PER_COMMIT
    begin = FIRST + COMMITS * PER_COMMIT + first
    return range(begin, begin + count)


def in_turns(cases: Sequence[object], count: int) -> list[Any]:
    """Return cases as parameters: `count` of them for this commit, the rest for `make proof`.

    Each commit has the next ones. A tuple has one value for each parameter.
    """
    return [
        pytest.param(
            *(case if isinstance(case, tuple) else (case,)),
            marks=() if turn % len(cases) < count else pytest.mark.soak,
        )
        for turn, case in enumerate(cases, -count * COMMITS)
    ]
