"""The near cache: reads from memory, updated by the change feed."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
from tests.conformance.cluster import Cluster

from quorate import AsyncClient, Client, InvalidRequest, MapConsistency, MapWrites, NearCache
from quorate.dht.client.encoded_keys import PlainKeyClient
from quorate.dht.client.maps import Map
from quorate.dht.requests import Found
from quorate.errors import Unavailable
from quorate.protocol.placement import Key
from quorate.simulation.disk import VirtualFiles
from quorate.simulation.process import Process

URL = "memory:near"


class Reads:
    """Counts the reads that go to the nodes, and holds them up."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.count = 0
        self.goes_on = asyncio.Event()
        self.goes_on.set()
        get = PlainKeyClient.get

        async def counted(
            encoded_keys: PlainKeyClient, encoded_key: bytes, level: Any
        ) -> Found | None:
            self.count += 1
            found = await get(encoded_keys, encoded_key, level)
            await self.goes_on.wait()
            return found

        monkeypatch.setattr(PlainKeyClient, "get", counted)


@asynccontextmanager
async def near(**options: Any) -> AsyncIterator[tuple[Map[Key, int], Map[Key, int]]]:
    """A map with a near cache that is up to date, and the same map of another client."""
    async with AsyncClient(URL) as client, AsyncClient(URL) as other:
        cached = client.map("users", values=int, near_cache=NearCache(**options))
        async with asyncio.timeout(60):
            while cached._encoded_keys.heard_upto < 0:  # type: ignore[attr-defined]  # noqa: ASYNC110  it waits for a node to speak
                await asyncio.sleep(0.01)
        yield cached, other.map("users", values=int)


def test_a_value_is_read_from_memory_until_it_changes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        async with near() as (cached, _):
            reads = Reads(monkeypatch)
            await cached.put("ann", 1)
            for _ in range(5):
                assert await cached.get("ann") == 1
                assert await cached.get("bob") is None
            assert reads.count == 2
            assert await cached.get("ann", consistency=MapConsistency.QUORUM) == 1
            assert reads.count == 3
            await cached.put("ann", 2)
            await cached.put("bob", 3)
            assert await cached.get_many(["ann", "bob"]) == {"ann": 2, "bob": 3}
            await cached.delete("ann")
            assert await cached.get("ann") is None
            assert reads.count == 3

    asyncio.run(main())


def test_another_clients_change_is_seen_within_the_staleness() -> None:
    async def main() -> None:
        async with near() as (cached, theirs):
            await cached.put("ann", 1)
            assert await cached.get("ann") == 1
            await theirs.put("ann", 2)
            async with asyncio.timeout(60):
                while await cached.get("ann") != 2:  # noqa: ASYNC110  a node tells of it
                    await asyncio.sleep(0.01)

    asyncio.run(main())


def test_a_late_read_replaces_no_newer_value(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with near() as (cached, _):
            await cached.put("ann", 1)
            reads = Reads(monkeypatch)
            reads.goes_on.clear()
            late = asyncio.ensure_future(cached.get("ann"))
            async with asyncio.timeout(60):
                while not reads.count:  # noqa: ASYNC110  the read begins
                    await asyncio.sleep(0)
            await cached.put("ann", 2)
            reads.goes_on.set()
            assert await late == 1
            assert await cached.get("ann") == 2

    asyncio.run(main())


def test_expiring_entries_are_not_cached_and_the_least_recently_used_go_first(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        async with near(entries=2) as (cached, _):
            await cached.put("short", 1, ttl=1_000)
            await cached.put_many({"a": 1, "b": 2, "c": 3})
            reads = Reads(monkeypatch)
            for number, key in enumerate(("short", "short", "a", "b", "a", "c", "a", "b")):
                assert await cached.get(key) is not None, number
            assert reads.count == 6

    asyncio.run(main())


def test_a_cache_without_news_reads_from_the_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with near() as (cached, _):
            reads = Reads(monkeypatch)
            await cached.get("ann")
            cached._encoded_keys.close()  # type: ignore[attr-defined]  # it hears no more
            cached._encoded_keys.heard_upto -= 5.0  # type: ignore[attr-defined]  # for five seconds
            for _ in range(3):
                await cached.get("ann")
            assert reads.count == 4

    asyncio.run(main())


@pytest.mark.slow
def test_a_cache_that_is_cut_off_serves_nothing_older_than_its_staleness() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=3) as client:
            cached = client.map("users", values=int, near_cache=NearCache(staleness=5))
            await cached.put("ann", 1)
            await asyncio.sleep(3)  # virtual time, until all nodes send changes
            assert await cached.get("ann") == 1
            for node in cluster.nodes:
                cluster.world.network.links.block(node.name, cluster.process.name)
            assert await cached.get("ann") == 1
            await asyncio.sleep(5)
            with pytest.raises(Unavailable):
                await cached.get("ann")

    Cluster(small=True).run(test)


def test_a_cache_forgets_what_may_have_changed_while_it_followed_no_node() -> None:
    async def test(cluster: Cluster) -> None:
        links, own = cluster.world.network.links, cluster.process.name
        async with cluster.client() as client:
            cached = client.map("users", values=int, near_cache=NearCache())
            await cached.put("ann", 1)
            await asyncio.sleep(3)  # virtual time, until the node sends changes
            assert await cached.get("ann") == 1
            (node,) = cluster.nodes
            links.block(own, node.name)
            node.kill()
            node.start()
            elsewhere = Process(cluster.world.network, "other", 1, VirtualFiles())

            async def change() -> None:
                async with cluster.client(process=elsewhere) as other:
                    await other.map("users", values=int).put("ann", 2)

            changing = elsewhere.start(change())
            await asyncio.sleep(5)
            changing.result()
            links.calm()
            await asyncio.sleep(10)
            assert await cached.get("ann") == 2

    Cluster(1, small=True).run(test)


def test_impossible_near_caches_are_refused() -> None:
    with Client("memory:") as client:
        assert client.map("m", near_cache=NearCache()).get("a") is None
        with pytest.raises(InvalidRequest, match="a staleness of 2 s"):
            client.map("n", near_cache=NearCache(staleness=1))
        with pytest.raises(InvalidRequest, match="reads must ask the nodes"):
            client.map("m", writes=MapWrites.SERIAL, near_cache=NearCache())
