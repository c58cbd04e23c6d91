"""The duties of every kind of data: rights, health, copies, drains, disks and deletion."""

from __future__ import annotations

import asyncio
import itertools
from contextlib import nullcontext, suppress
from errno import EIO

import pytest
from tests.conformance.cluster import ROOT, Cluster, until
from tests.conformance.kinds import KINDS, Kind, every_kind
from tests.conformance.kinds.store import STORE
from tests.conformance.kinds.znodes import ZNODES

from quorate import Access, AsyncClient, Credentials
from quorate.errors import (
    MembershipRefused,
    PermissionDenied,
    QuorateError,
    Unauthenticated,
    Unavailable,
)
from quorate.node.services import SERVICES
from quorate.protocol.raft.membership import AddLearner, Member
from quorate.simulation.cluster import SimulatedNode

NAMES = [f"thing-{number}" for number in range(8)]
"""Enough to be on all combinations of nodes that matter."""

placed_kinds = pytest.mark.parametrize(
    "kind", [each for each in KINDS if each is not STORE], ids=lambda kind: kind.id
)
"""The store is on every member, whatever the settings."""
copied_kinds = pytest.mark.parametrize(
    "kind", [each for each in KINDS if each not in (STORE, ZNODES)], ids=lambda kind: kind.id
)
"""The tree of znodes is on every voter that is not drained, whatever the number of copies."""


async def write_all(kind: Kind, client: AsyncClient, value: bytes) -> None:
    for name in NAMES:
        await kind.write(client, name, value + name.encode())


async def check_all(kind: Kind, client: AsyncClient, value: bytes) -> None:
    for name in NAMES:
        assert await kind.read(client, name) == value + name.encode()


def test_every_service_of_a_node_is_tested_here() -> None:
    assert {each.name for each in SERVICES} | {"store"} == {each.service for each in KINDS}


