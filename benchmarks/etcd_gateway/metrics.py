"""The lines of the table, and their goals."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from benchmarks import tail
from benchmarks.report import Metric

CALLS: Final = ("put", "range", "txn")
DEPTHS: Final = (1, 64, 256)
PUTS: Final = "puts/s, 256 in flight"
EVEN: Final = 0.95
"""As fast as etcd, as far as one run can tell: two runs of the same programs differ by so much."""
NATIVE: Final = 1.1
"""What Python must reach of Go's rates where no client of Python is in the way."""


def metrics(*, native: bool) -> tuple[Metric, ...]:
    """Return the lines; those of the native load only where its program is installed."""
    return (*_from_aetcd(), *(_from_h2load() if native else ()))


def _from_aetcd() -> Iterator[Metric]:
    for call in CALLS:
        yield Metric(f"{call}_1", f"{call}, one at a time (ms)", higher=False, floor=EVEN)
        for depth in DEPTHS[1:]:
            yield Metric(f"{call}_{depth}", f"{call}s/s, {depth} in flight", higher=True, floor=1)
    yield from tail.metrics(PUTS)
    yield Metric("watch_ms", "put to 100 watchers (ms)", higher=False, floor=EVEN)
    yield Metric("bare_watch_ms", "put to 100 watchers that only count (ms)", higher=False, floor=1)


def _from_h2load() -> Iterator[Metric]:
    for call in CALLS:
        for depth in DEPTHS:
            key, label = f"native_{call}_{depth}", f"h2load: {call}s/s, {depth} in flight"
            yield Metric(key, label, higher=True, floor=NATIVE)
            yield Metric(
                f"{key}_cpu", f"h2load: CPU a {call}, {depth} in flight (µs)", higher=False
            )
