"""Locks, queues, groups and the other recipes."""

from __future__ import annotations

import asyncio
import math
from contextlib import AsyncExitStack

from tests.growth.row import Run, alone, at_once, grows, stays

PACKAGES = ("recipes",)


async def take_turns(run: Run, claim) -> None:
    async def use(number: int) -> None:
        async with claim(number):
            await asyncio.sleep(0.001)

    with run.measured():
        await asyncio.gather(*map(use, range(run.size)))


@grows(15, quick=True, cluster=alone)
async def waiting_for_a_lock(run: Run) -> None:
    await take_turns(run, lambda _: run.client.lock("lock"))


@grows(100, cluster=alone)
async def waiting_for_a_semaphore(run: Run) -> None:
    await take_turns(run, lambda _: run.client.semaphore("pool", 3))


@grows(100, cluster=alone)
async def readers_and_writers(run: Run) -> None:
    client = run.client
    await take_turns(run, lambda n: (client.read_lock if n % 4 else client.write_lock)("lock"))


@grows(20, cluster=alone)
async def candidates_of_an_election(run: Run) -> None:
    await take_turns(run, lambda number: run.client.election("leader", str(number)))


@grows(120, cluster=alone)
async def draining_a_queue(run: Run) -> None:
    queue = run.client.queue("jobs")
    with run.measured():
        await at_once(queue.put(b"job") for _ in range(run.size))
        for _ in range(run.size):
            async with queue.take():
                pass


@stays(200, quick=True, cluster=alone)
async def taking_from_a_long_queue(run: Run) -> None:
    queue = run.client.queue("jobs")
    await at_once(queue.put(b"job") for _ in range(run.size))
    await queue.size()
    with run.measured():
        for _ in range(10):
            await queue.put(b"job")
            async with queue.take():
                pass


@grows(10, cluster=alone)
async def idle_workers_of_a_queue(run: Run) -> None:
    async def work() -> None:
        async with run.client.queue("jobs").take():
            pass

    with run.measured():
        workers = asyncio.gather(*(work() for _ in range(run.size)))
        for _ in range(run.size):
            await asyncio.sleep(0.01)
            await run.client.queue("jobs").put(b"job")
        await workers


@grows(20, cluster=alone)
async def counting_at_the_same_time(run: Run) -> None:
    client = run.client
    counter, sequence = client.counter("count"), client.sequence("ids")
    limiter, latch = client.rate_limiter("rate", 1000), client.latch("latch", run.size)
    with run.measured():
        for call in (counter.add, sequence.next, limiter.acquire, latch.count_down):
            await asyncio.gather(*(call() for _ in range(run.size)))


@grows(200, cluster=alone)
async def passing_a_double_barrier(run: Run) -> None:
    """Each party sees each other one, so the size is the number of pairs."""
    parties = math.isqrt(run.size)

    async def take_part(number: int) -> None:
        barrier = run.client.double_barrier("round", parties)
        await asyncio.sleep(number / 100)
        await barrier.enter()
        await asyncio.sleep(number / 100)
        await barrier.leave()

    with run.measured():
        await asyncio.gather(*map(take_part, range(parties)))


@grows(20, cluster=alone)
async def registering_instances(run: Run) -> None:
    registry = run.client.registry("web")
    with run.measured():
        async with registry.view() as view, AsyncExitStack() as stack:
            for number in range(run.size):
                await stack.enter_async_context(registry.register(f"web{number}:80"))
            await view.wait(run.size)


@stays(30, cluster=alone)
async def joining_a_large_group(run: Run) -> None:
    group = run.client.group("all")
    async with AsyncExitStack() as stack:
        await at_once(stack.enter_async_context(group.join()) for _ in range(run.size))
        await stack.enter_async_context(group.view())
        with run.measured():
            for _ in range(10):
                async with group.join() as membership:
                    await membership.update(b"busy")


@stays(30, cluster=alone)
async def changing_a_configuration_with_many_versions(run: Run) -> None:
    config = run.client.config("settings", 0)
    for number in range(run.size):
        await config.set(number)
    with run.measured():
        for _ in range(10):
            await config.update(lambda value: value + 1)
