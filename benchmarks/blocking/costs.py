"""Accounts for one call: processor time, wake-ups of threads and system calls, on both sides."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from benchmarks import report

CALLS: Final = 300
SIDES: Final = ("client", "nodes")
METHOD: Final = (
    f"The mean of {CALLS} blocking calls from one process, including background work. Figures for "
    "the nodes are the sum of all three. A wake-up is counted whenever a sleeping thread "
    "resumes. `strace` counts the system calls in a separate run. Syncs and messages are counted "
    "in `tests/simulation/test_costs.py`."
)


def table(calls: dict[str, Callable[[], object]], nodes: Sequence[int]) -> report.Table:
    """Measure each call. `nodes` has the ids of their processes."""
    sides = dict(zip(SIDES, ([os.getpid()], nodes), strict=True))
    samples: report.Samples = {}
    for label, call in calls.items():
        before = {side: _used(pids) for side, pids in sides.items()}
        for _ in range(CALLS):
            call()
        found = {side: _used(pids) for side, pids in sides.items()}
        for place, what in enumerate(("CPU (µs)", "wake-ups")):
            for side in SIDES:
                used = found[side][place] - before[side][place]
                samples.setdefault(f"{side}: {what}", {})[label] = [used / CALLS]
        for side in SIDES if shutil.which("strace") else ():
            counted = _system_calls(sides[side], call)
            samples.setdefault(f"{side}: system calls", {})[label] = [counted]
    metrics = [report.Metric(label, label, higher=False) for label in calls]
    return report.table("What one blocking call costs", METHOD, samples, metrics)


def _used(pids: Sequence[int]) -> tuple[float, int]:
    """Return the microseconds and the wake-ups of all threads so far."""
    nanoseconds = wake_ups = 0
    for pid in pids:
        for thread in Path(f"/proc/{pid}/task").iterdir():
            nanoseconds += int((thread / "schedstat").read_text().split()[0])
            status = (thread / "status").read_text()
            wake_ups += int(status.partition("\nvoluntary_ctxt_switches:")[2].split()[0])
    return nanoseconds / 1000, wake_ups


def _system_calls(pids: Sequence[int], call: Callable[[], object]) -> float:
    with tempfile.NamedTemporaryFile("r") as summary:
        command = ["strace", "-f", "-c", "-o", summary.name, *(f"--attach={pid}" for pid in pids)]
        with subprocess.Popen(command, stderr=subprocess.PIPE) as tracer:
            assert tracer.stderr is not None
            for _ in pids:
                tracer.stderr.readline()  # "attached"
            time.sleep(0.05)
            for _ in range(CALLS):
                call()
            tracer.send_signal(signal.SIGINT)
            tracer.communicate()
        return int(summary.read().splitlines()[-1].split()[3]) / CALLS
