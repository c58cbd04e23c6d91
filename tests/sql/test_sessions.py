"""The sessions by which the nodes know which writes of a client have run."""

from __future__ import annotations

import asyncio

import pytest
from tests.conformance.cluster import Cluster

from quorate.errors import StatementFailed
from quorate.simulation.scheduler import SECOND
from quorate.sql.client import sender
from quorate.sql.server.applying import replica

pytestmark = pytest.mark.slow


def test_a_client_that_only_read_for_long_can_still_write(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica, "SESSION_SECONDS", 36)
    monkeypatch.setattr(replica, "TIMES_APART_MS", 6_000)
    monkeypatch.setattr(sender, "SESSION_SECONDS", 12)

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as one, cluster.client() as other:
            reader, writer = one.database("shop"), other.database("shop")
            await reader.execute("CREATE TABLE t(a)")
            for _ in range(20):
                await asyncio.sleep(4)  # virtual time
                await reader.execute("SELECT * FROM t")
                await writer.execute("INSERT INTO t VALUES (1)")
            await reader.execute("DELETE FROM t")

    Cluster(1).run(test)


def test_the_late_copy_of_a_rollback_spares_a_later_transaction_of_that_name() -> None:
    async def test(cluster: Cluster) -> None:
        shop = cluster.client().database("shop")
        await shop.execute("CREATE TABLE t(a)")
        for stream in cluster.process.host.streams:
            stream.stall(cluster.world.scheduler.now + 10 * SECOND)
        await shop.rollback_prepared("order")
        transaction = (other := cluster.client().database("shop")).transaction()
        await transaction.execute("INSERT INTO t VALUES (1)")
        await transaction.prepare("order")
        await asyncio.sleep(12)
        assert await other.prepared() == "order"

    Cluster(1).run(test)


def test_a_prepare_that_was_said_to_be_rolled_back_does_not_arrive_later() -> None:
    async def test(cluster: Cluster) -> None:
        shop = cluster.client().database("shop")
        await shop.execute("CREATE TABLE t(a)")
        transaction = shop.transaction()
        await transaction.execute("INSERT INTO t VALUES (1)")
        for stream in cluster.process.host.streams:
            stream.stall(cluster.world.scheduler.now + 4 * SECOND)
        with pytest.raises(StatementFailed, match="rolled back"):
            await transaction.prepare("order")
        await asyncio.sleep(10)
        assert await shop.prepared() is None

    Cluster(1).run(test)
