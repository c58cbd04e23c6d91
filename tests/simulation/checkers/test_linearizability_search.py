"""Tests that the linearizability checker accepts exactly the histories that have an order."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from tests.examples import share_of
from tests.simulation.checkers.executions import damaged, executions, is_explained

from quorate.simulation.checkers.linearizability import check_linearizability
from quorate.simulation.history import Operation

pytestmark = pytest.mark.slow


@given(executions(30))
@settings(max_examples=share_of(300))
def test_operations_that_ran_one_by_one_are_accepted(operations: list[Operation]) -> None:
    found = check_linearizability(operations)
    assert (found.violations, found.undecided) == ([], [])


@given(damaged(6))
@settings(max_examples=share_of(200))
def test_it_agrees_with_trying_every_order(operations: list[Operation]) -> None:
    compare(operations)


@pytest.mark.soak
@given(damaged(6))
@settings(max_examples=10_000)
def test_it_agrees_with_trying_every_order_of_many(operations: list[Operation]) -> None:
    compare(operations)


def compare(operations: list[Operation]) -> None:
    found = check_linearizability(operations)
    assert not found.undecided
    assert (found.violations == []) is is_explained(operations)
