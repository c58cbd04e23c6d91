"""Measure background tasks, beside Procrastinate on PostgreSQL and Celery on Redis."""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import psutil
import psycopg
import redis.asyncio as redis
import uvloop

from benchmarks import report, warm_up
from benchmarks.report import OURS, Metric
from benchmarks.tasks import costs, workers
from benchmarks.tasks.workers import Load
from benchmarks.transactions.servers import PostgreSql
from quorate import AsyncClient
from quorate.local_cluster import LocalCluster, free_ports
from quorate.tasks.outbox.table import create_outbox_async

ONE_CHILD = ("--processes=1",)
ON_POSTGRESQL = (
    Load("blocking, one at a time", "blocking", 1, 300, 1.2),
    Load("async, one at a time", "asynchronous", 1, 300, 1.2),
    Load("blocking, 32 at once", "blocking", 32, 640, 4, ONE_CHILD),
    Load("async, 32 at once", "asynchronous", 32, 640, 4, ONE_CHILD),
    Load("blocking, 32 at once, ours in 32 processes", "blocking", 32, 640, None),
)
ON_A_CLUSTER = (
    Load("one at a time", "blocking", 1, 300, 1.5, keeps_results=False),
    Load("8 at once", "blocking", 8, 640, 1.5, keeps_results=False),
    Load("8 at once, with results", "blocking", 8, 640, 1.5),
)
ONE_SLOT = ON_POSTGRESQL[0]
ORDERS = 200
"""A multiple of the relay's page, so that its last clean-up does not wait for a timer."""


