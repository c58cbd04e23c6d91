"""The hybrid logical clock of a node: its times order the writes of maps, and are Paxos ballots.

Invariant: the clock gives out a number only when a greater one is on disk. So a node whose wall
clock was set back while it was down still begins above every number that it gave before.

Writes are ordered by the clocks of the nodes that coordinate them. Small differences do no harm,
but a clock far ahead would push all other clocks ahead. So the time is that of most nodes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

import msgspec

from quorate.hosting.cluster_time import ClusterTime
from quorate.protocol.leaderless.messages import hybrid_time
from quorate.protocol.paxos.messages import Ballot, BallotSource
from quorate.runtime.disk.storage import LOCAL, Storage
from quorate.runtime.ports import Ports

RESERVED_KEY: Final = LOCAL + b"mark"
RESERVED: Final = hybrid_time(5_000)
"""How far ahead numbers are reserved on disk. A restart may skip as many."""
ONE_SECOND: Final = hybrid_time(1_000)
LEAD: Final = hybrid_time(10_000)
"""How far ahead of the time of day a client may move the numbers."""
REFRESH_SECONDS: Final = 2.0
INCARNATION_BITS: Final = 62

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(int).decode


class HybridClock:
    """Draws increasing numbers (hybrid times) for one node."""

    def __init__(
        self, node: int, storage: Storage, ports: Ports, time: ClusterTime | None = None
    ) -> None:
        upto = storage.get(RESERVED_KEY)
        self._reserved = 0 if upto is None else _decode(upto)
        self.first = self._reserved + 1
        """The lowest number since this start: above all that this node gave or promised before."""
        self._storage = storage
        self.cluster = time or ClusterTime(ports.clock, node)
        self._source = BallotSource(
            node=node,
            incarnation=ports.randomness.bits(INCARNATION_BITS),
            reserved=self._reserved,
        )
        self.since_placed = self._source.next
        """The first ballot drawn under the current placement."""
        self._loop = asyncio.get_running_loop()
        self._waiting: list[tuple[int, Callable[[Ballot], None]]] = []
        self._reserving = False
        self._timer: asyncio.TimerHandle | None = None
        self._used = False

    @property
    def now_ms(self) -> int:
        """The time by most nodes' clocks, in Unix milliseconds."""
        return self.cluster.now_ms

    @property
    def next(self) -> int:
        """The least number that `draw` can give."""
        return self._source.next.number

    def may_pass(self, number: int) -> bool:
        """Return whether a client may ask for a greater number than this."""
        return number <= max(self.next, hybrid_time(self.now_ms) + LEAD)

    def placed(self) -> None:
        """Note that the placement has changed: keys may have other owners from now on."""
        self.since_placed = self._source.next

    def draw(self, above: int, done: Callable[[Ballot], None]) -> None:
        """Call `done` with a number above `above` and not below the wall clock, usually at once."""
        self._used = True
        ballot = None
        if not self._waiting:
            ballot = self._source.draw(Ballot(above, 0, 0), hybrid_time(self.now_ms))
        if ballot is not None:
            done(ballot)
            return
        self._waiting.append((above, done))
        self._reserve()

    def covers(self, number: int) -> bool:
        """Return True if a restart is sure to begin above a number."""
        self._used = True
        if number + ONE_SECOND > self._reserved:
            self._reserve()
        return number <= self._reserved

    def skip_ahead(self) -> None:
        """Let the next start begin above all numbers whose reservation a damaged disk has lost."""
        upto = max(self._reserved, hybrid_time(self.now_ms)) + RESERVED
        self._storage.write(((RESERVED_KEY, _encode(upto)),), lambda: None)

    def close(self) -> None:
        """Drop the waiting callers, and stop the timer."""
        self._waiting.clear()
        if self._timer is not None:
            self._timer.cancel()

    def _reserve(self) -> None:
        """Reserve further numbers on disk."""
        if self._reserving:
            return
        # Numbers can be ahead of the wall clock: after a start, or if it was set back.
        highest = max((self._reserved, *(above for above, _ in self._waiting)))
        behind = highest + ONE_SECOND if self._waiting else 0
        upto = max(hybrid_time(self.now_ms) + RESERVED, behind)
        if upto <= self._reserved:
            return
        self._reserving = True

        def reserved() -> None:
            self._reserving = False
            self._reserved = upto
            self._source.reserve(upto)
            waiting, self._waiting = self._waiting, []
            for above, done in waiting:
                self.draw(above, done)

        self._storage.write(((RESERVED_KEY, _encode(upto)),), reserved)
        if self._timer is None:
            self._timer = self._loop.call_later(REFRESH_SECONDS, self._refresh)

    def _refresh(self) -> None:
        """Reserve more while numbers are used, so that no write has to wait for it."""
        self._timer = None
        if self._used:
            self._used = False
            self._reserve()
