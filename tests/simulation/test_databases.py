"""Databases keep three equal copies, whatever happens to the nodes that hold them."""

from __future__ import annotations

import asyncio
from random import Random

import apsw
import msgspec
import pytest

from quorate.client import AsyncClient
from quorate.engines.cluster import ClusterStore
from quorate.hosting.groups.catalogue import Place
from quorate.node import Node
from quorate.simulation.plan import draw_plan
from quorate.simulation.workloads import Mix, WorkloadContext
from quorate.simulation.world import World
from quorate.sql.server.hosted import Databases

pytestmark = pytest.mark.slow


async def settled(nodes: list[Node]) -> list[list[tuple[object, ...]]]:
    """Return the rows of all copies, once three can be used and have the same length."""
    while True:
        await asyncio.sleep(0.2)
        rows = []
        for node in nodes:
            for hosted in node.service(Databases).all.hosted.values():
                if not hosted.trouble and not hosted.replica.differs:
                    replica = apsw.Connection(hosted.replica.path)
                    if replica.table_exists("main", "t"):
                        rows.append(replica.execute("SELECT * FROM t ORDER BY id").fetchall())
                    replica.close()
        if len(rows) == 3 and len({len(copy) for copy in rows}) == 1:
            return [list(copy) for copy in rows]


def test_a_copy_that_differs_is_made_anew() -> None:
    plan = msgspec.structs.replace(draw_plan(1, nodes=3, seconds=25, kinds=()), drift=(1.0,))
    copies: list[list[tuple[object, ...]]] = []

    async def write(_context: WorkloadContext, client: AsyncClient, _: str, __: Random) -> None:
        database = client.database("shop")
        await database.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, x)")
        await database.executemany("INSERT INTO t VALUES (?, 0)", [(each,) for each in range(9)])
        nodes = [each.node for each in world.machines.values() if each.node is not None]
        await settled(nodes)
        hosted = [each for node in nodes for each in node.service(Databases).all.hosted.values()]
        follower = next(each for each in hosted if not each.group.raft.ready)
        replica = apsw.Connection(follower.replica.path)
        replica.execute("UPDATE t SET x = 'differs' WHERE id = 4")
        replica.close()
        await database.execute("UPDATE t SET x = 1")
        while not follower.replica.differs:  # noqa: ASYNC110  a node tells no event
            await asyncio.sleep(0.1)
        await database.execute("UPDATE t SET x = 2 WHERE id = 5")
        copies.extend(await settled(nodes))

    world = World(plan, Mix((write,)))
    assert not world.run().violations
    assert copies == [copies[0]] * 3
    assert copies[0] == [(each, 2 if each == 5 else 1) for each in range(9)]


def test_a_node_that_gave_its_copy_away_may_get_a_new_one() -> None:
    plan = msgspec.structs.replace(draw_plan(1, nodes=4, seconds=40, kinds=()), drift=(1.0,))
    copies: list[list[tuple[object, ...]]] = []

    async def write(_context: WorkloadContext, client: AsyncClient, _: str, __: Random) -> None:
        store = client.store
        assert isinstance(store, ClusterStore)

        def nodes() -> list[Node]:
            return [each.node for each in world.machines.values() if each.node is not None]

        async def drain(node: int) -> None:
            assert isinstance(store, ClusterStore)
            await store.place_node(node, weight=0.0)
            while node in place().nodes or holds(node):  # noqa: ASYNC110  a node tells no event
                await asyncio.sleep(0.1)
            await settled(nodes())
            await store.place_node(node, weight=1.0)

        def holds(node: int) -> bool:
            (machine,) = [each for each in nodes() if each._store.identity.node_id == node]
            return bool(machine.service(Databases).all.hosted)

        def place() -> Place:
            sets = [each.service(Databases).all for each in nodes()]
            return max(sets, key=lambda each: each.planner.version).places["shop"]

        database = client.database("shop")
        await database.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, x)")
        await database.execute("INSERT INTO t VALUES (1, 1)")
        first, second, _third = place().nodes
        await drain(first)
        await database.execute("INSERT INTO t VALUES (2, 1)")
        await drain(second)
        assert first in place().nodes, "the only other node"
        await database.execute("INSERT INTO t VALUES (3, 1)")
        for machine in world.machines.values():
            machine.kill()
            machine.start()
            await asyncio.sleep(1)
        await database.execute("INSERT INTO t VALUES (4, 1)")
        copies.extend(await settled(nodes()))

    world = World(plan, Mix((write,)))
    assert not world.run().violations
    assert copies == [[(each, 1) for each in range(1, 5)]] * 3
