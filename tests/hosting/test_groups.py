"""Raft groups in a simulated cluster: their cost, their deletion, and the ways out of a loss."""

from __future__ import annotations

import asyncio
import dataclasses
import errno
import gc
import logging
import weakref
from contextlib import closing, suppress
from pathlib import Path
from random import Random

import apsw
import pytest
from tests.conformance.cluster import Cluster, until
from tests.seeds import seeds_of_run
from tests.simulation.workloads.mixes import MIXES

from quorate import AsyncClient, ReadConsistency
from quorate.engines.cluster import ClusterStore
from quorate.errors import MembershipRefused, QuorateError
from quorate.hosting.groups.catalogue import Plan
from quorate.hosting.groups.group_set import PAUSE_SECONDS_MAX
from quorate.hosting.groups.snapshots import ReplicaSnapshots
from quorate.protocol.raft.membership import AddLearner, Member
from quorate.simulation.cluster import SimulatedNode
from quorate.simulation.plan import draw_plan
from quorate.simulation.workloads import WorkloadContext
from quorate.simulation.workloads.databases import DATABASE
from quorate.simulation.world import World
from quorate.sql.client.streams import read_parts
from quorate.sql.server.copies.group_replica import DatabaseReplica
from quorate.sql.server.hosted import Databases
from quorate.streams.server.hosted import Streams

pytestmark = pytest.mark.slow


def files_of(node: SimulatedNode) -> list[Path]:
    assert node.process is not None
    return list(Path(node.process.ports.local.directory("/data/databases")).rglob("*.db"))


async def holders(cluster: Cluster, client: AsyncClient, name: str) -> list[SimulatedNode]:
    about = await client.database(name).about()
    assert about is not None
    return [node for node in cluster.nodes if node.address in about.nodes]


