"""The text format of Prometheus."""

from __future__ import annotations

import pytest

from quorate.runtime.monitoring.durations import Durations
from quorate.runtime.monitoring.histogram import BOUNDS
from quorate.runtime.monitoring.prometheus import Metric, counter, gauge, page_of, samples_of


def test_labels_are_escaped() -> None:
    size = Metric("size_bytes", "gauge", "", [({"name": 'a "b"\\\n'}, 1)])
    assert page_of([size]) == '# TYPE size_bytes gauge\nsize_bytes{name="a \\"b\\"\\\\\\n"} 1\n'


def test_numbers_keep_all_their_digits() -> None:
    metrics = [gauge("a", "", 1234567.25), counter("b", "", 2**60 + 1), gauge("c", "", value=True)]
    lines = [line for line in page_of(metrics).splitlines() if not line.startswith("#")]
    assert lines == ["a 1234567.25", "b 1152921504606846977", "c 1"]


def test_each_bucket_has_all_shorter_times() -> None:
    times = Durations()
    for seconds in (0, BOUNDS[0], BOUNDS[1], 100):
        times.add(seconds)
    found = samples_of([Metric("t", "histogram", "", [({"peer": "b"}, times.read())])])
    buckets = [value for name, value in found.items() if name.startswith("t_bucket")]
    assert buckets == [2, *[3] * (len(BOUNDS) - 1), 4]
    assert 't_bucket{peer="b",le="+Inf"}' in found
    assert found['t_count{peer="b"}'] == 4
    assert found['t_sum{peer="b"}'] == pytest.approx(100 + BOUNDS[0] + BOUNDS[1])


def test_a_metric_without_values_is_left_out() -> None:
    assert page_of([Metric("size_bytes", "gauge", "The size.", [])]) == ""
