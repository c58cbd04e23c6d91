"""Measure what open pages of the console cost the leader.

One hundred pages of the leader look at a cluster with 10,000 keys and 1,000 held locks:
a third each at the nodes, the keys and the locks. They ask for the same as the real page does.
"""

from __future__ import annotations

import asyncio
import json
import multiprocessing
import sys
import tempfile
import time
from multiprocessing.synchronize import Event
from pathlib import Path
from typing import Any, Final

import aiohttp
import psutil  # type: ignore[import-untyped]  # it ships no types
import uvloop

from benchmarks import report
from quorate import AsyncClient
from quorate.local_cluster import LocalCluster, LocalNode

PAGES: Final = 100
KEYS: Final = 10_000
LOCKS: Final = 1_000
IN_FLIGHT: Final = 64
GOAL: Final = 0.95
"""How much of its throughput the leader keeps."""


def main() -> int:
    """Parse the command line and run."""
    parser = report.new_parser("console", __doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=4.0, help="for each measurement")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name:
        cluster = LocalCluster(Path(name), 3, 0)
        for node in cluster.nodes:
            node.options = ("--console", "open")
        cluster.start()
        try:
            table = uvloop.run(measure(cluster, options.rounds, options.seconds))
        finally:
            cluster.stop()
    return report.publish([table], options.output)


async def measure(cluster: LocalCluster, rounds: int, seconds: float) -> report.Table:
    """Compare the rates with and without pages, in turns."""
    leader = await cluster.ready()
    process = psutil.Process(leader.pid)
    async with AsyncClient(cluster.url) as client:
        for first in range(0, KEYS, 500):
            puts = (client.kv.put(f"stock/{first + each:05}", "10") for each in range(500))
            await asyncio.gather(*puts)
        locks = [client.lock(f"orders/{number:04}") for number in range(LOCKS)]
        await asyncio.gather(*(lock.acquire() for lock in locks))
        samples: dict[bool, list[tuple[float, float]]] = {False: [], True: []}
        for number in range(2 * rounds):
            watched = bool(number % 2)
            pages = Pages(leader) if watched else None
            samples[watched].append(await work(client, process, seconds))
            if pages is not None:
                pages.close()
    found = {
        name: {"puts": [rate for rate, _ in each], "cpu": [cost * 1e6 for _, cost in each]}
        for name, each in ((report.OURS, samples[True]), ("without pages", samples[False]))
    }
    metrics = [
        report.Metric("puts", f"puts/s, {IN_FLIGHT} in flight", higher=True, floor=GOAL),
        report.Metric("cpu", "CPU of the leader for each (µs)", higher=False),
    ]
    method = f"{PAGES} pages of the leader are open, on {KEYS:,} keys and {LOCKS:,} held locks."
    return report.table("Console", method, found, metrics)


async def work(client: AsyncClient, process: Any, seconds: float) -> tuple[float, float]:
    """Return how many puts a second succeed, and the CPU time of the process for each."""
    done = 0
    begun, used = time.perf_counter(), sum(process.cpu_times()[:2])

    async def put(number: int) -> None:
        nonlocal done
        while time.perf_counter() - begun < seconds:
            await client.kv.put(f"work/{number}", "value")
            done += 1

    await asyncio.gather(*map(put, range(IN_FLIGHT)))
    return done / (time.perf_counter() - begun), (sum(process.cpu_times()[:2]) - used) / done


class Pages:
    """Open pages, in a process of their own: browsers have their own machines."""

    def __init__(self, node: LocalNode) -> None:
        context = multiprocessing.get_context("spawn")
        opened = context.Event()
        self._process = context.Process(target=_open, args=(node.http, opened), daemon=True)
        self._process.start()
        opened.wait()

    def close(self) -> None:
        """Close all."""
        self._process.terminate()
        self._process.join()


def _open(address: str, opened: Event) -> None:
    # They get only the time that nobody else wants, as if they ran elsewhere.
    psutil.Process().nice(19)
    uvloop.run(_look(address, opened))


async def _look(address: str, opened: Event) -> None:
    ready = asyncio.Semaphore(0)
    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)) as session:
        looking = asyncio.gather(
            *(_page(session, address, number % 3, ready) for number in range(PAGES))
        )
        for _ in range(PAGES):
            await ready.acquire()
        opened.set()
        await looking


async def _page(
    session: aiohttp.ClientSession, address: str, section: int, ready: asyncio.Semaphore
) -> None:
    """Ask for what the page of a section asks for, and as often."""
    async with session.ws_connect(f"http://{address}/console/socket", max_msg_size=0) as socket:

        async def ask(**request: Any) -> None:
            await socket.send_str(json.dumps({"id": 1, "request": request}))

        if section == 1:
            await ask(call="FollowWrites", on=True)
        asked = 0.0
        ready.release()
        async for message in socket:
            is_new = message.data.startswith('{"push":"written"')
            now = time.monotonic()
            if section == 1 and is_new and now - asked > 0.2:
                asked = now
                await ask(call="ListKeys", prefix="", start="", limit=200)
            elif section == 2 and now - asked > 2:
                asked = now
                await ask(call="ListRecipes", prefix="", start=0)


if __name__ == "__main__":
    sys.exit(main())
