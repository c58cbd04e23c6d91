"""Tracks the log position of each group, and which segments it still needs.

This module uses no files. Appending and recovery both use `measure`, so they always agree about the
effect of a write.
"""

from __future__ import annotations

from array import array
from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from quorate.runtime.wal.batches import GroupMark, GroupWrite


class Effect:
    """The effect of one write on the indexes of its group."""

    def __init__(self, kept: int, last: int, snapshot: int, *, replaced: bool) -> None:
        self.kept = kept
        """The last older entry that stays."""
        self.last = last
        self.snapshot = snapshot
        self.replaced = replaced
        """A snapshot after the end replaced the whole log: no older entry stays."""


def measure(write: GroupWrite, last: int, snapshot: int) -> Effect:
    """Return the effect of `write` on a log that ends at `last`, with a snapshot at `snapshot`.

    Raises ValueError if the write would leave a gap, or remove entries that the snapshot covers.
    """
    kept = last
    replaced = False
    if write.truncate_from:
        kept = min(kept, write.truncate_from - 1)
    if write.snapshot is not None and write.snapshot[0] > snapshot:
        snapshot = write.snapshot[0]
        if snapshot > kept:
            kept = snapshot
            replaced = True
    end = kept
    if write.entries:
        start = write.entries[0].index
        if not 1 <= start <= kept + 1:
            raise ValueError(
                f"group {write.group}: entries start at {start}, but the log ends at {kept}"
            )
        for index, entry in enumerate(write.entries, start):
            if entry.index != index:
                raise ValueError(
                    f"group {write.group}: entry {entry.index} stands where {index} belongs"
                )
        kept = min(kept, start - 1)
        end = start + len(write.entries) - 1
    if end < snapshot:
        raise ValueError(
            f"group {write.group}: the log would end at {end}, before its snapshot at {snapshot}"
        )
    return Effect(kept, end, snapshot, replaced=replaced)


class _Span:
    """The valid entries of one group in one segment."""

    def __init__(self) -> None:
        self.last = 0
        self.firsts = array("Q")
        """The first index of each write."""
        self.offsets = array("Q")
        """Where the record of each write begins."""


class Location(NamedTuple):
    """The record that has an entry, and its last entry of this group that is still valid."""

    sequence: int
    offset: int
    last: int


class SegmentRetention:
    """The marks of all groups, and the needed entries of each group in each segment."""

    def __init__(self, marks: Iterable[GroupMark] = ()) -> None:
        self.groups: dict[int, GroupMark] = {mark.group: mark for mark in marks}
        self._live: dict[int, dict[int, _Span]] = {}

    def check(self, writes: Sequence[GroupWrite]) -> None:
        """Raise ValueError if the batch is invalid. Changes nothing."""
        ahead: dict[int, Effect] = {}
        for write in writes:
            before = ahead.get(write.group)
            if before is not None:
                effect = measure(write, before.last, before.snapshot)
            elif (mark := self.groups.get(write.group)) is not None:
                effect = measure(write, mark.last, mark.snapshot[0])
            else:
                effect = measure(write, 0, 0)
            ahead[write.group] = effect

    def apply(self, writes: Sequence[GroupWrite], sequence: int, offset: int) -> None:
        """Note a batch at `offset` in segment `sequence`. Raises ValueError like `check`."""
        for write in writes:
            mark = self.groups.get(write.group)
            if mark is None:
                mark = self.groups[write.group] = GroupMark(write.group)
            self._apply(write, mark, self._live.setdefault(sequence, {}), offset)

    def _apply(
        self, write: GroupWrite, mark: GroupMark, live: dict[int, _Span], offset: int
    ) -> None:
        effect = measure(write, mark.last, mark.snapshot[0])
        if write.hard_state is not None:
            mark.hard_state = write.hard_state
        if effect.replaced:
            self._forget(write.group, 0)
            mark.low_water = effect.snapshot + 1
        elif effect.kept < mark.last:
            self._forget(write.group, effect.kept)
        if write.snapshot is not None and effect.snapshot > mark.snapshot[0]:
            mark.snapshot = write.snapshot
        mark.last = effect.last
        if mark.last == mark.snapshot[0]:
            mark.last_term = mark.snapshot[1]
        if write.entries:
            mark.last_term = write.entries[-1].term
            start = write.entries[0].index
            # Entries that are written again may start below the released index.
            mark.low_water = min(mark.low_water, start)
            span = live.get(write.group)
            if span is None:
                span = live[write.group] = _Span()
            span.last = effect.last
            span.firsts.append(start)
            span.offsets.append(offset)

    def _forget(self, group: int, kept: int) -> None:
        """Note that the group's written entries above `kept` are no longer valid."""
        for live in self._live.values():
            if group in live:
                span = live[group]
                writes = bisect_right(span.firsts, kept)
                del span.firsts[writes:], span.offsets[writes:]
                span.last = min(span.last, kept)
                if not writes:
                    del live[group]

    def locate(self, group: int, index: int) -> Location | None:
        """Return where an entry is, or None if no segment has it."""
        for sequence, live in self._live.items():
            span = live.get(group)
            if span is not None and span.firsts[0] <= index <= span.last:
                after = bisect_right(span.firsts, index)
                last = span.firsts[after] - 1 if after < len(span.firsts) else span.last
                return Location(sequence, span.offsets[after - 1], last)
        return None

    def release(self, group: int, below_index: int) -> None:
        """Note that a group needs no entries below this index.

        Raises ValueError if there is no snapshot that covers them.
        """
        mark = self.groups.get(group)
        if mark is None or below_index > mark.snapshot[0] + 1:
            raise ValueError(
                f"group {group}: entries below {below_index} are still needed, for there is "
                f"no snapshot at {below_index - 1}"
            )
        mark.low_water = max(mark.low_water, below_index)

    def needs(self, sequence: int) -> bool:
        """Return whether any group still needs an entry in this segment."""
        live = self._live.get(sequence, {})
        return any(span.last >= self.groups[group].low_water for group, span in live.items())

    def needing(self, sequence: int) -> list[int]:
        """Return the groups that still need an entry in this segment, or in an earlier one."""
        spans = (each for at, live in self._live.items() if at <= sequence for each in live.items())
        return sorted({group for group, span in spans if span.last >= self.groups[group].low_water})

    def forget_segment(self, sequence: int) -> None:
        """Note that a segment was deleted."""
        self._live.pop(sequence, None)

    def pinning(self, newest: int) -> Mapping[int, int]:
        """Return how many segments, up to `newest`, each group protects from deletion."""
        pinned = dict.fromkeys(sorted(self.groups), 0)
        for sequence in sorted(self._live, reverse=True):
            for group, span in self._live[sequence].items():
                if span.last >= self.groups[group].low_water:
                    pinned[group] = newest - sequence + 1
        return pinned

    def checkpoint(self) -> list[GroupMark]:
        """Return the marks of all groups, sorted by group number."""
        return [self.groups[group] for group in sorted(self.groups)]
