"""Secondary indexes: finding entries by a function's result."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest
from tests.node.conversation import serving

from quorate import AsyncClient, Client, InvalidRequest, MapWrites
from quorate.dht.client.maps import Map
from quorate.dht.server import secondary_index
from quorate.protocol.placement import Key

PATH = "tests.dht.server.test_secondary_index:city"


def city(user: dict[str, Any]) -> str:
    """Return a person's city."""
    where: str = user["city"]
    return where


def tags(user: dict[str, Any]) -> list[str]:
    """Return a list of index values."""
    return list(user["tags"])


async def found(users: Map[Key, Any], function: Any, value: Key) -> list[Key]:
    """Return the keys of the found entries."""
    return sorted([key async for key, _ in users.find(function, value)], key=str)


@pytest.mark.parametrize("writes", MapWrites)
def test_find_sees_every_acknowledged_write(
    writes: MapWrites, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(secondary_index, "PAGE", 7)
    monkeypatch.setattr(secondary_index, "BATCH", 5)

    async def main() -> None:
        async with AsyncClient("memory:") as client:
            users = client.map("users", values=dict, writes=writes)
            people: dict[Key, Any] = {
                n: {"city": ("Rome", "Oslo")[n % 2], "tags": ["a", n]} for n in range(40)
            }
            await users.put_many(people)
            await client.map("others", values=dict, writes=writes).put(1, people[0])
            assert await found(users, city, "Rome") == sorted(range(0, 40, 2), key=str)
            assert await found(users, city, "Bern") == []
            assert await found(users, tags, "a") == sorted(range(40), key=str)
            assert await found(users, tags, 7) == [7]
            await users.put(1, {"city": "Bern"})
            await users.delete(3)
            await users.put("none", {})
            assert await found(users, city, "Bern") == [1]
            assert 3 not in await found(users, city, "Oslo")
            assert await found(users, tags, 1) == []
            both = await asyncio.gather(found(users, city, "Bern"), found(users, city, "Bern"))
            assert [*both] == [[1], [1]]

    asyncio.run(main())


@pytest.mark.slow
def test_nodes_search_only_by_allowed_functions(tmp_path: Path) -> None:
    async def main() -> None:
        async with (
            serving(tmp_path, functions=(PATH,)) as node,
            AsyncClient(f"quorate://{node.config.address}") as client,
        ):
            users = client.map("users", values=dict)
            await users.put_many({n: {"city": "Rome"} for n in range(5)})
            assert await found(users, PATH, "Rome") == list(range(5))
            with pytest.raises(InvalidRequest, match="start all nodes with --map-function"):
                await found(users, tags, "a")

    asyncio.run(main())


def test_a_blocking_client_finds_entries() -> None:
    with Client("memory:") as client:
        users = client.map("users", values=dict)
        users["ann"] = {"city": "Rome"}
        assert dict(users.find(city, "Rome")) == {"ann": {"city": "Rome"}}
