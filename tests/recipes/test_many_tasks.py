"""Many tasks of one client take turns, and still get their own answers in time."""

from __future__ import annotations

import asyncio

import pytest
from tests.conformance.cluster import Cluster, within

from quorate.errors import LockError, LockTimeout, OutcomeUnknown, Unavailable, WaitTimeout
from quorate.recipes.turns import QUEUED_MAX


def test_tasks_that_wait_for_a_counter_fail_together_in_an_outage() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=2) as client:
            adds = [asyncio.ensure_future(client.counter("count").add()) for _ in range(50)]
            await adds[3]
            cluster.freeze(*cluster.nodes, seconds=10)
            with within(3):
                outcomes = await asyncio.gather(*adds, return_exceptions=True)
            done = [each for each in outcomes if isinstance(each, int)]
            unknown = [each for each in outcomes if isinstance(each, OutcomeUnknown)]
            assert isinstance(outcomes[-1], Unavailable)
            await asyncio.sleep(15)
            assert len(done) <= await client.counter("count").get() <= len(done) + len(unknown)

    Cluster(1).run(test)


@pytest.mark.slow
def test_a_task_behind_many_others_keeps_its_timeout_and_its_errors() -> None:
    async def write(client) -> None:
        async with client.write_lock("lock"):
            pass

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            async with client.read_lock("lock"):
                writers = asyncio.gather(*(write(client) for _ in range(QUEUED_MAX + 5)))
                await asyncio.sleep(1)
                with within(0.1), pytest.raises(LockError, match="would deadlock"):
                    await client.write_lock("lock").acquire()
                with within(1.1), pytest.raises(LockTimeout):
                    await asyncio.ensure_future(client.read_lock("lock").acquire(timeout=1))
            await writers
            tries = [client.read_lock("lock").try_acquire() for _ in range(QUEUED_MAX + 5)]
            assert all(await asyncio.gather(*tries))

    Cluster(1).run(test)


def test_an_idle_worker_goes_on_when_the_one_before_it_gives_up() -> None:
    async def take(client, seconds: float) -> bytes:
        async with client.queue("jobs").take(timeout=seconds) as element:
            return element.value

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            workers = [take(client, seconds) for seconds in (1, 10, 0.5, 10)]
            taken = asyncio.gather(*workers, return_exceptions=True)
            await asyncio.sleep(2)
            with within(0.1):
                await asyncio.gather(*map(client.queue("jobs").put, (b"a", b"b")))
                first, second, third, fourth = await taken
            assert {type(first), type(third)} == {WaitTimeout}
            assert {second, fourth} == {b"a", b"b"}

    Cluster(1).run(test)
