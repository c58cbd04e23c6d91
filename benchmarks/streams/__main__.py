"""Measure event streams beside NATS JetStream and Redis Streams."""

from __future__ import annotations

import asyncio
import logging
import os
import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import Awaitable
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing
from functools import partial
from pathlib import Path
from typing import Final

import psutil
import uvloop

from benchmarks import report, warm_up
from benchmarks.report import OURS, Metric
from benchmarks.streams.peers import ByConfluent, JetStream, Peer, Quorate, Redis, eventually
from quorate import AsyncClient
from quorate.local_cluster import LocalCluster

SIZES: Final = {"100 B": 100, "1 KiB": 1024}
LARGE: Final = 256 * 1024
LARGE_COUNT: Final = 1024
SINGLES: Final = 300
DISK: Final = "the disk alone"
KAFKA: Final = ", by confluent-kafka"
MANY: Final = [f"{done} a second, {size}" for done in ("produced", "consumed") for size in SIZES]
SINGLY: Final = "produced a second, one at a time"
LATENCY: Final = "from producer to consumer (ms)"
THROUGHPUT: Final = "messages of 256 KiB (MB/s)"
PAUSE: Final = "no writes after kill -9 (s)"
METRICS: Final = [
    *(Metric(name + by, name + by, higher=True, floor=5) for by in ("", KAFKA) for name in MANY),
    Metric(SINGLY, SINGLY, higher=True, floor=1, against=(Redis.name,)),
    Metric(LATENCY, LATENCY, higher=False, floor=1, against=(Redis.name,)),
    Metric(THROUGHPUT, THROUGHPUT, higher=True, floor=0.6, against=(DISK,)),
    Metric(PAUSE, PAUSE, higher=False, floor=5),
]
METHOD: Final = (
    "Three copies on one disk, one partition, one client process. Quorate answers when two "
    "copies are synced. Redis has `appendfsync always` and waits for one replica (`WAIT 1`); its "
    "readers see a message before that. Debian's NATS syncs every two minutes, so the rows for "
    "single messages are compared only with Redis. The disk alone writes three files at once, "
    "and syncs each MiB. Each system runs alone. Its leader is killed once, at the end."
)


