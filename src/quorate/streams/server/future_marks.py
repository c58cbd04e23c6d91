"""Retention for partitions whose marks are in the future, after the cluster's clock was set back.

A partition's marks never go back in time, so none would expire until that future has come. But a
message is at least as old as the time for which the leader has watched it, by its monotonic clock.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping

from quorate.hosting.cluster_time import ClusterTime
from quorate.runtime.ports import Clock
from quorate.store.clock import MILLISECOND
from quorate.store.health import CLOCK_SKEW_MS
from quorate.streams.server.machine import MARK_SHARE, PartitionState
from quorate.streams.topics import UNLIMITED, Partition


class FutureMarks:
    """What one node has seen of such partitions since its start."""

    def __init__(self, time: ClusterTime, clock: Clock) -> None:
        self._time = time
        self._clock = clock
        self._ends: dict[Partition, deque[tuple[int, int]]] = {}
        """Some monotonic times in milliseconds, each with the partition's end then."""

    def update(self, partitions: Mapping[Partition, PartitionState]) -> None:
        """Find the partitions to watch."""
        future_ms = self._time.stamp_ms + CLOCK_SKEW_MS
        self._ends = {
            partition: self._ends.get(partition, deque())
            for partition, state in partitions.items()
            if state.marks and state.marks[-1].last_ms > future_ms
        }

    def expired(self, partition: Partition, state: PartitionState, keep_ms: int) -> int:
        """Return an offset before which all messages are older than `keep_ms`."""
        ends = self._ends.get(partition)
        if ends is None or keep_ms == UNLIMITED:
            return 0
        now_ms = self._clock.monotonic() // MILLISECOND
        if not ends or (state.end > ends[-1][1] and now_ms - ends[-1][0] >= keep_ms // MARK_SHARE):
            ends.append((now_ms, state.end))
        while ends and ends[0][1] <= state.start:
            ends.popleft()
        return min(max((end for at, end in ends if at < now_ms - keep_ms), default=0), state.stable)
