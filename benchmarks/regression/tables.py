"""Measures one table once, with Quorate alone, and prints its rows as JSON.

This file is run by its path in the tree of either commit, and imports the benchmarks of that tree:
those of today use modules that an earlier Quorate does not have. It imports them late, since an
earlier tree lacks some benchmarks.
"""

from __future__ import annotations

import argparse
import asyncio
import inspect
import json
import logging
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from statistics import mean
from typing import Any, Final

import psutil
import uvloop

OURS: Final = "quorate"
SCRUB_BEGINS_SECONDS: Final = 20.0
Rows = dict[str, tuple[float, bool]]
"""The value of each row, and whether more is better."""


def _rows(samples: dict[str, list[float]], metrics: Iterable[Any]) -> Rows:
    """Leave out a row of zeros: its benchmark has counted nothing."""
    found = ((metric, samples.get(metric.name, [])) for metric in metrics)
    return {metric.name: (mean(values), metric.higher) for metric, values in found if any(values)}


async def _wait_for_scrubs(started: float) -> None:
    """Wait until new nodes have scrubbed their data, which takes a third of two cores."""
    await asyncio.sleep(max(started + SCRUB_BEGINS_SECONDS - time.monotonic(), 0))
    nodes = psutil.Process().children()
    for _ in range(60):
        before = sum(sum(node.cpu_times()[:2]) for node in nodes)
        await asyncio.sleep(0.5)
        if sum(sum(node.cpu_times()[:2]) for node in nodes) - before < 0.05:
            return


def simulation(_: Path) -> Rows:
    command = [sys.executable, "-m", "quorate", "simulate", "--seeds", "0-39", "--nodes", "5"]
    summary = json.loads(subprocess.check_output([*command, "--workers", "1", "--json"]))
    return {"times real time": (summary["simulated_seconds"] / summary["cpu_seconds"], True)}


def coordination(directory: Path) -> Rows:
    from benchmarks.coordination import __main__ as table

    # Earlier trees keep the metrics in another module.
    metrics = getattr(table, "METRICS", None) or table.report.METRICS
    return _rows(uvloop.run(table.measure(directory, [OURS], 1, 1.0))[OURS], metrics)


def recipes(directory: Path) -> Rows:
    from benchmarks.recipes.__main__ import measure
    from benchmarks.recipes.embedded import HERE
    from benchmarks.recipes.metrics import EMBEDDED, METRICS

    samples = uvloop.run(measure(directory, [OURS], 1, 0.5))
    return _rows(samples[OURS], METRICS) | _rows(samples[HERE], EMBEDDED)


def maps(directory: Path) -> Rows:
    from benchmarks.maps.__main__ import IN_FLIGHT, _rate
    from benchmarks.maps.peers import KEYS, Quorate

    async def measure() -> Rows:
        peer = Quorate(directory / OURS)
        try:
            await peer.open()
            started = time.monotonic()
            await peer.fill(KEYS)
            await peer.fill_serial(KEYS)
            await _wait_for_scrubs(started)
            return {
                f"{operation}, {in_flight}": (await _rate(peer, operation, in_flight, 0.7), True)
                for operation in peer.operations
                for in_flight in IN_FLIGHT
            }
        finally:
            await peer.close()

    return uvloop.run(measure())


def grpc_servers(_: Path) -> Rows:
    from benchmarks import grpc_servers as table

    table.SERVERS = {OURS: table.SERVERS[OURS]}
    return _rows(table.measure(1, 0.5)[OURS], table.metrics(h2load=True))


def etcd_gateway(directory: Path) -> Rows:
    from benchmarks.etcd_gateway import __main__ as table

    table.PEERS = [kind for kind in table.PEERS if kind.name == OURS]
    samples = uvloop.run(table.measure(directory, 1, native=True))
    return _rows(samples[OURS], table.metrics(native=True))


def sorting(directory: Path) -> Rows:
    from benchmarks.sorting import __main__ as table

    rows: Rows = {}
    for kind, peers in table.PEERS.items():
        data = table.made(kind, directory, 256 * table.MIB)
        ours = next(peer for name, peer in peers.items() if name.startswith(table.OURS))
        work = table.Work(data.path, directory / "sorted", 1024 * table.MIB, 2, directory / "tmp")
        taken = table.measure(ours, work, 120)
        if not taken.failure:
            rows[f"{kind} (s)"] = taken.seconds, False
            rows[f"{kind} (CPU s)"] = taken.processor, False
    return rows


def database(directory: Path) -> Rows:
    from benchmarks.database.__main__ import available, measure

    ours = [peer for peer in available(directory) if peer.name == OURS]
    # Earlier trees take no directory, and return no percentiles.
    more = [directory / OURS] if "ours" in inspect.signature(measure).parameters else []
    rates, times, *_ = uvloop.run(measure(ours, 1, 0.7, *more))
    rows = {f"{work}, {clients}": (rate, True) for (_, work, clients), rate in rates.items()}
    return rows | {work: (seconds, False) for (_, work), seconds in times.items()}


def files(directory: Path) -> Rows:
    from benchmarks.files.__main__ import available, measure

    ours = [peer for peer in available(directory) if peer.name == OURS]
    options = argparse.Namespace(rounds=1, size=256, files=3000, seconds=0.7)
    found = uvloop.run(measure(ours, options))
    return {work: (value, "CPU" not in work) for (_, work), value in found.items()}


TABLES: Final[dict[str, Callable[[Path], Rows]]] = {
    table.__name__: table
    for table in (
        simulation,
        coordination,
        recipes,
        maps,
        grpc_servers,
        etcd_gateway,
        sorting,
        database,
        files,
    )
}

if __name__ == "__main__":
    sys.path[0] = str(Path.cwd())
    os.environ["QUORATE_BENCH_QUICK"] = "1"  # `warm_up.QUICK`, which earlier trees lack
    logging.disable(logging.CRITICAL)
    with tempfile.TemporaryDirectory(prefix="regression-", ignore_cleanup_errors=True) as name:
        print(json.dumps(TABLES[sys.argv[1]](Path(name))))
