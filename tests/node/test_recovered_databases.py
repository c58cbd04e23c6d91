"""A recovery from one node's disk keeps the databases of which that node has a copy."""

from __future__ import annotations

import asyncio
from contextlib import closing
from pathlib import Path

import apsw
import msgspec
import pytest
from tests.node.conversation import serving
from tests.node.procedures import Cluster, until, with_cluster

from quorate import AsyncClient
from quorate.node import NodeConfig
from quorate.node.recovery import read_stopped_node, recover_cluster
from quorate.runtime.real.ports import real_ports

pytestmark = pytest.mark.slow


def test_databases_go_on_in_the_new_cluster(tmp_path: Path) -> None:
    async def run(*texts: str) -> list[int]:
        async with (
            serving(tmp_path) as node,
            AsyncClient(f"quorate://{node.config.address}") as client,
        ):
            database = client.database("shop")
            for text in texts:
                await database.execute(text)
            found = await database.execute("SELECT id FROM t ORDER BY id")
            return [row["id"] for row in found]

    async def body() -> None:
        insert = "INSERT INTO t DEFAULT VALUES"
        create = "CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT)"
        assert await run(create, insert, insert) == [1, 2]
        ports = real_ports()
        name = read_stopped_node(ports.files, str(tmp_path)).identity.name
        recover_cluster(ports, str(tmp_path), name=name, address="127.0.0.1:1")
        assert await run(insert) == [1, 2, 3]
        assert await run(insert) == [1, 2, 3, 4], "also after a restart"

    asyncio.run(body())


def test_a_prepared_transaction_can_still_be_committed(tmp_path: Path) -> None:
    async def body(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.database("shop").execute("CREATE TABLE t(id)")
            transaction = client.database("shop").transaction()
            await transaction.execute("INSERT INTO t VALUES (1)")
            await transaction.prepare("order")
        await cluster.recover("a")
        async with cluster.client() as client:
            await client.database("shop").commit_prepared("order")
            assert (await client.database("shop").execute("SELECT id FROM t")).scalar() == 1

    with_cluster(tmp_path, "a", body)


@pytest.mark.slow
def test_loaded_databases_are_recovered_and_a_lost_one_is_restored_by_a_load(
    tmp_path: Path,
) -> None:
    path = tmp_path / "saved.db"
    with closing(apsw.Connection(str(path))) as saved:
        saved.execute("CREATE TABLE t(id); INSERT INTO t VALUES (1)")
    names = [f"shop{number}" for number in range(3)]

    class OneCopy(Cluster):
        def config(self, name: str) -> NodeConfig:
            return msgspec.structs.replace(super().config(name), copies=1)

    async def body(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await until(lambda: all(each.status(0).leader for each in cluster.nodes.values()))
            for name in names:
                await client.database(name).load(path, replace=True)
                await client.database(name).execute("INSERT INTO t VALUES (2)")
        result = await cluster.recover("a", "b")
        lost = [each.name for each in result.losses if each.service == "databases"]
        assert 0 < len(lost) < len(names)
        async with cluster.client() as client:
            for name in lost:
                await client.database(name).load(path, replace=True)
            for name in names:
                await client.database(name).execute("INSERT INTO t VALUES (3)")
                total = await client.database(name).execute("SELECT sum(id) FROM t")
                assert total.scalar() == (4 if name in lost else 6)

    with_cluster(tmp_path, "abc", body, kind=OneCopy)
