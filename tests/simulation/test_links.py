"""Nodes on links that are thin, long, or behind a firewall that forgets: slow is not dead."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from random import Random

import pytest
from msgspec.structs import replace
from tests.conformance.cluster import Cluster, until, within

from quorate import AsyncClient, MapConsistency, MapWrites
from quorate.errors import ConfigurationError
from quorate.node import NodeConfig
from quorate.simulation.cluster import SimulatedNode
from quorate.simulation.scheduler import MILLISECOND
from quorate.simulation.workloads.bulk import FILL, MIB, copies_behind

Write = Callable[[AsyncClient, int], Awaitable[None]]


def noise(size: int) -> bytes:
    return Random(size).randbytes(size)


async def write_keys(client: AsyncClient, mib: int) -> None:
    for number in range(mib * 4):
        await client.kv.put(f"k{mib}/{number}", noise(MIB // 4))


async def write_rows(client: AsyncClient, mib: int) -> None:
    await client.database("d").execute("CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, b)")
    await client.database("d").execute(FILL, (mib * 256, b"%d" % mib))
    for number in range(30):  # so that the log is cut
        await client.database("d").execute("REPLACE INTO t VALUES (0, ?)", (number,))


async def write_messages(client: AsyncClient, mib: int) -> None:
    for _ in range(mib * 4):
        await client.topic("t", partitions=1).send(noise(MIB // 4))


async def write_file(client: AsyncClient, mib: int) -> None:
    await client.files.write(f"f{mib}", noise(mib * MIB + 1))


async def write_entries(client: AsyncClient, mib: int) -> None:
    for number in range(mib * 4):
        await client.map("m").put(f"{mib}/{number}", noise(MIB // 4))


WRITES = [write_keys, write_rows, write_messages, write_file, write_entries]


def configure(cluster: Cluster, **settings: int) -> None:
    for node in cluster.nodes:
        node.kill()
        node.config = replace(node.config, **settings)
        node.start()


def shape_all(cluster: Cluster, mbit: float, round_trip_ms: int) -> None:
    for node in cluster.nodes:
        cluster.world.network.shape(node.name, mbit, delay_ns=round_trip_ms * MILLISECOND // 4)


async def catch_up(cluster: Cluster, write: Write, mib: int, mbit: float) -> tuple[float, float]:
    """Return in how many seconds a node gets what it has missed, and how many MiB that takes."""
    now = asyncio.get_running_loop().time
    async with cluster.client(timeout=60) as client:
        await write(client, 1)
        await cluster.replicated(client)
        away: SimulatedNode = cluster.nodes[-1]
        away.kill()
        await write(client, mib)
        wire = cluster.world.network.shape(away.name, mbit, delay_ns=15 * MILLISECOND).inward
        away.start()
        while wire.carried_bytes < MIB // 2:  # noqa: ASYNC110  a wire has no events
            await asyncio.sleep(0.01)
        begun = now()
        while wire.carried_bytes < mib * MIB * 0.97:  # noqa: ASYNC110  the same
            await asyncio.sleep(0.01)
        seconds = now() - begun
        await cluster.replicated(client)

        async def has_all() -> bool:
            return not copies_behind([each.node for each in cluster.nodes])

        await until(has_all)
        await asyncio.sleep(10)
        return seconds, wire.carried_bytes / MIB


@pytest.mark.slow
@pytest.mark.parametrize("write", WRITES)
def test_a_node_on_a_thin_link_gets_what_it_lacks_once(write: Write) -> None:
    async def test(cluster: Cluster) -> None:
        seconds, received = await catch_up(cluster, write, 8, mbit=2)
        assert received < 8 * 1.3
        assert seconds < 8 * 8.4 / 2 * 1.3

    Cluster(snapshot_entries=10).run(test)


@pytest.mark.slow
@pytest.mark.parametrize("write", WRITES)
def test_catching_up_fills_a_long_link(write: Write) -> None:
    async def test(cluster: Cluster) -> None:
        seconds, _ = await catch_up(cluster, write, 32, mbit=200)
        assert 32 * 8.4 / 200 / seconds > 0.7

    Cluster(snapshot_entries=10).run(test)


@pytest.mark.slow
@pytest.mark.parametrize("write", [write_messages, write_file])
def test_recovery_keeps_its_rate_limit(write: Write) -> None:
    async def test(cluster: Cluster) -> None:
        configure(cluster, recovery_mbit=4)
        seconds, received = await catch_up(cluster, write, 20, mbit=1_000)
        # Either of the two other nodes may send, and the end of a log is no recovery.
        assert seconds > 4 * 8.4 / 8
        assert received < 20 * 1.3

    Cluster(snapshot_entries=10).run(test)


@pytest.mark.slow
def test_a_small_write_overtakes_a_large_one_to_another_database() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=120) as client, cluster.client() as other:
            for name in "abcd":
                await client.database(name).execute("CREATE TABLE t (id INTEGER PRIMARY KEY, b)")
            await other.map("m").put("k", b"v")
            shape_all(cluster, 5, round_trip_ms=30)
            large = asyncio.create_task(client.database("a").execute(FILL, (2_000, b"")))
            await asyncio.sleep(2)
            for name in "bcd":
                with within(1):
                    await other.database(name).execute("INSERT INTO t VALUES (1, 1)")
            with within(2):
                await other.map("m").put("k", b"w")
                async with other.lock("l"):
                    pass
            assert not large.done()
            await large

    Cluster().run(test)


@pytest.mark.slow
@pytest.mark.parametrize("is_interactive", [False, True])
def test_a_short_statement_with_a_large_effect_outlasts_its_timeout(
    *, is_interactive: bool
) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=3) as client:
            database = client.database("d")
            await database.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, b)")
            shape_all(cluster, 5, round_trip_ms=30)
            if is_interactive:
                async with database.transaction() as transaction:
                    await transaction.execute(FILL, (1_500, b""))
            else:
                await database.execute(FILL, (1_500, b""))

    Cluster().run(test)


@pytest.mark.slow
@pytest.mark.parametrize("write", [write_rows, write_messages])
@pytest.mark.parametrize("snapshot_entries", [10, 100_000], ids=["snapshot", "log"])
def test_no_node_may_fail_while_another_catches_up(write: Write, snapshot_entries: int) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await write(client, 1)
            await cluster.replicated(client)
            away = cluster.nodes[-1]
            away.kill()
            await write(client, 8)
            wire = cluster.world.network.shape(away.name, 5).inward
            away.start()
            while wire.carried_bytes < 3 * MIB:  # noqa: ASYNC110  a wire has no events
                await asyncio.sleep(0.1)
            assert (await cluster.store(client).health()).failures_tolerated == 0
            assert (await cluster.replicated(client)).failures_tolerated == 1
            assert wire.carried_bytes > 7 * MIB

    Cluster(snapshot_entries=snapshot_entries).run(test)


@pytest.mark.slow
@pytest.mark.parametrize("writes", list(MapWrites))
def test_the_owners_of_a_map_send_a_slow_value_once(writes: MapWrites) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client(timeout=120) as client:
            entries, value = client.map("m", writes=writes), noise(MIB - 100)
            await entries.put("k", b"small")
            shape_all(cluster, 2, round_trip_ms=400)
            await asyncio.sleep(6)
            await entries.put("k", value)
            if writes is MapWrites.PLAIN:
                assert await entries.get("k", consistency=MapConsistency.ALL) == value
            else:
                assert await entries.get("k") == value
            await asyncio.sleep(60)
            links = cluster.world.network.uplinks.values()
            assert sum(e.inward.carried_bytes + e.outward.carried_bytes for e in links) < 12 * MIB

    Cluster().run(test)


def test_nodes_notice_that_a_firewall_has_forgotten_their_connections() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.database("d").execute("CREATE TABLE t (b)")
            async with client.lock("job", ttl=10):
                await asyncio.sleep(7)
                for node in cluster.nodes:
                    for stream in node.process.host.streams:
                        stream.is_forgotten = stream.lossy
                with within(4.5):
                    await client.kv.put("k", "v")
                    await client.database("d").execute("INSERT INTO t VALUES (1)")
                    await client.map("m").put("k", b"v")
                await asyncio.sleep(20)

    Cluster().run(test)


def test_a_frozen_node_keeps_its_links() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await cluster.replicated(client)
            leader = await cluster.leader_of("store")
            before = [each for each in leader.process.host.streams if each.lossy]
            cluster.freeze(next(each for each in cluster.nodes if each is not leader), seconds=4)
            await asyncio.sleep(10)
            assert [each for each in leader.process.host.streams if each.lossy] == before

    Cluster().run(test)


@pytest.mark.slow
def test_a_longer_election_timeout_suits_a_longer_round_trip() -> None:
    async def test(cluster: Cluster) -> None:
        shape_all(cluster, 100, round_trip_ms=1_600)
        configure(cluster, election_timeout_ms=6_000)
        leader = await cluster.leader_of("store")
        term = leader.node.status(0).term
        await asyncio.sleep(60)
        assert {each.node.status(0).term for each in cluster.nodes} == {term}
        assert leader.node.applied_index > 0

    Cluster().run(test)


@pytest.mark.parametrize("setting", [{"election_timeout_ms": 7}, {"recovery_mbit": -1}])
def test_a_setting_that_cannot_work_is_refused(setting: dict[str, int]) -> None:
    with pytest.raises(ConfigurationError, match=next(iter(setting))):
        NodeConfig(name="a", data_dir="a", **setting)
