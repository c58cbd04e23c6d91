"""A disk that is really full: nothing acknowledged is lost, and nothing stops for good."""

from __future__ import annotations

import asyncio
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from tests.system import ordinary_user
from tests.system.small_disks import mount, mountable, unmount
from tests.system.workloads import lead, same_state, stale, until

import quorate
from quorate.errors import DiskFull
from quorate.local_cluster import LocalCluster, LocalNode
from quorate.runtime.wal.log import FIRST_SEQUENCE
from quorate.runtime.wal.segment import segment_path
from quorate.sql.client.database import Database
from quorate.store.types import ReadConsistency

pytestmark = [
    pytest.mark.system,
    pytest.mark.root,
    pytest.mark.skipif(not mountable(), reason="only root may mount, with apt's mount"),
]
COUNT = "SELECT count(*) FROM t"
LARGE = "x" * 512 * 1024
SMALL_DISK = "44m"
"""Room for a segment of the log and the reserves, not for a second segment."""
LARGER_DISK = "600m"


def make_room(node: LocalNode) -> None:
    mount(node.directory, f"remount,size={LARGER_DISK}")


Make = Callable[..., LocalCluster]


@pytest.fixture
def on_small_disk(tmp_path: Path) -> Iterator[Make]:
    """Make a cluster whose first node has a small disk of its own."""
    made: list[LocalCluster] = []

    def make(nodes: int, *extra: str) -> LocalCluster:
        cluster = ordinary_user.drop_root(LocalCluster(tmp_path / "cluster", nodes, 0))
        try:
            mount(cluster.nodes[0].directory, f"size={SMALL_DISK},mode=0700")
        except subprocess.CalledProcessError as error:
            pytest.skip(f"nothing can be mounted here: {error.stderr.decode().strip()}")
        # On the small disk, the log could not tell that the disk is full.
        (cluster.nodes[0].directory / "log.jsonl").symlink_to(tmp_path / "log.jsonl")
        made.append(cluster)
        for node in cluster.nodes:
            node.start(*extra)
        asyncio.run(cluster.ready())
        return cluster

    yield make
    for cluster in made:
        for node in cluster.nodes:
            node.kill()
        unmount(cluster.nodes[0].directory)


async def healthy(node: LocalNode) -> bool:
    status = await node.status()
    return status is not None and status.healthy


async def full(node: LocalNode) -> bool:
    status = await node.status()
    assert status is not None, "a node with a full disk goes on serving"
    return not status.healthy


async def fill(client: quorate.AsyncClient, written: dict[str, int], count: int) -> None:
    """Write more than a segment of the log."""
    for _ in range(count):
        key = f"large/{len(written):04}"
        written[key] = await client.kv.put(key, LARGE)


async def insert(shop: Database, count: int) -> None:
    for _ in range(count):
        await shop.execute("INSERT INTO t(x) VALUES (randomblob(?))", [len(LARGE)])


async def takes_writes(shop: Database) -> bool:
    try:
        await insert(shop, 1)
    except DiskFull:
        return False
    return True


async def told(node: LocalNode, words: str) -> bool:
    return words in (node.directory / "log.jsonl").read_text()


def forgot_its_beginning(node: LocalNode) -> bool:
    """Whether the log's first segment is gone, since a snapshot replaces what it held."""
    return not Path(segment_path(f"{node.directory}/wal", FIRST_SEQUENCE)).exists()


async def assert_kept(client: quorate.AsyncClient, written: dict[str, int]) -> None:
    for key, revision in written.items():
        found = await client.kv.get(key)
        assert found is not None, f"{key} was acknowledged and is gone"
        assert (found.version, found.mod_revision) == (1, revision)


@pytest.mark.soak
def test_a_follower_with_a_full_disk_is_done_without_and_catches_up(on_small_disk: Make) -> None:
    cluster = on_small_disk(3)
    small, other = cluster.nodes[0], cluster.nodes[1]

    async def body() -> None:
        written: dict[str, int] = {}
        await lead(cluster, other)
        async with quorate.AsyncClient(cluster.url) as client:
            await client.kv.put("early", "x")
            await fill(client, written, 160)
            await until(lambda: full(small))
            assert await stale(small.address, "early") is not None
            await fill(client, written, 20)
            process = small.pid
            make_room(small)
            await until(lambda: healthy(small))
            await same_state(cluster)
            assert small.running
            assert small.pid == process
            await assert_kept(client, written)

    asyncio.run(body())


@pytest.mark.soak
def test_a_node_without_room_for_its_snapshot_goes_on(on_small_disk: Make) -> None:
    cluster = on_small_disk(3, "--snapshot-entries", "70")
    small, other = cluster.nodes[0], cluster.nodes[1]

    async def body() -> None:
        written: dict[str, int] = {}
        await lead(cluster, other)
        async with quorate.AsyncClient(cluster.url) as client:
            # So many fit into the first segment of the log, with room for the small ones.
            # Their snapshot takes 15 MiB, and the log leaves 12 MiB of the disk. A filler could
            # also take the released reserve, and the node would then pause and try no snapshot.
            await fill(client, written, 30)
            await same_state(cluster)
            for _ in range(70):
                await client.kv.put("small", "x")
            await until(lambda: told(small, "can't take a snapshot"))
            await fill(client, written, 20)
            await until(lambda: full(small))
            make_room(small)
            await until(lambda: healthy(small))
            await same_state(cluster)
            assert small.running
            await assert_kept(client, written)

    asyncio.run(body())


