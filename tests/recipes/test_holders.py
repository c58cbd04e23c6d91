"""A lock is never given up silently, and never kept by nobody."""

from __future__ import annotations

import asyncio
import os
import threading

import pytest

import quorate
from quorate.errors import LockTimeout, Unavailable
from quorate.local_cluster import free_ports

TTL = 1.0


def test_a_lock_whose_object_is_gone_is_free_after_its_ttl() -> None:
    def fail(client: quorate.Client) -> None:
        lock = client.lock("a", ttl=TTL)
        lock.acquire()
        raise ValueError("before the release")

    with quorate.Client("memory:") as client:
        with pytest.raises(ValueError, match="before the release"):
            fail(client)
        assert client.lock("a").try_acquire() is None
        client.lock("a").acquire(timeout=10 * TTL)


def test_a_holder_notices_that_its_key_was_deleted() -> None:
    async def body() -> None:
        async with quorate.AsyncClient("memory:") as client:
            lock = client.lock("a", ttl=TTL)
            held = await lock.acquire()
            assert not held.lost
            await client.kv.delete(held.key)
            async with asyncio.timeout(20):
                await held.wait_lost()
            assert held.lost

    asyncio.run(body())


def test_threads_share_one_lock_object() -> None:
    inside, most, done = 0, 0, list[int]()

    def work() -> None:
        nonlocal inside, most
        with lock:
            inside += 1
            most = max(most, inside)
            client.kv.get("a")
            inside -= 1
        done.append(1)

    with quorate.Client("memory:") as client:
        lock = client.lock("a")
        threads = [threading.Thread(target=work) for _ in range(8)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    assert (most, len(done)) == (1, 8)


def test_a_free_lock_is_taken_without_patience() -> None:
    with quorate.Client("memory:") as client:
        lock = client.lock("a")
        lock.acquire(timeout=0)
        with pytest.raises(LockTimeout, match="not free"):
            client.lock("a").acquire(timeout=0)


def test_no_answer_does_not_mean_that_a_lock_is_taken() -> None:
    (port,) = free_ports(1)
    with (
        quorate.Client(f"quorate://127.0.0.1:{port}", timeout=1) as client,
        pytest.raises(Unavailable),
    ):
        client.lock("a").acquire(timeout=0.1)


def test_one_can_see_who_has_a_lock_and_who_waits() -> None:
    async def body() -> None:
        async with quorate.AsyncClient("memory:") as client:
            assert await client.semaphore("a", 1).holder() is None
            async with client.semaphore("a", 1) as held:
                waiting = asyncio.create_task(client.semaphore("a", 1).acquire())
                while len(queue := await client.semaphore("a", 1).queue()) < 2:  # noqa: ASYNC110  the other task is slower
                    await asyncio.sleep(0)
                assert queue[0].token == held.token
                assert queue[0].client.endswith(str(os.getpid()))
            await waiting

    asyncio.run(body())


def test_an_unused_lease_ends() -> None:
    async def body() -> None:
        async with quorate.AsyncClient("memory:") as client:
            for ttl in (1.0, 1.1, 1.2):
                async with client.lock("a", ttl=ttl):
                    pass
            async with asyncio.timeout(20):
                while client._keeper._leases:  # noqa: ASYNC110  they end in the background
                    await asyncio.sleep(0.05)

    asyncio.run(body())


@pytest.mark.parametrize("kind", ["lock", "reentrant_lock", "read_lock", "write_lock", "election"])
def test_a_lock_and_its_release_cost_one_request_each(kind: str, monkeypatch) -> None:
    requests = []

    def counted(name: str, method):
        return lambda *arguments, **named: requests.append(name) or method(*arguments, **named)

    with quorate.Client("memory:") as client:
        lock = getattr(client, kind)("a", ttl=600)
        with lock:  # the first one also creates the lease
            store = client._wrapped.store
        for name in ("get", "put", "delete", "range", "commit", "watch", "grant", "time_to_live"):
            monkeypatch.setattr(store, name, counted(name, getattr(store, name)))
        with lock:
            pass
        lock.acquire()
        lock.release()
        assert requests == ["commit"] * 4
