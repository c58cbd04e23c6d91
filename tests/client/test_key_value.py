"""`client.kv`: dangerous calls have to be meant, and watches miss nothing."""

from __future__ import annotations

import asyncio
import gc
from contextlib import suppress
from typing import Any

import pytest
from tests.shared_servers import SharedServers

import quorate
from quorate.errors import InvalidRequest, Unavailable

KEYS = ("orders/1", "users/1", "users/2", "visits/7")


async def keys(client: quorate.AsyncClient) -> list[str]:
    return [item.key.decode() async for item in client.kv.items()]


def test_deleting_to_the_end_has_to_be_meant() -> None:
    async def body() -> None:
        async with quorate.AsyncClient("memory:") as client:
            for key in KEYS:
                await client.kv.put(key, "")
            await client.kv.delete_range(prefix="users/")
            assert await keys(client) == ["orders/1", "visits/7"]
            with pytest.raises(quorate.InvalidRequest, match="prefix="):
                await client.kv.delete_range("users/")
            assert await keys(client) == ["orders/1", "visits/7"]
            with pytest.warns(UserWarning, match="prefix="):
                await client.kv.delete_range("u")
            assert await keys(client) == ["orders/1"]
            await client.kv.delete_range("a", "")
            assert await keys(client) == []

    asyncio.run(body())


def test_one_call_gives_all_keys_as_they_were_at_the_beginning(
    shared_servers: SharedServers,
) -> None:
    total, url = 10_100, shared_servers.cluster()

    async def body() -> None:
        async with quorate.AsyncClient(url) as client:
            puts = [quorate.put(f"many/{number:06}", "") for number in range(total)]
            for first in range(0, total, 1000):
                await client.kv.commit(then=puts[first : first + 1000])
            found: list[bytes] = []
            async for item in client.kv.items(prefix="many/"):
                if not found:
                    await client.kv.put("many/999999", "")
                found.append(item.key)
            assert found == [put.key for put in puts]
            await client.kv.delete_range(prefix="many/")

    asyncio.run(body())


def test_a_page_of_a_prefix_can_begin_at_any_of_its_keys() -> None:
    async def body() -> None:
        async with quorate.AsyncClient("memory:") as client:
            for key in KEYS:
                await client.kv.put(key, "")
            (item,) = (await client.kv.range("users/1\0", prefix="users/")).items
            assert item.key == b"users/2"
            with pytest.raises(InvalidRequest, match="prefix"):
                await client.kv.range("visits/", prefix="users/")

    asyncio.run(body())


def test_a_watch_sees_what_is_written_right_after_its_beginning(
    shared_servers: SharedServers,
) -> None:
    url = shared_servers.cluster()

    async def body() -> None:
        async with quorate.AsyncClient(url) as writer:
            for number in range(10):
                key = f"early/{number}"
                async with quorate.AsyncClient(url) as client, client.kv.watch(key) as events:
                    await writer.kv.put(key, "x")
                    async with asyncio.timeout(30):
                        assert (await anext(events)).kv.key == key.encode()

    asyncio.run(body())


def test_a_watch_that_can_not_begin_says_so() -> None:
    async def body() -> None:
        async with quorate.AsyncClient("quorate://127.0.0.1:1", timeout=0.1) as client:
            with pytest.raises(Unavailable, match="could not start"):
                await client.kv.watch("a").__aenter__()

    asyncio.run(body())


def test_no_event_is_missed_between_two_loops_or_after_a_deadline() -> None:
    async def body() -> None:
        async with (
            quorate.AsyncClient("memory:") as client,
            client.kv.watch(prefix="a", timeout=0.1) as events,
        ):
            await client.kv.commit(then=[quorate.put(f"a{each}", "") for each in range(3)])
            while await anext(events, None) is None:
                pass
            revision = events.revision
            assert [event.kv.key async for event in events] == [b"a1", b"a2"]
            assert events.revision > revision
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0):
                    await anext(events)
            await client.kv.put("a3", "")
            while not (keys := [event.kv.key async for event in events]):
                pass
            assert keys == [b"a3"]

    asyncio.run(body())