@pytest.mark.soak
def test_a_node_without_room_for_the_leaders_snapshot_waits_for_it(on_small_disk: Make) -> None:
    entries = ("--snapshot-entries", "70")
    cluster = on_small_disk(3, *entries)
    small, *others = cluster.nodes

    async def body() -> None:
        written: dict[str, int] = {}
        small.stop()
        async with quorate.AsyncClient(cluster.url) as client:
            await fill(client, written, 70)

            async def only_a_snapshot_helps() -> bool:
                await client.kv.put("small", "x")
                return all(forgot_its_beginning(node) for node in others)

            await until(only_a_snapshot_helps)
            small.start(*entries)
            await until(lambda: told(small, "can't store the leader's snapshot"))
            make_room(small)
            await same_state(cluster)
            assert await healthy(small)
            await assert_kept(client, written)

    asyncio.run(body())


@pytest.mark.soak
def test_a_leader_with_a_full_disk_hands_over_and_no_client_sees_an_error(
    on_small_disk: Make,
) -> None:
    cluster = on_small_disk(3)
    small = cluster.nodes[0]

    async def body() -> None:
        written: dict[str, int] = {}
        await lead(cluster, small)
        async with quorate.AsyncClient(cluster.url, timeout=30) as client:
            await client.kv.put("early", "x")
            await fill(client, written, 160)
            await until(lambda: full(small))
            leader = await cluster.ready()
            assert leader is not small
            assert await stale(small.address, "early") is not None
            await fill(client, written, 20)
            process = small.pid
            make_room(small)
            await until(lambda: healthy(small))
            await same_state(cluster)
            assert small.running
            assert small.pid == process
            await assert_kept(client, written)
        await lead(cluster, small)
        async with quorate.AsyncClient(cluster.url) as client:
            await client.kv.put("late", "x")
            await assert_kept(client, written)

    asyncio.run(body())


@pytest.mark.slow
def test_a_node_alone_with_a_full_disk_refuses_writes_by_name_and_goes_on_reading(
    on_small_disk: Make,
) -> None:
    cluster = on_small_disk(1)
    (alone,) = cluster.nodes

    async def body() -> None:
        written: dict[str, int] = {}
        async with quorate.AsyncClient(cluster.url, timeout=3) as client:
            await client.kv.put("early", "x")
            # The last one may have been placed before the disk was known to be full.
            with pytest.raises((DiskFull, quorate.OutcomeUnknown)):
                await fill(client, written, 300)
            assert await full(alone)
            unknown = f"large/{len(written):04}"
            with pytest.raises(DiskFull, match="free some space"):
                await client.kv.put("refused", "x")
            assert await client.kv.get("early") is not None
            assert await client.kv.get("refused") is None
            process = alone.pid
            make_room(alone)
            await until(lambda: healthy(alone))
            assert alone.pid == process
            await client.kv.put("late", "x")
            await assert_kept(client, written)
            found = await client.kv.get(unknown)
            assert found is None or found.version == 1
            assert await client.kv.get("refused") is None

        alone.stop()
        alone.start()
        await cluster.ready()
        async with quorate.AsyncClient(cluster.url) as client:
            await assert_kept(client, written)
            assert await client.kv.get("late") is not None

    asyncio.run(body())


@pytest.mark.soak
def test_a_database_goes_on_while_one_of_its_disks_is_full(on_small_disk: Make) -> None:
    cluster = on_small_disk(3)

    async def body() -> None:
        async with quorate.AsyncClient(cluster.url, timeout=30) as client:
            shop = client.database("shop")
            await shop.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, x)")
            await insert(shop, 160)
            await until(lambda: full(cluster.nodes[0]))
            make_room(cluster.nodes[0])
            await until(lambda: healthy(cluster.nodes[0]))
            await shop.execute("INSERT INTO t(x) VALUES ('last')")
            for node in cluster.nodes:  # each of them answers from its own copy
                async with quorate.AsyncClient(f"quorate://{node.address}") as near:
                    found = await near.database("shop").execute("SELECT count(*), max(x) FROM t")
                    assert found[0][0] == 161

    asyncio.run(body())


@pytest.mark.slow
def test_a_database_on_a_full_disk_refuses_writes_by_name_and_goes_on_reading(
    on_small_disk: Make,
) -> None:
    cluster = on_small_disk(1)

    async def body() -> None:
        async with quorate.AsyncClient(cluster.url, timeout=5) as client:
            shop = client.database("shop")
            await shop.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, x)")
            # The last of them may have been placed before the disk was known to be full.
            with pytest.raises((DiskFull, quorate.OutcomeUnknown)):
                await insert(shop, 160)
            with pytest.raises(DiskFull, match="free some space"):
                await insert(shop, 1)
            done = (await shop.execute(COUNT, consistency=ReadConsistency.STALE)).scalar()
            assert done > 2
            make_room(cluster.nodes[0])
            await until(lambda: takes_writes(shop))
            assert done < (await shop.execute(COUNT)).scalar() <= done + 2

    asyncio.run(body())
