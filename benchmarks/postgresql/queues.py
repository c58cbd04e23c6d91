"""Queues in PostgreSQL. All store each job durably, and give it to another worker after a crash."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import NamedTuple

import asyncpg
import procrastinate
from pgqueuer import AsyncpgPoolDriver, Queries, QueueManager
from pgqueuer.types import QueueExecutionMode

from benchmarks.transactions.contestants import Work
from quorate import AsyncClient

JOB = "x" * 100
CONNECTIONS = 10


class JobQueue(NamedTuple):
    put: Work
    """Adds one job."""
    drain: Callable[[int, int], Awaitable[None]]
    """Does so many jobs, which are all that there are, with so many at once."""


@asynccontextmanager
async def quorate_queue(url: str) -> AsyncIterator[JobQueue]:
    async with AsyncClient(url) as client:
        queue = client.queue("jobs")

        async def drain(count: int, at_once: int) -> None:
            left = iter(range(count))

            async def work() -> None:
                for _ in left:
                    async with queue.take():
                        pass

            await asyncio.gather(*(work() for _ in range(at_once)))

        yield JobQueue(lambda: queue.put(JOB), drain)


@asynccontextmanager
async def procrastinate_queue(url: str) -> AsyncIterator[JobQueue]:
    connector = procrastinate.PsycopgConnector(conninfo=url, max_size=CONNECTIONS)
    app = procrastinate.App(connector=connector)

    @app.task(name="job")
    async def job(text: str) -> None: ...

    async def drain(_count: int, at_once: int) -> None:
        await app.run_worker_async(
            concurrency=at_once, wait=False, install_signal_handlers=False, delete_jobs="successful"
        )

    async with app.open_async():
        await app.schema_manager.apply_schema_async()
        yield JobQueue(lambda: job.defer_async(text=JOB), drain)


@asynccontextmanager
async def pgqueuer_queue(url: str) -> AsyncIterator[JobQueue]:
    """It takes jobs in batches, and notes their ends later, in batches too."""
    async with asyncpg.create_pool(url, min_size=CONNECTIONS, max_size=CONNECTIONS) as pool:
        queries = Queries(AsyncpgPoolDriver(pool))
        await queries.install()

        async def drain(_count: int, at_once: int) -> None:
            manager = QueueManager(Queries(AsyncpgPoolDriver(pool)))

            @manager.entrypoint("job")
            async def job(_job: object) -> None: ...

            # It needs room for two batches.
            batch = max(at_once // 2, 1)
            await manager.run(
                batch_size=batch, max_concurrent_tasks=2 * batch, mode=QueueExecutionMode.drain
            )

        yield JobQueue(lambda: queries.enqueue("job", JOB.encode()), drain)
