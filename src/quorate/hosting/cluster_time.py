"""The time of day by the clocks of most nodes. All that a node deletes by age goes by it.

A single wrong clock must neither delete data early nor make new data look old. If two nodes differ,
nobody knows which of them is right. Then the earlier time decides what has expired, and the later
one is written on new data, so that nothing ends too soon.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from quorate.protocol.raft.membership import Configuration
from quorate.runtime.ports import Clock
from quorate.store.clock import MILLISECOND, medians
from quorate.store.health import CLOCK_SKEW_MS

FRESH_MS: Final = 6_000
"""Nodes send readings every two seconds. One that is older than this may have been corrected."""


class ClusterTime:
    """Compares this node's wall clock with those of the other members. Times are Unix ms.

    Between two readings, the monotonic clock advances their times. So a wall clock that is set
    counts immediately. Without `members`, every node that was heard counts.
    """

    def __init__(
        self, clock: Clock, node: int = 0, members: Callable[[], Configuration] | None = None
    ) -> None:
        self._clock = clock
        self._node = node
        self._members = members
        self._begins: dict[int, int] = {}
        """By node: what its wall clock showed when this node's monotonic clock was at zero."""
        self._told_at: dict[int, int] = {}
        self._own_begin: int | None = None
        self._before_step: dict[int, tuple[int, int]] = {}
        """By node whose clock was set forward: its former begin, and until when that counts."""

    @property
    def wall_ms(self) -> int:
        """This node's own wall clock."""
        return self._clock.wall() // MILLISECOND

    @property
    def now_ms(self) -> int:
        """The time by most of the clocks heard so far. Of two, the earlier."""
        readings = self._readings()
        return min(medians(readings.values())[0], medians(self._fresh(readings).values())[0])

    @property
    def stamp_ms(self) -> int:
        """The time to write on new data, from which its age counts. Of two clocks, the later."""
        readings = self._readings()
        return max(medians(readings.values())[1], medians(self._fresh(readings).values())[1])

    @property
    def passed_ms(self) -> int:
        """The time to delete by: the clocks of a majority of the voters have passed it.

        It is 0, so that nothing has expired, unless this node has just heard such a majority.
        """
        readings, now = self._fresh(self._readings()), self._monotonic_ms()
        if len(readings) > 1:
            # Another clock may have been corrected in the same moment, without word of it yet.
            for node, (begin, until) in self._before_step.items():
                if now < until and node in readings:
                    readings[node] = min(readings[node], begin + now)
        voters = tuple(readings) if self._members is None else self._members().voters
        times = [readings.get(node, 0) for node in voters] or [0]
        return min(medians(times)[0], medians(readings.values())[0])

    def told(self, node: int, wall_ms: int) -> None:
        """Record what another node's clock shows now."""
        now = self._told_at[node] = self._monotonic_ms()
        self._note_step(node, self._begins.get(node), wall_ms - now)
        self._begins[node] = wall_ms - now

    def keep_members(self, members: Configuration) -> None:
        """Forget the clocks of nodes that have left the cluster."""
        self._begins = {node: at for node, at in self._begins.items() if members.member(node)}

    def ahead_ms(self) -> dict[int, int]:
        """Return how far each node's clock is ahead of `now_ms`. Negative means behind."""
        readings = self._fresh(self._readings())
        now_ms = medians(readings.values())[0]
        return {node: reading - now_ms for node, reading in readings.items()}

    def complaint(self) -> str:
        """Return what is wrong with this node's clock; empty if it agrees with most others."""
        readings = self._readings()
        for sign, way in ((1, "ahead of"), (-1, "behind")):
            differences = (sign * (readings[self._node] - each) for each in readings.values())
            far = [difference for difference in differences if difference > CLOCK_SKEW_MS]
            # This node counts too: if two nodes differ, nobody knows which of them is wrong.
            if 2 * len(far) > len(readings):
                return (
                    f"clock skew: this node's clock is {min(far) / 1000:.0f} s {way} those of the "
                    "others. Until you correct it, only other nodes accept writes"
                )
        return ""

    def _readings(self) -> dict[int, int]:
        passed = self._monotonic_ms()
        readings = {node: begin + passed for node, begin in self._begins.items()}
        readings[self._node] = self.wall_ms
        self._note_step(self._node, self._own_begin, readings[self._node] - passed)
        self._own_begin = readings[self._node] - passed
        return readings

    def _fresh(self, readings: dict[int, int]) -> dict[int, int]:
        """Return the readings without those of the nodes that have fallen silent."""
        oldest = self._monotonic_ms() - FRESH_MS
        told_at = self._told_at
        return {node: at for node, at in readings.items() if told_at.get(node, oldest) >= oldest}

    def _note_step(self, node: int, former: int | None, begin: int) -> None:
        if former is not None and begin > former + CLOCK_SKEW_MS:
            self._before_step[node] = former, self._monotonic_ms() + FRESH_MS

    def _monotonic_ms(self) -> int:
        return self._clock.monotonic() // MILLISECOND