def test_a_write_to_the_store_plans_no_idle_database(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            for number in range(10):
                await client.database(f"tenant-{number}").execute("CREATE TABLE t(a)")
            await asyncio.sleep(5)
            monkeypatch.setattr(Plan, "__init__", None)
            for number in range(50):
                await client.kv.put("key", str(number))
            assert all(node.serving for node in cluster.nodes)

    Cluster().run(test)


@pytest.mark.parametrize(("nodes", "setting", "copies"), [(3, 1, 1), (5, 0, 5)])
def test_a_database_created_right_after_the_first_election_has_the_clusters_number_of_copies(
    monkeypatch: pytest.MonkeyPatch, nodes: int, setting: int, copies: int
) -> None:
    monkeypatch.setattr(Plan, "step", lambda _, place, *__: place)  # no later move corrects it

    async def create(node: SimulatedNode) -> None:
        node.node.service(Databases).all.create("shop")

    async def test(cluster: Cluster) -> None:
        def leaders() -> list[SimulatedNode]:
            return [e for e in cluster.nodes if e.serving and e.node._parts.host.store.leads]

        while not leaders():  # noqa: ASYNC110  virtual time
            await asyncio.sleep(0.0001)
        (leader,) = leaders()
        assert not leader.node._parts.host.replication.is_set, "the setting is not committed yet"
        await cluster.run_on(leader, create(leader))
        assert len(leader.node.service(Databases).all.places["shop"].founders) == copies

    Cluster(nodes, copies=setting).run(test)


def test_the_files_of_a_deleted_database_go_also_from_a_node_that_was_away() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            for name in ("gone", "stays"):
                await client.database(name).execute("CREATE TABLE t(a)")
            await cluster.replicated(client)
            cluster.nodes[0].kill()
            await client.database("gone").drop()
            cluster.nodes[0].start()
            await cluster.replicated(client)
            await asyncio.sleep(1)
            assert [len(files_of(node)) for node in cluster.nodes] == [1, 1, 1]

    Cluster().run(test)


@pytest.mark.parametrize("service", [Databases, Streams])
def test_a_deleted_group_gives_its_memory_back(service: type) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database, topic = client.database("d"), client.topic("t")
            await database.execute("CREATE TABLE t(a)")
            for _ in range(10):
                await database.execute("INSERT INTO t VALUES (?)", [b"." * 50_000])
                await topic.send(b"." * 50_000)
            await asyncio.sleep(10)  # the sweeps of the nodes have seen the copies
            hosted = [node.node.service(service).all.hosted for node in cluster.nodes]
            copies = weakref.WeakSet(copy for each in hosted for copy in each.values())
            logs = [copy.group.raft.core.log for copy in copies]
            assert [log.memory_bytes > 500_000 for log in logs] == [True] * 3
            await database.drop()
            await topic.delete()
            await until(lambda: asyncio.sleep(0, not any(hosted)))
            # A node seldom collects old cycles, so the entries must not wait for that.
            assert [log.memory_bytes for log in logs] == [0] * 3
            await asyncio.sleep(10)
            gc.collect()
            assert not copies

    Cluster().run(test)


def test_a_database_that_lost_its_majority_is_saved_dropped_and_its_nodes_removed() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            shop = client.database("shop")
            await shop.batch(["CREATE TABLE t(a)", "INSERT INTO t VALUES ('kept')"])
            await cluster.replicated(client)
            await asyncio.sleep(1)
            lost = (await holders(cluster, client, "shop"))[:2]
            for node in lost:
                node.kill()
            await client.kv.put("the store", "has a leader")
            with pytest.raises(MembershipRefused, match=r"'shop'.*--force"):
                await cluster.remove_now(client, lost[0])
            for node in lost:
                await cluster.remove_now(client, node, force=True)
            (problem,) = (await cluster.store(client).health()).problems
            assert (problem.name, problem.unavailable) == ("shop", True)
            parts = read_parts(shop._router, "shop", None, ReadConsistency.STALE)
            assert b"kept" in b"".join([part.content async for part in parts])
            assert await shop.drop()
            await shop.execute("CREATE TABLE t(a)")
            await cluster.replicated(client)

    Cluster(5, copies=3).run(test)


def test_a_move_to_a_node_that_dies_is_given_up_for_another() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            await client.database("shop").execute("CREATE TABLE t(a)")
            await cluster.replicated(client)
            before = await holders(cluster, client, "shop")
            chosen = min((node for node in cluster.nodes if node not in before), key=cluster.id_of)
            await cluster.store(client).ring()
            cluster.freeze(chosen)  # nobody has noticed it yet
            await cluster.store(client).place_node(cluster.id_of(before[0]), weight=0)

            async def has_moved() -> bool:
                now = await holders(cluster, client, "shop")
                return before[0] not in now and chosen not in now and not files_of(before[0])

            await until(has_moved)

    Cluster(5, copies=3).run(test)


def test_a_copy_that_was_removed_and_wanted_again_while_its_node_was_away_is_made_anew() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            shop, store = client.database("shop"), cluster.store(client)
            await shop.execute("CREATE TABLE t(a)")
            await cluster.replicated(client)
            away = cluster.nodes[0]
            away.kill()
            await store.place_node(cluster.id_of(away), weight=0)
            await asyncio.sleep(10)
            await shop.execute("INSERT INTO t VALUES (1)")
            away.start()
            cluster.freeze(away, seconds=0.001)
            await store.place_node(cluster.id_of(away), weight=1)
            await cluster.replicated(client)
            cluster.nodes[1].kill()
            assert list(await shop.execute("SELECT a FROM t")) == [(1,)]

    Cluster().run(test)


def test_a_snapshot_that_a_follower_takes_leaves_it_the_one_that_it_has_just_received(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    restore, restored = ReplicaSnapshots._restore, []

    async def take_and_restore(snapshots, meta) -> None:
        await snapshots.take()
        await restore(snapshots, meta)
        restored.append(meta)

    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            shop = client.database("shop")
            await shop.execute("CREATE TABLE t(a)")
            await cluster.replicated(client)
            cluster.nodes[0].kill()
            await asyncio.sleep(5)
            for number in range(300):
                await shop.execute("INSERT INTO t VALUES (?)", [number])
            monkeypatch.setattr(ReplicaSnapshots, "_restore", take_and_restore)
            cluster.nodes[0].start()
            await asyncio.sleep(10)
            assert restored

    Cluster(snapshot_entries=50).run(test)


def test_a_copy_that_the_log_has_left_behind_gets_its_rows_from_one_snapshot(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            shop = client.database("shop")
            await shop.execute("CREATE TABLE t(a)")
            await cluster.replicated(client)
            away = cluster.nodes[0]
            away.kill()
            await asyncio.sleep(5)
            for number in range(60):
                await shop.execute("INSERT INTO t VALUES (?)", [number])
            away.start()
            await asyncio.sleep(5)
            (file,) = files_of(away)  # the one before the snapshot is deleted
            with closing(apsw.Connection(str(file), flags=apsw.SQLITE_OPEN_READONLY)) as sqlite:
                assert sqlite.execute("SELECT count(*) FROM t").get == 60
            assert not [each for each in caplog.records if each.levelno >= logging.ERROR]

    Cluster(snapshot_entries=10, small=True).run(test)


def test_a_database_is_created_while_all_voters_are_drained() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            store = cluster.store(client)
            await store.change_members(AddLearner(Member(7, "new", "new:7400")))
            await store.place_node(7, weight=1)
            await store.place_node(cluster.id_of(cluster.nodes[0]), weight=0)
            await client.database("shop").execute("CREATE TABLE t(a)")

    Cluster(1).run(test)


def test_a_copy_in_which_a_query_meets_damage_does_not_count_as_healthy() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            shop = client.database("shop")
            await shop.execute("CREATE TABLE t(a)")
            await shop.executemany("INSERT INTO t VALUES (?)", [(bytes(500),)] * 1_000)
            await asyncio.sleep(1)  # virtual time, until the file has the rows
            (node,) = cluster.nodes
            (file,) = files_of(node)
            with closing(apsw.Connection(str(file))) as sqlite:
                sqlite.pragma("wal_checkpoint", "truncate")
            with file.open("r+b") as opened:
                opened.seek(100_000)
                opened.write(bytes(50_000))
            with pytest.raises(QuorateError, match="checksum"):
                await shop.execute("SELECT sum(length(a)) FROM t")
            health = await cluster.store(client).health()
            assert health.nodes[0].damaged
            assert {"damaged" in each.text for each in health.problems} == {True}

    Cluster(1).run(test)


async def rearrange(context: WorkloadContext, client: AsyncClient, _: str, random: Random) -> None:
    """Change copies and zones, and create and delete another database, over and over."""
    store = client.store
    assert isinstance(store, ClusterStore)
    while context.running():
        await asyncio.sleep(random.expovariate(1.0))
        with suppress(QuorateError):
            member = random.choice((await store.members()).members).id
            await random.choice(
                (
                    lambda: store.set_copies(random.choice((3, 5))),
                    lambda: client.database(DATABASE).set_copies(random.choice((None, 3, 5))),
                    lambda: store.place_node(member, zone=random.choice("abc")),  # noqa: B023  called at once
                    lambda: client.database("other").execute("CREATE TABLE t(a)"),
                    lambda: client.database("other").drop(),
                )
            )()


@pytest.mark.timeout(900)
@pytest.mark.parametrize("count", [1, pytest.param(8, marks=pytest.mark.soak)])
@pytest.mark.parametrize("name", ["databases", "maps", "files", "streams"])
def test_no_write_is_lost_while_data_is_rearranged_under_faults(
    name: str, count: int, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.CRITICAL + 1)
    mix = dataclasses.replace(MIXES[name], workloads=(*MIXES[name].workloads, rearrange))
    for seed in seeds_of_run(count):
        assert not World(draw_plan(seed, nodes=5), mix).run().violations, f"seed {seed}"


def test_a_node_whose_copies_keep_failing_waits_ever_longer_and_keeps_one_marker(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    open_file, attempts = DatabaseReplica._open_file, []

    async def test(cluster: Cluster) -> None:
        def fail(replica: DatabaseReplica, founders: bytes) -> object:
            if replica._host.node_id != node_id:
                return open_file(replica, founders)
            attempts.append(replica)
            raise OSError(errno.EIO, "the disk can't read")

        async with cluster.client() as client:
            await client.database("shop").execute("CREATE TABLE t(a)")
            await cluster.replicated(client)
            node = cluster.nodes[2]
            node_id = cluster.id_of(node)
            with monkeypatch.context() as patch:
                patch.setattr(DatabaseReplica, "_open_file", fail)
                node.kill()
                node.start()
                await asyncio.sleep(100)  # virtual time
                assert 4 <= len(attempts) <= 10
                assert sum(e.endswith(".copy") for e in node.files.list("/data/databases")) == 1
                assert not any(each.exc_info for each in caplog.records)
                assert (await cluster.store(client).health()).problems
            await asyncio.sleep(PAUSE_SECONDS_MAX)
            await cluster.replicated(client)

    Cluster().run(test)
