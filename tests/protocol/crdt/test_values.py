"""Each kind of CRDT value merges separate changes as users expect."""

from __future__ import annotations

from typing import Any

import pytest

from quorate.errors import InvalidRequest
from quorate.protocol.crdt import (
    Actor,
    AddElements,
    Assign,
    Increment,
    Operation,
    RemoveElements,
    RemoveField,
    Replace,
    Update,
    apply,
    context_of,
    decode_operation,
    encode_operation,
    join,
    value_of,
)


class Replica:
    """A node that coordinates its own changes."""

    def __init__(self, node: int, state: bytes | None = None) -> None:
        self.actor = Actor(node, 1)
        self.state = state

    def do(self, operation: Operation, stamp: int = 0) -> Replica:
        sent = decode_operation(encode_operation(operation))
        self.take(apply(self.state, sent, self.actor, stamp))
        return self

    def take(self, delta: bytes) -> None:
        self.state = delta if self.state is None else join(self.state, delta)

    @property
    def value(self) -> Any:
        assert self.state is not None
        return value_of(self.state)


def apart(*before: Operation) -> tuple[Replica, Replica]:
    """Return two replicas that know the same and nothing of each other from now on."""
    one = Replica(1)
    for operation in before:
        one.do(operation)
    return one, Replica(2, one.state)


def together(one: Replica, other: Replica) -> Any:
    assert one.state is not None
    assert other.state is not None
    assert join(one.state, other.state) == join(other.state, one.state)
    return value_of(join(one.state, other.state))


def test_a_counter_adds_up_all_increments() -> None:
    one, other = apart(Increment(5))
    assert together(one.do(Increment(2)).do(Increment()), other.do(Increment(-4))) == 4


def test_an_element_that_is_added_while_another_removes_it_stays() -> None:
    one, other = apart(AddElements(("a", 7, ("b", b"c"))))
    assert one.value == {"a", 7, ("b", b"c")}
    merged = together(one.do(RemoveElements(("a", 7))), other.do(AddElements(("a", "d"))))
    assert merged == {"a", ("b", b"c"), "d"}


def test_removed_elements_leave_no_data_behind() -> None:
    replica = Replica(1).do(AddElements(("x",)))
    assert replica.state is not None
    size = len(replica.state)
    for number in range(300):
        replica.do(AddElements((number,))).do(RemoveElements((number,)))
    assert replica.value == {"x"}
    assert len(replica.state) < size + 10


def test_siblings_are_kept_until_a_client_that_read_them_writes() -> None:
    one, other = apart(Assign("old"))
    one.do(Assign("mine"))
    other.do(Assign({"theirs": [1, None]}))
    one.take(other.state or b"")
    assert one.value == [{"theirs": [1, None]}, "mine"]
    read = context_of(one.state or b"")
    one.do(Assign("late"))
    # Its author has not read "late".
    one.do(Assign("merged", read))
    assert sorted(one.value) == ["late", "merged"]


def test_a_register_keeps_the_latest_stamp_and_accepts_writes_by_readers() -> None:
    one, other = apart(Replace("old"))
    assert together(one.do(Replace("early"), 10), other.do(Replace("late"), 20)) == "late"
    one.take(other.state or b"")
    # The clock of this one is behind.
    assert one.do(Replace("latest"), 5).value == "latest"
    assert together(one, other) == "latest"


def test_a_map_merges_field_by_field() -> None:
    one, other = apart(
        Update("visits", Increment(3)),
        Update("tags", AddElements(("new",))),
        Update("address", Update("city", Replace("Bern"))),
    )
    one.do(Update("visits", Increment())).do(RemoveField("tags")).do(RemoveField("address"))
    other.do(Update("visits", Increment())).do(Update("tags", AddElements(("vip",))))
    assert together(one, other) == {"tags": {"vip"}, "visits": 5}


def test_a_field_created_with_two_kinds_shows_the_first_until_removed() -> None:
    one, other = Replica(1), Replica(2)
    one.do(Update("x", Replace("text")))
    other.do(Update("x", Increment(1)))
    one.take(other.state or b"")
    assert one.value == {"x": 1}
    assert one.do(RemoveField("x")).value == {}


def nested(depth: int) -> Operation:
    operation: Operation = Increment()
    for _ in range(depth):
        operation = Update("deeper", operation)
    return operation


@pytest.mark.parametrize(
    ("before", "operation", "complaint"),
    [
        (Increment(), AddElements(("a",)), "AddElements is for a set, and this value is a counter"),
        (Update("x", Increment()), Update("x", Replace(1)), "the field 'x' is a counter"),
        (AddElements(("a",)), AddElements((1.5,)), "can't be a key"),
        (Replace(1), Replace({(1, 2): 3, "a": 4, None: 5, 2**70: 1}), "can't be stored"),
        (Increment(2**63 - 1), Increment(), "can't exceed"),
        (Update("x", Increment()), nested(17), "16 deep"),
    ],
)
def test_what_makes_no_sense_is_refused(
    before: Operation, operation: Operation, complaint: str
) -> None:
    state = apply(None, before, Actor(1, 1))
    with pytest.raises(InvalidRequest, match=complaint):
        apply(state, operation, Actor(1, 1))


def test_values_of_different_kinds_cannot_be_joined() -> None:
    counter, elements = (
        apply(None, operation, Actor(1, 1)) for operation in (Increment(), AddElements(("a",)))
    )
    with pytest.raises(InvalidRequest, match="a counter and a set can't be merged"):
        join(counter, elements)
    for nonsense in (b"", b"\x93\x01\x09\x90", b"\x01", b"\x93\x07\x01\x90"):
        with pytest.raises(InvalidRequest):
            value_of(nonsense)
    with pytest.raises(InvalidRequest, match="not an operation"):
        decode_operation(b"\x92\x09\x01")


def test_an_element_nested_too_deep_is_refused() -> None:
    element: Any = 1
    for _ in range(3_000):
        element = (element,)
    with pytest.raises(InvalidRequest, match="too deep"):
        apply(None, AddElements((element,)), Actor(1, 1))
