"""Measure locks, queues and sagas on PostgreSQL, beside their peers on the same server."""

from __future__ import annotations

import asyncio
import logging
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

import uvloop
from dbos import DBOS

from benchmarks import report, warm_up
from benchmarks.postgresql import locks, queues
from benchmarks.transactions.__main__ import one_pass, rate
from benchmarks.transactions.contestants import Work, dbos_saga, quorate_saga
from benchmarks.transactions.servers import PostgreSql
from quorate import AsyncClient

LOCKS = {
    report.OURS: locks.quorate_lock,
    "lock table": locks.lock_table,
    "advisory lock": locks.advisory_lock,
}
LOCK_NAMES = {
    "locks/s, one at a time": ["a"],
    "locks/s, 32 different ones at once": [f"{number}" for number in range(32)],
    "locks/s, 8 clients want the same": ["a"] * 8,
}
QUEUES = {
    report.OURS: queues.quorate_queue,
    "Procrastinate": queues.procrastinate_queue,
    "PGQueuer": queues.pgqueuer_queue,
}
JOBS_A_SECOND = 500
"""How many jobs are measured for each of `--seconds`."""
QUEUE_GOAL = 1.5
SAGA_GOAL = 3.0


def main() -> int:
    """Parse the command line and run."""
    parts = {"locks": measure_locks, "queues": measure_queues, "sagas": measure_sagas}
    parser = report.new_parser("postgresql", __doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2.0, help="for each measurement")
    parser.add_argument("--only", choices=parts)
    options = parser.parse_args()
    logging.disable(logging.CRITICAL)
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name:
        # PostgreSQL runs as another user.
        Path(name).chmod(0o755)
        server = PostgreSql(Path(name) / "postgresql")
        try:
            tables = [
                uvloop.run(measure(server.address("one"), options.rounds, options.seconds))
                for part, measure in parts.items()
                if options.only in (None, part)
            ]
        finally:
            server.close()
    return report.publish(tables, options.output)


async def measure_locks(address: str, rounds: int, seconds: float) -> report.Table:
    """Measure taking and freeing a lock."""
    samples: report.Samples = {peer: defaultdict(list) for peer in LOCKS}
    for peer, open_locks in LOCKS.items():
        async with AsyncExitStack() as stack:
            works = await open_locks(
                stack, f"postgresql://{address}", max(LOCK_NAMES.values(), key=len)
            )
            await warm_up.run(peer, partial(one_pass, shared(works), len(works)))
    for label, names in LOCK_NAMES.items():
        for peer in in_turns(list(LOCKS), rounds):
            async with AsyncExitStack() as stack:
                works = await LOCKS[peer](stack, f"postgresql://{address}", names)
                await warm_up.until_idle()
                samples[peer][label].append(await rate(shared(works), len(works), seconds))
    method = (
        "A lock is acquired and released. The ratio is relative to a lock table, which also "
        "syncs both steps and gives a fencing token, but is not fair: its last holder usually "
        "takes it again while the others sleep. An advisory lock writes nothing, has no token, "
        "and ends with its connection."
    )
    metrics = [
        report.Metric(each, each, higher=True, against=("lock table",)) for each in LOCK_NAMES
    ]
    return report.table("Locks on PostgreSQL", method, samples, metrics)


async def measure_queues(address: str, rounds: int, seconds: float) -> report.Table:
    """Measure adding jobs, and then doing them."""
    samples: report.Samples = {peer: defaultdict(list) for peer in QUEUES}
    async with AsyncExitStack() as stack:
        opened = {
            peer: await stack.enter_async_context(open_queue(f"postgresql://{address}"))
            for peer, open_queue in QUEUES.items()
        }
        for peer, queue in opened.items():
            await warm_up.run(peer, partial(add_and_do, *queue, 4, 32))
        for at_once in (1, 32):
            each = max(int(JOBS_A_SECOND * seconds) // at_once, 1)
            for peer in in_turns(list(QUEUES), rounds):
                await warm_up.until_idle()
                rates = await add_and_do(*opened[peer], each, at_once)
                for what, found in zip(("added", "done"), rates, strict=True):
                    samples[peer][f"jobs {what}/s, {at_once} at once"].append(found)
    method = (
        "Empty jobs of 100 bytes, in one process. The ratio is relative to Procrastinate, which "
        "also records each job's completion before its worker takes the next. PGQueuer takes "
        "jobs in batches and records their completion later, so it repeats more of them after a "
        "crash."
    )
    metrics = [
        report.Metric(each, each, higher=True, floor=QUEUE_GOAL, against=("Procrastinate",))
        for each in samples[report.OURS]
    ]
    return report.table("Queues on PostgreSQL", method, samples, metrics)


async def add_and_do(
    put: Work, drain: Callable[[int, int], Awaitable[None]], each: int, at_once: int
) -> tuple[float, float]:
    """Let `at_once` producers add `each` jobs, and do all. Return both rates."""
    count, began = each * at_once, time.perf_counter()
    await asyncio.gather(*(repeat(put, each) for _ in range(at_once)))
    filled = time.perf_counter()
    await drain(count, at_once)
    return count / (filled - began), count / (time.perf_counter() - filled)


async def measure_sagas(address: str, rounds: int, seconds: float) -> report.Table:
    """Measure sagas of three steps."""
    samples: report.Samples = {peer: defaultdict(list) for peer in (report.OURS, "DBOS")}
    async with AsyncClient(f"postgresql://{address}") as client:
        sagas = {report.OURS: quorate_saga(client), "DBOS": dbos_saga(address)}
        try:
            for peer, saga in sagas.items():
                await warm_up.run(peer, partial(one_pass, saga, 64))
            for at_once in (1, 64):
                for peer in in_turns(list(sagas), rounds):
                    await warm_up.until_idle()
                    found = await rate(sagas[peer], at_once, seconds)
                    samples[peer][f"sagas/s, {at_once} at once"].append(found)
        finally:
            DBOS.destroy()
    method = "Sagas of three steps. Both keep their records in the same PostgreSQL."
    metrics = [
        report.Metric(each, each, higher=True, floor=SAGA_GOAL) for each in samples[report.OURS]
    ]
    return report.table("Sagas on PostgreSQL", method, samples, metrics)


def in_turns(peers: list[str], rounds: int) -> Iterator[str]:
    """Give each peer once in each round, in changing order."""
    for number in range(rounds):
        yield from peers if number % 2 else reversed(peers)


def shared(works: list[Work]) -> Work:
    """Return work that runs one of these which is not running."""

    async def work() -> None:
        taken = works.pop()
        await taken()
        works.append(taken)

    return work


async def repeat(work: Work, count: int) -> None:
    for _ in range(count):
        await work()


if __name__ == "__main__":
    sys.exit(main())
