"""Measures the 99th percentile of writes, in a run that lasts until Quorate has taken a checkpoint.

The other rows take a second or two, so they mostly fall between checkpoints.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Final

from benchmarks import report, warm_up

STORE: Final = "*/snapshots/*/*.snap"
MAPS: Final = "*/maps/data.mdb"
DATABASES: Final = "*/databases/*/*.db-base"
"""Below a cluster's directory, the files that only a checkpoint writes."""
NODES: Final = 3
SECONDS_MIN: Final = 10
SECONDS_MAX: Final = 400
QUIET_SECONDS: Final = 2
"""A checkpoint has ended once its files have not changed for this long."""
BUSY_SECONDS: Final = 20
"""Under a heavy load they never pause. This many seconds with changes then include a whole one."""

Call = Callable[[], Awaitable[object]]


class Checkpoints:
    """Watches the files of a cluster's checkpoints, from its creation on."""

    def __init__(self, directory: Path, pattern: str) -> None:
        self._directory = directory
        self._pattern = pattern
        self._files = self._look()
        self._nodes: set[str] = set()
        self._quiet = self._changes = 0

    def have_ended(self) -> bool:
        """Return whether each node has taken one. It is to be called once a second."""
        before, self._files = self._files, self._look()
        changed = {path.parts[0] for path, _ in self._files - before}
        self._quiet = 0 if changed else self._quiet + 1
        self._changes += bool(changed)
        self._nodes |= changed
        has_paused = self._quiet >= QUIET_SECONDS or self._changes >= BUSY_SECONDS
        return len(self._nodes) >= NODES and has_paused

    def _look(self) -> set[tuple[Path, int]]:
        found = set()
        for path in self._directory.glob(self._pattern):
            try:
                found.add((path.relative_to(self._directory), path.stat().st_mtime_ns))
            except FileNotFoundError:
                continue  # a newer snapshot has replaced it
        return found


def p99_of(label: str) -> str:
    """Return the label of the row with the 99th percentile of another row."""
    return f"{label}: 99th percentile (ms)"


def slowest_of(label: str) -> str:
    """Return the label of the row with the rate of the slowest second."""
    return f"{label}: slowest second"


def metrics(label: str, against: tuple[str, ...] | None = None) -> list[report.Metric]:
    """Return the two rows that belong to the row `label`."""
    return [
        report.Metric(p99_of(label), p99_of(label), higher=False, against=against),
        report.Metric(slowest_of(label), slowest_of(label), higher=True, against=against),
    ]


async def measure(
    label: str, calls: Mapping[str, Call], in_flight: int, directory: Path, pattern: str
) -> report.Samples:
    """Run each system's call. Our cluster is in `directory`, and its checkpoints are `pattern`.

    Raises TimeoutError if no checkpoint comes.
    """
    samples: report.Samples = {}
    seconds = 1 if warm_up.is_quick() else SECONDS_MIN
    for name in sorted(calls, key=lambda name: name != report.OURS):
        await warm_up.until_idle()
        waits = name == report.OURS and not warm_up.is_quick()
        has_ended = Checkpoints(directory, pattern).have_ended if waits else lambda: True
        latencies, counts = await _run(calls[name], in_flight, seconds, has_ended)
        seconds = len(counts)
        samples[name] = {
            p99_of(label): [sorted(latencies)[len(latencies) * 99 // 100] * 1000],
            slowest_of(label): [float(min(counts))],
        }
    return samples


async def _run(
    call: Call, in_flight: int, seconds: int, has_ended: Callable[[], bool]
) -> tuple[list[float], list[int]]:
    """Return the time of each call, and how many ended in each second."""
    latencies: list[float] = []
    counts: list[int] = []
    is_running = True

    async def work() -> None:
        while is_running:
            began = time.perf_counter()
            await call()
            latencies.append(time.perf_counter() - began)

    async with asyncio.timeout(SECONDS_MAX), asyncio.TaskGroup() as workers:
        for _ in range(in_flight):
            workers.create_task(work())
        while is_running:
            before = len(latencies)
            await asyncio.sleep(1)
            counts.append(len(latencies) - before)
            is_running = not has_ended() or len(counts) < seconds
    return latencies, counts
