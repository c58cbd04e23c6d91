"""Leaves failed tasks in a store, for the tests of what shows them."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor

import quorate
from quorate.runtime.concurrency.tasks import ended


@quorate.task(queue="mail")
async def bounces(text: str) -> None:
    raise LookupError(text)


def fail(url: str, *texts: str, queue: str = "mail") -> list[str]:
    """Let a task fail with each text, and return their ids."""

    async def main() -> list[str]:
        async with quorate.AsyncClient(url) as client:
            handles = [await client.tasks.start(bounces.using(queue=queue), x) for x in texts]
            worker = asyncio.create_task(client.tasks.work(queue))
            await asyncio.gather(*(each.result(60) for each in handles), return_exceptions=True)
            worker.cancel()
            await ended(worker)
            return [each.id for each in handles]

    with ThreadPoolExecutor(1) as thread:  # Playwright keeps an event loop running in this one
        return thread.submit(asyncio.run, main()).result()
