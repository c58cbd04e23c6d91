"""A Kafka client's transaction is in a backup with all its messages and offsets, or not at all."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
from tests.conformance.cluster import Cluster
from tests.transactions.test_topics import values_of

from quorate import AsyncClient
from quorate.codecs.kafka.batches import TRANSACTIONAL, BatchBuilder
from quorate.streams.client import backup_part
from quorate.streams.commands import Append
from quorate.streams.coordinator import transactions
from quorate.streams.coordinator.records import PendingOffset
from quorate.streams.coordinator.transactions import TransactionalId
from quorate.streams.offsets import Committed

pytestmark = pytest.mark.slow

OUTPUTS = ("left", "right")


async def begin(client: AsyncClient) -> Callable[[], Awaitable[None]]:
    """Consume a message, and produce one to each output, as the gateway does. Return the commit."""
    for name in ("input", *OUTPUTS):
        await client.topic(name).send(b"first")
    broker = client.streams.broker
    topics = {each.name: each for each in (await broker.describe()).topics}
    transactional = TransactionalId("copier", client.store, broker)
    producer = (await transactional.take_over(600_000, None)).producer
    for topic in (topics[name] for name in OUTPUTS):
        await transactional.add_partitions([(topic.shards[0], topic.partition(0))])
        builder = BatchBuilder()
        builder.add(None, b"copied", (), 1)
        batch = builder.build(producer, 0, 0, TRANSACTIONAL)
        await broker.write(topic.shards[0], [Append(topic.partition(0), batch)])
    consumed = Committed(offset=1, topic_id=topics["input"].id)
    await transactional.add_offsets([PendingOffset("copier", "input", 0, consumed)], ())

    async def commit() -> None:
        await transactional.end((producer, 0), commits=True)
        await transactional.maintain()

    return commit


async def traces(client: AsyncClient, prefix: str = "") -> set[bool]:
    """Return for the offset and for each output whether it shows the transaction."""
    rest = client.topic(prefix + "input").consume(group="copier", wait=False)
    is_consumed = not [each async for each in rest]
    return {is_consumed, *[b"copied" in await values_of(client, prefix + x) for x in OUTPUTS]}


@pytest.mark.parametrize("node", ["current", "older"])
def test_a_commit_between_the_store_and_the_ends_of_topics_is_not_torn(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, node: str
) -> None:
    inspect_all, seen, commits = backup_part.inspect_all, [], []
    if node == "older":  # it knows no hold
        monkeypatch.setattr(transactions, "HOLD", b"unused", raising=False)

    async def test(cluster: Cluster) -> None:
        async def overtaken(broker, topic):
            seen.append(topic.name)
            # The first look at a topic only prepares the moment.
            if topic.name == "right" and seen.count("right") == 2:
                commits.append(asyncio.ensure_future(commit()))
                await asyncio.wait(commits, timeout=1)  # virtual time
            return await inspect_all(broker, topic)

        async with cluster.client() as client, cluster.client() as gateway:
            commit, backups = await begin(gateway), client.backups(tmp_path)
            monkeypatch.setattr(backup_part, "inspect_all", overtaken)
            await backups.save()
            await commits[0]
            for name in ("input", *OUTPUTS):
                await backups.restore_topic(name, to=f"saved-{name}")
            assert await traces(client, "saved-") == {node == "older"}
            assert await traces(client) == {True}

    Cluster(1).run(test)
