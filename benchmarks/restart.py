"""Measure how soon a node with a million keys serves again after `kill -9`."""

from __future__ import annotations

import asyncio
import logging
import shutil
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

import psutil  # type: ignore[import-untyped]  # it ships no types
import uvloop

from benchmarks import report
from quorate import AsyncClient
from quorate.local_cluster import LocalCluster

KEYS: Final = 1_000_000
IN_FLIGHT: Final = 2_000
STEP: Final = 7919
"""A prime number, so that the keys are written in no order."""
VALUE: Final = bytes(100)
LIMIT: Final = 3.0


def main() -> int:
    """Parse the command line and run."""
    parser = report.new_parser("restart", __doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--keys", type=int, default=KEYS)
    options = parser.parse_args()
    logging.disable(logging.CRITICAL)
    with tempfile.TemporaryDirectory(prefix="restart-", ignore_cleanup_errors=True) as name:
        times = uvloop.run(measure(Path(name), options.rounds, options.keys))
    seconds, cpu_seconds = map(list, zip(*times, strict=True))
    metrics = [
        report.Metric("seconds", "serves after (s)", higher=False),
        report.Metric("cpu", "CPU seconds until then", higher=False, limit=LIMIT),
    ]
    method = f"One node with {options.keys:,} keys of {len(VALUE)} bytes starts after `kill -9`."
    samples = {report.OURS: {"seconds": seconds, "cpu": cpu_seconds}}
    return report.publish([report.table("Restart", method, samples, metrics)], options.output)


async def measure(directory: Path, rounds: int, keys: int) -> list[tuple[float, float]]:
    """Return for each start how long it took, by the clock and in CPU time."""
    full = directory / "full"
    await _fill(full, keys)
    times = []
    for number in range(rounds):
        # The first start would leave less to do for the next.
        again = directory / f"{number}"
        shutil.copytree(full, again)
        times.append(await _start(again, keys))
        shutil.rmtree(again)
    return times


async def _fill(directory: Path, keys: int) -> None:
    cluster = LocalCluster(directory, 1, 0)
    cluster.start()
    try:
        await cluster.ready(0)
        async with AsyncClient(cluster.url) as client:
            for first in range(0, keys, IN_FLIGHT):
                several = range(first, min(first + IN_FLIGHT, keys))
                names = [_key(number * STEP % keys) for number in several]
                await asyncio.gather(*(client.kv.put(name, VALUE) for name in names))
    finally:
        cluster.nodes[0].kill()


async def _start(directory: Path, keys: int) -> tuple[float, float]:
    cluster = LocalCluster(directory, 1, 0)
    begin = time.perf_counter()
    cluster.start()
    try:
        await cluster.ready(0)
        async with AsyncClient(cluster.url) as client:
            assert await client.kv.get(_key(keys - 1))
            used = psutil.Process(cluster.nodes[0].pid).cpu_times()
            return time.perf_counter() - begin, used.user + used.system
    finally:
        cluster.nodes[0].kill()


def _key(number: int) -> str:
    return f"bench/{number:07}"


if __name__ == "__main__":
    sys.exit(main())
