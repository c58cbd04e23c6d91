"""What senders do after a pause, and with a batch that is refused. The time is virtual."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime

import pytest
from tests.conformance.cluster import Cluster

from quorate.errors import InvalidRequest, LimitExceeded, OutcomeUnknown
from quorate.streams.client.destination import REFRESH_SECONDS
from quorate.streams.topics import SettingsChange, TopicSettings

pytestmark = pytest.mark.slow

NOON = datetime(2020, 1, 1, 12, tzinfo=UTC)
FUTURE = NOON.replace(year=2200)
LIMITED = TopicSettings(time_after_ms=3_600_000)


def run(body):
    async def main(cluster):
        async with cluster.client() as client, cluster.client() as other:
            await body(client, client.topic("t", values=int), other.topic("t", values=int))

    Cluster(1).run(main)


async def values(topic):
    return [each.value async for each in topic.consume(wait=False)]


@pytest.mark.parametrize("way", ["send", "producer"])
def test_an_idle_sender_learns_of_new_partitions_before_it_sends(way):
    async def body(_, topic, theirs):
        async with topic.producer() as producer:
            send = topic.send if way == "send" else producer.send
            await send(-1)
            await producer.flush()
            await theirs.configure(partitions=8)
            await asyncio.sleep(REFRESH_SECONDS + 1)
            await asyncio.gather(*(send(each, key=str(each % 10)) for each in range(30)))
        places = [(await theirs.send(-1, key=str(key))).partition for key in range(10)]
        found = [each async for each in theirs.consume(wait=False) if each.value >= 0]
        for key, place in enumerate(places):
            own = [(e.partition, e.value) for e in found if e.value % 10 == key]
            assert own == [(place, each) for each in range(key, 30, 10)]

    run(body)


def test_an_idle_producer_does_not_create_a_deleted_topic_again():
    async def body(_, topic, theirs):
        producer = topic.producer()
        await producer.send(0)
        await producer.flush()
        await theirs.delete()
        await asyncio.sleep(REFRESH_SECONDS + 1)
        with pytest.raises(InvalidRequest, match="was deleted"):
            async with producer:
                await producer.send(1)
        assert await theirs.info() is None

    run(body)


def test_a_producer_sends_nothing_behind_a_refused_message():
    async def body(client, topic, _):
        await client.streams.broker.create("t", 1, LIMITED)
        producer = topic.producer()
        for each in range(20):
            await producer.send(each, time=FUTURE if each == 7 else NOON)
        with pytest.raises(InvalidRequest, match="time of a message"):
            await producer.close()
        assert await values(topic) == list(range(7))

    run(body)


@pytest.mark.parametrize("bad", [[0], [3], [0, 1, 2, 3]])
def test_a_batch_that_is_refused_only_at_its_retry_is_not_doubled(bad, monkeypatch):
    async def body(client, topic, _):
        await topic.create()
        broker = client.streams.broker
        write = broker.write

        async def write_twice(*arguments, **options):
            monkeypatch.undo()
            await write(*arguments, **options)
            await broker.alter("t", settings=SettingsChange(TopicSettings(), LIMITED))
            return await write(*arguments, **options)

        monkeypatch.setattr(broker, "write", write_twice)
        sends = (topic.send(each, time=FUTURE if each in bad else NOON) for each in range(4))
        sent = await asyncio.gather(*sends, return_exceptions=True)
        assert all(isinstance(sent[e], OutcomeUnknown) for e in range(4) if e not in bad)
        await asyncio.gather(*(topic.send(each, time=NOON) for each in range(4, 8)))
        assert await values(topic) == list(range(8))

    run(body)


def test_a_transaction_over_too_many_partitions_asks_for_smaller_batches():
    async def body(client, *_):
        topic = client.topic("wide", partitions=600)
        await asyncio.gather(*(topic.send(b"x", partition=each) for each in range(600)))
        refused = 0
        async for batch in topic.batches(1000, group="g", wait=False):
            if not refused:
                with pytest.raises(LimitExceeded, match=r"600 partitions.*batches\(300\)"):
                    async with client.transaction() as tx:
                        tx.consume(batch)
                refused += 1
                continue
            for at in range(0, len(batch), 300):
                async with client.transaction() as tx:
                    tx.consume(batch[at : at + 300])
        assert (await client.consumer_groups("g"))[0].lag == 0

    run(body)
