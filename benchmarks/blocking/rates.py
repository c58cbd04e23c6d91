"""Counts the calls in a second, of this process alone and of several at once."""

from __future__ import annotations

import logging
import multiprocessing
import time
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from multiprocessing.synchronize import Barrier
from typing import Final

from benchmarks import report, warm_up
from benchmarks.blocking.clients import calls_of, repeat

PROCESSES: Final = 8

_start: list[Barrier] = []
"""Where a process of the pool waits for the others."""


def measure(addresses: dict[str, str], rounds: int, seconds: float) -> report.Samples:
    """Measure each call of all systems in turn, from one process and from several."""
    samples: report.Samples = {name: {} for name in addresses}
    context = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(PROCESSES, context, _keep, (context.Barrier(PROCESSES),)) as pool:
        for name, address in addresses.items():
            warm_up.run_blocking(name, partial(_one_pass, pool, name, address))
        for label in list(calls_of(report.OURS, addresses[report.OURS])) * rounds:
            for name, address in addresses.items():
                if label in calls_of(name, address):
                    work = name, address, label, seconds
                    found = samples[name]
                    warm_up.until_idle_blocking()
                    found.setdefault(label, []).append(_rate(*work))
                    found.setdefault(of_many(label), []).append(_rate_of_many(pool, *work))
    return samples


def _one_pass(pool: ProcessPoolExecutor, name: str, address: str) -> list[float]:
    works = [(name, address, label, warm_up.ROW_SECONDS) for label in calls_of(name, address)]
    return [rate for work in works for rate in (_rate(*work), _rate_of_many(pool, *work))]


def _rate_of_many(
    pool: ProcessPoolExecutor, name: str, address: str, label: str, seconds: float
) -> float:
    rates = [pool.submit(_rate, name, address, label, seconds) for _ in range(PROCESSES)]
    return sum(each.result() for each in rates)


def _keep(start: Barrier) -> None:
    logging.disable(logging.CRITICAL)
    _start.append(start)


def _rate(name: str, address: str, label: str, seconds: float) -> float:
    call = calls_of(name, address)[label]
    for start in _start:
        start.wait(60)
    begin = time.perf_counter()
    count = repeat(name, call, lambda: time.perf_counter() - begin < seconds)
    return count / (time.perf_counter() - begin)


def of_many(label: str) -> str:
    """Return the label of the row for several processes."""
    return f"{label}, {PROCESSES} processes"