@pytest.mark.slow
@every_kind
def test_a_reader_reads_its_own_and_changes_nothing(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        await cluster.enable_accounts()
        reader = Credentials(user="ann", password="secret")
        async with cluster.client(login=ROOT) as root, cluster.client(login=reader) as client:
            await kind.write(root, "own", b"1")
            await kind.write(root, "other", b"2")
            await root.accounts.add_user(reader.user, reader.password)
            await root.accounts.add_role("readers")
            await root.accounts.grant_role(reader.user, "readers")
            for name in ("own", "missing"):
                await root.accounts.grant_permission("readers", kind.permission(name, Access.READ))

            assert await kind.read(client, "own") == b"1"
            assert await kind.read(client, "missing") is None
            for call in (
                lambda: kind.read(client, "other"),
                lambda: kind.write(client, "own", b"3"),
                lambda: kind.write(client, "missing", b"3"),
                lambda: kind.delete(client, "own"),
            ):
                with pytest.raises(PermissionDenied):
                    await call()
            if kind is not STORE:
                assert await kind.names(client) == ["own"]
            assert await kind.names(root) == ["other", "own"]
            assert await kind.read(root, "own") == b"1"

            cluster.nodes[0].kill()
            assert "other" not in repr(await cluster.store(client).health())

    Cluster().run(test)


@pytest.mark.slow
@every_kind
def test_reading_creates_nothing(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            assert await kind.read(client, "missing") is None
            with suppress(QuorateError):
                await kind.scan(client, "missing")
            assert await kind.names(client) == []

    Cluster().run(test)


@pytest.mark.slow
@every_kind
def test_what_is_deleted_stays_deleted_and_its_name_is_free(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client, cluster.client() as other:
            for name in ("gone", "stays"):
                await kind.write(other, name, b"old")
            await cluster.replicated(client)
            away, *others = cluster.nodes
            away.kill()
            await kind.delete(client, "gone")
            assert await kind.read(other, "gone") is None
            away.start()
            await cluster.replicated(client)
            others[0].cut_power()
            assert await kind.names(client) == ["stays"]
            assert await kind.read(client, "gone") is None
            await kind.write(other, "gone", b"new")
            others[0].start()
            await cluster.replicated(client)
            others[1].kill()
            assert await kind.read(client, "gone") == b"new"
            assert await kind.read(client, "stays") == b"old"

    Cluster().run(test)


@every_kind
def test_a_write_survives_the_death_of_its_leader_and_the_next_one_succeeds(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            await kind.write(client, "thing", b"before")
            await cluster.replicated(client)
            (await cluster.leader_of(kind.service)).cut_power()
            assert await kind.read(client, "thing") == b"before"
            await kind.write(client, "thing", b"after")
            assert await kind.read(client, "thing") == b"after"

    Cluster().run(test)


@pytest.mark.slow
@every_kind
def test_five_nodes_survive_any_two(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            value = b"first"
            await write_all(kind, client, value)
            for pair in list(itertools.combinations(cluster.nodes, 2))[::4]:
                assert (await cluster.replicated(client)).failures_tolerated == 2
                for node in pair:
                    node.cut_power()
                await check_all(kind, client, value)
                value = pair[0].name.encode() + pair[1].name.encode()
                await write_all(kind, client, value)
                health = await cluster.store(client).health()
                assert (health.available, health.failures_tolerated) == (True, 0)
                for node in pair:
                    node.start()

    Cluster(5).run(test)


@pytest.mark.slow
@every_kind
def test_two_of_five_that_are_lost_can_be_removed(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            await write_all(kind, client, b"1")
            await cluster.replicated(client)
            lost = cluster.nodes[:2]
            for node in lost:
                node.kill()
            for node in lost:
                await cluster.remove(client, node)
            assert (await cluster.replicated(client)).failures_tolerated == 1
            cluster.nodes[0].kill()
            await check_all(kind, client, b"1")

    Cluster(5).run(test)


@pytest.mark.slow
@placed_kinds
def test_a_lost_node_that_may_have_the_last_copy_of_a_write_is_removed_only_by_force(
    kind: Kind,
) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            away, *lost = cluster.nodes[:3]
            await write_all(kind, client, b"1")
            away.kill()
            await write_all(kind, client, b"2")
            for node in lost:
                node.kill()
            away.start()
            await client.kv.put("the store", "has a leader")
            for node in lost:
                with suppress(MembershipRefused):
                    await cluster.remove_now(client, node)
                    node.wanted = False
            for node in lost:
                node.start()
            await asyncio.sleep(30)  # virtual time, for repairs
            await check_all(kind, client, b"2")

    Cluster(5, copies=3).run(test)


@pytest.mark.slow
@copied_kinds
def test_existing_data_follows_the_number_of_copies(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            await write_all(kind, client, b"1")
            assert (await cluster.replicated(client)).failures_tolerated == 1
            await cluster.store(client).set_copies(5)
            assert (await cluster.store(client).health()).copies == 5
            await write_all(kind, client, b"2")
            assert (await cluster.replicated(client)).failures_tolerated == 2
            for node in cluster.nodes[:2]:
                node.kill()
            await check_all(kind, client, b"2")

    Cluster(5, copies=3).run(test)


@pytest.mark.slow
@every_kind
def test_the_loss_of_a_zone_is_survived_also_if_zones_come_after_the_data(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            await write_all(kind, client, b"1")
            zones = {
                "east": cluster.nodes[:2],
                "west": cluster.nodes[2:4],
                "north": cluster.nodes[4:],
            }
            for zone, nodes in zones.items():
                for node in nodes:
                    await cluster.store(client).place_node(cluster.id_of(node), zone=zone)
            await asyncio.sleep(30)  # virtual time, for the moves
            value = b"1"
            for zone, nodes in zones.items():
                await cluster.replicated(client)
                for node in nodes:
                    node.cut_power()
                await check_all(kind, client, value)
                value = zone.encode()
                await write_all(kind, client, value)
                assert (await cluster.store(client).health()).available
                for node in nodes:
                    node.start()
                await asyncio.sleep(30)

    Cluster(5, copies=3).run(test)


@pytest.mark.slow
def test_znodes_are_available_with_a_majority_whatever_the_number_of_copies() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=8) as client:
            await write_all(ZNODES, client, b"1")
            await cluster.drain(client, cluster.nodes[4])
            await cluster.drain(client, cluster.nodes[3])
            for node, is_available in zip(cluster.nodes, (True, False), strict=False):
                cluster.freeze(node)
                await asyncio.sleep(5)  # virtual time, for an election
                await client.kv.put("the store", "has a leader")
                problems = (await cluster.store(client).health()).problems
                lost = [each.service for each in problems if each.unavailable]
                assert (ZNODES.service not in lost) == is_available
                with nullcontext() if is_available else pytest.raises(Unavailable):
                    await check_all(ZNODES, client, b"1")

    Cluster(5, copies=1).run(test)


@pytest.mark.slow
@copied_kinds
def test_health_says_unavailable_if_and_only_if_a_read_fails(kind: Kind) -> None:
    async def is_readable(client: AsyncClient, name: str) -> bool:
        try:
            return await kind.read(client, name) is not None
        except QuorateError:
            return False

    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=8) as client:
            await write_all(kind, client, b"1")
            found = set()
            for node in cluster.nodes:
                await cluster.replicated(client)
                cluster.freeze(node, seconds=100)
                await asyncio.sleep(5)  # virtual time, for an election
                health = await cluster.store(client).health()
                readable = [await is_readable(client, name) for name in NAMES]
                assert health.available == all(readable)
                assert [each.name for each in health.nodes if not each.up] == [node.name]
                lost = [each for each in health.problems if each.unavailable and each.name]
                named = {each.name for each in lost}
                if kind.service == "streams":  # a shard has a number, and its title has the topics
                    named = {n for n in NAMES if any(repr(n) in each.text for each in lost)}
                assert not named or named == {
                    n for n, r in zip(NAMES, readable, strict=True) if not r
                }
                found.add(health.available)
            assert False in found

    Cluster(3, copies=1).run(test)


@pytest.mark.slow
@placed_kinds
def test_a_drained_node_holds_nothing_and_no_removal_takes_the_last_copy(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            await write_all(kind, client, b"1")
            store = cluster.store(client)
            *drained, last = cluster.nodes
            for node in drained:
                await cluster.drain(client, node)
            for force in (False, True):
                with pytest.raises(MembershipRefused, match=f"drain {last.name}"):
                    await cluster.remove_now(client, last, force=force)
            last.kill()
            await until(lambda: is_refused(cluster, client))
            last.start()
            await cluster.replicated(client)
            await store.place_node(cluster.id_of(drained[0]), weight=1)
            await cluster.drain(client, last)
            await cluster.remove(client, last)
            await check_all(kind, client, b"1")

    async def is_refused(cluster: Cluster, client: AsyncClient) -> bool:
        with pytest.raises(QuorateError) as refused:
            await cluster.remove_now(client, cluster.nodes[-1])
        return "--force" in str(refused.value)

    Cluster(3).run(test)


@pytest.mark.slow
@placed_kinds
@pytest.mark.parametrize("change", ["fewer copies", "drain"])
def test_a_change_while_a_minority_is_down_stops_nothing(kind: Kind, change: str) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            await write_all(kind, client, b"1")
            await cluster.replicated(client)
            down = cluster.nodes[: len(cluster.nodes) // 2]
            for node in down:
                cluster.freeze(node, seconds=100)
            if change == "drain":
                await cluster.store(client).place_node(cluster.id_of(cluster.nodes[-1]), weight=0)
            else:
                await cluster.store(client).set_copies(3)
            await asyncio.sleep(20)  # virtual time, in which data could begin to move
            await check_all(kind, client, b"1")
            await write_all(kind, client, b"2")
            await cluster.replicated(client)
            await check_all(kind, client, b"2")

    Cluster(3 if change == "drain" else 5).run(test)


@pytest.mark.slow
@every_kind
def test_no_removal_leaves_the_members_without_a_live_majority(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await kind.write(client, "thing", b"1")
            down, live, _ = cluster.nodes
            down.kill()
            await client.kv.put("the store", "has a leader")
            with pytest.raises(MembershipRefused, match=f"{down.name} is down"):
                await cluster.remove_now(client, live)
            await kind.write(client, "thing", b"2")

    Cluster().run(test)


@every_kind
def test_a_member_that_was_added_and_never_started_stops_nothing(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await kind.write(client, "before", b"1")
            await cluster.store(client).change_members(AddLearner(Member(7, "new", "new:7400")))
            await asyncio.sleep(5)  # virtual time, in which data could begin to move
            await kind.write(client, "after", b"2")
            assert await kind.read(client, "before") == b"1"
            assert (await cluster.store(client).health()).available

    Cluster(1).run(test)


@pytest.mark.slow
@every_kind
def test_a_failed_disk_is_survived_and_shown(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            await write_all(kind, client, b"1")
            await cluster.replicated(client)
            failing = cluster.nodes[0]
            failing.wanted = False  # it is not started again
            failing.files.fail("sync", EIO)
            await write_all(kind, client, b"2")
            await check_all(kind, client, b"2")
            health = await cluster.store(client).health()
            assert health.available
            assert any(each.service == kind.service for each in health.problems)

    Cluster().run(test)


@pytest.mark.slow
@every_kind
def test_one_full_disk_is_survived_and_shown(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=30) as client:
            await write_all(kind, client, b"1")
            full = cluster.nodes[0]
            await cluster.fill(client, full)
            await write_all(kind, client, b"2")
            await check_all(kind, client, b"2")
            health = await cluster.store(client).health()
            assert health.available
            faulty = [each.name for each in health.nodes if any(disk.fault for disk in each.disks)]
            assert faulty == [full.name]
            full.files.capacity = None
            await cluster.replicated(client)

    Cluster().run(test)


@pytest.mark.slow
@pytest.mark.parametrize(
    "kind", [each for each in KINDS if each.service == "maps"], ids=lambda kind: kind.id
)
def test_a_node_with_a_full_disk_judges_clients_by_the_current_accounts(kind: Kind) -> None:
    """Any node serves maps by itself. The same accounts decide for all else, and for gateways."""
    ann = Credentials(user="ann", password="secret")

    async def read_at(node: SimulatedNode, cluster: Cluster, client: AsyncClient) -> None:
        await asyncio.sleep(1)  # virtual time, as much as the manual allows
        links = cluster.world.network.links
        others = [each.name for each in cluster.nodes if each is not node]
        for name in others:
            links.block("clients", name)
        try:
            await check_all(kind, client, b"1")
        finally:
            links.calm()

    async def test(cluster: Cluster) -> None:
        full = cluster.nodes[0]
        async with cluster.client(timeout=30, first=full) as anybody:
            await write_all(kind, anybody, b"1")
            await cluster.fill(anybody, full)  # now no snapshot of the store fits either
            while not full.node.service(SERVICES[0]).host.journal.is_paused:
                full.files.capacity = full.files.used
                await anybody.store.put(b"more", bytes(20_000))
            await cluster.enable_accounts()
            with pytest.raises(Unauthenticated):
                await read_at(full, cluster, anybody)
        async with cluster.client(login=ROOT) as root:
            await root.accounts.add_user(ann.user, ann.password)
            await root.accounts.grant_role(ann.user, "root")
            async with cluster.client(timeout=30, login=ann, first=full) as client:
                await read_at(full, cluster, client)
                await root.accounts.delete_user(ann.user)
                with pytest.raises(Unauthenticated):
                    await read_at(full, cluster, client)

    Cluster(small=True).run(test)


@pytest.mark.slow
@every_kind
@pytest.mark.parametrize("nodes", [1, 3])
def test_deleting_works_while_all_disks_are_full(kind: Kind, nodes: int) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await write_all(kind, client, b"1")
            await cluster.replicated(client)
            await cluster.fill(client, *cluster.nodes)
            await kind.delete(client, NAMES[0])
            assert await kind.names(client) == NAMES[1:]

    Cluster(nodes).run(test)
