"""The table of members: a shared address book, and one node's changes to it."""

from __future__ import annotations

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.protocol.gossip import AddressBook, Member, MemberState
from quorate.protocol.gossip.core import MemberTable

members = st.builds(
    Member,
    st.integers(0, 9),
    st.just("a"),
    st.integers(1, 3),
    st.sampled_from([MemberState.ALIVE, MemberState.DEAD]),
)


@pytest.mark.slow
@given(st.lists(members, unique_by=lambda member: member.node), st.lists(members), st.integers())
def test_a_table_behaves_like_a_dict(known: list[Member], later: list[Member], seed: int) -> None:
    book = AddressBook(known)
    table = MemberTable(book)
    table.put(Member(10, "own"))
    model = {**book.members, 10: Member(10, "own")}
    for member in later:
        if member.state is MemberState.DEAD and member == model.get(member.node):
            table.forget(member.node)
            del model[member.node]
        else:
            table.put(member)
            model[member.node] = member
        assert {each.node: each for each in table} == model
        assert [table.get(node) for node in range(11)] == [model.get(node) for node in range(11)]
        assert table.present == sum(each.present for each in model.values())
        walked = list(table.walk(random.Random(seed).random))
        assert sorted(each.node for each in walked) == sorted(model)
    assert book.members == {member.node: member for member in known if member.present}


def test_a_walk_works_while_members_are_removed() -> None:
    table = MemberTable(AddressBook())
    for node in range(20):
        table.put(Member(node, "a", state=MemberState.DEAD))
    walk = table.walk(random.Random(0).random)
    next(walk)
    for node in range(10):
        table.forget(node)
    assert {member.node for member in walk} <= set(range(10, 20))


def test_one_table_forgets_a_member_that_others_share() -> None:
    book = AddressBook([Member(1, "a"), Member(2, "b")])
    one, other = MemberTable(book), MemberTable(book)
    one.put(Member(1, "a", 1, MemberState.DEAD))
    one.forget(1)
    assert [member.node for member in one] == [2]
    assert [member.node for member in one.walk(random.Random(1).random)] == [2]
    assert [member.node for member in other] == [1, 2]