def main() -> int:
    """Parse the command line and run."""
    parts = {
        "commit": measure_commit,
        "postgresql": measure_postgresql,
        "cluster": measure_cluster,
        "idle": measure_idle,
        "delayed": measure_delayed,
    }
    parser = report.new_parser("tasks", __doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--delayed", type=int, default=100_000, help="how many tasks wait")
    parser.add_argument("--only", choices=parts)
    parser.add_argument("--rows", default="", metavar="TEXT", help="only the rates with this text")
    options = parser.parse_args()
    chosen = [measure for part, measure in parts.items() if options.only in (None, part)]
    return report.publish([uvloop.run(measure(options)) for measure in chosen], options.output)


@contextmanager
def stock_postgresql() -> Iterator[tuple[str, psutil.Process]]:
    """Provide the URL and the process of a new server without prepared transactions."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name:
        Path(name).chmod(0o755)  # PostgreSQL runs as another user
        with closing(PostgreSql(Path(name) / "postgresql", prepares=False)) as server:
            yield f"postgresql://{server.address('one')}", psutil.Process(server.pid)


async def create_tables(url: str) -> None:
    async with workers.procrastinate_app(url).open_async() as app:
        await app.schema_manager.apply_schema_async()
    async with await psycopg.AsyncConnection.connect(url) as connection:
        await connection.execute(costs.ORDERS)
        await create_outbox_async(connection)


async def measure_commit(_: argparse.Namespace) -> report.Table:
    """Count the writes of a row and its job."""
    ways = {OURS: costs.start_in, "tx.start": costs.enlist, "Procrastinate": costs.defer}
    paces = {"back to back": False, "each job alone": True}
    samples: report.Samples = {peer: {} for peer in ways}
    with stock_postgresql() as (url, _server):
        await create_tables(url)
        async with AsyncClient(url) as client:
            await client.tasks.pause("default")
        async with workers.quorate_worker(url, ONE_SLOT):
            for peer, way in ways.items():
                await costs.writes_per_job(url, way, 100, alone=False)
                for pace, alone in paces.items():
                    count, size = await costs.writes_per_job(url, way, ORDERS, alone=alone)
                    samples[peer][f"write transactions, {pace}"] = [count]
                    samples[peer][f"WAL bytes, {pace}"] = [size]
    method = (
        "One producer inserts a row and starts a job in one transaction, on a PostgreSQL without "
        "prepared transactions. All writes of the server count, until the job is in its queue and "
        "everything is cleaned up. The first column is `Task.start_in(connection)`, with a worker "
        "that moves the jobs out of the outbox. The second is `client.transaction()` with "
        "`tx.enlist` and `tx.start`. A job that comes alone shares its move with no other, and 100 "
        "jobs share the two writes of a clean-up. `tx.start` needs a third write, since the "
        "transaction is put on record before the database commits, and its outcome afterwards."
    )
    metrics = [
        Metric(name, name, higher=False, limit=None if "WAL" in name else 2, against=())
        for name in sorted(samples[OURS], reverse=True)
    ]
    return report.table("Tasks: a row and its job", method, samples, metrics)


async def compare(
    sides: dict[str, tuple[Any, str, list[psutil.Process]]],
    loads: Sequence[Load],
    options: argparse.Namespace,
) -> tuple[report.Samples, list[Metric]]:
    """Let each side's worker do backlogs in turns. A side has a worker, a URL and servers."""
    samples: report.Samples = {peer: defaultdict(list) for peer in sides}
    rates, times = [], []
    for load in (each for each in loads if options.rows in each.label):
        rate, cpu = f"tasks/s, {load.label}", f"CPU ms for each, {load.label}"
        rates.append(Metric(rate, rate, higher=True, floor=load.goal))
        times.append(Metric(cpu, cpu, higher=False))
        async with AsyncExitStack() as stack:
            started = {}
            for peer, (worker, url, _) in sides.items():
                started[peer] = await stack.enter_async_context(worker(url, load))
            for peer, each in started.items():
                await warm_up.run(peer, partial(one_pass, each, load))
            for number in range(options.rounds):
                for peer in sides if number % 2 else reversed(sides):
                    await warm_up.until_idle()
                    found = await workers.drain(started[peer], load.count, sides[peer][2])
                    samples[peer][rate].append(found[0])
                    samples[peer][cpu].append(found[1])
                    print(f"{peer}, {load.label}: {found[0]:.0f}/s, {found[1]:.2f} ms", flush=True)
    return samples, rates + times


async def one_pass(worker: workers.Worker, load: Load) -> list[float]:
    """Return the rate of one backlog."""
    rate, _ = await workers.drain(worker, load.count, ())
    return [rate]


async def measure_postgresql(options: argparse.Namespace) -> report.Table:
    """Measure a worker's rate on PostgreSQL."""
    with stock_postgresql() as (url, server):
        await create_tables(url)
        sides = {
            OURS: (workers.quorate_worker, url, [server]),
            "Procrastinate": (workers.procrastinate_worker, url, [server]),
        }
        samples, metrics = await compare(sides, ON_POSTGRESQL, options)
    method = (
        "A warm worker does a backlog of empty tasks, on the same PostgreSQL, which syncs each "
        "commit. Both record each start and each end, and keep finished tasks. Both run with "
        "`--log-level warning` and `--concurrency` 1 or 32. Procrastinate runs functions in its "
        "own process, and Quorate in a child: at 32, with `--processes 1` unless the row says "
        "otherwise. The CPU time includes the server's. One at a time, a task's end and the next "
        "claim share a transaction. About half of our CPU time is then the server's, in PL/pgSQL: "
        "a task takes five changes of keys, each with a row of history, where Procrastinate "
        "updates one row twice and logs two events. The rest goes to the worker, and to the hops "
        "to its child and the child's thread. At 32, the tasks share transactions and their fixed "
        "cost, but the same changes of keys still take half of the time."
    )
    return report.table("Tasks on PostgreSQL", method, samples, metrics)


async def measure_cluster(options: argparse.Namespace) -> report.Table:
    """Measure a worker's rate on three nodes."""
    async with AsyncExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory())
        cluster = LocalCluster(Path(directory, "cluster"), nodes=3, base_port=0)
        stack.callback(cluster.stop)
        cluster.start()
        await cluster.ready()
        (port,) = free_ports(1)
        command = ("redis-server", "--bind", "127.0.0.1", "--port", str(port), "--dir", directory)
        syncs = ("--save", "", "--appendonly", "yes", "--appendfsync", "always")
        server = await stack.enter_async_context(workers.running(*command, *syncs))

        async def is_up() -> bool:
            with suppress(redis.ConnectionError):
                async with redis.Redis(host="127.0.0.1", port=port) as client:
                    return bool(await client.ping())
            return False

        await workers.until(is_up)
        nodes = [psutil.Process(each.pid) for each in cluster.nodes]
        sides = {
            OURS: (workers.quorate_worker, cluster.url, nodes),
            "Celery": (workers.celery_worker, f"redis://127.0.0.1:{port}", [server]),
        }
        samples, metrics = await compare(sides, ON_A_CLUSTER, options)
    method = (
        "A warm worker does a backlog of empty blocking tasks. Quorate has three nodes. Celery has "
        "`acks_late` and one Redis with `appendfsync always`, which is not replicated. Both log "
        "only warnings, have `--concurrency` 1 or 8 with a child process for each slot, and keep "
        "no results unless the row says so. The CPU time includes the servers'. One at a time, "
        "each task waits for its claim, which two nodes have to sync, while Celery fetches tasks "
        "ahead."
    )
    return report.table("Tasks on a cluster", method, samples, metrics)


