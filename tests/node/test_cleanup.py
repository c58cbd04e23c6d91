"""Dead data goes before it makes a disk too full for anything."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest
from tests.conformance.cluster import Cluster, until, within
from tests.conformance.kinds import KINDS
from tests.files.clusters import CONTENT, becomes, chunks_on

from quorate import AsyncClient
from quorate.errors import DiskFull
from quorate.files.server.garbage_collector import GRACE_SECONDS
from quorate.simulation.cluster import SimulatedNode
from quorate.store.backup_keys import RUNNING

pytestmark = pytest.mark.slow

SEGMENT_BYTES = 64 * 1024


def log_bytes(node: SimulatedNode, log: str) -> int:
    paths = (each for each in node.files.paths() if each.startswith(f"/data/{log}/"))
    return SEGMENT_BYTES * sum(each.endswith(".log") for each in paths)


async def leave_free(cluster: Cluster, share: float) -> None:
    for node in cluster.nodes:
        node.files.capacity = int(node.files.used / (1 - share))
    await asyncio.sleep(0.3)


async def stay_short(cluster: Cluster) -> None:
    """For a while, let another program take what is freed. Topics keep enough room."""
    for _ in range(50):
        await leave_free(cluster, 0.35)


async def takes_messages(client: AsyncClient) -> bool:
    with suppress(DiskFull):
        await client.topic("topic").send(b"x")
        return True
    return False


async def pin_the_log(client: AsyncClient) -> None:
    """Let each kind write once, and one database very often."""
    for kind in KINDS:
        await kind.write(client, kind.name.replace(" ", "_"), b"1")
    database = client.database("busy")
    await database.batch(["CREATE TABLE t(v)", "INSERT INTO t VALUES (1)"])
    for _ in range(70):
        await database.execute("UPDATE t SET v = randomblob(20000)")


def test_a_dead_log_does_not_keep_topics_read_only() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await pin_the_log(client)
            await leave_free(cluster, 0.2)
            with within(10):
                await until(lambda: takes_messages(client))

    Cluster(small=True).run(test)


@pytest.mark.parametrize("log", ["wal", "streams/wal"])
def test_logs_shrink_before_topics_are_refused_and_then_rest(log: str) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await pin_the_log(client)
            for _ in range(70):
                await client.topic("topic").send(bytes(20_000))
            await asyncio.sleep(10)
            assert all(log_bytes(each, log) > 20 * SEGMENT_BYTES for each in cluster.nodes)
            await stay_short(cluster)
            assert all(log_bytes(each, log) <= 7 * SEGMENT_BYTES for each in cluster.nodes)
            paths = [each.files.paths() for each in cluster.nodes]
            await stay_short(cluster)
            assert [each.files.paths() for each in cluster.nodes] == paths

    Cluster(small=True).run(test)


@pytest.mark.parametrize("is_saved", [False, True], ids=["alone", "during a backup"])
def test_copied_files_go_after_the_grace_when_space_is_getting_short(*, is_saved: bool) -> None:
    async def test(cluster: Cluster) -> None:
        async def chunks() -> int:
            return sum(len(chunks_on(each)) for each in cluster.nodes)

        async with cluster.client() as client:
            await client.files.write("bucket/first", CONTENT)
            await client.files.copy("bucket/first", "bucket/second")
            await leave_free(cluster, 0.3)
            if is_saved:
                await client.store.put(RUNNING + b"backup", b"")
            await client.files.drop("bucket")
            await asyncio.sleep(GRACE_SECONDS * (3 if is_saved else 0.9))
            assert await chunks() == 3
            await client.store.delete(RUNNING + b"backup")
            await becomes(chunks, 0, seconds=90 if is_saved else 30)

    Cluster().run(test)
