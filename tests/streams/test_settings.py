"""The settings of a topic that Kafka's clients can give, on a simulated cluster."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime, timedelta

import pytest
from tests.conformance.cluster import Cluster, until
from tests.streams.test_shards import lead_on, leader_of, small

from quorate import AsyncClient, Client
from quorate.codecs.kafka import batches
from quorate.codecs.kafka.compression import ZSTD
from quorate.errors import InvalidRequest
from quorate.streams.commands import Append
from quorate.streams.requests import SERVICE, Read
from quorate.streams.server.hosted import Streams
from quorate.streams.server.validation import checked
from quorate.streams.topics import BATCH_BYTES_MAX, Partition, SettingsChange, TopicSettings

HOUR = timedelta(hours=1)
HOUR_MS = 3_600_000


def now_on(cluster: Cluster) -> datetime:
    clock = cluster.nodes[0].node.service(Streams).host.ports.clock
    return datetime.fromtimestamp(clock.wall() / 1e9, UTC)


async def values_in(client: AsyncClient) -> list[bytes]:
    return [each.value async for each in client.topic("t").consume(wait=False)]


async def has(client: AsyncClient, values: list[bytes]) -> bool:
    return await values_in(client) == values


@pytest.mark.slow
@pytest.mark.parametrize("days", [-1000, 0, 1000])
def test_compaction_leaves_new_messages_alone_whatever_their_own_time(days: int) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            settings = TopicSettings(compact=True, compact_after_ms=200_000)
            await client.streams.broker.create("t", 1, settings)
            topic, time = client.topic("t"), now_on(cluster) + timedelta(days)
            for values, seconds in (((b"a", b"b"), 150), ((b"c", b"d"), 40)):
                for value in values:
                    await topic.send(value, key="k", time=time)
                await asyncio.sleep(seconds)
            assert await values_in(client) == [b"a", b"b", b"c", b"d"]
            await asyncio.sleep(60)
            assert await values_in(client) == [b"b", b"c", b"d"]
            await asyncio.sleep(150)
            assert await values_in(client) == [b"d"]

    small(1).run(test)


@pytest.mark.slow
def test_a_compacted_topic_takes_a_batch_that_was_compressed_very_well() -> None:
    builder = batches.BatchBuilder()
    builder.add(b"key", bytes(20 * 2**20), (), 0)
    append = Append(Partition("t", 1, 0), builder.build(attributes=ZSTD))
    assert checked(append, TopicSettings(compact=True), 0) == append


@pytest.mark.slow
@pytest.mark.parametrize("within_ms", [100_000, -1])
def test_only_the_greatest_lag_starts_a_compaction_that_gains_little(within_ms: int) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            settings = TopicSettings(compact=True, compact_within_ms=within_ms)
            await client.streams.broker.create("t", 1, settings)
            topic, large = client.topic("t"), bytes(20_000)
            await topic.send(large, key="large")
            await topic.send(b"secret", key="k")
            await asyncio.sleep(30)
            await topic.send(b"replaced", key="k")
            await asyncio.sleep(60)
            assert b"secret" in await values_in(client)
            await asyncio.sleep(80)
            assert (b"secret" in await values_in(client)) == (within_ms < 0)

    small(1).run(test)


def test_a_topic_gives_batches_its_compression_and_its_time() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            broker = client.streams.broker
            topic, _ = await broker.create(
                "t", 1, TopicSettings(compression=ZSTD, stamps_time=True)
            )
            before = now_on(cluster) - timedelta(seconds=1)
            await client.topic("t").send(bytes(10_000), time=before - HOUR)
            (found,) = await broker.fetch(topic.shards[0], [Read(topic.partition(0), 0)])
            assert batches.header_of(found.batches).attributes & batches.COMPRESSION == ZSTD
            (message,) = [e async for e in client.topic("t").consume(start=before, wait=False)]
            assert (message.value, message.time > before) == (bytes(10_000), True)

    small(1).run(test)


def test_a_message_from_too_far_away_in_time_is_refused() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            settings = TopicSettings(time_before_ms=HOUR_MS, time_after_ms=HOUR_MS)
            await client.streams.broker.create("t", 1, settings)
            for distance in (-2 * HOUR, 2 * HOUR):
                with pytest.raises(InvalidRequest, match="further from now"):
                    await client.topic("t").send(b"far", time=now_on(cluster) + distance)
            await client.topic("t").send(b"near")
            assert await values_in(client) == [b"near"]

    small(1).run(test)


@pytest.mark.slow
def test_the_largest_message_reaches_a_node_that_was_away() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            topic = client.topic("t", message_bytes=BATCH_BYTES_MAX)
            values = [b"first", bytes(BATCH_BYTES_MAX - 1000), *[b"later"] * 40]
            await topic.send(values[0])
            late = next(each for each in cluster.nodes if each is not leader_of(cluster))
            late.kill()
            for value in values[1:]:
                await topic.send(value)
            late.start()
            await lead_on(cluster, late)
            await until(lambda: has(client, values))

    small().run(test)


@pytest.mark.parametrize(
    "settings", [TopicSettings(stamps_time=True), TopicSettings(batch_bytes=BATCH_BYTES_MAX)]
)
def test_new_settings_wait_until_all_nodes_keep_them(settings: TopicSettings) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            broker = client.streams.broker
            await broker.create("t", 1, TopicSettings())
            leader = await cluster.leader_of("store")
            streams = leader.node.service(Streams)
            assert streams.catalog.is_upgraded
            other = next(each for each in cluster.nodes if each is not leader)
            streams.host.peers.met(cluster.id_of(other), {SERVICE: 2})
            assert not streams.catalog.is_upgraded
            with pytest.raises(InvalidRequest, match="require all nodes to be upgraded"):
                await broker.create("new", 1, settings)
            with pytest.raises(InvalidRequest, match="require all nodes to be upgraded"):
                await broker.alter("t", settings=SettingsChange(TopicSettings(), settings))

    small().run(test)


def test_settings_that_an_existing_topic_lacks_cause_one_warning(
    caplog: pytest.LogCaptureFixture,
) -> None:
    with Client("memory:") as client:
        client.topic("orders").send(b"")
        for _ in range(2):
            client.topic("orders", partitions=3).send(b"")
        assert not client.topic("orders", compact=True).create()
    assert ["(partitions)" in each for each in caplog.messages] == [True, False]
