"""Counts the calls in a second, of this process alone and of several at once."""

from __future__ import annotations

import logging
import multiprocessing
import time
from concurrent.futures import ProcessPoolExecutor
from multiprocessing.synchronize import Barrier
from typing import Final

from benchmarks import report
from benchmarks.blocking.clients import calls_of, repeat

PROCESSES: Final = 8
WARM_UP_SECONDS: Final = 0.3

_start: list[Barrier] = []
"""Where a process of the pool waits for the others."""


def measure(addresses: dict[str, str], rounds: int, seconds: float) -> report.Samples:
    """Measure each call of all systems in turn, from one process and from several."""
    samples: report.Samples = {name: {} for name in addresses}
    context = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(PROCESSES, context, _keep, (context.Barrier(PROCESSES),)) as pool:
        for label in list(calls_of(report.OURS, addresses[report.OURS])) * rounds:
            for name, address in addresses.items():
                if label in calls_of(name, address):
                    work = name, address, label, seconds
                    found = samples[name]
                    found.setdefault(label, []).append(_rate(*work))
                    rates = [pool.submit(_rate, *work) for _ in range(PROCESSES)]
                    found.setdefault(of_many(label), []).append(
                        sum(each.result() for each in rates)
                    )
    return samples


def _keep(start: Barrier) -> None:
    logging.disable(logging.CRITICAL)
    _start.append(start)


def _rate(name: str, address: str, label: str, seconds: float) -> float:
    call = calls_of(name, address)[label]
    until = time.perf_counter() + WARM_UP_SECONDS
    repeat(name, call, lambda: time.perf_counter() < until)
    for start in _start:
        start.wait(60)
    begin = time.perf_counter()
    count = repeat(name, call, lambda: time.perf_counter() - begin < seconds)
    return count / (time.perf_counter() - begin)


def of_many(label: str) -> str:
    """Return the label of the row for several processes."""
    return f"{label}, {PROCESSES} processes"
