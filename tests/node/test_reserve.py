"""Full disks take deletions and refuse new data, but only while no majority has space."""

from __future__ import annotations

import asyncio

import pytest
from tests.conformance.cluster import Cluster
from tests.conformance.kinds import KINDS

from quorate.errors import DiskFull
from quorate.simulation.cluster import SimulatedNode
from quorate.sql.server.statements.growth import may_grow

pytestmark = pytest.mark.slow


async def fill(*machines: SimulatedNode) -> None:
    for machine in machines:
        machine.files.capacity = machine.files.used
    await asyncio.sleep(2)


def healthy(cluster: Cluster) -> list[bool]:
    return [each.node is not None and each.node.status(0).healthy for each in cluster.nodes]


def test_full_followers_stop_new_data_but_not_deletions() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            for kind in KINDS:
                await kind.write(client, kind.name.replace(" ", "_"), b"1")
            await fill(*(each for each in cluster.nodes if each is not cluster.world.leader()))
            assert sum(healthy(cluster)) == 1
            for kind in KINDS:
                with pytest.raises(DiskFull, match="delete data"):
                    await kind.write(client, f"new_{kind.name.replace(' ', '_')}", b"2")
            await client.store.delete(b"store/key")
            await client.map("plain_map").delete(0)
            await client.database("database").execute("DROP TABLE item")
            await client.files.drop("files")

            for machine in cluster.nodes:
                machine.files.capacity = None
            await asyncio.sleep(5)
            assert all(healthy(cluster))
            await client.store.put(b"again", b"")

    Cluster().run(test)


def test_a_full_leader_hands_over_and_stays_full_after_a_restart() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.store.put(b"before", b"")
            leader = cluster.world.leader()
            assert leader is not None
            await fill(leader)
            assert cluster.world.leader() is not leader
            leader.files.allocate("/data/filler", leader.files.space("/data").free)
            leader.kill()
            leader.restart_later(0)
            await client.store.put(b"after", b"")
            await asyncio.sleep(5)
            assert healthy(cluster) == [each is not leader for each in cluster.nodes]

    Cluster().run(test)


def test_a_node_says_that_it_is_full_as_long_as_others_refuse_writes_for_it() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.store.put(b"before", b"")
            await fill(*cluster.nodes)
            for machine in cluster.nodes:
                machine.files.capacity = None
            while not all(healthy(cluster)):  # noqa: ASYNC110  nodes tell no event
                await asyncio.sleep(0.1)
            await asyncio.sleep(0.6)  # each node judges twice a second
            await client.store.put(b"after", b"")

    Cluster().run(test)


def test_only_keywords_decide_whether_a_statement_adds_data() -> None:
    assert may_grow("WITH n AS (SELECT 1) /* ' */ INSERT INTO t SELECT * FROM n")
    assert may_grow("replace into t values (1)")
    assert not may_grow("DELETE FROM t WHERE action = 'insert' AND \"update\" -- create")
    assert not may_grow("SELECT replace(a, 'x', 'y'), updated FROM t")
