"""Exponential backoff: a pause that doubles after each failure, up to a limit.

Callers that may fail together add jitter from their own source of randomness.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from itertools import count
from typing import Final

_DOUBLINGS_MAX: Final = 64
"""A node may be away for weeks, and a float overflows after about a thousand."""


def backoff(first: float, longest: float, repeats: int) -> float:
    """Return the pause after a failure that follows this many others."""
    return min(math.ldexp(first, min(repeats, _DOUBLINGS_MAX)), longest)


def backoffs(first: float, longest: float = math.inf) -> Iterator[float]:
    """Give the pauses of a series of failures, without end. The first is never shortened."""
    yield first
    for repeats in count(1):
        yield backoff(first, longest, repeats)
