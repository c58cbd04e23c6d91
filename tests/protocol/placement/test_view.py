"""While data moves, every decision is made by nodes that know all earlier decisions."""

from __future__ import annotations

from dataclasses import dataclass, field

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.examples import share_of

from quorate.errors import ConfigurationError, InvalidRequest
from quorate.protocol.placement import (
    PlacedNode,
    View,
    begin_move,
    decode_view,
    encode_view,
    end_move,
    first_view,
    note_ready,
    wanted_nodes,
)
from quorate.protocol.placement.table import lacks_quorum, postpone_move

PARTITIONS = 16


def nodes(*identifiers: int) -> list[PlacedNode]:
    return [PlacedNode(identifier) for identifier in identifiers]


def started(*identifiers: int) -> View:
    return first_view(nodes(*identifiers), partitions=PARTITIONS)


def finish(view: View) -> View:
    """Let every node get ready, until data is where it is wanted."""
    for _ in range(20):
        view = begin_move(view, view.wanted)
        if view.target is None:
            return view
        for node in sorted(view.awaited):
            view = note_ready(view, node)
        view = end_move(view)
    raise AssertionError("moves follow each other without an end")


def test_new_and_old_owners_decide_together_until_the_data_is_copied() -> None:
    view = begin_move(started(1, 2, 3), nodes(1, 2, 3, 4))
    assert view.epoch == 2
    assert view.awaited == {4}
    assert view.partitions == PARTITIONS
    moving = [each for each in range(PARTITIONS) if len(view.owners(each)) == 2]
    assert len(moving) == PARTITIONS * 3 // 4
    assert all(set(view.owners(each)[0]) == {1, 2, 3} for each in moving)
    assert end_move(view) is view

    ready = note_ready(view, 4)
    assert (ready.epoch, ready.ready) == (2, (4,))
    assert note_ready(ready, 4) is ready
    assert note_ready(ready, 1) is ready

    ended = end_move(ready)
    assert (ended.epoch, ended.target, ended.ready) == (3, None, ())
    assert ended.current == view.target


def test_without_a_change_the_epoch_stays() -> None:
    view = started(1, 2, 3)
    assert begin_move(view, nodes(3, 2, 1)) is view
    assert end_move(view) is view
    assert note_ready(view, 1) is view


def test_a_move_ends_before_the_next_begins() -> None:
    view = begin_move(started(1, 2, 3), nodes(1, 2, 3, 4))
    later = begin_move(view, nodes(1, 2, 3, 4, 5))
    assert (later.epoch, later.target) == (view.epoch, view.target)
    assert [node.identifier for node in finish(later).current.nodes] == [1, 2, 3, 4, 5]


def test_a_move_is_given_up_when_the_node_that_it_waits_for_is_gone() -> None:
    view = begin_move(started(1, 2, 3), nodes(1, 2, 3, 4))
    back = begin_move(view, nodes(1, 2, 3))
    assert (back.epoch, back.target, back.current) == (3, None, view.current)
    other = begin_move(view, nodes(1, 2, 3, 5))
    assert other.epoch == 3
    assert other.awaited == {5}


def test_a_move_waits_for_those_that_fetch_a_partition() -> None:
    still = started(1, 2, 3)
    assert still.fetching(0) == ()
    view = begin_move(still, nodes(2, 3, 4, 5))
    assert view.awaited == {node for each in range(PARTITIONS) for node in view.fetching(each)}


def test_remaining_owners_fetch_from_leaving_ones() -> None:
    view = begin_move(started(1, 2, 3), nodes(1))
    assert view.awaited == {1}
    assert end_move(view) is view
    assert end_move(note_ready(view, 1)).current.rows == ((1,),) * PARTITIONS


def test_a_drained_node_gives_all_data_away_and_stays_in_the_view() -> None:
    drained = [*nodes(1, 2, 3), PlacedNode(4, 0.0)]
    view = finish(begin_move(started(1, 2, 3, 4), drained))
    assert [node.identifier for node in view.current.nodes] == [1, 2, 3]
    assert wanted_nodes(view, [1, 2, 3, 4]) == tuple(drained)
    with pytest.raises(ConfigurationError, match="no node would hold"):
        begin_move(view, [PlacedNode(each, 0.0) for each in (1, 2, 3, 4)])


