"""Consumer groups and deletions go on while all disks are full, and can't use up the reserve."""

from __future__ import annotations

import asyncio
from contextlib import aclosing
from functools import partial

import pytest
from tests.conformance.cluster import Cluster, until

from quorate import AsyncClient
from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.errors import DiskFull
from quorate.files.entries import ENTRIES
from quorate.gateways.kafka.errors import coordinator_error
from quorate.gateways.kafka.groups import Group
from quorate.gateways.s3 import versions
from quorate.gateways.user_clients import UserClients
from quorate.kv import growth
from quorate.protocol.consumer_groups import Join, Member
from quorate.recipes.changes import read_range
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.store import mod_revision
from quorate.store.types import Delete, Put, prefix_range
from quorate.streams.offsets import GROUPS, offset_key

pytestmark = pytest.mark.slow

MIB = 1 << 20
BLOCK = bytes(100_000)


async def fill_all(cluster: Cluster, client: AsyncClient) -> None:
    await cluster.replicated(client)
    await cluster.fill(client, *cluster.nodes)
    await asyncio.sleep(1)
    with pytest.raises(DiskFull):
        await client.store.put(b"new", b"")


async def join_kafkas_group(cluster: Cluster, metadata: bytes = b"") -> int:
    """Return the code with which the coordinator answers a group's first member."""
    leader = await cluster.leader_of("store")

    async def join() -> int:
        users, scope = UserClients(leader.node), TaskScope(lambda *_: None)
        member = Member("", None, "client", "/host", 60_000, 60_000, (("range", metadata),))
        event = partial(
            Join, member=member, protocol_type="consumer", new_id="a", confirms_id=False
        )
        group = Group("g", users, scope)
        reply = await group.ask(event)
        group.close()
        await users.close()
        return reply.error

    return await cluster.run_on(leader, join())


async def put_until_refused(client: AsyncClient, *, keys: int) -> int:
    """Write to so many keys of a group in turn. Return how many bytes were taken."""
    for number in range(200):
        try:
            await client.store.put(offset_key("greedy", "t", number % keys), BLOCK)
        except DiskFull:
            return number * len(BLOCK)
    pytest.fail("20 MB of the reserve were taken")


def test_a_new_group_consumes_and_keeps_its_offsets() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            topic = client.topic("t")
            for value in (b"1", b"2"):
                await topic.send(value)
            await fill_all(cluster, client)
            for left in ([b"1", b"2"], []):
                async with aclosing(topic.consume(group="g", wait=False)) as messages:
                    assert [each.value async for each in messages] == left

    Cluster().run(test)


def test_a_consumer_of_kafka_joins_a_new_group() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await fill_all(cluster, client)
            assert await join_kafkas_group(cluster) == ErrorCode.NONE

    Cluster().run(test)


def test_kafkas_clients_are_told_of_the_disk_when_a_group_is_refused() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await fill_all(cluster, client)
            await put_until_refused(client, keys=200)
            assert await join_kafkas_group(cluster, BLOCK) == ErrorCode.KAFKA_STORAGE_ERROR

    Cluster().run(test)
    assert coordinator_error(DiskFull("full")) is ErrorCode.KAFKA_STORAGE_ERROR


@pytest.mark.parametrize("keys", [1, 200], ids=["old versions", "new keys"])
def test_the_keys_of_a_group_are_no_place_for_data(keys: int) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.store.put(offset_key("g", "t", 0), b"1")
            await fill_all(cluster, client)
            assert MIB < await put_until_refused(client, keys=keys) < 3 * MIB
            await asyncio.sleep(200)
            await put_until_refused(client, keys=keys)
            stored, _ = await read_range(client.store, prefix_range(GROUPS))
            assert sum(len(each.value) for each in stored) < 2 * MIB
            await asyncio.sleep(1)
            await client.store.put(offset_key("g", "t", 0), b"2")
            await client.store.delete(offset_key("greedy", "t", 0))

    Cluster().run(test)


@pytest.mark.parametrize("leader_is_full", [True, False])
def test_groups_leave_the_last_room_to_deletions(*, leader_is_full: bool) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.store.put(b"old", b"")
            leader = await cluster.leader_of("store")
            full = [each for each in cluster.nodes if leader_is_full or each is not leader]

            async def is_refused() -> bool:
                for node in full:  # another program takes all space that gets free
                    node.files.capacity = node.files.used
                try:
                    await client.store.put(offset_key("g", "t", 0), bytes(1_000))
                except DiskFull:
                    return True
                return False

            await until(is_refused)
            for _ in range(100):
                assert await is_refused()
            assert await client.store.delete(b"old")

    Cluster(small=True).run(test)


def test_the_versions_of_an_object_are_deleted_from_the_newest_on(monkeypatch) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            files, tree = client.files, client.files.tree
            await files.write("bucket/source", BLOCK)
            await tree.change(lambda stage: versions.set_status(stage, "bucket", "Enabled"), [])
            source = await versions.Versions(tree, "bucket", "source").look("")
            made = versions.Versions(tree, "bucket", "key")
            for _ in range(3):
                await tree.change(lambda stage: made.copy(stage, source, {}), [made.path])
            await fill_all(cluster, client)

            await tree.change(made.delete, [made.path])
            assert (await made.look("")).is_marker
            monkeypatch.setattr(growth, "ALLOWANCE_BYTES", 0)
            for _ in range(4):
                newest = await made.look("")
                await tree.change(partial(made.remove, version=newest.id), [made.path])
            assert await made.look("") is None

    Cluster().run(test)


def test_a_deleted_name_makes_room_for_no_more_than_itself() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            store, old, new = client.store, ENTRIES + b"old", ENTRIES + b"new"
            await store.put(old, BLOCK)
            unchanged = [mod_revision(old) == (await store.get(old)).mod_revision]
            await fill_all(cluster, client)
            await put_until_refused(client, keys=200)
            for when, then in (
                (unchanged, [Delete(old), Put(new, BLOCK * 3)]),
                (unchanged, [Delete(old), Delete(old), Put(new, BLOCK), Put(new + b"2", BLOCK)]),
                (unchanged, [Delete(old), Put(b"other", b"")]),
                ([], [Delete(old), Put(new, BLOCK), Put(new + b"2", BLOCK)]),
            ):
                with pytest.raises(DiskFull):
                    await store.commit(when=when, then=then)
            move = partial(store.commit, when=unchanged, then=[Delete(old), Put(new, BLOCK)])
            assert (await move()).succeeded
            assert not (await move()).succeeded

    Cluster().run(test)
