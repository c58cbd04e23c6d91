"""The faults that years have found, each in its shortest form."""

from __future__ import annotations

import asyncio
import itertools
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import apsw
import pytest
from msgspec.structs import replace
from tests.conformance.cluster import Cluster, within
from tests.operations.simulated import SimulatedSite
from tests.operations.site import Halt

from quorate import AsyncClient, MapWrites
from quorate.dht.messages import Purge
from quorate.dht.server.replica import Replica
from quorate.dht.server.service import MapTuning
from quorate.errors import QuorateError, Unavailable
from quorate.hosting.groups.members import member_of, next_change
from quorate.hosting.groups.replica import Base
from quorate.ledger.branches import part_name_in
from quorate.node.config import Tuning
from quorate.protocol.raft.membership import Remove, bootstrap
from quorate.simulation.local_disk import LocalDisk
from quorate.sql.server.applying.replica import Replica as DatabaseFile
from quorate.sql.server.applying.replica import write_base
from quorate.sql.server.hosted import Databases
from quorate.store.transaction_keys import STORE
from quorate.streams import offsets
from quorate.streams.server.maintenance import Maintenance

pytestmark = pytest.mark.slow


@pytest.fixture
def site(tmp_path: Path) -> SimulatedSite:
    return SimulatedSite(0, tmp_path)


def test_a_new_member_catches_up_by_a_snapshot_with_an_old_address(site: SimulatedSite) -> None:
    async def test() -> None:
        site.found(1)
        await site.set_copies(3)
        await site.halt("node1", Halt.STOP)
        await site.recover("node1", (), dry_run=False)  # it leaves a snapshot
        site.move(["node1"])
        site.start("node1")
        await site.set_copies(3)
        await site.add("new")
        await site.join("new")
        await site.promote("new")

    site.run(test())


def test_calls_spend_no_time_on_machines_of_the_url_that_are_gone() -> None:
    async def test(cluster: Cluster) -> None:
        addresses = [*(each.address for each in cluster.nodes), *(f"gone{n}:1" for n in range(5))]
        url = "quorate://" + ",".join(addresses)
        async with AsyncClient(url, timeout=30, ports=cluster.process.ports) as client:
            await client.database("first").execute("CREATE TABLE t(a)")
            for number in range(5):
                with within(3):
                    await client.database(f"new{number}").execute("CREATE TABLE t(a)")

    Cluster().run(test)


def test_tokens_rise_over_a_restore_a_recovery_and_a_second_restore(site: SimulatedSite) -> None:
    async def token() -> int:
        async with site.client(None) as client, client.lock("lock") as held:
            return held.token

    async def test() -> None:
        site.found(1)
        backup = await site.save(keep=1)
        site.found(1)
        await site.restore(backup)
        await site.halt("node1", Halt.STOP)
        await site.recover("node1", (), dry_run=False)
        site.start("node1")
        before = await token()
        site.found(1)
        await site.restore(backup)
        assert await token() > before

    site.run(test())


def test_a_restored_map_replaces_maps_of_every_kind(site: SimulatedSite) -> None:
    async def test() -> None:
        site.found(1)
        async with site.client(None) as client:
            await client.map("users").put("ann", b"saved")
            backup = await site.save(keep=1)
            await client.map("users", writes=MapWrites.SERIAL).put("bob", b"later")
            await site.restore_one(backup, "map", "users", "users")
            assert [each.kind for each in await client.list_maps()] == ["plain"]

    site.run(test())


def test_a_node_stops_cleanly_in_the_middle_of_a_transaction(site: SimulatedSite) -> None:
    async def write(client: AsyncClient) -> None:
        with suppress(QuorateError):
            async with client.database("shop").transaction() as transaction:
                while True:
                    await transaction.execute("INSERT INTO t VALUES (1)")

    async def test() -> None:
        site.found(1)
        for _ in range(10):
            async with site.client(None) as client:
                await client.database("shop").execute("CREATE TABLE IF NOT EXISTS t(a)")
                writing = asyncio.ensure_future(write(client))
                await asyncio.sleep(0.01)
                await site.halt("node1", Halt.STOP)
                site.start("node1")
                await writing
        assert not site.failures()

    site.run(test())


