"""The one rule by which every system is warmed, and the wait for the others to be idle.

All servers of a benchmark are descendants of its process, which is how both find them.
"""

from __future__ import annotations

import asyncio
import os
import sys
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from statistics import geometric_mean, mean
from typing import Final, NamedTuple

import psutil

ROW_SECONDS: Final = 0.25
"""How long each workload runs in a pass. In longer turns, Java would compile for only one."""
WINDOW_SECONDS: Final = 5.0
WINDOWS_MIN: Final = 2
"""On each side of the comparison."""
RISE_MAX: Final = 1.03
COMPILING_MAX: Final = 0.05
"""Of one core. Java's rate can stay flat for a long time while its compiler works off a queue."""
SECONDS_MAX: Final = 300.0
IDLE_CORES: Final = 0.25
"""Three idle Cassandra nodes alone take half as much."""
IDLE_SAMPLE_SECONDS: Final = 0.25
IDLE_SECONDS_MAX: Final = 30.0
QUICK: Final = "QUORATE_BENCH_QUICK"
"""If this variable is set, a warm-up is one pass, and nothing waits. Peers are then still cold."""
UNFINISHED: Final[list[str]] = []
"""The systems whose warm-up has reached `SECONDS_MAX`. Their tables say so."""


class Window(NamedTuple):
    """Some whole passes over the workloads."""

    seconds: float
    rate: float
    """The geometric mean of their rates, in which a slow workload counts as much as a fast one."""
    compiling: float = 0.0
    """How many cores Java's compilers have used."""


def has_plateau(windows: Sequence[Window]) -> bool:
    """Return whether the last third of a warm-up was no faster than the third before.

    So the longer a rate has risen, the longer it has to stay flat.
    """
    count = max(len(windows) // 3, WINDOWS_MIN)
    if len(windows) < 2 * count:
        return False
    before, last = windows[-2 * count : -count], windows[-count:]
    is_flat = mean(each.rate for each in last) <= RISE_MAX * mean(each.rate for each in before)
    return is_flat and mean(each.compiling for each in last[-WINDOWS_MIN:]) <= COMPILING_MAX


def is_over(windows: Sequence[Window]) -> bool:
    """Return whether a warm-up ends after these windows."""
    return has_plateau(windows) or sum(each.seconds for each in windows) >= SECONDS_MAX


async def run(name: str, one_pass: Callable[[], Awaitable[Iterable[float]]]) -> None:
    """Warm a system. `one_pass` runs each of its workloads briefly, and returns their rates."""
    await until_idle()
    progress = _Progress(name)
    while not progress.add(await one_pass()):
        pass


def run_blocking(name: str, one_pass: Callable[[], Iterable[float]]) -> None:
    """Do what `run` does, without an event loop."""
    until_idle_blocking()
    progress = _Progress(name)
    while not progress.add(one_pass()):
        pass


async def until_idle() -> None:
    """Wait until no server compiles, compacts or takes a checkpoint. Call it before each turn."""
    await asyncio.to_thread(until_idle_blocking)


def until_idle_blocking() -> None:
    """Do what `until_idle` does, without an event loop."""
    deadline = time.monotonic() + IDLE_SECONDS_MAX
    while not is_quick() and (busy := _busy_cores()) > IDLE_CORES:
        if time.monotonic() > deadline:
            print(f"the servers are not idle: they use {busy:.2f} cores", file=sys.stderr)
            return


def is_quick() -> bool:
    """Return whether this run only tries a benchmark, or measures Quorate alone."""
    return bool(os.environ.get(QUICK))


def make_quick() -> None:
    """Shorten all warm-ups of this process and its children."""
    os.environ[QUICK] = "1"


class _Progress:
    """Collects passes into windows."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._windows: list[Window] = []
        self._begin_window()

    def add(self, rates: Iterable[float]) -> bool:
        """Record a pass, and return whether it was the last."""
        self._rates += [rate for rate in rates if rate > 0]
        if is_quick():
            return True
        seconds = time.monotonic() - self._began
        if seconds < WINDOW_SECONDS:
            return False
        compiling = _growth(self._compiled, _compiler_seconds()) / seconds
        self._windows.append(Window(seconds, geometric_mean(self._rates), compiling))
        self._begin_window()
        if not is_over(self._windows):
            return False
        first, last = self._windows[0], self._windows[-1]
        if not (is_warm := has_plateau(self._windows)):
            UNFINISHED.append(self._name)
        print(
            f"{self._name} is {'warm' if is_warm else 'NOT YET warm'} after "
            f"{sum(each.seconds for each in self._windows):.0f} s, at {last.rate / first.rate:.2f} "
            f"times its first rate, with {last.compiling:.2f} cores compiling",
            flush=True,
        )
        return True

    def _begin_window(self) -> None:
        self._rates: list[float] = []
        self._began, self._compiled = time.monotonic(), _compiler_seconds()


def _busy_cores() -> float:
    servers = psutil.Process().children(recursive=True)

    def cpu_seconds() -> dict[int, float]:
        used = {}
        for server in servers:
            with suppress(psutil.NoSuchProcess):
                used[server.pid] = sum(server.cpu_times()[:2])
        return used

    began, before = time.monotonic(), cpu_seconds()
    time.sleep(IDLE_SAMPLE_SECONDS)
    return _growth(before, cpu_seconds()) / (time.monotonic() - began)


def _compiler_seconds() -> dict[int, float]:
    """Return the CPU time of each of HotSpot's compiler threads, such as `C2 CompilerThre`."""
    used = {}
    for server in psutil.Process().children(recursive=True):
        for name in Path(f"/proc/{server.pid}/task").glob("*/comm"):
            with suppress(OSError):  # the thread has ended
                if " CompilerThre" in name.read_text():
                    nanoseconds = name.with_name("schedstat").read_text().split()[0]
                    used[int(name.parent.name)] = int(nanoseconds) / 1e9
    return used


def _growth(before: dict[int, float], after: dict[int, float]) -> float:
    return sum(seconds - before.get(number, 0.0) for number, seconds in after.items())
