"""What one task costs on PostgreSQL: writes, requests, and time beside delayed tasks."""

from __future__ import annotations

import asyncio
import statistics
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any, TypeAlias
from unittest.mock import patch

import psutil
import psycopg
from sqlalchemy import text
from sqlalchemy.ext.asyncio import create_async_engine

import quorate
from benchmarks.tasks import functions
from benchmarks.tasks.workers import cpu_seconds, family, procrastinate_app, until
from quorate import AsyncClient
from quorate.engines.postgresql.batches import Batcher
from quorate.ledger.task_records import QueueKeys
from quorate.tasks.definition import DEFAULT_QUEUE, start_of
from quorate.tasks.queue import TaskQueue
from quorate.tasks.timing import now_ms

ORDERS = "CREATE TABLE orders (id bigserial PRIMARY KEY, item text)"
ORDER = "INSERT INTO orders (item) VALUES ('book')"
WRITTEN = """
    SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint,
        (pg_current_wal_insert_lsn() - '0/0')::bigint"""
ARGUMENT = "x" * 100
IDLE_WORKERS = 40
IDLE_TASKS = 6
IDLE_ROUNDS = 5
IDLE_PAUSE_SECONDS = 0.2
SETTLE_SECONDS = 3.0
DELAYED_PER_COMMIT = 250
FRESH_TASKS = 100

Order: TypeAlias = Callable[[], Awaitable[None]]
"""Commits a row and its job."""
job = quorate.task(functions.blocking)


@asynccontextmanager
async def start_in(url: str) -> AsyncIterator[Order]:
    async with await psycopg.AsyncConnection.connect(url) as connection:

        async def order() -> None:
            await connection.execute(ORDER)
            await job.start_in_async(connection, ARGUMENT)
            await connection.commit()

        yield order


@asynccontextmanager
async def enlist(url: str) -> AsyncIterator[Order]:
    engine = create_async_engine(url.replace("postgresql:", "postgresql+psycopg:"))
    async with AsyncClient(url) as client:

        async def order() -> None:
            async with client.transaction() as tx:
                await (await tx.enlist(engine)).execute(text(ORDER))
                tx.start(job, ARGUMENT)

        yield order
    await engine.dispose()


@asynccontextmanager
async def defer(url: str) -> AsyncIterator[Order]:
    async with (
        procrastinate_app(url).open_async() as app,
        await psycopg.AsyncConnection.connect(url) as connection,
    ):

        async def order() -> None:
            await connection.execute(ORDER)
            await app.configure_task("blocking", connection=connection).defer_async(tally=ARGUMENT)
            await connection.commit()

        yield order


async def writes_per_job(
    url: str, way: Callable[[str], Any], count: int, *, alone: bool
) -> tuple[float, float]:
    """Return the write transactions and WAL bytes of a row and its job, with their clean-up.

    If jobs come `alone`, each is in the store before the next begins, so none shares a write.
    """
    async with (
        await psycopg.AsyncConnection.connect(url, autocommit=True) as connection,
        AsyncClient(url) as client,
    ):
        queue = TaskQueue(client.store, DEFAULT_QUEUE)
        stored = await queue.count(queue.keys.calls)

        async def row(query: str) -> Any:
            return await (await connection.execute(query)).fetchone()

        async def has_arrived() -> bool:
            return way is defer or await queue.count(queue.keys.calls) >= stored

        async def is_clean() -> bool:
            (rows,) = await row("SELECT count(*) FROM quorate_outbox")
            return not rows and not await queue.count(queue.keys.outbox + b"moved/")

        before = await row(WRITTEN)
        async with way(url) as order:
            for _ in range(count):
                await order()
                stored += 1
                if alone:
                    await until(has_arrived)
        await until(has_arrived)
        await until(is_clean)
        after = await row(WRITTEN)
    return (after[0] - before[0]) / count, (after[1] - before[1]) / count


async def requests_per_task(url: str, durations: tuple[float, ...]) -> list[float]:
    """Return what a task of each duration adds to the requests of idle workers and a producer."""
    requests, ask = 0, Batcher.ask

    def counted(batcher: Batcher, request: bytes, seconds: float) -> Any:
        nonlocal requests
        requests += 1
        return ask(batcher, request, seconds)

    async def requests_with(duration: float | None) -> int:
        before, began = requests, time.monotonic()
        for number in range(1, IDLE_TASKS + 1):
            if duration is not None:
                await producer.tasks.start(functions.sleeps, duration)
            await asyncio.sleep(began + number * IDLE_PAUSE_SECONDS - time.monotonic())
        await asyncio.sleep(max(durations))
        return requests - before

    async with AsyncExitStack() as stack:
        stack.enter_context(patch.object(Batcher, "ask", counted))
        producer = await stack.enter_async_context(AsyncClient(url))
        workers = []
        for _ in range(IDLE_WORKERS):
            client = await stack.enter_async_context(AsyncClient(url))
            workers.append(asyncio.create_task(client.tasks.work(concurrency=1)))
            # Their timers are spread out, as those of separate processes would be.
            await asyncio.sleep(SETTLE_SECONDS / IDLE_WORKERS)
        await (await producer.tasks.start(functions.sleeps, 0)).result(timeout=30)
        await asyncio.sleep(SETTLE_SECONDS)
        # In short turns, since the workers' own chores come in waves.
        totals = dict.fromkeys((None, *durations), 0)
        for duration in [*totals] * IDLE_ROUNDS:
            totals[duration] += await requests_with(duration)
    await asyncio.gather(*workers)
    return [(totals[each] - totals[None]) / (IDLE_TASKS * IDLE_ROUNDS) for each in durations]


async def add_delayed(client: AsyncClient, count: int) -> None:
    """Write what `start` would, for many tasks in each commit."""
    start, keys = start_of(job.using(delay=3600), (ARGUMENT,), {}), QueueKeys(DEFAULT_QUEUE)
    now = await now_ms(client.store)
    for first in range(0, count, DELAYED_PER_COMMIT):
        numbers = (f"{each:026x}" for each in range(first, min(first + DELAYED_PER_COMMIT, count)))
        writes = [each for number in numbers for each in start.operations(keys, number, now)]
        await client.store.commit(then=writes)


async def fresh_task(
    client: AsyncClient, worker: psutil.Process, server: psutil.Process
) -> tuple[float, float, float]:
    """Return the milliseconds until a result, those of CPU time, and the worker's MiB."""
    cpu, times = cpu_seconds([worker, server]), []
    for _ in range(FRESH_TASKS):
        began = time.perf_counter()
        await (await client.tasks.start(functions.sleeps, 0)).result(timeout=30)
        times.append(time.perf_counter() - began)
    cpu = (cpu_seconds([worker, server]) - cpu) / FRESH_TASKS
    memory = sum(each.memory_info().rss for each in family([worker]))
    return statistics.median(times) * 1e3, cpu * 1e3, memory / 2**20
