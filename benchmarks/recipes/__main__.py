"""Measure the recipes beside those of etcd and ZooKeeper, and in the process."""

from __future__ import annotations

import asyncio
import logging
import signal
import sys
import tempfile
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path

import uvloop

from benchmarks import report, warm_up
from benchmarks.coordination.peers import PEERS
from benchmarks.recipes import embedded
from benchmarks.recipes.metrics import EMBEDDED, METRICS, RECIPES
from benchmarks.recipes.workloads import WORKLOADS, Bench, Numbers, Workload, workers

WORKLOAD_SECONDS = 60.0
METHOD = (
    "Three nodes each: Quorate, etcd's lock and election services, and kazoo on ZooKeeper. A "
    "pair is one acquire and one release; for a queue, it is one put, take and finish. Round "
    "trips are the number of requests per pair."
)


def main() -> int:
    """Parse the command line and run."""
    parser = report.new_parser("recipes", __doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--quick", action="store_true", help="one short round")
    parser.add_argument("--data-dir", type=Path, help="where the temporary directory is made")
    parser.add_argument("--peers", default="quorate,etcd,zookeeper")
    options = parser.parse_args()
    logging.disable(logging.CRITICAL)
    if options.quick:
        warm_up.make_quick()
    rounds, seconds = (1, 0.5) if options.quick else (options.rounds, 0.6)
    names = options.peers.split(",")
    with tempfile.TemporaryDirectory(
        prefix="recipes-", dir=options.data_dir, ignore_cleanup_errors=True
    ) as directory:
        samples = uvloop.run(measure(Path(directory), names, rounds, seconds))
    here = {report.OURS: samples.pop(embedded.HERE)}
    tables = [
        report.table("Recipes", METHOD, samples, METRICS),
        report.table("Locks without a server", "On `memory:` and on `file:`.", here, EMBEDDED),
    ]
    return report.publish(tables, options.output)


async def measure(directory: Path, names: list[str], rounds: int, seconds: float) -> report.Samples:
    """Start the peers, run every workload on each in turn, and end the peers."""
    task = asyncio.current_task()
    assert task is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    samples: report.Samples = {}
    async with AsyncExitStack() as stack:
        benches = []
        for name in names:
            peer = PEERS[name](directory / name)
            if not peer.available():
                print(f"{name} is not installed: left out", file=sys.stderr)
                continue
            samples[name] = {}
            stack.callback(peer.stop)
            peer.start()
            benches.append(Bench(peer, await peer.ready(), seconds))
        for bench in benches:
            await warm_up.run(bench.peer.name, partial(_one_pass, bench))
        for number in range(rounds):
            turn = number % len(benches)
            for workload, recipes in WORKLOADS:
                for recipe in recipes:
                    for bench in benches[turn:] + benches[:turn]:
                        if bench.has(recipe):
                            await _measure_one(workload, bench, recipe, samples[bench.peer.name])
            await warm_up.until_idle()
            into = samples.setdefault(embedded.HERE, {})
            _note(await embedded.memory(seconds), into)
            _note(await asyncio.to_thread(embedded.memory_blocking, seconds), into)
            _note(await embedded.file(directory / f"file-{number}", seconds), into)
    return samples


async def _one_pass(bench: Bench) -> list[float]:
    short = replace(bench, seconds=warm_up.ROW_SECONDS)
    found = [await workers(short, recipe) for recipe in RECIPES if bench.has(recipe)]
    return [rate for numbers in found for rate in numbers.values()]


async def _measure_one(
    workload: Workload, bench: Bench, recipe: str, into: dict[str, list[float]]
) -> None:
    """Run one workload. An error ends the run: a row without a peer would flatter Quorate."""
    await warm_up.until_idle()
    async with asyncio.timeout(WORKLOAD_SECONDS):
        _note(await workload(bench, recipe), into)


def _note(numbers: Numbers, into: dict[str, list[float]]) -> None:
    for name, value in numbers.items():
        into.setdefault(name, []).append(value)


if __name__ == "__main__":
    sys.exit(main())
