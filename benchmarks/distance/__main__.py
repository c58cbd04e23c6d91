"""Count the round trips of ordinary calls, and measure bulk data at 30 ms beside plain TCP."""

from __future__ import annotations

import asyncio
import logging
import os
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, Final, TypeAlias

import uvloop

from benchmarks import report
from benchmarks.distance.links import NAMES, DistantCluster, Link, port_of, relay
from quorate import AsyncClient

MIB: Final = 1024 * 1024
COUNTED_SECONDS: Final = 0.2
"""The round trip while calls are counted. Their own work is small beside it."""
BULK_SECONDS: Final = 0.03
MESSAGE_BYTES: Final = 64 * 1024
GOAL: Final = 0.7
PLAIN: Final = "plain TCP"

Call: TypeAlias = Callable[[], Awaitable[object]]


def main() -> int:
    """Parse the command line and run."""
    parser = report.new_parser("distance", __doc__)
    parser.add_argument("--size", type=int, default=96, metavar="MIB")
    parser.add_argument("--mbit", type=int, default=200)
    options = parser.parse_args()
    logging.disable(logging.CRITICAL)
    with tempfile.TemporaryDirectory(prefix="distance-", ignore_cleanup_errors=True) as name:
        trips, rates = uvloop.run(measure(Path(name), options.size * MIB, options.mbit))
    counted = report.table(
        "Round trips",
        f"A client is {COUNTED_SECONDS * 1000:.0f} ms from three nodes that are close together. "
        "Each row is the shortest time of three calls, in round trips.",
        {report.OURS: {label: [count] for label, count in trips.items()}},
        [report.Metric(label, label, higher=False) for label in trips],
    )
    bulk = report.table(
        "Bulk data at a distance",
        f"{options.size} MiB cross one link of {options.mbit} Mbit/s with a round trip of "
        f"{BULK_SECONDS * 1000:.0f} ms: from or to a client, or to a node that was away. A relay "
        "plays the link, and loses nothing. The figures are Mbit/s.",
        rates,
        [report.Metric(label, label, higher=True, floor=GOAL) for label in rates[report.OURS]],
    )
    return report.publish([counted, bulk], options.output)


async def measure(directory: Path, size: int, mbit: int) -> tuple[dict[str, float], report.Samples]:
    """Return the round trips of each call, and the rates."""
    cluster = DistantCluster(directory)
    try:
        await cluster.open()
        async with AsyncClient(cluster.url, timeout=60) as client:
            await _replicated(client)
            trips = await _count_round_trips(cluster, client)
            return trips, await _measure_bulk(cluster, client, size, mbit)
    finally:
        cluster.close()


async def _replicated(client: AsyncClient) -> None:
    store: Any = client.store
    while True:
        health = await store.health()
        if not health.problems and all(each.up for each in health.nodes):
            return
        await asyncio.sleep(0.1)


async def _seconds(call: Call) -> float:
    begin = time.perf_counter()
    await call()
    return time.perf_counter() - begin


def _calls(url: str, client: AsyncClient) -> dict[str, Call]:
    entries, database, topic = client.map("m"), client.database("d"), client.topic("t")

    async def connect() -> None:
        async with AsyncClient(url) as fresh:
            await fresh.kv.get("k")

    async def lock() -> None:
        async with client.lock("l"):
            pass

    async def transaction() -> None:
        async with database.transaction() as open_one:
            await open_one.execute("INSERT INTO t VALUES (1)")

    async def job() -> None:
        await client.queue("q").put(b"job")
        async with client.queue("q").take():
            pass

    return {
        "a new client: connect, get, close": connect,
        "store: put": lambda: client.kv.put("k", "v"),
        "store: get": lambda: client.kv.get("k"),
        "lock and unlock": lock,
        "queue: put, take, acknowledge": job,
        "map: put": lambda: entries.put("k", b"v"),
        "map: get": lambda: entries.get("k"),
        "map: count": entries.count,
        "SQL: insert": lambda: database.execute("INSERT INTO t VALUES (1)"),
        "SQL: select": lambda: database.execute("SELECT count(*) FROM t"),
        "SQL: transaction with one insert": transaction,
        "file of 100 KiB: write": lambda: client.files.write("small", bytes(100 * 1024)),
        "file of 100 KiB: read": lambda: client.files.read("small"),
        "topic: send": lambda: topic.send(b"m"),
    }