@pytest.mark.parametrize("size", [1, 3_000_000])
def test_a_client_writes_files_at_once_after_most_nodes_have_left(size: int) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as program, cluster.client() as operator:
            await program.files.write("before", b"1")
            for node in cluster.nodes[1:]:
                await cluster.drain(operator, node)
                await cluster.remove(operator, node)
            await program.files.write("after", bytes(size))
            assert await operator.files.read("after") == bytes(size)

    Cluster().run(test)


@pytest.mark.parametrize("spared", range(3))
def test_a_repair_spreads_a_deletion_that_only_one_owner_has_not_purged(
    site: SimulatedSite, spared: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    purge, purges = Replica._purge, itertools.count()

    def purge_perhaps(replica: Replica, request: Purge, answer: Any) -> None:
        purge(replica, replace(request, floor=1) if next(purges) == spared else request, answer)

    async def test() -> None:
        site.tuning = Tuning(maps=MapTuning(partitions=1, grace_ms=1_000))
        site.found(3)
        async with site.client(None) as client:
            await client.map("stock", writes=MapWrites.SERIAL).put("tea", b"1")
            await client.map("stock", writes=MapWrites.SERIAL).delete("tea")
            for _ in range(3):
                await asyncio.sleep(2)
                assert [each async for each in client.maps.repair()] == [(1, 1)]
        assert next(purges) >= 3

    monkeypatch.setattr(Replica, "_purge", purge_perhaps)
    site.run(test())


def test_a_database_stops_shrinking_to_a_node_that_is_lost() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.database("shop").execute("CREATE TABLE t(a)")
            await cluster.replicated(client)
            await client.database("shop").set_copies(1)
            leader = cluster.world.leader()
            assert leader is not None
            assert leader.node is not None
            places = leader.node.service(Databases).all
            while len(places.places["shop"].nodes) > 1:  # noqa: ASYNC110  it tells no event
                await asyncio.sleep(0.0001)
            (last,) = (e for e in cluster.nodes if cluster.id_of(e) in places.places["shop"].nodes)
            last.kill()
            await asyncio.sleep(5)
            await cluster.remove_now(client, last, force=True)
            last.wanted = False
            with within(60):
                await cluster.replicated(client)
            await client.database("shop").execute("INSERT INTO t VALUES (1)")

    Cluster().run(test)


def test_a_new_worker_frees_a_database_of_a_branch_without_a_record() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client, cluster.client() as worker:
            shop = client.database("shop")
            await client.kv.put(STORE, "store")
            branch = shop.transaction()
            await branch.execute("CREATE TABLE lost(a)")
            await branch.prepare(part_name_in("store", "forgotten", 1))
            working = asyncio.ensure_future(worker.transactions.work())
            await shop.execute("CREATE TABLE lost(b)")
            working.cancel()

    Cluster().run(test)


def test_a_new_database_keeps_its_first_members_over_a_power_cut() -> None:
    disk = LocalDisk()
    Path(disk.directory("/data")).mkdir()
    with closing(DatabaseFile(disk.directory("/data/0.db"), disk.sync, cluster=7)) as file:
        write_base(file.path, Base(0, 0, b"founders"), disk.sync)
        disk.take_over(lambda: False)
    with closing(DatabaseFile(disk.directory("/data/0.db"), disk.sync, cluster=7)) as file:
        assert file.base.configuration == b"founders"


def test_a_founder_that_was_away_from_the_start_does_not_found_the_database_again(
    site: SimulatedSite,
) -> None:
    async def test() -> None:
        site.snapshot_entries = 5
        site.found(3)
        await site.set_copies(3)
        await asyncio.sleep(1)
        await site.halt("node3", Halt.STOP)
        async with site.client(None) as client:
            await client.database("shop").batch(["CREATE TABLE t(a)", "INSERT INTO t VALUES (1)"])
            for new, old in (("new1", "node1"), ("new2", "node2")):
                await site.add(new)
                await site.join(new)
                await asyncio.sleep(10)
                await site.promote(new)
                site.members.append(new)
                await site.drain(old)
                await asyncio.sleep(10)
            for number in range(50):
                await client.kv.put("key", str(number))
        site.start("node3")
        for _ in range(800):
            await asyncio.sleep(0.01)
            node = site.machines["node3"].node
            assert node is not None
            for copy in node.service(Databases).all.hosted.values():
                assert copy.trouble or len(copy.group.raft.configuration.voters) != 1
        assert node.service(Databases).all.hosted

    site.run(test())


def test_a_simulated_power_cut_keeps_what_sqlite_has_checkpointed() -> None:
    disk = LocalDisk()
    Path(disk.directory("/data")).mkdir()
    database = apsw.Connection(disk.directory("/data/0.db"))
    database.execute("PRAGMA journal_mode = wal").fetchall()
    database.execute("CREATE TABLE t(a); INSERT INTO t VALUES (zeroblob(50000))")
    database.wal_checkpoint()
    size = Path(disk.directory("/data/0.db-wal")).stat().st_size
    disk.take_over(lambda: False)
    assert Path(disk.directory("/data/0.db-wal")).stat().st_size == size


def test_a_shrinking_group_lets_a_dead_voter_go_before_a_live_one() -> None:
    voters = bootstrap([member_of(node) for node in (1, 2, 3)])
    for dead in (2, 3):
        change = next_change(voters, [1], (), bool, lambda node, dead=dead: node != dead)
        assert change == Remove(dead)


def test_a_dead_voter_leaves_just_before_its_successor_votes() -> None:
    now = replace(bootstrap(map(member_of, (1, 2, 3, 4))), voters=(1, 2, 3), learners=(4,))
    assert next_change(now, [2, 3, 4], (), lambda _: False, lambda node: node != 1) is None
    assert next_change(now, [2, 3, 4], (), bool, lambda node: node != 1) == Remove(1)


def test_a_shard_that_was_opened_without_messages_gets_further_copies() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            await client.topic("empty").create()
            await client.topic("empty").info()
            first, second, third = cluster.nodes
            await cluster.drain(client, third)
            for source, target in ((first, second), (second, first), (first, second)):
                await cluster.store(client).place_node(cluster.id_of(target), weight=1)
                await cluster.drain(client, source)
                target.kill()  # its copy began with a snapshot
                target.start()
            await client.topic("empty").send(b"1")
            assert len([each async for each in client.topic("empty").consume(wait=False)]) == 1

    Cluster(copies=1).run(test)


def test_a_recovery_misses_nothing_of_a_deleted_topic(site: SimulatedSite) -> None:
    async def test() -> None:
        site.found(1)
        async with site.client(None) as client:
            for name in ("gone", "stays"):
                await client.topic(name, compact=True).send(b"1", key="key")
            await asyncio.sleep(15)  # virtual time, in which they get segments
            await client.topic("gone").delete()
            await asyncio.sleep(5)  # virtual time, in which the files are deleted
        await site.halt("node1", Halt.KILL)
        assert not await site.recover("node1", (), dry_run=False)
        site.start("node1")
        async with site.client(None) as client:
            assert [e.value async for e in client.topic("stays").consume(wait=False)] == [b"1"]
            assert not (await client.store.health()).problems

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Maintenance, "_due", lambda _: [])  # the shard commits no deletion
        site.run(test())


