"""Recipes leave no keys and no leases behind."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

import pytest
from tests.engines.virtual_time import VirtualClock, run

import quorate
from quorate.engines.memory import MemoryStore
from quorate.errors import LockTimeout
from quorate.recipes import Group, Lock, Queue, Registry, Semaphore, queues
from quorate.recipes.barriers import DoubleBarrier
from quorate.recipes.context import ClaimContext
from quorate.runtime.real.ports import RealRandomness

from .virtual_clients import context_on


async def lock(context: ClaimContext, ttl: float) -> None:
    async with Lock(context, "free", ttl=ttl):
        await asyncio.sleep(0)


async def refused_lock(context: ClaimContext, ttl: float) -> None:
    assert await Lock(context, "taken", ttl=ttl).try_acquire() is None


async def semaphore(context: ClaimContext, ttl: float) -> None:
    async with Semaphore(context, "few", 3, ttl=ttl):
        await asyncio.sleep(0)


async def empty_queue(context: ClaimContext, ttl: float) -> None:
    with suppress(LockTimeout):
        await Queue(context, "empty", ttl=ttl).take(timeout=0).__aenter__()


async def queue(context: ClaimContext, ttl: float) -> None:
    await Queue(context, "jobs").put("job")
    async with Queue(context, "jobs", ttl=ttl).take():
        await asyncio.sleep(0)


async def group(context: ClaimContext, ttl: float) -> object:
    async with Group(context, "group", ttl=ttl).join() as membership:
        return membership


async def registry(context: ClaimContext, ttl: float) -> object:
    async with Registry(context, RealRandomness(), "api", ttl=ttl).register("host:1") as own:
        return own


async def double_barrier(context: ClaimContext, ttl: float) -> object:
    barrier = DoubleBarrier(context, f"meeting-{ttl}", 1, ttl=ttl)
    await barrier.enter()
    await barrier.leave()
    return barrier


def leases_of(context: ClaimContext) -> list[int]:
    assert isinstance(context.store, MemoryStore)
    return [lease.id for lease in context.store._space().machine.lease_table]


@pytest.mark.parametrize("at_once", [False, True])
@pytest.mark.parametrize(
    "use", [lock, refused_lock, semaphore, empty_queue, queue, group, registry, double_barrier]
)
def test_a_ttl_that_is_computed_for_each_use_leaves_few_leases(
    use: Callable[[ClaimContext, float], Awaitable[object]], *, at_once: bool
) -> None:
    async def body(clock: VirtualClock) -> None:
        context = context_on(clock)
        async with Lock(context, "taken") as held:
            uses = (use(context, 300 - number / 100) for number in range(30))
            kept = await asyncio.gather(*uses) if at_once else [await each for each in uses]
            await asyncio.sleep(2)
            assert len(leases_of(context)) <= 9
            await asyncio.sleep(1000)
            assert leases_of(context) == [held.lease.id]
            assert len(kept) == 30

    run(body)


def keys_of(client: quorate.Client, name: str) -> list[bytes]:
    return [item.key for item in client.kv.range(prefix=f"{name}/").items]


@pytest.fixture
def foreign_leases(url: str) -> None:
    if url.startswith("zookeeper:"):
        pytest.skip("on ZooKeeper, a worker can't attach keys to the lease of an element")


@pytest.mark.every_engine
@pytest.mark.usefixtures("foreign_leases")
@pytest.mark.parametrize("failures", [1, 2])
def test_an_element_that_expires_takes_its_keys_along(url: str, name: str, failures: int) -> None:
    with quorate.Client(url) as client:
        jobs, lease = client.queue(name), client.kv.grant(60).id
        jobs.put("job", lease=lease)
        for _ in range(failures):
            with suppress(ConnectionError), jobs.take():
                raise ConnectionError
        client.kv.revoke(lease)
        assert keys_of(client, name) == []


@pytest.mark.usefixtures("foreign_leases")
def test_an_element_may_expire_while_a_worker_fails_on_it(url: str, name: str) -> None:
    with quorate.Client(url) as client:
        jobs, lease = client.queue(name), client.kv.grant(60).id
        jobs.put("job", lease=lease)
        with suppress(ConnectionError), jobs.take():
            raise ConnectionError
        with suppress(ConnectionError), jobs.take():
            client.kv.revoke(lease)
            raise ConnectionError
        assert keys_of(client, name) == []


@pytest.mark.every_engine
def test_a_worker_deletes_only_the_counts_of_elements_that_are_gone(
    url: str, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(queues, "SCAN_ELEMENTS", 2)
    with quorate.Client(url) as client:
        jobs = client.queue(name, backoff=1000)
        for _ in range(5):
            jobs.put("job")
        for _ in range(10):
            with suppress(ConnectionError), jobs.take():
                raise ConnectionError
        client.kv.put(f"{name}/claims/mine!", "of something else")
        before = keys_of(client, name)
        for place in ("00/0000000000000001", "ff/0000000000000001"):
            client.kv.put(f"{name}/claims/{place}!", "")
        with pytest.raises(LockTimeout), jobs.take(timeout=0):
            pass
        assert keys_of(client, name) == before


def test_a_meeting_whose_parties_died_does_not_open_the_next_one() -> None:
    async def body(clock: VirtualClock) -> None:
        dying, context = context_on(clock), context_on(clock)
        await asyncio.gather(*(DoubleBarrier(dying, "meeting", 2).enter() for _ in range(2)))
        await dying.keeper.close()
        with pytest.raises(LockTimeout):
            await DoubleBarrier(context, "meeting", 2).enter(timeout=1)
        assert await context.store.get(b"meeting/ready") is None

    run(body)