def test_each_node_is_described_by_what_it_does() -> None:
    first, fourth, fifth = nodes(1, 4, 5)
    moving = begin_move(begin_move(started(1, 2, 3), nodes(1, 2, 3, 4)), nodes(1, 2, 3, 4, 5))
    assert [moving.state_of(each) for each in (first, fourth, fifth)] == [
        "holding",
        "copying",
        "waiting",
    ]
    assert note_ready(moving, 4).state_of(fourth) == "ready"
    drained = PlacedNode(4, 0.0)
    leaving = begin_move(started(1, 2, 3, 4), [*nodes(1, 2, 3), drained])
    assert leaving.state_of(drained) == "leaving"
    assert finish(leaving).state_of(drained) == "drained"


def test_if_only_drained_nodes_are_left_they_hold_everything() -> None:
    view = begin_move(started(1, 2), [PlacedNode(1), PlacedNode(2, 0.0, "attic")])
    assert wanted_nodes(view, [2]) == (PlacedNode(2, 1.0, "attic"),)


@dataclass
class Knowledge:
    """Who knows each partition's last value, when always as few as possible learn it.

    `apart` turns which majority that is, so that they meet as seldom as they can.
    """

    knowing: dict[int, set[int]] = field(default_factory=dict)

    def write(self, view: View, apart: int) -> None:
        for partition in range(PARTITIONS):
            self.knowing[partition] = {
                node
                for row in view.owners(partition)
                for node in (row[apart % len(row) :] + row[: apart % len(row)])[: _majority(row)]
            }

    def copy_to(self, node: int, view: View) -> None:
        """Let a node ask a majority of the old owners for all that it has to."""
        for partition in range(PARTITIONS):
            if node in view.fetching(partition):
                assert self.is_found(view.current.rows[partition], partition)
                self.knowing[partition].add(node)

    def is_found(self, row: tuple[int, ...], partition: int) -> bool:
        """Whether every majority of a row has somebody who knows."""
        return len(set(row) - self.knowing[partition]) < _majority(row)

    def check(self, view: View) -> None:
        for partition in range(PARTITIONS):
            assert any(self.is_found(row, partition) for row in view.owners(partition))


def _majority(row: tuple[int, ...]) -> int:
    return len(row) // 2 + 1


@pytest.mark.slow
@settings(max_examples=share_of(150))
@given(
    st.sets(st.integers(1, 7), min_size=1),
    st.lists(
        st.one_of(
            st.dictionaries(st.integers(1, 7), st.sampled_from([0.0, 1.0, 2.0]), min_size=1),
            st.integers(1, 7),
        ),
        max_size=12,
    ),
    st.integers(0, 2),
)
def test_no_decision_is_lost_by_any_moves(
    first: set[int], steps: list[dict[int, float] | int], apart: int
) -> None:
    view = started(*first)
    knowledge = Knowledge()
    knowledge.write(view, apart)
    for step in steps:
        before = view
        if isinstance(step, int):
            if step in view.awaited:
                knowledge.copy_to(step, view)
            view = end_move(note_ready(view, step))
        elif any(step.values()):
            view = begin_move(view, [PlacedNode(*each) for each in step.items()])
        decides_otherwise = (view.current, view.target) != (before.current, before.target)
        assert view.epoch == before.epoch + decides_otherwise
        knowledge.check(view)
        if apart:
            knowledge.write(view, apart + view.epoch)
        assert decode_view(encode_view(view)) == view
    ended = finish(view)
    assert ended.current.nodes == tuple(node for node in ended.wanted if node.weight)


def test_invalid_bytes_are_refused_as_a_view() -> None:
    with pytest.raises(InvalidRequest, match="not a view"):
        decode_view(b"\x93\x01")
    with pytest.raises(InvalidRequest, match="format 9"):
        decode_view(b"\x96\x09\x01\xc4\x00\xc0\x90\x90")


def test_a_move_to_nodes_that_are_down_can_be_postponed() -> None:
    before = first_view(nodes(1, 2, 3), partitions=PARTITIONS)
    moving = begin_move(before, nodes(4, 5, 6))
    assert before.replicas == moving.replicas == 3
    assert lacks_quorum(moving, alive={1, 2, 3})
    assert not lacks_quorum(moving, alive={1, 2, 4, 5})
    assert not lacks_quorum(before, alive={1, 2, 3})
    postponed = postpone_move(moving, nodes(4, 5, 6))
    assert (postponed.target, postponed.current.rows) == (None, before.current.rows)
    assert postponed.current.epoch > before.current.epoch
    noted = postpone_move(before, nodes(4, 5, 6))
    assert (noted.target, noted.wanted) == (None, postponed.wanted)
