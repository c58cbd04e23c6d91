"""The text format in which Prometheus reads metrics.

Source: https://prometheus.io/docs/instrumenting/exposition_formats/
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import accumulate
from typing import Final, Literal, TypeAlias

import msgspec

from quorate.runtime.monitoring.histogram import BOUNDS, Histogram

Kind: TypeAlias = Literal["counter", "gauge", "histogram"]
Labels: TypeAlias = Mapping[str, str]
_ESCAPES: Final = str.maketrans({"\\": r"\\", "\n": r"\n", '"': r"\""})


class Metric(msgspec.Struct, frozen=True):
    """A metric, with a value for each set of labels. Only histograms have a `Histogram`."""

    name: str
    kind: Kind
    about: str
    """What it measures, in one line; empty: the page does not say it."""
    values: Sequence[tuple[Labels, float | Histogram]]


def counter(name: str, about: str, value: float) -> Metric:
    """Return a counter without labels."""
    return Metric(name, "counter", about, [({}, value)])


def gauge(name: str, about: str, value: float) -> Metric:
    """Return a gauge without labels."""
    return Metric(name, "gauge", about, [({}, value)])


def page_of(metrics: Iterable[Metric]) -> str:
    """Return the page that Prometheus reads. Metrics without values are left out."""
    return "".join(f"{line}\n" for metric in metrics if metric.values for line in _lines(metric))


def samples_of(metrics: Iterable[Metric]) -> dict[str, float]:
    """Return the same as a page has: each value by its name with labels."""
    return {name: float(value) for metric in metrics for name, value in _samples(metric)}


def _lines(metric: Metric) -> Iterator[str]:
    if metric.about:
        yield f"# HELP {metric.name} {metric.about}"
    yield f"# TYPE {metric.name} {metric.kind}"
    for name, value in _samples(metric):
        # Floats print large numbers with an exponent, and a truth value has to be a number.
        yield f"{name} {value:d}" if isinstance(value, int) else f"{name} {value:.15g}"


def _samples(metric: Metric) -> Iterator[tuple[str, float]]:
    name = metric.name
    for labels, value in metric.values:
        if not isinstance(value, Histogram):
            yield f"{name}{_written(labels)}", value
            continue
        bounds = (*(f"{bound:g}" for bound in BOUNDS), "+Inf")
        for bound, count in zip(bounds, accumulate(value.counts), strict=True):
            yield f"{name}_bucket{_written({**labels, 'le': bound})}", count
        yield f"{name}_sum{_written(labels)}", value.seconds
        yield f"{name}_count{_written(labels)}", sum(value.counts)


def _written(labels: Labels) -> str:
    pairs = ",".join(f'{name}="{value.translate(_ESCAPES)}"' for name, value in labels.items())
    return f"{{{pairs}}}" if pairs else ""
