"""An owner that no quorum needs gets writes a moment later, unless that would delay callers."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

from tests.dht.server.linked import linked

from quorate.dht.server.peer_requests import EAGER_NS, QUICK_NS, PeerRequests
from quorate.protocol.leaderless import Store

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


def test_after_a_slow_write_all_owners_are_asked_at_once_for_a_while() -> None:
    async def test() -> None:
        node = Node()
        node.now += QUICK_NS
        node.requests.note_quorum(1)
        assert node.spare() == [3]
        node.now += 1
        node.requests.note_quorum(1)
        assert node.spare() == []
        node.now += EAGER_NS
        assert node.spare() == [3]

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
