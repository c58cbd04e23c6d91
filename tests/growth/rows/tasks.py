"""Background tasks."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from tests.growth.row import Run, alone, at_once, grows, stays

import quorate

PACKAGES = ("tasks",)


@quorate.task
async def echoes(number: int) -> int:
    return number


@asynccontextmanager
async def worker(run: Run) -> AsyncIterator[None]:
    working = asyncio.create_task(run.client.tasks.work("default", concurrency=5))
    yield
    working.cancel()
    await asyncio.gather(working, return_exceptions=True)


async def run_some(run: Run, count: int) -> None:
    handles = await asyncio.gather(*(run.client.tasks.start(echoes, x) for x in range(count)))
    for handle in handles:
        await handle.result()


@grows(5, quick=True, cluster=alone)
async def a_backlog_of_tasks(run: Run) -> None:
    async with worker(run):
        await run_some(run, 1)
        with run.measured():
            await run_some(run, run.size)


@stays(200, cluster=alone)
async def a_fresh_task_beside_delayed_ones(run: Run) -> None:
    await at_once(run.client.tasks.start(echoes.using(delay=3600), x) for x in range(run.size))
    with run.measured():
        async with worker(run):
            await run_some(run, 5)
            await run.client.tasks.queues()


@stays(200, cluster=alone)
async def a_fresh_task_after_finished_ones(run: Run) -> None:
    async with worker(run):
        await run_some(run, run.size)
        with run.measured():
            await run_some(run, 5)
            await run.client.tasks.find(limit=5)
            await asyncio.sleep(5)
