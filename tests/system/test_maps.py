"""Maps on real nodes that are killed, replaced, added and drained: what a quorum took is there."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from tests.system.workloads import new_seats, until

from quorate import AsyncClient, MapConsistency, OutcomeUnknown, Unavailable
from quorate.dht.client.maps import Map
from quorate.dht.requests import Version
from quorate.engines.cluster import ClusterStore
from quorate.local_cluster import LocalCluster
from quorate.protocol.placement import Key
from quorate.protocol.raft.membership import AddLearner, Member, Promote, Remove

KEYS = 2_000
WORKERS = 8


class Load:
    """Writes to a map all the time, and remembers what was acknowledged."""

    def __init__(self, users: Map[Key, int]) -> None:
        self._users = users
        self.acknowledged: dict[int, tuple[int, Version]] = {}
        self.written = 0

    async def run(self, worker: int) -> None:
        """Write one key after the other, each with greater numbers."""
        number = worker
        while True:
            key, value = number % KEYS, number
            number += WORKERS
            try:
                version = await self._users.put(key, value)
            except Unavailable, OutcomeUnknown:
                continue
            self.acknowledged[key] = value, version
            self.written += 1

    async def go_on(self) -> None:
        """Return when a good deal more was written."""
        wanted = self.written + KEYS
        async with asyncio.timeout(60):
            while self.written < wanted:  # noqa: ASYNC110  the load runs on
                await asyncio.sleep(0.02)

    async def check(self) -> None:
        """Find every write that was acknowledged, or a later one."""
        for key, (value, version) in self.acknowledged.items():
            entry = await self._users.get_entry(key)
            assert entry is not None, key
            assert entry.version >= version, (key, value, entry)
            assert entry.value is not None
            assert entry.value >= value


@asynccontextmanager
async def loaded(cluster: LocalCluster) -> AsyncIterator[tuple[Load, AsyncClient]]:
    """Run a load on a map for as long as the body runs; check it in the end."""
    async with AsyncClient(cluster.url, timeout=20) as client:
        load = Load(client.map("users", values=int))
        workers = [asyncio.create_task(load.run(worker)) for worker in range(WORKERS)]
        await load.go_on()
        yield load, client
        for worker in workers:
            worker.cancel()
        await asyncio.gather(*workers, return_exceptions=True)
        await load.check()


async def until_at_rest(store: ClusterStore, nodes: int) -> None:
    """Wait until the maps are on so many nodes, and nothing moves."""
    async with asyncio.timeout(120):
        while True:
            view = await store.ring()
            if view.target is None and len(view.current.nodes) == nodes:
                return
            await asyncio.sleep(0.1)


@pytest.mark.soak
@pytest.mark.system
def test_a_quorum_outlives_the_death_of_a_node(cluster: LocalCluster) -> None:
    async def body() -> None:
        await cluster.ready()
        async with loaded(cluster) as (load, client):
            dead = cluster.nodes[1]
            dead.kill()
            await load.go_on()
            with pytest.raises((Unavailable, OutcomeUnknown)):
                async with AsyncClient(cluster.url, timeout=1) as hasty:
                    await hasty.map("m").put("a", b"1", consistency=MapConsistency.ALL)
            dead.start()
            await load.go_on()
            async with asyncio.timeout(60):
                while await agreed(client) < await client.maps.partitions():  # noqa: ASYNC110  the load runs on
                    await asyncio.sleep(0.1)

    asyncio.run(body())


async def agreed(client: AsyncClient) -> int:
    """Bring the owners together; return in how many partitions they agree."""
    return max([found async for _, found in client.maps.repair()])


@pytest.mark.soak
@pytest.mark.timeout(900)
def test_no_write_is_lost_while_five_nodes_die_are_replaced_and_drained(tmp_path: Path) -> None:
    cluster = LocalCluster(tmp_path / "cluster", 5, 0)
    cluster.start()
    (newcomer,) = new_seats(tmp_path, 1)

    async def all_know_the_leader() -> bool:
        return all(each is not None and each.leader for each in await cluster.statuses())

    async def body() -> None:
        await cluster.ready()
        store = ClusterStore([node.address for node in cluster.nodes], timeout=30)
        async with loaded(cluster) as (load, client):
            for node in cluster.nodes[:2]:
                node.kill()
            # Of three owners two may be gone: then only those writes go on that want one.
            users = client.map("users", values=int)
            for key in range(KEYS, KEYS + 50):
                await users.put(key, key, consistency=MapConsistency.ONE)
            for node in cluster.nodes[:2]:
                node.start()
            await load.go_on()
            # The load goes on without those two, but a third death would cost the majority.
            await until(all_know_the_leader)

            gone = cluster.nodes[4]
            gone.kill()
            members = {member.name: member.id for member in (await store.members()).members}
            await store.change_members(Remove(members[gone.name]))
            await until_at_rest(store, 4)
            await load.go_on()

            await store.change_members(AddLearner(Member(66, newcomer.name, newcomer.address)))
            newcomer.start("--join", cluster.nodes[0].address)
            await until_at_rest(store, 5)
            await store.change_members(Promote(66))
            await load.go_on()

            await store.place_node(members[cluster.nodes[3].name], weight=0.0)
            await until_at_rest(store, 4)
            await load.go_on()
        await store.close()

    try:
        asyncio.run(body())
    finally:
        newcomer.kill()
        for node in cluster.nodes:
            node.kill()
