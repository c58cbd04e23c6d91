"""`Timeline`: what has happened in the cluster, as this node has seen it since its start."""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Iterable, Iterator
from typing import Final

from quorate.node.monitoring.cluster_event import ClusterEvent
from quorate.runtime.ports import Clock

KEPT: Final = 200
SECONDS_KEPT: Final = 4096
"""For how many seconds the revision is kept. When there are more, every other one is dropped."""
MILLISECOND: Final = 1_000_000
SECOND: Final = 1_000_000_000


class Timeline:
    """The newest events."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._events: deque[ClusterEvent] = deque(maxlen=KEPT)
        self._count = 0
        self._members: tuple[str, ...] = ()
        self._seconds: list[int] = []
        self._revisions: list[int] = []
        """The store's last revision in each of these seconds."""

    def note(self, kind: str, node: str = "", term: int = 0) -> None:
        """Add what has just happened."""
        self._count += 1
        now = self._clock.wall() // MILLISECOND
        self._events.append(ClusterEvent(self._count, now, kind, node, term))

    def note_leader(self, node: str, term: int) -> None:
        """Note who leads, unless this is known."""
        before = self.last("elected")
        if before is None or before.term != term:
            self.note("elected", node, term)

    def note_members(self, names: Iterable[str]) -> None:
        """Note who has joined the cluster or was removed since the last call."""
        before, self._members = self._members, tuple(names)
        if before:
            for name in self._members:
                if name not in before:
                    self.note("joined", name)
            for name in before:
                if name not in self._members:
                    self.note("removed", name)

    def __iter__(self) -> Iterator[ClusterEvent]:
        return iter(self._events)

    def reached(self, revision: int) -> None:
        """Note that the store has a revision now."""
        second = self._clock.wall() // SECOND
        if self._seconds and second <= self._seconds[-1]:
            self._revisions[-1] = revision
            return
        if self._revisions and revision == self._revisions[-1]:
            return
        if len(self._seconds) == SECONDS_KEPT:
            del self._seconds[1::2], self._revisions[1::2]
        self._seconds.append(second)
        self._revisions.append(revision)

    def time_of(self, revision: int) -> int:
        """Return the Unix time in ms at which the store reached a revision; 0: before the start."""
        place = bisect_left(self._revisions, revision)
        known = 0 < place < len(self._seconds)
        return self._seconds[place] * 1000 if known else 0

    def last(self, kind: str) -> ClusterEvent | None:
        """Return the newest event of a kind."""
        return next((each for each in reversed(self._events) if each.kind == kind), None)
