"""Replicas converge and lose no change, even if messages are lost, repeated or late."""

from __future__ import annotations

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.examples import share_of

from quorate.protocol.crdt import Actor, AddElements, Increment, apply, join, value_of

from .schedules import Schedule

pytestmark = pytest.mark.slow


@settings(max_examples=share_of(50))
@given(st.randoms(use_true_random=False))
def test_replicas_converge_after_separate_changes(chance: random.Random) -> None:
    Schedule(chance).run()


@pytest.mark.soak
@settings(max_examples=1_000)
@given(st.randoms(use_true_random=False))
def test_replicas_converge_after_many_separate_changes(chance: random.Random) -> None:
    Schedule(chance).run()


@settings(max_examples=share_of(100))
@given(st.randoms(use_true_random=False), st.randoms(use_true_random=False))
def test_join_is_commutative_associative_and_idempotent(
    chance: random.Random, other: random.Random
) -> None:
    """Also for states that never met, whose actors used the same numbers for different things."""
    one, two = Schedule(chance), Schedule(other)
    for schedule in (one, two):
        for _ in range(12):
            schedule.do()
    first, second, third = one.replicas[0].state, two.replicas[0].state, two.replicas[1].state
    assert join(first, second) == join(second, first)
    assert join(join(first, second), third) == join(first, join(second, third))
    assert join(first, first) == first


@given(st.lists(st.tuples(st.integers(1, 3), st.integers(-9, 9)), min_size=1), st.randoms())
def test_a_counter_never_loses_an_increment(
    increments: list[tuple[int, int]], chance: random.Random
) -> None:
    states: dict[int, bytes] = {}
    deltas = []
    for node, by in increments:
        delta = apply(states.get(node), Increment(by), Actor(node, 1))
        states[node] = join(states.get(node, delta), delta)
        deltas.append(delta)
    deltas += chance.sample(deltas, len(deltas) // 2)
    chance.shuffle(deltas)
    state = deltas[0]
    for delta in deltas[1:]:
        state = join(state, delta)
    assert value_of(state) == sum(by for _, by in increments)
    for replica in states.values():
        assert join(state, replica) == state


def test_replicas_agree_even_if_an_actor_repeats_a_number() -> None:
    one, other = (apply(None, AddElements((each,)), Actor(1, 1)) for each in "ab")
    assert join(one, other) == join(other, one)