async def measure_idle(_: argparse.Namespace) -> report.Table:
    """Count the requests for a task beside idle workers."""
    labels = ("requests, an empty task", "requests, a task that still runs when the next comes")
    with stock_postgresql() as (url, _server):
        found = await costs.requests_per_task(url, (0, 2.5 * costs.IDLE_PAUSE_SECONDS))
    samples = {OURS: {label: [each] for label, each in zip(labels, found, strict=True)}}
    method = (
        f"{costs.IDLE_WORKERS} workers with one slot each wait on PostgreSQL, as clients in one "
        "process. All requests of the workers and the producer count, also the reads that serve "
        "watches, less those of an equally long time without tasks. A worker that is still busy "
        "leaves the line of idle workers and joins it again later, which takes the other requests."
    )
    metrics = [Metric(each, each, higher=False, limit=12) for each in labels]
    return report.table("Tasks beside idle workers", method, samples, metrics)


async def measure_delayed(options: argparse.Namespace) -> report.Table:
    """Measure a fresh task beside many delayed ones, and beside none."""
    labels = ("from the start to the result (ms)", "CPU ms for each", "the worker's memory (MiB)")
    counts = {OURS: options.delayed, "beside none": 0}
    samples: report.Samples = {peer: defaultdict(list) for peer in counts}
    async with AsyncExitStack() as stack:
        sides = {}
        for peer, count in counts.items():
            url, server = stack.enter_context(stock_postgresql())
            client = await stack.enter_async_context(AsyncClient(url))
            await costs.add_delayed(client, count)
            worker = await stack.enter_async_context(workers.quorate_worker(url, ONE_SLOT))
            sides[peer] = (client, worker.process, server)
            await costs.fresh_task(*sides[peer])
        for number in range(options.rounds):
            for peer in sides if number % 2 else reversed(sides):
                for label, value in zip(labels, await costs.fresh_task(*sides[peer]), strict=True):
                    samples[peer][label].append(value)
    method = (
        f"Empty tasks are started and awaited one by one, in a queue with {options.delayed:,} "
        "delayed tasks and in one with none, each on a PostgreSQL of its own. The CPU time is that "
        "of the worker and the server. The memory includes the worker's child."
    )
    metrics = [Metric(each, each, higher=False, floor=0.9) for each in labels]
    return report.table("Tasks beside delayed tasks", method, samples, metrics)


if __name__ == "__main__":
    sys.exit(main())
