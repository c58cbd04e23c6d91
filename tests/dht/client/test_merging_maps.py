"""Merging maps as clients use them, in memory and in files."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from quorate import AsyncClient, Client, InvalidRequest, LimitExceeded
from quorate.dht.keys import VALUE_BYTES_MAX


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


def test_counters_and_sets_keep_all_concurrent_changes(url: str) -> None:
    async def body(client: AsyncClient) -> None:
        shop = client.merging_map("shop")
        visits, tags = shop.counter("visits"), shop.set("tags")
        assert await visits.get() == 0
        assert await tags.get() == frozenset()
        await asyncio.gather(*(visits.increment(number) for number in range(10)))
        await visits.decrement(5)
        assert await visits.get() == 40
        await asyncio.gather(*(tags.add(f"t{number}", number) for number in range(3)))
        await tags.remove("t1", 2, "unknown")
        assert await tags.get() == {"t0", 0, 1, "t2"}

    with_client(url, body)


def test_registers_keep_the_newest_value_and_siblings_all_concurrent_ones(url: str) -> None:
    async def body(client: AsyncClient) -> None:
        profile = client.merging_map("profiles").fields("ann")
        await profile.register("name").set({"first": "Ann"})
        await profile.register("name").set("Ann")
        assert await profile.register("name").get() == "Ann"
        city = profile.siblings("city")
        nothing = await city.get()
        assert nothing.values == []
        await city.set("Rome", instead_of=nothing)
        read = await city.get()
        await city.set("Oslo", instead_of=read)
        await city.set("Bern", instead_of=read)
        assert sorted((await city.get()).values) == ["Bern", "Oslo"]
        await city.set("Bern", instead_of=await city.get())
        assert await profile.get() == {"name": "Ann", "city": ["Bern"]}

    with_client(url, body)


def test_a_deleted_value_loses_its_fields_and_can_get_another_kind(url: str) -> None:
    async def body(client: AsyncClient) -> None:
        carts = client.merging_map("carts")
        ann = carts.fields("ann")
        await ann.set("items").add("tea", "milk")
        await ann.fields("prices").counter("tea").increment(3)
        await carts.counter("bob").increment()
        assert await carts.get("ann") == {"items": {"tea", "milk"}, "prices": {"tea": 3}}
        assert sorted([item async for item in carts.items()], key=str) == [
            ("ann", {"items": frozenset({"tea", "milk"}), "prices": {"tea": 3}}),
            ("bob", 1),
        ]
        await ann.remove("prices")
        assert await ann.get() == {"items": {"tea", "milk"}}
        await carts.delete("ann")
        assert await carts.get("ann") is None
        assert [key async for key, _ in carts.items()] == ["bob"]
        await carts.counter("ann").increment()
        assert await carts.get("ann") == 1
        assert await client.map("carts").get("ann") is None

    with_client(url, body)


def test_operations_for_another_kind_of_value_are_refused() -> None:
    async def body(client: AsyncClient) -> None:
        shop = client.merging_map("shop")
        await shop.counter("visits").increment()
        with pytest.raises(InvalidRequest, match="is for a set, and the field"):
            await shop.set("visits").add("a")
        with pytest.raises(InvalidRequest, match="is a int, not a frozenset"):
            await shop.set("visits").get()
        with pytest.raises(InvalidRequest, match="can't be encoded"):
            await shop.register("a").set(object())
        with pytest.raises(InvalidRequest, match=r"1\.5 can't be a key"):
            await shop.set("a").add(1.5)

    with_client("memory:", body)


def test_a_value_over_the_size_limit_accepts_only_removals() -> None:
    async def body(client: AsyncClient) -> None:
        large = client.merging_map("shop").fields("large")
        half = b"x" * (VALUE_BYTES_MAX * 2 // 3)
        await large.register("a").set(half)
        await large.register("b").set(half)
        with pytest.raises(LimitExceeded, match="remove something"):
            await large.counter("c").increment()
        await large.remove("b")
        await large.counter("c").increment()

    with_client("memory:", body)


def test_a_blocking_client_changes_merging_values() -> None:
    with Client("memory:") as client:
        carts = client.merging_map("carts")
        ann = carts.fields("ann")
        ann.set("items").add("tea")
        ann.set("items").remove("milk")
        ann.counter("visits").increment(3)
        ann.counter("visits").decrement()
        ann.register("name").set("Ann")
        ann.siblings("city").set("Rome")
        ann.siblings("city").set("Oslo", instead_of=ann.siblings("city").get())
        ann.fields("more").counter("a").increment()
        ann.remove("more")
        assert ann.get() == carts.get("ann")
        assert dict(carts.items()) == {
            "ann": {"items": {"tea"}, "visits": 2, "name": "Ann", "city": ["Oslo"]}
        }
        assert ann.counter("visits").get() == 2
        assert ann.set("items").get() == {"tea"}
        assert ann.register("name").get() == "Ann"
        carts.delete("ann")
        assert carts.get("ann") is None
