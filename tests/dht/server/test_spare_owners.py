"""An owner that no quorum needs gets writes a moment later, unless that would delay callers."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest
from tests.dht.server.linked import linked

from quorate.dht.server.peer_requests import EAGER_NS, QUICK_NS, SLOW_WRITES, PeerRequests
from quorate.protocol.leaderless import OtherView, Store, Stored

OWNERS = ((1, 2, 3),)


class Node:
    """The requests of node 1, with a clock that the test sets."""

    def __init__(self) -> None:
        self.now, self.down, self.posted = 1, set(), asyncio.Queue()
        self.requests = PeerRequests(
            1,
            SimpleNamespace(go_on=None),
            SimpleNamespace(monotonic=lambda: self.now),
            lambda node, request: self.posted.put_nowait((node, request)),
            linked(lambda node: node not in self.down),
        )

    def spare(self, owners: tuple[tuple[int, ...], ...] = OWNERS) -> list[int]:
        return list(self.requests.spare_owners(owners, self.now))


def test_the_owners_that_are_asked_at_once_are_a_majority_that_is_up() -> None:
    async def test() -> None:
        node = Node()
        assert node.spare() == [3]
        assert node.spare(((1, 2, 3, 4, 5),)) == [4, 5]
        assert node.spare(((1, 2),)) == node.spare(((1, 2, 3), (1, 2, 4))) == []
        node.down.add(2)
        assert node.spare() == [2]

    asyncio.run(test())


def test_after_slow_writes_all_owners_are_asked_at_once_for_a_while() -> None:
    async def test() -> None:
        node = Node()
        almost = [QUICK_NS + 1] * (SLOW_WRITES - 1)
        for took in (*almost, QUICK_NS, *almost):
            node.requests.note_quorum(node.now - took)
            assert node.spare() == [3]
        node.requests.note_quorum(node.now - QUICK_NS - 1)
        assert node.spare() == []
        node.now += EAGER_NS
        node.requests.note_quorum(node.now)
        assert node.spare() == [3]
        node.requests.note_quorum(node.now - 5 * QUICK_NS)  # it has waited for the spare owner
        assert node.spare() == []

    asyncio.run(test())


def test_held_writes_leave_together_and_also_when_the_node_stops() -> None:
    async def test() -> None:
        node = Node()
        a, b, c = (Store(number, 1, ()) for number in range(3))
        for write in (a, b):
            node.requests.hold(3, write)
        assert node.posted.empty()
        assert [await node.posted.get(), node.posted.get_nowait()] == [(3, a), (3, b)]
        node.requests.hold(3, c)
        node.requests.close()
        assert node.posted.get_nowait() == (3, c)

    asyncio.run(test())


@pytest.mark.parametrize("has_moved", [False, True])
def test_held_writes_share_a_request_and_each_gets_its_own_reply(*, has_moved: bool) -> None:
    async def test() -> None:
        node, replies = Node(), []
        writer = SimpleNamespace(
            time_out=lambda _: None, on_reply=lambda _, __, reply: replies.append(reply)
        )
        a, b, a_again, large = (b"a", b"1"), (b"b", b"2"), (b"a", b"3"), (b"c", bytes(5_000))
        for record, epoch in ((a, 1), (b, 1), (a_again, 1), (large, 1), (b, 2)):
            node.requests.begin(lambda _: writer)
            node.requests.hold(3, Store(node.requests.last, epoch, (record,)))
        assert [(await node.posted.get())[1] for _ in range(4)] == [
            Store(3, 1, (a_again,)),
            Store(4, 1, (large,)),
            Store(6, 1, (a, b)),
            Store(5, 2, (b,)),
        ]
        for _ in range(2):
            node.requests.on_reply(3, OtherView(6, 2) if has_moved else Stored(6, ((1, 77),)))
        stored = [Stored(1), Stored(2, ((0, 77),))]
        assert replies == ([OtherView(1, 2), OtherView(2, 2)] if has_moved else stored)

    asyncio.run(test())
