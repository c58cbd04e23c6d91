"""A dropped hold is noticed without a garbage collection, which an idle program never runs.

The traceback of an error refers to the lock object, so no error may be left in a reference cycle.
"""

from __future__ import annotations

import asyncio
import gc
import weakref
from contextlib import suppress

import pytest

import quorate
from quorate.errors import LockTimeout, OutcomeUnknown

pytestmark = [pytest.mark.system, pytest.mark.slow]
TTL, PATIENCE = 600, 30


@pytest.fixture(autouse=True)
def no_garbage_collection():
    gc.disable()
    yield
    gc.enable()


async def until_freed(reference) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(PATIENCE):
            while reference() is not None:  # noqa: ASYNC110  it may be freed in another thread
                await asyncio.sleep(0.001)
    assert reference() is None, "the client still refers to the hold, and renews it"


async def after_its_lease_was_revoked(client, lock, _rival):
    async with lock as held:
        pass
    await client.kv.revoke(held.lease.id)
    return await lock.acquire()


async def after_it_was_not_free(_client, lock, rival):
    async with rival:
        assert await lock.try_acquire() is None
        with suppress(LockTimeout):
            await lock.acquire(timeout=0.05)
    return await lock.acquire()


async def after_an_answer_was_lost(client, lock, _rival):
    async def lose_the_answer(*_, **__):
        patch.undo()
        answer = asyncio.get_running_loop().create_future()
        answer.set_exception(OutcomeUnknown("the connection broke"))
        await answer

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(type(client.store), "commit", lose_the_answer)
        return await lock.acquire()


@pytest.mark.parametrize(
    "acquire", [after_its_lease_was_revoked, after_it_was_not_free, after_an_answer_was_lost]
)
def test_a_task_drops_a_hold(url, name, acquire) -> None:
    async def body() -> None:
        async with quorate.AsyncClient(url) as client:
            rival = client.lock(name, ttl=TTL / 2)
            await until_freed(weakref.ref(await acquire(client, client.lock(name, ttl=TTL), rival)))

    asyncio.run(body())


def test_a_thread_drops_a_hold_after_it_was_not_free(url, name) -> None:
    with quorate.Client(url) as client:
        lock = client.lock(name, ttl=TTL)
        with client.lock(name, ttl=TTL / 2):
            assert lock.try_acquire() is None
        reference = weakref.ref(lock.acquire())
        del lock
        asyncio.run(until_freed(reference))


def test_a_hold_is_dropped_after_the_check_of_its_key_has_failed(monkeypatch) -> None:
    async def body() -> None:
        async def fail(*_):
            has_failed.set()
            answer = asyncio.get_running_loop().create_future()
            answer.set_exception(quorate.Unavailable("the connection broke"))
            await answer

        has_failed = asyncio.Event()
        async with quorate.AsyncClient("memory:") as client:
            held = await client.lock("a", ttl=1).acquire()
            held.on_end = has_failed.set  # a busy machine may lose so short a lease
            monkeypatch.setattr(type(client.store), "get", fail)
            await has_failed.wait()
            reference = weakref.ref(held)
            del held
            await until_freed(reference)

    asyncio.run(body())
