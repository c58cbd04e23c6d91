"""The time of day by the clocks of most nodes. It decides when entries of maps expire.

A single wrong clock must neither hide entries from the clients of its node nor delete them early.
If two nodes differ, nobody knows which of them is right: then the earlier time counts, so that no
entry ends too soon.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Final

from quorate.runtime.ports import Clock

MILLISECOND: Final = 1_000_000
BOUND_MS: Final = 60_000
"""How far a node's clock may differ from those of most others."""


class ClusterTime:
    """Compares this node's wall clock with those that the other nodes have told.

    Between two answers, the monotonic clock goes on with their times. So a wall clock that is set
    counts at once.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._begins: dict[int, int] = {}
        """By node: what its wall clock showed when this node's monotonic clock was at zero."""
        self._sorted: list[int] = []

    @property
    def wall_ms(self) -> int:
        """This node's wall clock in Unix milliseconds."""
        return self._clock.wall() // MILLISECOND

    @property
    def now_ms(self) -> int:
        """The time by most clocks, in Unix milliseconds."""
        passed = self._clock.monotonic() // MILLISECOND
        own = self.wall_ms - passed
        others = self._sorted
        middle = len(others) // 2
        place = bisect_left(others, own)
        if place < middle:
            own = others[middle - 1]
        elif place > middle:
            own = others[middle]
        return own + passed

    def told(self, node: int, wall_ms: int) -> None:
        """Note what another node's clock shows now."""
        self._begins[node] = wall_ms - self._clock.monotonic() // MILLISECOND
        self._sorted = sorted(self._begins.values())

    def complaint(self) -> str:
        """Return what is wrong with this node's clock; empty if it agrees with most others."""
        everybody = len(self._begins) + 1
        own = self.wall_ms - self._clock.monotonic() // MILLISECOND
        for sign, way in ((1, "ahead of"), (-1, "behind")):
            differences = (sign * (own - begin) for begin in self._sorted)
            far = [difference for difference in differences if difference > BOUND_MS]
            # This node counts too: if two nodes differ, nobody knows which of them is wrong.
            if 2 * len(far) > everybody:
                return (
                    f"clock skew: this node's clock is {min(far) / 1000:.0f} s {way} those of the "
                    "others. Until you correct it, only other nodes accept writes"
                )
        return ""
