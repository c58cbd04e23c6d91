"""A job wakes about one of the idle workers, and no single worker can hold the others up."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
from tests.conformance.cluster import ROOT, Cluster, within
from tests.engines.virtual_time import VirtualClock, run

from quorate import Access, AsyncClient, Credentials, Permission
from quorate.errors import Unavailable, WaitTimeout
from quorate.recipes import Queue
from quorate.recipes.standby import Standby
from quorate.recipes.uses import use_of
from quorate.store.types import Range

from .counted import count_calls, note_pages
from .virtual_clients import context_on


@asynccontextmanager
async def workers_on(queues: list[Queue]) -> AsyncIterator[asyncio.Queue[bytes]]:
    """Run a worker for each queue, and give the values that they have finished."""
    done: asyncio.Queue[bytes] = asyncio.Queue()

    async def work(queue: Queue) -> None:
        while True:
            async with queue.take() as job:
                pass
            done.put_nowait(job.value)

    tasks = [asyncio.create_task(work(each)) for each in queues]
    try:
        yield done
    finally:
        for each in tasks:
            each.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def take_one(queue: Queue, seconds: float | None = None) -> bytes:
    async with queue.take(timeout=seconds) as job:
        return job.value


async def until_in_line(client: AsyncClient, name: str, count: int) -> None:
    while (await client.kv.range(prefix=f"{name}/workers/")).count != count:  # noqa: ASYNC110  polls
        await asyncio.sleep(0.01)


@pytest.mark.slow
def test_a_job_costs_as_few_requests_with_forty_idle_workers_as_with_four() -> None:
    async def cost(cluster: Cluster, count: int) -> int:
        calls: Counter[str] = Counter()
        async with AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(cluster.client()) for _ in range(count)]
            async with workers_on([each.queue("jobs") for each in clients]) as done:
                await asyncio.sleep(1.5)
                for each in clients:
                    count_calls(each.store, calls)
                await clients[0].queue("jobs").put("job")
                assert await done.get() == b"job"
                await asyncio.sleep(0.3)
                return calls.total()

    async def test(cluster: Cluster) -> None:
        assert await cost(cluster, 40) == await cost(cluster, 4) <= 16

    Cluster(1).run(test)


def test_on_every_engine_the_line_hands_out_all_jobs_and_then_leaves_nothing(
    url: str, name: str
) -> None:
    async def body() -> None:
        async with AsyncExitStack() as stack:
            client = await stack.enter_async_context(AsyncClient(url))
            # A file has one client at a time.
            count = 0 if url.startswith("file:") else 3
            others = [await stack.enter_async_context(AsyncClient(url)) for _ in range(count)]
            queue = client.queue(name)
            async with workers_on([each.queue(name) for each in (client, *others)]) as done:
                for value in (b"", b"small", b"large" * 50_000):
                    await until_in_line(client, name, count + 1)
                    assert await queue.size() == 0
                    assert not any(map(use_of, (await client.kv.range(prefix=f"{name}/")).items))
                    await queue.put(value)
                    assert await done.get() == value
                await until_in_line(client, name, count + 1)
            await until_in_line(client, name, 0)
            assert (await client.kv.range(prefix=f"{name}/")).count == 0

    asyncio.run(body())


def test_closing_the_client_ends_the_wait_of_a_worker_in_line(url: str, name: str) -> None:
    async def body() -> None:
        async with AsyncClient(url) as client:
            ahead = [Standby(client._context, f"{name}/workers/".encode(), 10) for _ in range(2)]
            for each in ahead:
                await each.join()
            taking = asyncio.create_task(take_one(client.queue(name)))
            await until_in_line(client, name, 3)
        with pytest.raises(Unavailable, match="closed"):
            await taking

    asyncio.run(body())


def test_a_job_that_arrives_is_claimed_in_one_request() -> None:
    async def body(clock: VirtualClock) -> None:
        context, calls = context_on(clock), Counter()
        taking = asyncio.create_task(Queue(context, "jobs").take(timeout=1).__aenter__())
        await asyncio.sleep(0.5)
        count_calls(context.store, calls)
        await Queue(context_on(clock), "jobs").put("job")
        assert ((await taking).value, calls) == (b"job", {"commit": 1})

    run(body)


def test_a_worker_downloads_only_the_job_that_it_takes() -> None:
    async def body(clock: VirtualClock) -> None:
        context = context_on(clock)
        for value in "abc":
            await Queue(context, "jobs").put(value)
        pages = note_pages(context.store)
        assert await take_one(Queue(context, "jobs")) == b"a"
        assert {item.value for page in pages for item in page.items} == {b""}

    run(body)


@pytest.mark.parametrize("seconds", [0, 1, 5])
def test_a_short_wait_writes_nothing(seconds: float) -> None:
    async def body(clock: VirtualClock) -> None:
        context, calls = context_on(clock), Counter()
        count_calls(context.store, calls)
        with pytest.raises(WaitTimeout):
            await take_one(Queue(context, "jobs"), seconds)
        assert calls == {"range": 2, "watch": 1}

    run(body)


def test_a_frozen_first_worker_delays_a_burst_of_jobs_by_one_second() -> None:
    async def body(clock: VirtualClock) -> None:
        frozen = Standby(context_on(clock), b"jobs/workers/", 10)
        await frozen.join()
        queues = [Queue(context_on(clock), "jobs") for _ in range(10)]
        taking = asyncio.gather(*map(take_one, queues))
        await asyncio.sleep(3.1)
        for number in range(10):
            await queues[0].put(str(number))
        async with asyncio.timeout(1.1):
            assert len(set(await taking)) == 10

    run(body)


def test_the_first_worker_takes_a_job_that_returns_after_its_backoff() -> None:
    async def body(clock: VirtualClock) -> None:
        queue = Queue(context_on(clock), "jobs", backoff=3)
        await queue.put("job")
        with pytest.raises(KeyError):
            async with queue.take():
                raise KeyError
        failing = queue.take()
        await failing.__aenter__()
        async with workers_on([Queue(context_on(clock), "jobs") for _ in range(3)]) as done:
            await asyncio.sleep(1)
            await failing.__aexit__(KeyError, KeyError(), None)
            async with asyncio.timeout(3.1):
                assert await done.get() == b"job"

    run(body)


def test_workers_in_line_outlast_an_outage() -> None:
    async def test(cluster: Cluster) -> None:
        async with AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(cluster.client(timeout=2)) for _ in range(3)]
            taking = asyncio.gather(*(take_one(each.queue("jobs")) for each in clients))
            await until_in_line(clients[0], "jobs", 3)
            cluster.freeze(*cluster.nodes, seconds=30)
            await asyncio.sleep(45)
            with within(2):
                for value in "abc":
                    await clients[0].queue("jobs").put(value)
                assert sorted(await taking) == [b"a", b"b", b"c"]

    Cluster(1).run(test)


def test_a_worker_without_permission_for_the_line_watches_by_itself() -> None:
    async def test(cluster: Cluster) -> None:
        await cluster.enable_accounts()
        async with cluster.client(login=ROOT) as root:
            await root.accounts.add_user("ann", "secret")
            await root.accounts.add_role("workers")
            await root.accounts.grant_role("ann", "workers")
            known = Permission(Access.READ_WRITE, b"jobs/claims/", b"jobs/failed0")
            await root.accounts.grant_permission("workers", known)
            async with cluster.client(login=Credentials(user="ann", password="secret")) as client:
                taking = asyncio.create_task(take_one(client.queue("jobs")))
                await asyncio.sleep(20)
                assert (await root.store.range(Range(b"jobs/", b"jobs0"))).count == 0
                with within(0.1):
                    await root.queue("jobs").put("job")
                    assert await taking == b"job"

    Cluster(1).run(test)