def test_a_loop_of_a_thread_ends_after_its_timeout() -> None:
    with quorate.Client("memory:") as client, client.kv.watch("a", timeout=0.01) as events:
        assert list(events) == []
        client.kv.put("a", "1")
        assert [event.kv.value for event in events] == [b"1"]


WRONG: list[tuple[str, tuple[Any, ...], dict[str, Any]]] = [
    ("kv.put", ("a", {"x": 1}), {}),
    ("kv.put", ("a", None), {}),
    ("kv.get", (5,), {}),
    ("kv.keep_alive", ("7",), {}),
    ("kv.grant", (float("nan"),), {}),
    ("lock", (b"a",), {}),
    ("lock", ("a",), {"ttl": "10"}),
    ("lock", ("a",), {"ttl": float("inf")}),
    ("semaphore", ("a", 1.5), {}),
    ("queue", (None,), {}),
    ("rate_limiter", ("a", "100"), {}),
]


@pytest.mark.parametrize(("method", "arguments", "named"), WRONG, ids=str)
@pytest.mark.parametrize("blocking", [False, True], ids=["async", "blocking"])
def test_a_wrong_argument_is_named_at_the_call(
    method: str, arguments: tuple[Any, ...], named: dict[str, Any], *, blocking: bool
) -> None:
    def call(client: object) -> Any:
        for name in method.split("."):
            client = getattr(client, name)
        assert callable(client)
        return client(*arguments, **named)

    async def body() -> None:
        async with quorate.AsyncClient("memory:") as client:
            made = call(client)
            if asyncio.iscoroutine(made):
                await made

    def use() -> None:
        if blocking:
            with quorate.Client("memory:") as client:
                call(client)
        else:
            asyncio.run(body())

    with pytest.raises(InvalidRequest, match=rf"{method.rpartition('.')[2]}\(\): \w+ must be"):
        use()


def test_an_invalid_write_does_not_harm_those_beside_it(shared_servers: SharedServers) -> None:
    url = shared_servers.cluster()

    async def body() -> None:
        async with quorate.AsyncClient(url) as client:
            bad: Any = {"x": 1}
            good, refused = await asyncio.gather(
                client.store.put(b"good", b"1"),
                client.store.put(b"bad", bad),
                return_exceptions=True,
            )
            assert isinstance(good, int)
            assert isinstance(refused, InvalidRequest)

    asyncio.run(body())


def test_an_invalid_read_does_not_harm_those_beside_it(shared_servers: SharedServers) -> None:
    url = shared_servers.cluster()

    async def body() -> None:
        async with quorate.AsyncClient(url) as client:
            bad: Any = {"x": 1}
            await client.store.put(b"beside", b"1")
            refused, good = await asyncio.gather(
                client.store.get(bad), client.store.get(b"beside"), return_exceptions=True
            )
            assert isinstance(refused, InvalidRequest)
            assert isinstance(good, quorate.KeyValue)
            assert good.value == b"1"
            with pytest.raises(InvalidRequest, match="not valid"):
                await client.store.get(bad)

    asyncio.run(body())


def test_a_client_belongs_to_its_event_loop() -> None:
    with pytest.raises(InvalidRequest, match="running event loop"):
        quorate.AsyncClient("memory:")

    async def make() -> quorate.AsyncClient:
        return quorate.AsyncClient("memory:")

    async def use(client: quorate.AsyncClient) -> None:
        await client.kv.get("a")

    client = asyncio.run(make())
    with pytest.raises(InvalidRequest, match="another event loop"):
        asyncio.run(use(client))


@pytest.mark.slow
def test_a_watch_that_nobody_reads_any_more_is_closed(shared_servers: SharedServers) -> None:
    url = shared_servers.cluster()

    async def body() -> None:
        async with quorate.AsyncClient(url) as client:
            for _ in range(3):
                revision = await client.kv.put("read-once", "")
                async for _event in client.kv.watch("read-once", from_revision=revision):
                    break
                with suppress(TimeoutError):
                    async with asyncio.timeout(0):
                        await anext(client.kv.watch("never"))
            gc.collect()
            async with asyncio.timeout(20):
                while client.store._watches._open:  # type: ignore[attr-defined]  # noqa: ASYNC110
                    await asyncio.sleep(0.001)

    asyncio.run(body())
