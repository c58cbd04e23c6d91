"""Measure the store and its locks beside etcd and ZooKeeper."""

from __future__ import annotations

import asyncio
import itertools
import logging
import signal
import sys
import tempfile
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path

import uvloop

from benchmarks import report, tail, warm_up
from benchmarks.coordination import workloads
from benchmarks.coordination.drivers import KEYS
from benchmarks.coordination.metrics import METRICS, PUTS
from benchmarks.coordination.peers import PEERS, Peer

WORKLOAD_SECONDS = 60.0
METHOD = (
    "Three nodes each, used from Python. Memory is the resident size after the puts, without the "
    "kernel's page cache."
)


def main() -> int:
    """Parse the command line and run."""
    parser = report.new_parser("coordination", __doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--quick", action="store_true", help="one short round")
    parser.add_argument("--data-dir", type=Path, help="where the temporary directory is made")
    parser.add_argument("--peers", default="quorate,etcd,zookeeper")
    options = parser.parse_args()
    logging.disable(logging.CRITICAL)
    if options.quick:
        warm_up.make_quick()
    rounds, seconds = (1, 0.7) if options.quick else (options.rounds, 2.0)
    names = options.peers.split(",")
    with tempfile.TemporaryDirectory(
        prefix="coordination-", dir=options.data_dir, ignore_cleanup_errors=True
    ) as directory:
        samples = uvloop.run(measure(Path(directory), names, rounds, seconds))
    table = report.table("Store and locks", METHOD, samples, METRICS)
    return report.publish([table], options.output)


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
            benches.append(await _start(peer, seconds, stack))
        for bench in benches:
            await warm_up.run(bench.peer.name, partial(_one_pass, bench))
        for number in range(rounds):
            for workload in workloads.WORKLOADS:
                turn = number % len(benches)
                for bench in benches[turn:] + benches[:turn]:
                    await _measure_one(workload, bench, samples[bench.peer.name])
        puts = {bench.peer.name: _puts(bench) for bench in benches}
        ours = directory / report.OURS
        report.merge(samples, await tail.measure(PUTS, puts, 256, ours, tail.STORE))
        # Last, since a server that was killed comes back cold.
        for _, bench in itertools.product(range(rounds), benches):
            await _measure_one(workloads.failover, bench, samples[bench.peer.name])
    return samples


async def _one_pass(bench: workloads.Bench) -> list[float]:
    short = replace(bench, seconds=warm_up.ROW_SECONDS)
    floods = [await bench.driver.flood(each, 64, short.seconds) for each in ("put", "get")]
    locks = await workloads.lock_pair(short)
    return [*(count / seconds for count, seconds in floods), locks["lock_pairs_64"]]


def _puts(bench: workloads.Bench) -> tail.Call:
    keys = itertools.cycle(range(KEYS))
    return lambda: bench.driver.put(next(keys))


async def _start(peer: Peer, seconds: float, stack: AsyncExitStack) -> workloads.Bench:
    stack.callback(peer.stop)
    peer.start()
    leader = await peer.ready()
    bench = workloads.Bench(peer, None, leader, seconds)  # type: ignore[arg-type]  # the next line makes it
    bench.driver = bench.new_driver()
    await bench.driver.open()
    stack.push_async_callback(_close, bench)
    await bench.driver.prepare()
    return bench


async def _close(bench: workloads.Bench) -> None:
    await bench.driver.close()


async def _measure_one(
    workload: workloads.Workload, bench: workloads.Bench, into: dict[str, list[float]]
) -> None:
    """Run one workload. An error ends the run: a row without a peer would flatter Quorate."""
    await warm_up.until_idle()
    async with asyncio.timeout(WORKLOAD_SECONDS):
        numbers = await workload(bench)
    for name, value in numbers.items():
        into.setdefault(name, []).append(value)
    if workload is workloads.failover:
        # A client of the old leader would measure the forwarding, or nothing at all.
        old, bench.driver = bench.driver, bench.new_driver()
        await bench.driver.open()
        await old.close()


if __name__ == "__main__":
    sys.exit(main())
