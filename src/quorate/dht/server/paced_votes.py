"""Spreads the Paxos requests of other nodes over the turns of the event loop.

A node that was held up finds all that was sent meanwhile, mostly retries. Any request may get lost
or be overtaken, so it is safe to drop or delay one.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from typing import Final, TypeAlias

from quorate.dht.messages import PaxosRequest
from quorate.runtime.concurrency.pacer import PER_TURN

WAITING_MAX: Final = 50_000
"""Further requests are dropped. Their proposers send them again."""

Ticket: TypeAlias = tuple[int, int, int]
"""The sender, its operation, and the attempt: the same in all retries of a request."""


class PacedVotes:
    """Calls `vote` for up to `PER_TURN` different requests in a turn, and for the others later."""

    def __init__(self, vote: Callable[[int, PaxosRequest], None]) -> None:
        self._vote = vote
        self._in_this_turn: set[Ticket] = set()
        self._waiting: OrderedDict[Ticket, PaxosRequest] = OrderedDict()

    def add(self, sender: int, request: PaxosRequest) -> None:
        """Vote now or later, unless the same request waits or has had its vote in this turn."""
        ticket = sender, request.operation, request.request.attempt
        if ticket in self._in_this_turn:
            return
        if not self._in_this_turn:
            asyncio.get_running_loop().call_soon(self._next_turn)
        if len(self._in_this_turn) < PER_TURN:
            self._in_this_turn.add(ticket)
            self._vote(sender, request)
        elif len(self._waiting) < WAITING_MAX:
            self._waiting[ticket] = request

    def close(self) -> None:
        """Drop the requests that wait."""
        self._waiting.clear()

    def _next_turn(self) -> None:
        self._in_this_turn.clear()
        while self._waiting and len(self._in_this_turn) < PER_TURN:
            (sender, _, _), request = self._waiting.popitem(last=False)
            self.add(sender, request)
