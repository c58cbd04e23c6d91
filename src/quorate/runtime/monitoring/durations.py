"""Counts how long something took, in buckets, so that monitoring can tell how often it is slow."""

from __future__ import annotations

from bisect import bisect_left

from quorate.runtime.monitoring.histogram import BOUNDS, Histogram


class Durations:
    """Collects durations."""

    def __init__(self) -> None:
        self._counts = [0] * (len(BOUNDS) + 1)
        self._seconds = 0.0

    def add(self, seconds: float) -> None:
        """Count one duration."""
        self._counts[bisect_left(BOUNDS, seconds)] += 1
        self._seconds += seconds

    def read(self) -> Histogram:
        """Return what was counted so far."""
        return Histogram(tuple(self._counts), self._seconds)
