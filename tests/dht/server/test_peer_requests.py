"""The order in which a node asks the owners of a key."""

from __future__ import annotations

import asyncio
from typing import cast

from tests.dht.server.linked import linked

from quorate.dht.messages import Message
from quorate.dht.server.peer_requests import SILENCE_NS, PeerRequests
from quorate.dht.server.replica import Replica
from quorate.protocol.leaderless import Fetch, Fetched
from quorate.runtime.ports import Clock

ME, NEXT, LAST, FIRST = 20, 30, 40, 10
OWNERS = ((FIRST, ME, NEXT, LAST),)


class StandingClock:
    """A clock that the test sets."""

    def __init__(self) -> None:
        self.time = 0

    def monotonic(self) -> int:
        return self.time


class NoReplica:
    """A replica without data."""

    go_on = None


async def operations(clock: StandingClock) -> PeerRequests:
    def post(_: int, __: Message) -> None:
        """Lose it."""

    replica = cast("Replica", NoReplica())
    return PeerRequests(ME, replica, cast("Clock", clock), post, linked())


def test_a_node_asks_itself_first_then_the_next_ones() -> None:
    asking = asyncio.run(operations(StandingClock()))
    assert asking.preference(OWNERS) == [ME, NEXT, LAST, FIRST]


def test_a_silent_node_is_asked_last_but_tried_once_a_second() -> None:
    clock = StandingClock()
    asking = asyncio.run(operations(clock))
    asking.send(NEXT, Fetch(1, 1, (b"key",)))
    clock.time += SILENCE_NS - 1
    asking.send(NEXT, Fetch(2, 1, (b"key",)))
    clock.time += 1
    assert asking.preference(OWNERS) == [ME, LAST, FIRST, NEXT]
    clock.time += SILENCE_NS
    # Asking for the order does not count as a try.
    for _ in range(2):
        assert asking.preference(OWNERS) == [ME, NEXT, LAST, FIRST]
    asking.send(NEXT, Fetch(3, 1, (b"key",)))
    assert not asking.reaches(NEXT)
    asking.on_reply(NEXT, Fetched(3, (None,)))
    assert asking.reaches(NEXT)