async def _count_round_trips(cluster: DistantCluster, client: AsyncClient) -> dict[str, float]:
    await client.database("d").execute("CREATE TABLE t (a)")
    calls = _calls(cluster.url, client)
    for call in calls.values():
        await call()
    cluster.clients.round_trip = COUNTED_SECONDS
    return {
        label: round(min([await _seconds(call) for _ in range(3)]) / COUNTED_SECONDS)
        for label, call in calls.items()
    }


async def _plain_copy(link: Link, content: bytes) -> float:
    """Return how long a TCP connection takes for the bytes, and for a confirmation."""

    async def receive(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        left = len(content)
        while left:
            left -= len(await reader.read(MIB))
        writer.write(b"!")
        writer.close()

    async with await asyncio.start_server(receive, "127.0.0.1", 0) as target:
        near = await relay(port_of(target), link, link)
        reader, writer = await asyncio.open_connection("127.0.0.1", port_of(near))
        writer.write(content)
        seconds = await _seconds(lambda: reader.readexactly(1))
        writer.close()
        near.close()
    return seconds


async def _measure_bulk(
    cluster: DistantCluster, client: AsyncClient, size: int, mbit: int
) -> report.Samples:
    content, topic = os.urandom(size), client.topic("bulk", partitions=1)
    rates: report.Samples = {report.OURS: defaultdict(list), PLAIN: defaultdict(list)}

    async def note(label: str, link: Link, seconds: float) -> None:
        rates[report.OURS][label].append(size * 8 / 1e6 / seconds)
        rates[PLAIN][label].append(size * 8 / 1e6 / await _plain_copy(link, content))

    async def produce() -> None:
        async with topic.producer() as producer:
            for start in range(0, size, MESSAGE_BYTES):
                await producer.send(content[start : start + MESSAGE_BYTES])

    async def consume() -> None:
        assert sum([len(each.value) async for each in topic.consume(wait=False)]) == size

    async def write_file() -> None:
        await client.files.write("large", content)

    async def write_rows() -> None:
        for start in range(0, size, MIB):
            row = content[start : start + MIB]
            await client.database("d").execute("INSERT INTO t VALUES (?)", (row,))

    link = cluster.clients
    link.round_trip, link.mbit = BULK_SECONDS, mbit
    await note("write a file", link, await _seconds(write_file))
    await note("read a file", link, await _seconds(lambda: client.files.read("large")))
    await note("produce messages of 64 KiB", link, await _seconds(produce))
    await note("consume them", link, await _seconds(consume))
    link.round_trip = link.mbit = 0
    link = cluster.last
    link.round_trip, link.mbit = BULK_SECONDS, mbit
    for name, write in (("a topic", produce), ("a database", write_rows), ("a file", write_file)):
        seconds = await _catch_up(cluster, client, write, size)
        await note(f"catch up with {name}", link, seconds)
    return rates


async def _catch_up(cluster: DistantCluster, client: AsyncClient, write: Call, size: int) -> float:
    """Return the seconds from the first MiB that a node receives until it has caught up."""
    cluster.kill(NAMES[-1])
    await write()
    carried = cluster.last.carried
    carried[0] = 0
    cluster.start(NAMES[-1])

    async def has_received(wanted: int) -> None:
        while carried[0] < wanted:  # noqa: ASYNC110  a link has no events
            await asyncio.sleep(0.01)

    async def has_all() -> None:
        await has_received(size)
        await _replicated(client)

    await has_received(MIB)
    return await _seconds(has_all)


if __name__ == "__main__":
    sys.exit(main())
