"""When the benchmarks take a server for warm, and a run for one with a checkpoint."""

from __future__ import annotations

import itertools
import json
import math
import os
from collections.abc import Callable
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest
from benchmarks import report, tail, warm_up
from benchmarks.warm_up import SECONDS_MAX, WINDOW_SECONDS, Window, is_over

Curve = Callable[[float], float]


def seconds_to_warm(rate: Curve, compiling: Curve = lambda _: 0.0) -> float:
    windows: list[Window] = []
    while not is_over(windows):
        middle = (len(windows) + 0.5) * WINDOW_SECONDS
        windows.append(Window(WINDOW_SECONDS, rate(middle), compiling(middle)))
    return len(windows) * WINDOW_SECONDS


@pytest.mark.parametrize("rate", [lambda _: 1000.0, lambda at: 1000 - at])
def test_a_rate_that_does_not_rise_takes_the_shortest_warm_up(rate: Curve) -> None:
    assert seconds_to_warm(rate) == 20


def test_a_rise_of_one_percent_a_window_after_a_steep_start_is_no_plateau() -> None:
    def rate(at: float) -> float:
        return min(at, 30) * 30 + min(at, 120) * 2.5

    assert seconds_to_warm(rate) >= 120


def test_a_rate_that_levels_off_slowly_is_followed_to_its_end() -> None:
    def rate(at: float) -> float:
        return 2000 - 1700 * math.exp(-at / 40)

    assert rate(seconds_to_warm(rate)) > 0.98 * 2000


def test_one_slow_window_does_not_end_a_rise() -> None:
    def rate(at: float) -> float:
        return (780 + 14 * min(at, 90)) * (0.7 if 45 < at < 50 else 1)

    assert seconds_to_warm(rate) >= 90


@pytest.mark.parametrize("seed", range(20))
def test_a_flat_rate_is_no_plateau_while_java_compiles(seed: int) -> None:
    """Three Cassandra nodes on two busy cores stay at a tenth of their rate for minutes."""
    noise = Random(seed)

    def rate(at: float) -> float:
        return (200 if at < 100 else 2000) * noise.uniform(0.8, 1.2)

    assert seconds_to_warm(rate, lambda at: 0.3 if at < 110 else 0.01) > 110


def test_a_warm_up_that_finds_no_plateau_ends_anyway() -> None:
    assert seconds_to_warm(lambda at: at) == SECONDS_MAX
    assert seconds_to_warm(lambda _: 1000, lambda _: 1.0) == SECONDS_MAX


def test_a_published_table_names_the_system_that_did_not_become_warm(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = itertools.count(0, WINDOW_SECONDS)
    monkeypatch.delenv(warm_up.QUICK, raising=False)
    monkeypatch.setattr(warm_up, "UNFINISHED", [])
    monkeypatch.setattr(warm_up, "until_idle_blocking", lambda: None)
    monkeypatch.setattr(warm_up, "_compiler_seconds", dict)
    monkeypatch.setattr(warm_up, "time", SimpleNamespace(monotonic=now.__next__))
    rising = itertools.count(1)
    warm_up.run_blocking("java", lambda: [next(rising)])
    warm_up.run_blocking("go", lambda: [1000])

    report.publish([report.Table("Puts", "Method.", ["go", "java"], [])], tmp_path / "tables")

    (table,) = json.loads((tmp_path / "tables").read_text())
    assert "The warm-up of `java` reached its time limit" in table["method"]
    assert "`go`" not in table["method"]


class Tables:
    """The files of the maps of three nodes."""

    def __init__(self, directory: Path) -> None:
        self._paths = [directory / f"node{node}" / "maps" / "data.mdb" for node in range(3)]
        self._times = itertools.count(1)
        for path in self._paths:
            path.parent.mkdir(parents=True)
            path.touch()

    def write(self, *nodes: int) -> None:
        for node in nodes:
            os.utime(self._paths[node], (0, next(self._times)))


def test_a_run_lasts_until_the_checkpoint_of_each_node_has_ended(tmp_path: Path) -> None:
    tables = Tables(tmp_path)
    checkpoints, ended = tail.Checkpoints(tmp_path, tail.MAPS), []
    for nodes in [(), (), (), (0, 1), (), (), (2,), (2,), (), ()]:
        tables.write(*nodes)
        ended.append(checkpoints.have_ended())
    assert ended == [False] * 9 + [True]


def test_a_run_ends_although_checkpoints_never_pause(tmp_path: Path) -> None:
    tables = Tables(tmp_path)
    checkpoints = tail.Checkpoints(tmp_path, tail.MAPS)
    for second in range(1, tail.BUSY_SECONDS + 1):
        tables.write(0, 1, 2)
        assert checkpoints.have_ended() == (second == tail.BUSY_SECONDS)