def main() -> int:
    """Parse the command line and run."""
    parser = report.new_parser("streams", __doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--gigabytes", type=int, default=10, help="the most to store; 0: skip that")
    options = parser.parse_args()
    logging.disable(logging.CRITICAL)
    with tempfile.TemporaryDirectory() as name:
        tables = [uvloop.run(compare(Path(name), options.rounds))]
        if options.gigabytes:
            tables.append(uvloop.run(grow(Path(name) / "large", options.gigabytes)))
    return report.publish(tables, options.output)


async def seconds_of(work: Awaitable[object]) -> float:
    """Return how long something takes."""
    begin = time.perf_counter()
    await work
    return time.perf_counter() - begin


async def compare(directory: Path, rounds: int) -> report.Table:
    """Measure one system after the other."""
    samples: report.Samples = {name: {} for name in (OURS, JetStream.name, Redis.name, DISK)}
    for kind in (Quorate, ByConfluent, JetStream, Redis):
        peer = kind(directory / "servers")
        await peer.open()
        try:
            await warm_up.run(peer.name, partial(one_pass, peer))
            found = [await measure(peer) for _ in range(rounds)]
            found += [] if kind is ByConfluent else [{PAUSE: await pause(peer)}]
        finally:
            await peer.close()
            shutil.rmtree(peer.directory)
        own = samples[OURS if isinstance(peer, Quorate) else peer.name]
        for name, value in (pair for each in found for pair in each.items()):
            rows = [name + KAFKA] if kind is ByConfluent else [name]
            rows += [name + KAFKA] if name in MANY and not isinstance(peer, Quorate) else []
            for row in rows:
                own.setdefault(row, []).append(value)
    samples[DISK][THROUGHPUT] = [disk_alone(directory) for _ in range(rounds)]
    return report.table("Event streams", METHOD, samples, METRICS)


async def one_pass(peer: Peer) -> list[float]:
    """Return the rates of a short turn with many messages."""
    return list((await many(peer, 5_000)).values())


async def many(peer: Peer, base_count: int) -> dict[str, float]:
    """Return the rows with many messages in flight."""
    found = {}
    for label, size in SIZES.items():
        # About as long for each system.
        value, count = os.urandom(size), base_count * (10 if isinstance(peer, Quorate) else 1)
        await peer.renew(f"many{time.time_ns()}")
        await peer.send(value)
        found[f"produced a second, {label}"] = count / await seconds_of(
            peer.send_many(value, count)
        )
        found[f"consumed a second, {label}"] = count / await seconds_of(receive(peer, count + 1))
    return found


async def measure(peer: Peer) -> dict[str, float]:
    """Return the rows of one round."""
    await warm_up.until_idle()
    found = await many(peer, 20_000)
    if isinstance(peer, ByConfluent):
        return found
    await peer.renew("single")
    took = [await seconds_of(eventually(lambda: peer.send(bytes(100)))) for _ in range(SINGLES)]
    found[SINGLY] = SINGLES / sum(took)
    await peer.renew("latency")
    found[LATENCY] = await latency(peer) * 1000
    await peer.renew("large")
    took_large = await seconds_of(peer.send_many(os.urandom(LARGE), LARGE_COUNT))
    found[THROUGHPUT] = LARGE * LARGE_COUNT / took_large / 1e6
    return found


async def pause(peer: Peer) -> float:
    """Kill the leader, and return the time until the next message is acknowledged."""
    await peer.renew("failover")
    await eventually(lambda: peer.send(b"before"))
    await asyncio.sleep(1)
    await peer.kill_leader()
    return await seconds_of(eventually(lambda: peer.send(b"after")))


async def receive(peer: Peer, count: int) -> None:
    """Read so many messages."""
    async with aclosing(peer.receive()) as lists:
        async for values in lists:
            count -= len(values)
            if count <= 0:
                return


async def latency(peer: Peer) -> float:
    """Return the median time from the call of a producer until a waiting consumer has it."""
    took = []
    await peer.send(b"first")
    async with aclosing(peer.receive()) as lists:
        await anext(lists)
        for _ in range(SINGLES):
            arrived = asyncio.ensure_future(anext(lists))
            await asyncio.sleep(0.002)
            sending = asyncio.ensure_future(eventually(lambda: peer.send(bytes(100))))
            took.append(await seconds_of(arrived))
            await sending
    return statistics.median(took)


def disk_alone(directory: Path) -> float:
    """Return how many MB a second three synced copies reach."""
    part, parts = os.urandom(1 << 20), LARGE * LARGE_COUNT >> 20

    def write(number: int) -> None:
        with (directory / f"copy{number}").open("wb", buffering=0) as file:
            for _ in range(parts):
                file.write(part)
                os.fdatasync(file.fileno())

    begin = time.perf_counter()
    with ThreadPoolExecutor(3) as threads:
        list(threads.map(write, range(3)))
    took = time.perf_counter() - begin
    for number in range(3):
        (directory / f"copy{number}").unlink()
    return parts * len(part) / took / 1e6


async def grow(directory: Path, gigabytes: int) -> report.Table:
    """Measure one node's memory and start with 1 GB stored and with more."""
    cluster = LocalCluster(directory, 1, 0)
    (node,), value, stored = cluster.nodes, os.urandom(100_000), 0
    memory, start = "memory while it takes messages (MiB)", "from kill -9 to the next message (s)"
    samples: report.Samples = {OURS: {}, "with 1 GB": {}}
    node.start()
    try:
        async with AsyncClient(cluster.url, timeout=60) as client:
            topic = client.topic("large", partitions=8)
            for column, wanted in (("with 1 GB", 1), (OURS, gigabytes)):
                resident = []
                async with topic.producer() as producer:
                    for number in range((wanted - stored) * 10_000):
                        await producer.send(value)
                        if number % 250 == 249:
                            resident.append(psutil.Process(node.pid).memory_info().rss / 2**20)
                stored, starts = wanted, []
                for _ in range(5):
                    node.kill()
                    node.start()
                    starts.append(await seconds_of(topic.send(b"again")))
                samples[column] = {memory: [statistics.median(resident[-20:])], start: starts}
    finally:
        node.kill()
    metrics = [Metric(name, name, higher=False, floor=1 / 1.2) for name in (memory, start)]
    method = (
        f"One node with {gigabytes} GB in 8 partitions, compared with the same node holding 1 GB."
    )
    return report.table("Event streams: memory use as stored data grows", method, samples, metrics)


if __name__ == "__main__":
    sys.exit(main())