def test_a_recovery_moves_a_group_back_to_the_messages_that_are_left(site: SimulatedSite) -> None:
    async def consumed(client: AsyncClient) -> list[bytes]:
        return [each.value async for each in client.topic("t").consume(group="g", wait=False)]

    async def test() -> None:
        site.found(1)
        async with site.client(None) as client:
            await client.topic("t").send(b"old")
            assert await consumed(client) == [b"old"]
            # As if it had consumed messages that only lost nodes have.
            key = offsets.offset_key("g", "t", 0)
            ahead = replace(offsets.decode_committed((await client.kv.get(key)).value), offset=5)
            await client.kv.put(key, offsets.encode_committed(ahead))
        await site.halt("node1", Halt.KILL)
        await site.recover("node1", (), dry_run=False)
        site.start("node1")
        async with site.client(None) as client:
            await client.topic("t").send(b"new")
            assert await consumed(client) == [b"new"]

    site.run(test())


@pytest.mark.parametrize("lost", [0, 1])
def test_a_tree_whose_majority_was_removed_can_be_given_up_and_restored(
    lost: int, tmp_path: Path
) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            await client.znodes.put("/app", b"saved")
            await client.backups(tmp_path).save()
            await cluster.drain(client, cluster.nodes[2])  # the tree has two voters
            gone = cluster.nodes[lost]
            gone.wanted = False
            gone.kill()
            await client.kv.put("the store", "has a leader")
            await cluster.remove_now(client, gone, force=True)
            with pytest.raises(Unavailable):
                await client.znodes.get("/app")

            await client.znodes.delete("/", recursive=True)
            await client.backups(tmp_path).restore_znode("/")
            assert (await client.znodes.get("/app")).data == b"saved"

    Cluster().run(test)
