"""Show a failover in about 20 seconds.

Starts a temporary cluster, has four processes increment a counter under a lock, kills the leader
while they run, and checks the final count.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from quorate.cli.options import new_parser
from quorate.client.async_client import AsyncClient
from quorate.local_cluster import LocalCluster, LocalNode
from quorate.platforms import loops

WORKERS: Final = 4
ROUNDS: Final = 40
KEY: Final = "demo/counter"
LOCK: Final = "demo/lock"


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser("demo", __doc__ or "", example="quorate demo")
    parser.add_argument("--worker", default="", help=argparse.SUPPRESS)
    return parser


def run(arguments: list[str]) -> int:
    """Run the demo; return 0 if the count is exact."""
    parsed = build_parser().parse_args(arguments)
    with asyncio.Runner(loop_factory=loops.new_event_loop) as runner:
        if parsed.worker:
            return runner.run(_work(parsed.worker))
        with tempfile.TemporaryDirectory(prefix="quorate-demo-") as directory:
            return runner.run(_tour(LocalCluster(Path(directory), 3, 0)))


async def _work(url: str) -> int:
    """Increment the counter under the lock, and print each token."""
    async with AsyncClient(url, timeout=30) as client:
        for _ in range(ROUNDS):
            async with client.lock(LOCK, ttl=5) as held:
                found = await client.kv.get(KEY)
                count = int(found.value) + 1 if found else 1
                await client.kv.put(KEY, str(count))
                print(held.token, flush=True)
                await asyncio.sleep(0.02)
    return 0


async def _tour(cluster: LocalCluster) -> int:
    begin = time.monotonic()

    def report(text: str) -> None:
        print(f"{time.monotonic() - begin:6.2f} s  {text}", flush=True)

    report("starting three nodes on this machine")
    cluster.start()
    try:
        leader = await cluster.ready()
        report(f"{leader.name} leads; {WORKERS} processes now count to {WORKERS * ROUNDS}")
        workers = [_start_worker(cluster.url) for _ in range(WORKERS)]
        outputs = asyncio.gather(*(asyncio.to_thread(_finish, worker) for worker in workers))
        gap = await _kill_and_measure(cluster, leader, report)
        tokens = [token for output in await outputs for token in output]
        async with AsyncClient(cluster.url) as client:
            found = await client.kv.get(KEY)
        count = int(found.value) if found else 0
        report(f"no write got through for {gap:.2f} s; the client waited and went on")
        report(f"{len(tokens)} tokens were given out, {len(set(tokens))} of them different")
        exact = count == WORKERS * ROUNDS == len(set(tokens))
        report(f"the counter says {count}: {'exact' if exact else 'WRONG'}")
        return 0 if exact else 1
    finally:
        await asyncio.to_thread(cluster.stop)


def _start_worker(url: str) -> subprocess.Popen[str]:
    command = [sys.executable, "-m", "quorate", "demo", "--worker", url]
    return subprocess.Popen(command, stdout=subprocess.PIPE, text=True)  # noqa: S603  ourselves


def _finish(worker: subprocess.Popen[str]) -> list[int]:
    output, _ = worker.communicate(timeout=120)
    return [int(json.loads(line)) for line in output.splitlines()]


async def _kill_and_measure(
    cluster: LocalCluster, leader: LocalNode, report: Callable[[str], None]
) -> float:
    """Kill the leader once the counting is under way; return how long nobody could write."""
    async with AsyncClient(cluster.url, timeout=30) as client:
        async with asyncio.timeout(60):
            while (found := await client.kv.get(KEY)) is None or int(found.value) < WORKERS:  # noqa: ASYNC110  other processes count
                await asyncio.sleep(0.02)
        await client.kv.put("demo/heartbeat", "before")
        last = time.monotonic()
        leader.kill()
        report(f"killed the leader {leader.name} with SIGKILL")
        await client.kv.put("demo/heartbeat", "after")
        gap = time.monotonic() - last
    successor = await cluster.ready()
    report(f"{successor.name} leads now")
    return gap
