"""The logs of groups leave the memory, and still serve watches and followers."""

from __future__ import annotations

import asyncio

import pytest
from tests.conformance.cluster import Cluster, until

from quorate.hosting.groups import log_memory
from quorate.simulation.workloads.bulk import FILL, MIB, copies_behind

pytestmark = pytest.mark.slow

TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, b)"


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_memory, "IDLE_BYTES", MIB // 2)
    monkeypatch.setattr(log_memory, "BUDGET_BYTES", 4 * MIB)


def log_bytes(cluster: Cluster) -> int:
    """Return the most that the logs of one node's groups take."""
    return max(
        sum(each.group.raft.core.log.memory_bytes for each in node.node._parts.groups._copies())
        for node in cluster.nodes
        if node.serving
    )


def test_an_idle_database_frees_its_log_and_a_watch_reads_it_from_disk() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database, other = client.database("d"), client.database("other")
            await database.execute(TABLE)
            position = await database.position()
            await database.execute(FILL, (200, b""))
            assert log_bytes(cluster) > MIB // 2
            await asyncio.sleep(3 * log_memory.SWEEP_SECONDS)
            assert log_bytes(cluster) < MIB // 8
            # Others write so much that the segments with those entries are deleted.
            await other.execute(TABLE)
            for number in range(12):
                await other.execute(FILL, (400, b"%d" % number))
            await database.execute("INSERT INTO t VALUES (0, 'last')")
            changes = [each async for each in database.watch("t", since=position, timeout=1)]
            assert len(changes) == 201
            assert changes[-1].after == {"id": 0, "b": "last"}

    Cluster(small=True).run(test)


def test_a_follower_catches_up_from_evicted_entries() -> None:
    async def test(cluster: Cluster) -> None:
        async def have_all() -> bool:
            serving = [each.node for each in cluster.nodes if each.serving]
            return len(serving) == 3 and not copies_behind(serving)

        async with cluster.client() as client:
            await client.database("d").execute(TABLE)
            await cluster.replicated(client)
            leader = await cluster.leader_of("databases")
            away = next(each for each in cluster.nodes if each is not leader)
            away.kill()
            await client.database("d").execute(FILL, (200, b""))
            await asyncio.sleep(3 * log_memory.SWEEP_SECONDS)
            assert log_bytes(cluster) < MIB // 8
            away.start()
            await cluster.replicated(client)
            await until(have_all)

    Cluster().run(test)


def test_many_busy_databases_share_one_budget() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            databases = [client.database(f"d{number}") for number in range(8)]
            for database in databases:
                await database.execute(TABLE)
            for number in range(15):
                for database in databases:
                    await database.execute(FILL, (25, b"%d" % number))
                await asyncio.sleep(1)
                assert log_bytes(cluster) < 8 * MIB

    Cluster().run(test)
