"""Tells what the lags of a topic allow and demand of one partition's compaction.

Both count from the append: messages' own times may be years away. The machine's marks have that
time only roughly, so each node also notes where the partition ended at some moments.
"""

from __future__ import annotations

from typing import Final

from quorate.streams.server.machine import PartitionState
from quorate.streams.topics import UNLIMITED, TopicSettings

STEPS: Final = 16
"""A lag is kept to about this share of itself."""


class CompactionLags:
    """What one node has seen of a partition since its start. Where in doubt, it keeps the lag."""

    def __init__(self) -> None:
        self._ends: list[tuple[int, int]] = []
        """Some times, each with the partition's end then."""
        self._clean_ms = 0
        """All that was appended before this time is compacted."""

    def check(
        self,
        state: PartitionState,
        cleaned: int,
        settings: TopicSettings,
        now_ms: int,
        stamp_ms: int,
    ) -> tuple[int, bool]:
        """Return the offset before which a pass may work, and whether one is overdue."""
        least, greatest = settings.compact_after_ms, settings.compact_within_ms
        self._note(state.end, cleaned, [each for each in (least, greatest) if each > 0], stamp_ms)
        known = [*self._ends, *((each.last_ms, each.end) for each in state.marks)]
        ripe = max((end for at, end in known if at + least <= now_ms), default=0)
        first_ms = next((each.first_ms for each in state.marks if each.end > cleaned), now_ms)
        is_overdue = greatest != UNLIMITED and max(first_ms, self._clean_ms) + greatest <= now_ms
        return max(ripe if least else state.end, cleaned), is_overdue

    def _note(self, end: int, cleaned: int, lags: list[int], now_ms: int) -> None:
        ends = self._ends
        step = min(lags) // STEPS
        if not ends or (end > ends[-1][1] and now_ms - ends[-1][0] >= step):
            ends.append((now_ms, end))
        while ends and ends[0][1] <= cleaned:
            self._clean_ms = ends.pop(0)[0]
        del ends[: -4 * STEPS]  # later ones are older than the least lag by now, too
