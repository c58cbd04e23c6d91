"""Maps as clients use them, in memory and in files."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from quorate import (
    AsyncClient,
    Client,
    InvalidRequest,
    JsonCodec,
    LimitExceeded,
    MapConsistency,
    MapWrites,
    UnsupportedByEngine,
)
from quorate.protocol.placement import Key


@pytest.fixture(params=["memory", "file"])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    """The URLs of engines that need no server."""
    return "memory:" if request.param == "memory" else f"file:{tmp_path}/store"


def with_client(url: str, body: Callable[[AsyncClient], Any]) -> Any:
    """Run a coroutine with a client."""

    async def run() -> Any:
        async with AsyncClient(url) as client:
            return await body(client)

    return asyncio.run(run())


@dataclass
class User:
    """A user-defined value type."""

    name: str
    age: int = 0


def test_a_map_holds_values_until_they_are_deleted_or_written_again(url: str) -> None:
    async def body(client: AsyncClient) -> None:
        users = client.map("users")
        assert await users.get("ann") is None
        first = await users.put("ann", b"1")
        second = await users.put("ann", b"2")
        assert second > first
        assert await users.get("ann") == b"2"
        await users.delete("ann")
        assert await users.get("ann") is None
        entry = await users.get_entry("ann")
        assert entry is not None
        assert entry.value is None
        assert entry.version > second

    with_client(url, body)


def test_keys_of_all_kinds_are_different_keys(url: str) -> None:
    keys: list[Key] = ["1", b"1", 1, ("1", 1), ("1", b"1"), -1, 2**40, ""]

    async def body(client: AsyncClient) -> None:
        users, others = client.map("users"), client.map("others")
        await users.put_many({key: repr(key).encode() for key in keys})
        assert await users.get_many(keys) == {key: repr(key).encode() for key in keys}
        assert dict([item async for item in users.items()]) == await users.get_many(keys)
        assert [item async for item in others.items()] == []

    with_client(url, body)


def test_values_have_the_type_that_the_map_names(url: str) -> None:
    async def body(client: AsyncClient) -> None:
        users = client.map("users", values=User)
        await users.put("ann", User("Ann", 7))
        assert await users.get("ann") == User("Ann", 7)
        documents = client.map("documents", values=JsonCodec(dict))
        await documents.put("a", {"b": [1, None]})
        assert await client.map("documents").get("a") == b'{"b":[1,null]}'
        with pytest.raises(InvalidRequest, match="was it written as another type"):
            await client.map("users", values=int).get("ann")
        with pytest.raises(InvalidRequest, match=r"the map.s values are bytes, not str"):
            await client.map("users").put("ann", "text")  # type: ignore[arg-type]  # the mistake
        with pytest.raises(InvalidRequest, match="delete the key"):
            await client.map("users").put("ann", None)  # type: ignore[arg-type]  # the mistake
        with pytest.raises(InvalidRequest, match="can't be encoded"):
            await client.map("users", values=object).put("ann", object())

    with_client(url, body)


def test_an_entry_expires_after_its_ttl_or_when_unread(url: str) -> None:
    async def body(client: AsyncClient) -> None:
        users = client.map("users")
        await users.put("short", b"1", ttl=0.05)
        await users.put("unread", b"1", max_idle=0.05)
        await users.put("long", b"1", ttl=1_000, max_idle=1_000)
        for _ in range(200):
            await asyncio.sleep(0.1)
            if not await users.get_many(["short", "unread"]):
                break
        assert not await users.get_many(["short", "unread"])
        assert await users.get("long") == b"1"
        with pytest.raises(InvalidRequest, match="ttl is -1"):
            await users.put("never", b"1", ttl=-1)

    with_client(url, body)


def test_serial_maps_compare_and_set_each_change_once(url: str) -> None:
    async def body(client: AsyncClient) -> None:
        stock = client.map("stock", values=int, writes=MapWrites.SERIAL)
        assert await stock.compare_and_set("apples", None, 10)
        assert not await stock.compare_and_set("apples", None, 11)
        assert not await stock.compare_and_set("apples", 9, 8)

        async def take() -> None:
            while True:
                left = await stock.get("apples")
                if await stock.compare_and_set("apples", left, (left or 0) - 1):
                    return

        await asyncio.gather(*(take() for _ in range(6)))
        assert await stock.get("apples") == 4
        assert await stock.compare_and_set("apples", 4, None)
        assert await stock.get("apples") is None
        assert [item async for item in stock.items()] == []
        await stock.put("pears", 1)
        assert [item async for item in stock.items()] == [("pears", 1)]

    with_client(url, body)


def test_calls_for_another_kind_of_map_are_refused_with_advice() -> None:
    async def body(client: AsyncClient) -> None:
        plain, serial = client.map("m"), client.map("m", writes=MapWrites.SERIAL)
        with pytest.raises(InvalidRequest, match=r"writes=quorate\.MapWrites\.SERIAL"):
            await plain.compare_and_set("a", None, b"1")
        with pytest.raises(InvalidRequest, match="SERIAL is for maps with serial writes"):
            await plain.get("a", consistency=MapConsistency.SERIAL)
        with pytest.raises(InvalidRequest, match="read and written at SERIAL"):
            await serial.get("a", consistency=MapConsistency.ONE)
        with pytest.raises(InvalidRequest, match="does not support max_idle"):
            await serial.put("a", b"1", max_idle=1)
        with pytest.raises(InvalidRequest, match="the name of a map can't be empty"):
            client.map("")
        with pytest.raises(InvalidRequest, match="can't be a key"):
            await plain.get(1.0)  # type: ignore[call-overload]  # the mistake
        with pytest.raises(LimitExceeded, match="the limit is 480"):
            await plain.get("k" * 500)
        with pytest.raises(LimitExceeded, match="the limit is 1048576"):
            await plain.put("a", bytes(1024 * 1024 + 1))

    with_client("memory:", body)


def test_foreign_engines_have_no_maps() -> None:
    async def run() -> None:
        async with AsyncClient("zookeeper://127.0.0.1:1/a", timeout=0.1) as client:
            with pytest.raises(UnsupportedByEngine, match="can't store maps"):
                client.map("users")

    asyncio.run(run())


def test_a_named_memory_map_is_shared_and_outlives_its_clients() -> None:
    async def run() -> None:
        async with AsyncClient("memory:shared") as one, AsyncClient("memory:shared") as other:
            await one.map("m").put("a", b"1")
            assert await other.map("m").get("a") == b"1"
        async with AsyncClient("memory:shared") as late, AsyncClient("memory:") as alone:
            assert await late.map("m").get("a") == b"1"
            assert await alone.map("m").get("a") is None

    asyncio.run(run())


@pytest.mark.slow
def test_a_store_in_files_keeps_its_maps(tmp_path: Path) -> None:
    url = f"file:{tmp_path}"
    with Client(url) as client:
        client.map("users", values=int).put_many({number: number for number in range(500)})
    with Client(url) as client:
        users = client.map("users", values=int)
        assert sorted(users) == list(range(500))


def test_threads_use_a_map_as_a_dict() -> None:
    with Client("memory:") as client:
        users = client.map("users", values=str)
        users["ann"] = "Ann"
        assert users["ann"] == "Ann"
        assert "ann" in users
        del users["ann"]
        assert "ann" not in users
        with pytest.raises(KeyError):
            users["ann"]
        version = users.put("bob", "Bob", ttl=100)
        entry = users.get_entry("bob", after=version, consistency=MapConsistency.ONE)
        assert entry is not None
        assert entry == ("Bob", version)
        assert users.get_many(["ann", "bob"]) == {"bob": "Bob"}
        assert list(users.items()) == [("bob", "Bob")]
        stock = client.map("stock", values=int, writes=MapWrites.SERIAL)
        assert stock.compare_and_set("apples", None, 1)


@pytest.mark.parametrize("writes", [MapWrites.PLAIN, MapWrites.SERIAL])
def test_a_map_is_a_dict(writes: MapWrites) -> None:
    with Client("memory:") as client:
        users = client.map("users", values=int, writes=writes)
        assert not users
        assert (len(users), users.get("ann", 7), users.pop("ann", None)) == (0, 7, None)
        with pytest.raises(KeyError, match="ann"):
            users.pop("ann")
        assert users.setdefault("ann", 1) == 1
        assert users.setdefault("ann", 2) == 1
        users["bob"] = 2
        assert users
        assert (len(users), "ann" in users, "eve" in users) == (2, True, False)
        assert (sorted(users), sorted(users.keys()), sorted(users.values())) == (
            ["ann", "bob"],
            ["ann", "bob"],
            [1, 2],
        )
        assert dict(users) == dict(users.items()) == {"ann": 1, "bob": 2}
        assert users.pop("ann") == 1
        users.clear()
        assert dict(users) == {}


def test_several_clients_pop_a_key_of_a_serial_map_once(url: str) -> None:
    async def body(client: AsyncClient) -> None:
        tasks = client.map("tasks", writes=MapWrites.SERIAL)
        await tasks.put("a", b"1")
        taken = await asyncio.gather(*(tasks.pop("a", None) for _ in range(8)))
        assert taken.count(b"1") == 1
        values = await asyncio.gather(*(tasks.setdefault("a", b"%d" % n) for n in range(8)))
        assert len(set(values)) == 1

    with_client(url, body)


@pytest.mark.parametrize(
    ("values", "value"),
    [(int, "10"), (int, True), (dict, [1]), (User, {"nobody": 1}), (list[int], ["ann"])],
)
def test_a_value_that_other_clients_cannot_read_is_refused(values: Any, value: object) -> None:
    with Client("memory:") as client:
        users = client.map("users", values=values)
        with pytest.raises(InvalidRequest, match="the map's values are of type"):
            users["ann"] = value
        assert "ann" not in users


def test_the_values_of_a_map_have_any_type_that_msgspec_knows() -> None:
    with Client("memory:") as client:
        users = client.map("users", values=dict[str, int])
        users["ann"] = {"age": 10}
        assert users["ann"] == {"age": 10}
        with pytest.raises(InvalidRequest, match="ann"):
            users["ann"] = {"age": "ann"}  # type: ignore[dict-item]
