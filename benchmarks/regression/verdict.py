"""Decides whether a row is worse than before by more than its noise."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from statistics import median
from typing import NamedTuple

from benchmarks.machine import STOLEN_MAX


class Comparison(NamedTuple):
    """The rows of a table that were worse, and the percentage that the host took meanwhile."""

    worse: set[str]
    stolen: float


def verdict(compare: Callable[[], Comparison]) -> str:
    """Compare a table, and again if a row seems worse. Return the result in words."""
    found = compare()
    if found.worse and found.stolen <= STOLEN_MAX:
        again = compare()
        found = Comparison(found.worse & again.worse, again.stolen)
    if found.stolen > STOLEN_MAX:
        return f"inconclusive, since the host took {found.stolen:.0f} % of the processor time"
    return (
        f"worse both times: {'; '.join(sorted(found.worse))}" if found.worse else "no row is worse"
    )


@dataclass
class Row:
    """The values of one row, one for each run. `higher` says whether more is better."""

    higher: bool
    before: list[float] = field(default_factory=list)
    now: list[float] = field(default_factory=list)

    @property
    def is_worse(self) -> bool:
        """Whether the medians differ by more than the runs of either side do among themselves.

        A row that has lost its values is worse, and one that is new is not.
        """
        if not self.before or not self.now:
            return bool(self.before)
        noise = max(max(values) - min(values) for values in (self.before, self.now))
        gain = median(self.now) - median(self.before)
        return (-gain if self.higher else gain) > noise

    def line(self, name: str) -> str:
        """Return the row as text. A ratio above 1 is an improvement."""
        ratio = "-"
        if self.before and self.now and min(median(self.before), median(self.now)) > 0:
            grown = median(self.now) / median(self.before)
            ratio = f"{grown if self.higher else 1 / grown:.2f}x"
        before, now = (" ".join(f"{each:.4g}" for each in side) for side in (self.before, self.now))
        return f"{name:<30}{ratio:>7} {'WORSE' if self.is_worse else '':<5}  {before} -> {now}"
