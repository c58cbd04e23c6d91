"""The form in which a node reports how long something took."""

from __future__ import annotations

from typing import Final

import msgspec

BOUNDS: Final = tuple(0.0001 * 2**step for step in range(18))
"""The upper bounds of the buckets in seconds, from 0.1 ms to 13 s."""


class Histogram(msgspec.Struct, frozen=True, array_like=True):
    """How many durations were in each bucket (the last one: above all bounds), and their sum."""

    counts: tuple[int, ...]
    seconds: float
