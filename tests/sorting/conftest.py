"""Fixtures for the tests of sorting."""

from __future__ import annotations

import os
from collections.abc import Callable

import pytest
from tests.sorting.processes import workers_of


@pytest.fixture
def workers() -> Callable[[], list[int]]:
    """Finds the workers that this test has started. Those of an earlier one idle for a while."""
    earlier = workers_of(os.getpid())
    return lambda: [each for each in workers_of(os.getpid()) if each not in earlier]
