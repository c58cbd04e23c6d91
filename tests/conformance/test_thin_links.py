"""Every kind of data on a link that is thin or long: slow is not dead."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager, suppress
from random import Random

import pytest

from quorate import AsyncClient, OutcomeUnknown, Unavailable
from quorate.dht.client.encoded_keys import PARTITIONS_AT_ONCE
from quorate.dht.server.hosted import Maps
from quorate.kv.requests import AskLeases
from quorate.simulation.scheduler import MILLISECOND
from quorate.simulation.wire import Uplink

from .cluster import ROOT, Cluster, within
from .kinds import Kind, every_kind
from .kinds.databases import DATABASE
from .kinds.files import FILES
from .test_clients import FAILOVER_SECONDS
from .test_one_address import Laptop, use

MEGABYTE = Random(1).randbytes(1_000_000) + b"!"
THIN_MBIT = 0.5
"""A megabyte takes 16 seconds, and a call may take 10."""


def shape(cluster: Cluster, mbit: float, round_trip_ms: int, name: str = "clients") -> None:
    cluster.world.network.shape(name, mbit, delay_ns=round_trip_ms * MILLISECOND // 2)


@asynccontextmanager
async def undisturbed(cluster: Cluster, *clients: AsyncClient) -> AsyncIterator[None]:
    """Fail if the body causes an election, or costs one of the clients a lock."""
    store = cluster.store(clients[0])
    held = [await each.lock(f"lock{at}", ttl=5).acquire() for at, each in enumerate(clients)]
    term = (await store.status()).term
    yield
    await asyncio.sleep(5)
    assert not any(each.lost for each in held)
    assert (await store.status()).term == term


@pytest.mark.slow
@every_kind
def test_a_far_client_does_its_largest_write_through_one_port(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        await cluster.replicated(cluster.client())
        shape(cluster, 5, 400)
        new = Laptop(cluster, *cluster.nodes).client
        client, large = new(), Random(1).randbytes(kind.largest_bytes - 1) + b"!"
        await use(kind, client)
        async with undisturbed(cluster, client, new()):
            await kind.write(client, "large", large)
            assert await kind.read(client, "large") == large

    Cluster().run(test)


@pytest.mark.slow
@every_kind
def test_the_largest_write_between_far_nodes_causes_no_election(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        client = cluster.client(timeout=120)
        await kind.write(client, "shop", b"old")
        for node in cluster.nodes:
            shape(cluster, 5, 200, node.name)  # a packet passes two such links
        await asyncio.sleep(10)
        large = Random(1).randbytes(kind.largest_bytes - 1) + b"!"
        async with undisturbed(cluster, client, cluster.client()):
            await kind.write(client, "shop", large)
            assert await kind.read(client, "shop") == large

    Cluster().run(test)


@pytest.mark.slow
@every_kind
def test_a_transfer_that_advances_outlasts_the_timeout(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        client = cluster.client()
        await kind.write(client, "shop", b"old")
        shape(cluster, THIN_MBIT, 50)
        link = cluster.world.network.uplinks["clients"]
        async with undisturbed(cluster, client):
            await kind.write(client, "shop", MEGABYTE)
            assert await kind.read(client, "shop") == MEGABYTE
            assert await kind.scan(client, "shop")
        if kind is FILES:
            assert link.inward.carried_bytes < 1.5 * len(MEGABYTE), "two copies were read"

    Cluster().run(test)


@pytest.mark.slow
def test_watches_consumers_and_queues_get_large_values() -> None:
    async def test(cluster: Cluster) -> None:
        client = cluster.client()
        await client.kv.put("key", MEGABYTE)
        await client.queue("jobs").put(MEGABYTE)
        await client.topic("news").send(MEGABYTE)
        shape(cluster, THIN_MBIT, 50)
        async with undisturbed(cluster, client):
            async with client.kv.watch("key", from_revision=1) as events:
                assert (await anext(events)).kv.value == MEGABYTE
            async with client.queue("jobs").take() as job:
                assert job.value == MEGABYTE
            async with aclosing(client.topic("news").consume(group="readers")) as messages:
                assert (await anext(messages)).value == MEGABYTE

    Cluster().run(test)


@pytest.mark.slow
@every_kind
def test_a_transfer_that_stops_is_given_up(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        client = cluster.client()
        await kind.write(client, "shop", MEGABYTE)
        shape(cluster, THIN_MBIT, 50)
        reading = asyncio.ensure_future(kind.read(client, "shop"))
        await asyncio.sleep(12)
        cluster.freeze(*cluster.nodes)
        # What is on its way still arrives, and may complete this read.
        with within(20), suppress(Unavailable, OutcomeUnknown):
            await reading
        with within(20), pytest.raises((Unavailable, OutcomeUnknown)):
            await kind.read(client, "shop")

    Cluster().run(test)


def test_a_lock_survives_its_holders_large_put() -> None:
    async def test(cluster: Cluster) -> None:
        client = cluster.client()
        shape(cluster, THIN_MBIT, 10)
        async with undisturbed(cluster, client):
            await client.kv.put("key", MEGABYTE)

    Cluster().run(test)


@pytest.mark.slow
def test_a_large_file_is_written_and_read_on_a_thin_link() -> None:
    async def test(cluster: Cluster) -> None:
        client = cluster.client()
        shape(cluster, 1, 50)
        await client.files.write("shop/file", 8 * MEGABYTE)
        assert len((await client.files.locations("shop/file"))[0].nodes) == 3
        assert await client.files.read("shop/file") == 8 * MEGABYTE

    Cluster().run(test)


def test_a_call_that_only_waits_ends_beside_transfers() -> None:
    async def test(cluster: Cluster) -> None:
        client = cluster.client(timeout=3)
        await client.kv.put("key", MEGABYTE[:100_000])
        shape(cluster, THIN_MBIT, 50)
        leader = await cluster.leader_of("store")
        leader.node._parts.requests._handlers[AskLeases] = lambda *_: None

        async def read() -> None:
            while True:
                await client.kv.get("key")

        readers = [asyncio.ensure_future(read()), asyncio.ensure_future(read())]
        with within(20), pytest.raises(Unavailable):
            await cluster.store(client).leases()
        assert not any(each.done() for each in readers)
        for each in readers:
            each.cancel()

    Cluster().run(test)


@pytest.mark.slow
@every_kind
def test_a_far_client_leaves_a_frozen_leader(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        shape(cluster, 5, 400)
        client = cluster.client(timeout=20)
        await kind.write(client, "shop", b"old")
        cluster.freeze(await cluster.leader_of(kind.service))
        with within(2 * FAILOVER_SECONDS):
            await kind.write(client, "shop", b"new")

    Cluster().run(test)


@pytest.mark.slow
@every_kind
def test_connecting_gets_the_callers_timeout(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        await kind.write(cluster.client(), "shop", b"old")
        await cluster.enable_accounts()
        shape(cluster, 5, 2_500)
        assert await kind.read(cluster.client(timeout=60, login=ROOT), "shop") == b"old"

    Cluster().run(test)


@pytest.mark.slow
def test_a_transaction_is_not_idle_while_its_data_moves() -> None:
    async def test(cluster: Cluster) -> None:
        client = cluster.client()
        other = cluster.client(timeout=120)
        await DATABASE.write(client, "shop", b"old")
        shape(cluster, THIN_MBIT, 50)
        async with client.database("shop").transaction() as transaction:
            await transaction.execute("UPDATE item SET value = x'00'")
            waiting = asyncio.ensure_future(DATABASE.write(other, "shop", b"new"))
            await transaction.execute("UPDATE item SET value = ?", [MEGABYTE])
            assert (await transaction.execute("SELECT value FROM item")).scalar() == MEGABYTE
        await waiting

    Cluster().run(test)


def test_a_small_map_is_counted_in_few_round_trips() -> None:
    async def test(cluster: Cluster) -> None:
        client = cluster.client()
        await client.map("flags").put("dark", b"on")
        await client.map("flags").count()
        shape(cluster, 1000, 1000)
        with within(2.5):
            assert await client.map("flags").count() == 1

    Cluster().run(test)


async def begin_scans(cluster: Cluster, count: int) -> list[asyncio.Task[int]]:
    """Count one map several times at once, on nodes so far apart that each count takes seconds."""
    flags = cluster.client(timeout=3).map("flags")
    await flags.put("dark", b"on")
    for node in cluster.nodes:
        shape(cluster, 1000, 40, node.name)
    return [asyncio.ensure_future(flags.count()) for _ in range(count)]


@pytest.mark.slow
def test_scans_that_wait_for_their_turn_outlast_the_timeout() -> None:
    async def test(cluster: Cluster) -> None:
        assert await asyncio.gather(*await begin_scans(cluster, 3)) == [1, 1, 1]

    Cluster().run(test)


@pytest.mark.slow
def test_scans_whose_turn_never_comes_are_given_up() -> None:
    async def test(cluster: Cluster) -> None:
        scans = await begin_scans(cluster, 3)
        await asyncio.sleep(1)
        for node in cluster.nodes:
            node.node.service(Maps).lifecycle.maps._scans.close()
        with within(4):
            outcomes = await asyncio.gather(*scans, return_exceptions=True)
        assert {type(each) for each in outcomes} == {Unavailable}

    Cluster().run(test)


def forget_connections(cluster: Cluster) -> None:
    """Let a NAT forget all connections that the clients have. New ones work."""
    for stream in cluster.process.host.streams:
        stream.is_forgotten = stream.peer.is_forgotten = True


@pytest.mark.slow
@every_kind
@pytest.mark.parametrize("size", [3, 100_000])
def test_a_call_replaces_the_connections_that_a_nat_has_forgotten(kind: Kind, size: int) -> None:
    async def test(cluster: Cluster) -> None:
        shape(cluster, 5, 300)
        client = Laptop(cluster, cluster.nodes[1]).client()
        for _ in range(2):
            await use(kind, client)
        await kind.write(client, "shop", b"old")
        forget_connections(cluster)
        await kind.write(client, "shop", MEGABYTE[-size:])
        assert await kind.read(client, "shop") == MEGABYTE[-size:]

    Cluster().run(test)


@pytest.mark.slow
@every_kind
def test_connecting_to_far_nodes_does_not_use_up_the_first_call(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        await cluster.enable_accounts()
        leader = await cluster.leader_of("store")
        follower = next(each for each in cluster.nodes if each is not leader)
        shape(cluster, 5, 900)
        await kind.write(Laptop(cluster, follower, elsewhere="dropped").client(ROOT), "shop", b"1")

    Cluster().run(test)


@pytest.mark.slow
def test_a_far_worker_keeps_its_lease_and_gets_only_its_own_large_jobs() -> None:
    async def test(cluster: Cluster) -> None:
        for _ in range(8):
            await cluster.client().queue("jobs").put(MEGABYTE)
        shape(cluster, 1, 600)
        link = cluster.world.network.uplinks["clients"].inward
        jobs = Laptop(cluster, *cluster.nodes, elsewhere="dropped").client().queue("jobs")
        for _ in range(8):
            async with jobs.take() as job:
                assert (job.value, job.tries) == (MEGABYTE, 1)
        assert link.carried_bytes < 13 * len(MEGABYTE)

    Cluster().run(test)


@pytest.mark.slow
def test_a_far_watch_of_a_topic_begins_when_it_is_called() -> None:
    async def test(cluster: Cluster) -> None:
        await cluster.client().topic("news").send(b"old")
        shape(cluster, 5, 400)
        watch = Laptop(cluster, cluster.nodes[0]).client().topic("news").watch(timeout=20)
        first = asyncio.ensure_future(anext(watch))
        await asyncio.sleep(0.5)
        await cluster.run_on(cluster.nodes[0], send_from_node(cluster, b"new"))
        assert (await first).value == b"new"
        await watch.aclose()

    async def send_from_node(cluster: Cluster, value: bytes) -> None:
        async with cluster.client(process=cluster.nodes[0].process) as client:
            await client.topic("news").send(value)

    Cluster().run(test)


@pytest.mark.slow
def test_the_timeout_of_a_loop_does_not_end_it_while_an_item_is_arriving() -> None:
    async def test(cluster: Cluster) -> None:
        client = cluster.client()
        news, database = client.topic("news"), client.database("d")
        await news.send(MEGABYTE)
        await database.execute("CREATE TABLE t (b)")
        position = await database.position()
        await database.execute("INSERT INTO t VALUES (?)", (MEGABYTE,))
        revision = await client.kv.put("key", MEGABYTE)
        shape(cluster, THIN_MBIT, 50)
        loops = (
            lambda: news.consume(timeout=1),
            lambda: database.watch(since=position, timeout=1),
            lambda: client.kv.watch("key", from_revision=revision, timeout=1),
        )
        for loop in loops:
            with within(25):
                assert len([each async for each in loop()]) == 1

    Cluster().run(test)


@pytest.mark.slow
@every_kind
def test_more_answers_than_a_node_queues_arrive_once(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        client = cluster.client()
        await kind.write(client, "shop", MEGABYTE)
        shape(cluster, 200, 20)
        link = cluster.world.network.uplinks["clients"].inward
        await kind.read(client, "shop")  # some kinds keep the value several times
        reads = (kind.read(client, "shop") for _ in range(80 * len(MEGABYTE) // link.carried_bytes))
        assert set(await asyncio.gather(*reads)) == {MEGABYTE}
        assert link.carried_bytes < 95 * len(MEGABYTE)

    Cluster().run(test)


@pytest.mark.slow
@every_kind
def test_writes_that_wait_for_the_links_between_nodes_outlast_the_timeout(kind: Kind) -> None:
    async def test(cluster: Cluster) -> None:
        client = cluster.client()
        await kind.write(client, "shop", b"old")
        network = cluster.world.network
        thin = {each.name: Uplink(network.scheduler, 2, 0, 0) for each in cluster.nodes}
        network.wire = lambda source, target: (
            thin[target].inward if {source, target} <= thin.keys() else None
        )
        shape(cluster, 1_000, 0)
        await asyncio.gather(*(kind.write(client, "shop", b"%d" % n + MEGABYTE) for n in range(6)))

    Cluster().run(test)


@pytest.mark.slow
def test_a_node_lists_only_a_part_of_a_small_map_at_a_time() -> None:
    async def test(cluster: Cluster) -> None:
        entries = cluster.client().map("m")
        await entries.put("k", b"v")
        counting, most = asyncio.ensure_future(entries.count()), 0
        while not counting.done():
            services = [each.node.service(Maps).lifecycle.maps for each in cluster.nodes]
            most = max(most, *(len(each._operations._running) for each in services))
            await asyncio.sleep(0.0002)
        assert counting.result() == 1
        assert 0 < most <= PARTITIONS_AT_ONCE + 10

    Cluster().run(test)
