"""What a transaction does next follows from its parts alone."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.protocol.commit import (
    Duty,
    PartProgress,
    PartState,
    Phase,
    duties,
    latest,
    to_begin,
)

BEGUN, DONE, FAILED = PartState.BEGUN, PartState.DONE, PartState.FAILED
PLANNED, ENDED = PartState.PLANNED, PartState.ENDED


@st.composite
def graphs(draw: st.DrawFn) -> dict[int, PartProgress]:
    """Parts that each come after some with lower numbers."""
    parts = {}
    for number in range(draw(st.integers(0, 12))):
        before = draw(st.sets(st.sampled_from(range(number)))) if number else set()
        parts[number] = PartProgress(draw(st.sampled_from(PartState)), tuple(sorted(before)))
    return parts


def ancestors(parts: dict[int, PartProgress], number: int) -> set[int]:
    found = set(parts[number].after)
    for before in parts[number].after:
        found |= ancestors(parts, before)
    return found


def test_an_open_transaction_has_nothing_to_end() -> None:
    assert duties(Phase.OPEN, {1: PartProgress(DONE)}) == []


def test_what_failed_is_undone_even_if_the_rest_is_committed() -> None:
    parts = {1: PartProgress(DONE), 2: PartProgress(FAILED, (1,)), 3: PartProgress(ENDED, (2,))}
    assert duties(Phase.COMMITTING, parts) == [[Duty(1, undo=False), Duty(2, undo=True)]]


def test_steps_one_after_the_other_are_undone_backwards() -> None:
    parts = {1: PartProgress(DONE), 2: PartProgress(ENDED, (1,)), 3: PartProgress(BEGUN, (2,))}
    assert duties(Phase.UNDOING, parts) == [[Duty(3, undo=True)], [Duty(1, undo=True)]]


@pytest.mark.slow
@given(graphs())
def test_whatever_acted_is_undone_once_and_after_all_that_followed_it(
    parts: dict[int, PartProgress],
) -> None:
    groups = duties(Phase.UNDOING, parts)
    order = {duty.part: place for place, group in enumerate(groups) for duty in group}
    assert sum(map(len, groups)) == len(order)
    assert set(order) == {
        number for number in parts if parts[number].state in (BEGUN, DONE, FAILED)
    }
    for number, place in order.items():
        for before in ancestors(parts, number) & order.keys():
            assert place < order[before]


@pytest.mark.slow
@given(graphs())
def test_a_planned_part_begins_when_all_before_it_are_done(parts: dict[int, PartProgress]) -> None:
    for number, part in parts.items():
        ready = all(parts[before].state is DONE for before in part.after)
        assert (number in to_begin(parts)) == (part.state is PLANNED and ready)


@pytest.mark.slow
@given(st.lists(st.sets(st.integers(0, 11)), max_size=12))
def test_what_begins_comes_after_everything_that_ran(dropped: list[set[int]]) -> None:
    """Each part begins when some of those before it still run."""
    parts: dict[int, PartProgress] = {}
    newest: tuple[int, ...] = ()
    seen: list[tuple[int, ...]] = [()]
    for number, late in enumerate(dropped):
        # It began some steps ago, when less had run.
        after = seen[-1 - min(len(late), len(seen) - 1)]
        parts[number] = PartProgress(DONE, after)
        newest = latest(newest, number, after)
        seen.append(newest)
    reached = set(newest).union(*(ancestors(parts, number) for number in newest))
    assert reached == parts.keys()
