"""No single clock deletes: neither that of one node, nor that of a client."""

from __future__ import annotations

import asyncio
from datetime import timedelta

import pytest
from tests.conformance.cluster import Cluster, until, within

from quorate import AsyncClient, MapWrites
from quorate.errors import InvalidRequest, TransactionExists
from quorate.node.monitoring.metrics import of_health
from quorate.runtime.monitoring.prometheus import samples_of
from quorate.simulation.process import Process
from quorate.sql.server.hosted import Databases
from quorate.streams.coordinator.records import State
from quorate.streams.coordinator.transactions import TransactionalId

pytestmark = pytest.mark.slow

DAY = 86_400
NOTICED_SECONDS = 12
"""In this time, nodes hear each other's clocks and do their periodic work."""


def set_clocks(days: float, *processes: Process) -> None:
    for process in processes:
        process.clock.wall_offset_ns = int(days * DAY * 1e9)


class Messages:
    service = "streams"

    async def write(self, client: AsyncClient) -> None:
        await client.topic("orders", partitions=1, keep=timedelta(days=1)).send(b"order")

    async def exists(self, client: AsyncClient) -> bool:
        return bool([each async for each in client.topic("orders").consume(wait=False)])


class Trash:
    service = "store"

    async def write(self, client: AsyncClient) -> None:
        await client.files.write("docs/letter", b"text")
        await client.files.keep_removed("docs", DAY)
        await client.files.remove("docs/letter")

    async def exists(self, client: AsyncClient) -> bool:
        return bool(await client.files.removed("docs"))


class TransactionNames:
    service = "store"

    async def write(self, client: AsyncClient) -> None:
        async with client.transaction("order-1") as tx:
            tx.put("paid", "yes")

    async def exists(self, client: AsyncClient) -> bool:
        async with client.transaction() as tx:  # its end deletes the expired ones
            tx.put("other", "yes")
        try:
            await self.write(client)
        except TransactionExists:
            return True
        return False


@pytest.mark.parametrize(
    "kind", [Messages(), Trash(), TransactionNames()], ids=lambda kind: type(kind).__name__
)
def test_what_is_kept_for_a_day_ends_when_most_nodes_say_so(kind) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.topic("orders", partitions=1, keep=timedelta(days=1)).create()
            wrong = (await cluster.leader_of(kind.service)).process, cluster.process
        for days in (-9, 9):
            set_clocks(days, *wrong)
            async with cluster.client() as client:
                if days < 0:
                    await kind.write(client)
                    set_clocks(0, *wrong)
                await asyncio.sleep(NOTICED_SECONDS)
                assert await kind.exists(client)
        set_clocks(0, *wrong)
        set_clocks(2, *(node.process for node in cluster.nodes))
        await asyncio.sleep(NOTICED_SECONDS)
        async with cluster.client() as client:
            assert not await kind.exists(client)

    Cluster().run(test)


def test_retention_goes_on_after_the_only_clock_was_a_year_ahead() -> None:
    async def test(cluster: Cluster) -> None:
        async def is_empty() -> bool:
            return not await Messages().exists(client)

        async with cluster.client() as client:
            topic = client.topic("orders", partitions=1, keep=timedelta(seconds=10))
            set_clocks(365, cluster.nodes[0].process)
            await topic.send(b"during")
            set_clocks(0, cluster.nodes[0].process)
            await topic.send(b"after")
            await asyncio.sleep(8)
            assert not await is_empty()
            with within(8):
                await until(is_empty)

    Cluster(1).run(test)


def test_a_kafka_transaction_times_out_after_the_only_clock_was_a_year_ahead() -> None:
    async def test(cluster: Cluster) -> None:
        async def is_aborted() -> bool:
            await transactional.load()
            return transactional.record.state is not State.OPEN

        set_clocks(365, cluster.nodes[0].process)
        async with cluster.client() as client:
            await client.topic("orders", partitions=1).create()
            transactional = TransactionalId("id", client.store, client.streams.broker)
            await transactional.take_over(10_000, None)
            await transactional.note_partitions([])
            set_clocks(0, cluster.nodes[0].process)
            with within(15):
                await until(is_aborted)

    Cluster(1).run(test)


def test_a_leader_whose_clock_is_ahead_leaves_no_future_time_in_a_database() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.database("shop").execute("CREATE TABLE t(a)")
            leader = await cluster.leader_of("databases")
            set_clocks(9, leader.process)
            await client.database("shop").execute("INSERT INTO t VALUES (1)")
            (copy,) = leader.node.service(Databases).all.hosted.values()
            assert (
                copy.replica._file.state.time_ms
                <= cluster.process.clock.wall() // 1_000_000 + 1_000
            )

    Cluster().run(test)


def test_the_health_names_a_node_whose_clock_is_wrong_until_it_is_repaired() -> None:
    async def test(cluster: Cluster) -> None:
        node = cluster.nodes[1]
        async with cluster.client() as client:
            await cluster.replicated(client)
            set_clocks(-2, node.process)
            await asyncio.sleep(NOTICED_SECONDS)
            health = await cluster.store(client).health()
            assert [each.name for each in health.nodes if each.clock_skew] == [node.name]
            assert f"the clock of {node.name} is 2 days behind" in health.notes[0]
            skew = samples_of(of_health(health, cluster.id_of(node)))["quorate_clock_skew_seconds"]
            assert round(skew / DAY) == -2
            set_clocks(0, node.process)
            await asyncio.sleep(NOTICED_SECONDS)
            assert not (await cluster.store(client).health()).notes

    Cluster().run(test)


def test_a_client_changes_serial_maps_again_once_its_clock_is_repaired() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            users = client.map("users", writes=MapWrites.SERIAL)
            set_clocks(9, cluster.process)
            with pytest.raises(InvalidRequest, match="clock skew"):
                await users.put("ann", b"ahead")
            set_clocks(0, cluster.process)
            await users.put("ann", b"repaired")

    Cluster(1).run(test)
