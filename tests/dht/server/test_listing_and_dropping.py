"""Maps are listed by what a quorum has, and nothing of a dropped map comes back."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest
from tests.conformance.cluster import ROOT, Cluster

from quorate import AsyncClient, Client, Credentials, MapConsistency, MapInfo, MapWrites, NearCache
from quorate.dht.keys import PLAIN, map_prefix
from quorate.dht.memory import MemoryStorage
from quorate.dht.server.drops import Drop, DroppingStorage
from quorate.engines.cluster import ClusterStore
from quorate.errors import OutcomeUnknown, PermissionDenied, Unavailable
from quorate.simulation.scheduler import SECOND
from quorate.store.accounts import Access, Permission

pytestmark = pytest.mark.slow

ALL_KINDS = [MapInfo("m", "merging"), MapInfo("m", "plain"), MapInfo("m", "serial")]
KEYS = 20


def simulated(
    nodes: int = 3,
) -> Callable[[Callable[[Cluster], Awaitable[None]]], Callable[[], None]]:
    def decorate(test: Callable[[Cluster], Awaitable[None]]) -> Callable[[], None]:
        def run() -> None:
            Cluster(nodes).run(test)

        return run

    return decorate


async def fill(client: AsyncClient, name: str = "m") -> None:
    await client.map(name).put_many(dict.fromkeys(range(KEYS), b"old"))
    await client.map(name, writes=MapWrites.SERIAL).put_many(dict.fromkeys(range(KEYS), b"old"))
    for key in range(KEYS):
        await client.merging_map(name).counter(key).add(5)


async def contents(client: AsyncClient, name: str = "m") -> list[dict[int, object]]:
    keys = range(KEYS)
    counters = {key: await client.merging_map(name).get(key) for key in keys}
    return [
        {**await client.map(name).get_many(keys)},
        {**await client.map(name, writes=MapWrites.SERIAL).get_many(keys)},
        {key: value for key, value in counters.items() if value is not None},
    ]


FULL = [dict.fromkeys(range(KEYS), value) for value in (b"old", b"old", 5)]


@simulated()
async def test_only_maps_with_entries_are_listed(cluster: Cluster) -> None:
    async with cluster.client() as client:
        assert await client.list_maps() == []
        await fill(client)
        await client.map("read").get("k")
        await client.map("read", writes=MapWrites.SERIAL).compare_and_set("k", b"no", b"v")
        for writes in MapWrites:
            await client.map("expired", writes=writes).put("k", b"v", ttl=1)
            await client.map("deleted", writes=writes).put("k", b"v")
            await client.map("deleted", writes=writes).delete("k")
        await client.merging_map("deleted").counter("k").add()
        await client.merging_map("deleted").delete("k")
        await client.map("idle").put("k", b"v", max_idle=4)
        for _ in range(3):
            await asyncio.sleep(2)
            listed = await client.list_maps()
        assert listed == ALL_KINDS
        await client.map("deleted").put("k", b"again")
        assert await client.list_maps() == [MapInfo("deleted", "plain"), *ALL_KINDS]


@simulated()
async def test_a_listing_is_complete_or_fails(cluster: Cluster) -> None:
    async with cluster.client() as client:
        names = [f"map-{number:03}" for number in range(300)]
        await asyncio.gather(*(client.map(name).put("k", b"v") for name in names))
        cluster.freeze(cluster.nodes[0])
        assert [each.name for each in await client.list_maps()] == names
        cluster.freeze(cluster.nodes[1])
        with pytest.raises(Unavailable):
            await client.list_maps()


@simulated()
async def test_a_node_that_was_away_brings_nothing_back(cluster: Cluster) -> None:
    async with cluster.client() as client:
        await fill(client)
        await fill(client, "kept")
        away = cluster.nodes[0]
        away.kill()
        await client.map("m").put(0, b"a hint")
        assert await client.maps.drop("m")
        assert not await client.map("m").drop()
        await client.merging_map("m").counter(1).add(1)
        away.start()
        await asyncio.sleep(10)
        assert [each async for each in client.maps.repair()][-1] == (4096, 4096)
        for node in cluster.nodes:
            node.kill()
        for node in cluster.nodes[:2]:
            node.start()
        await asyncio.sleep(5)
        assert await contents(client) == [{}, {}, {1: 1}]
        assert await contents(client, "kept") == FULL


@simulated()
async def test_writes_right_after_a_drop_stay(cluster: Cluster) -> None:
    async with cluster.client() as client, cluster.client() as other:
        for node in cluster.nodes:
            await fill(client)
            cluster.freeze(node, seconds=4)
            assert await client.maps.drop("m")
            await fill(other)
            await asyncio.sleep(5)
            assert await contents(client) == FULL


@simulated()
async def test_caches_and_feeds_hear_of_a_drop(cluster: Cluster) -> None:
    async with cluster.client() as client, cluster.client() as other:
        cached = other.map("m", near_cache=NearCache(staleness=2))
        await cached.put("k", b"v")
        changes = other.map("m").changes()
        await anext(changes)
        await asyncio.sleep(2)
        assert await cached.get("k") == b"v"
        await client.map("m").drop()
        assert await anext(changes) == ()
        await asyncio.sleep(2)
        assert await cached.get("k") is None
        await cached.put("k", b"new")
        assert await cached.get("k") == b"new"
        assert await cached.drop()
        assert await cached.get("k") is None
        await changes.aclose()


@simulated()
async def test_listing_needs_the_right_to_read_and_dropping_that_to_write(cluster: Cluster) -> None:
    await cluster.enable_accounts()
    async with cluster.client(login=ROOT) as root:
        for name in ("readable", "writable", "secret"):
            await root.map(name).put("k", b"v")
        await root.accounts.add_user("ann", "password")
        await root.accounts.add_role("team")
        await root.accounts.grant_role("ann", "team")
        for name, access in (("readable", Access.READ), ("writable", Access.WRITE)):
            await root.accounts.grant_permission(
                "team", Permission.on_prefix(f"maps/{name}/", access)
            )
    async with cluster.client(login=Credentials(user="ann", password="password")) as ann:
        assert await ann.list_maps() == [MapInfo("readable", "plain")]
        with pytest.raises(PermissionDenied):
            await ann.map("readable").drop()
        assert await ann.map("writable").drop()


@simulated(nodes=5)
async def test_five_copies_survive_two_lost_nodes(cluster: Cluster) -> None:
    async with cluster.client() as client:
        await fill(client)
        await fill(client, "gone")
        for node in cluster.nodes[:2]:
            node.kill()
        assert await contents(client) == FULL
        assert await client.maps.drop("gone")
        assert await client.list_maps() == ALL_KINDS


@pytest.mark.slow
@simulated(nodes=5)
async def test_no_write_is_lost_and_no_drop_undone_while_copies_change(cluster: Cluster) -> None:
    async with cluster.client() as client:
        store = client.store
        assert isinstance(store, ClusterStore)
        written: list[int] = []

        async def write() -> None:
            for key in range(10_000):
                with suppress(Unavailable, OutcomeUnknown):
                    await client.map("load").put(key, b"v")
                    await client.map("load", writes=MapWrites.SERIAL).put(key, b"v")
                    await client.merging_map("load").counter(key).add()
                    written.append(key)
                await asyncio.sleep(0.1)

        writer = asyncio.create_task(write())
        for copies in (3, 1, 5):
            await fill(client)
            await store.set_copies(copies)
            assert await client.maps.drop("m")
            while (view := await store.ring()).target or view.replicas != copies:  # noqa: ASYNC110  virtual time
                await asyncio.sleep(0.5)
            assert await contents(client) == [{}, {}, {}]
        writer.cancel()
        for node in cluster.nodes[:2]:
            node.kill()
        for writes in MapWrites:
            assert len(await client.map("load", writes=writes).get_many(written)) == len(written)
        counters = client.merging_map("load")
        assert {await counters.get(key, consistency=MapConsistency.QUORUM) for key in written} == {
            1
        }


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(2))
def test_a_drop_parts_earlier_from_later_writes_while_nodes_fail(seed: int) -> None:
    random = Random(seed)

    async def disturb(cluster: Cluster) -> None:
        while True:
            node = random.choice(cluster.nodes)
            if random.random() < 0.5:
                cluster.freeze(node, seconds=random.uniform(0.01, 3))
            else:
                node.cut_power()
                node.restart_later(int(random.uniform(0.01, 3) * SECOND))
            await asyncio.sleep(3.5)

    async def write(client: AsyncClient, log: list[tuple[int, float, float]]) -> None:
        """Note each key that was written to all kinds, with the begin and the end of that."""
        now = asyncio.get_running_loop().time
        for key in range(100_000):
            begun = now()
            with suppress(Unavailable, OutcomeUnknown):
                await client.map("m").put(key, b"v")
                await client.map("m", writes=MapWrites.SERIAL).put(key, b"v")
                await client.merging_map("m").counter(key).add()
                log.append((key, begun, now()))
            await asyncio.sleep(random.uniform(0, 0.05))

    async def test(cluster: Cluster) -> None:
        now = asyncio.get_running_loop().time
        log: list[tuple[int, float, float]] = []
        async with cluster.client(timeout=30) as client, cluster.client() as writer:
            tasks = [asyncio.create_task(each) for each in (disturb(cluster), write(writer, log))]
            for _ in range(5):
                await asyncio.sleep(random.uniform(0, 2))
                begun = now()
                await client.maps.drop("m")
                ended = now()
                await asyncio.sleep(random.uniform(0, 4))
                before = [key for key, _, end in log if end < begun][-30:]
                after = [key for key, start, _ in log if start > ended][:30]
                for writes in MapWrites:
                    found = await client.map("m", writes=writes).get_many(before + after)
                    assert list(found) == after
                counts = [await client.merging_map("m").get(key) for key in before + after]
                assert counts == [None] * len(before) + [1] * len(after)
            for task in tasks:
                task.cancel()

    Cluster(3 + 2 * (seed % 2)).run(test)


@pytest.mark.parametrize("scheme", ["memory", "file"])
def test_the_blocking_client_lists_and_drops(scheme: str, tmp_path: Path) -> None:
    with Client("memory:" if scheme == "memory" else f"file:{tmp_path}") as client:
        client.map("m")["k"] = b"v"
        client.map("m", writes=MapWrites.SERIAL)["k"] = b"v"
        client.merging_map("m").counter("k").add()
        assert client.list_maps() == ALL_KINDS
        assert client.map("m").drop()
        assert client.merging_map("m").drop()
        assert not client.merging_map("m").drop()
        assert client.list_maps() == [MapInfo("m", "serial")]


def test_a_restart_goes_on_deleting_old_records_and_keeps_new_ones() -> None:
    disk, prefix = MemoryStorage(), map_prefix("m", PLAIN)
    other = b"\0\1" + map_prefix("n", PLAIN) + b"k"
    keys = [number.to_bytes(2) + prefix + key for number in range(3) for key in (b"a", b"b")]
    disk.write([(key, b"old") for key in (*keys, other)], lambda: None)
    before = DroppingStorage(disk)
    before.drop(Drop(prefix, 2), lambda: None)
    before.write([(keys[0], b"new")], lambda: None)

    after = DroppingStorage(disk)
    assert after.scan(b"\0\1", b"", 10) == [(other, b"old")]
    asyncio.run(after.reclaim(3))
    assert disk.get_many([*keys, other]) == [b"new", *[None] * 5, b"old"]
