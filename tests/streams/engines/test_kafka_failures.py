"""Nothing that Kafka has acknowledged to our client is lost or doubled when brokers fail."""

from __future__ import annotations

import asyncio
from contextlib import aclosing, contextmanager, suppress
from itertools import count
from uuid import uuid4

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from tests.engines.kafka_servers import HOW_TO_GET, JARS, KafkaServers
from tests.gateways.kafka.programs.observer import Observer
from tests.waiting import until

from quorate import AsyncClient, Client
from quorate.codecs.kafka.batches import RECORDS_MAX
from quorate.errors import OutcomeUnknown, Unavailable

pytestmark = [
    pytest.mark.system,
    pytest.mark.soak,
    pytest.mark.timeout(600),
    pytest.mark.skipif(not JARS.exists(), reason=HOW_TO_GET),
]

SENDERS = 8
STEP = 200


@pytest.fixture(scope="module")
def kafka(tmp_path_factory):
    # As Kafka is shipped.
    settings = {"min.insync.replicas": 1, "default.replication.factor": 1}
    with KafkaServers(tmp_path_factory.mktemp("kafka"), 3, settings=settings) as started:
        yield started


@pytest.fixture
def others(kafka):
    return Observer(",".join(kafka.addresses))


@contextmanager
def killed(kafka, server):
    kafka.kill(server)
    try:
        yield
    finally:
        kafka.start(server)
        asyncio.run(kafka.ready())


@contextmanager
def frozen(kafka, server):
    kafka.pause(server)
    try:
        yield
    finally:
        kafka.resume(server)


def in_sync(others, name):
    return [len(each.isrs) for each in others.topics()[name].partitions.values()]


@pytest.mark.parametrize("fault", [killed, frozen])
def test_senders_and_a_group_go_on_through_the_loss_of_a_leader(fault, kafka, others):
    name, acknowledged, seen = uuid4().hex, {}, []

    def inject():
        until(lambda: len(seen) >= STEP and in_sync(others, name) == [3] * 6)
        # The first broker is also the one that our client asks who leads.
        with fault(kafka, 0):
            until(lambda before=len(seen): len(seen) >= before + 5 * STEP)  # noqa: B008  as of now
        until(lambda: in_sync(others, name) == [3] * 6)

    async def main():
        async with AsyncClient("memory:", streams=kafka.url, timeout=60) as client:
            topic, numbers = client.topic(name, values=int, partitions=6), count()
            await topic.create()
            injecting = asyncio.ensure_future(asyncio.to_thread(inject))

            async def send():
                while not injecting.done():
                    number = next(numbers)
                    acknowledged[number] = await topic.send(number, key=str(number))
                    await asyncio.sleep(0.02)  # this bounds the load

            async def consume():
                async with aclosing(topic.consume(group="g", ttl=120)) as messages:
                    async for each in messages:
                        seen.append((each.value, (each.partition, each.offset)))
                        if each.value < 0 and sum(value < 0 for value, _ in seen) == 6:
                            return

            consuming = asyncio.ensure_future(consume())
            await asyncio.gather(injecting, *(send() for _ in range(SENDERS)))
            for index in range(6):
                acknowledged[-1 - index] = await topic.send(-1 - index, partition=index)
            await consuming

    asyncio.run(main())
    stored = [(int(e.value()), (e.partition(), e.offset())) for e in others.records(name)]
    assert sorted(seen) == sorted(stored) == sorted(acknowledged.items())


def test_a_reader_that_stops_at_the_end_has_all_right_after_a_failover(kafka, others):
    with Client("memory:", streams=kafka.url, timeout=60) as client:
        topic = client.topic(uuid4().hex, values=int)
        topic.create()
        until(lambda: in_sync(others, topic.name) == [3])
        leader = kafka.addresses.index(others.leader(topic.name))
        for number in range(20):
            topic.send(number)
        with killed(kafka, leader):
            assert [each.value for each in topic.consume(start=0, wait=False)] == list(range(20))


def test_a_topic_gets_three_copies_also_while_a_broker_is_away(kafka, others):
    with Client("memory:", streams=kafka.url, timeout=60) as client, killed(kafka, 2):
        until(lambda: len(others.addresses()) == 2)
        topic = client.topic(uuid4().hex)
        assert topic.send(b"1").offset == 0
        assert len(others.topics()[topic.name].partitions[0].replicas) == 3
        assert others.configs(topic.name)["min.insync.replicas"] == "2"


def test_a_message_is_said_to_be_absent_only_if_it_is(kafka, others):
    name, failures = uuid4().hex, {}
    others.create(name, 1, {"min.insync.replicas": "3"}, copies=3)
    until(lambda: in_sync(others, name) == [3])
    follower = (kafka.addresses.index(others.leader(name)) + 1) % 3
    with Client("memory:", streams=kafka.url, timeout=60) as patient:
        patient.topic(name, values=int).send(-1)
        with Client("memory:", streams=kafka.url, timeout=3) as hasty, killed(kafka, follower):
            numbers = count()

            def is_refused_for_want_of_copies():
                number = next(numbers)
                with pytest.raises((OutcomeUnknown, Unavailable)) as failure:
                    hasty.topic(name, values=int).send(number)
                failures[number] = failure.value
                return "NOT_ENOUGH_REPLICAS (19)" in str(failure.value) and (
                    not isinstance(failure.value, OutcomeUnknown)
                )

            until(is_refused_for_want_of_copies)
        patient.topic(name, values=int).send(-2)
        first, *between, last = (
            e.value for e in patient.topic(name, values=int).consume(wait=False)
        )

    assert (first, last, between) == (-1, -2, sorted(set(between)))
    assert all(isinstance(failures[number], OutcomeUnknown) for number in between)


def test_a_broker_that_has_missed_a_failover_is_not_believed(kafka, others):
    old, new = uuid4().hex, uuid4().hex
    others.create(old, 1, copies=3)
    until(lambda: in_sync(others, old) == [3])
    stale = kafka.addresses.index(others.leader(old))
    first, second = (each for each in range(3) if each != stale)

    async def insist(topic):
        """Other brokers may wait long for a frozen one that was the controller."""
        while True:
            with suppress(Unavailable, OutcomeUnknown):
                return await topic.send(b"")

    async def main():
        async with AsyncClient("memory:", streams=kafka.url, timeout=15) as client:
            await insist(client.topic(old))
            with frozen(kafka, stale):
                living = Observer(kafka.addresses[first])
                until(lambda: len(living.addresses()) == 2)
                for name in (old, new):
                    await insist(client.topic(name))
                kafka.kill(first)
                kafka.kill(second)
            # It is alone now, and thinks that it leads a shorter partition, and only one topic.
            asked = (client.topic(name).info() for name in (old, new))
            return await asyncio.gather(*asked, return_exceptions=True)

    try:
        answers = asyncio.run(main())
    finally:
        kafka.kill_all()
        kafka.start_all()
        asyncio.run(kafka.ready())
    assert all(isinstance(each, Unavailable) for each in answers), answers


def test_a_partition_without_its_copies_holds_up_no_other(kafka, others):
    single, double = uuid4().hex, uuid4().hex
    admin = AdminClient({"bootstrap.servers": kafka.addresses[0]})
    created = admin.create_topics(
        [
            NewTopic(single, 3, replica_assignment=[[0], [1], [2]]),
            NewTopic(
                double, 2, replica_assignment=[[0, 2], [0, 1]], config={"min.insync.replicas": "2"}
            ),
        ]
    )
    for each in created.values():
        each.result()

    async def main():
        # So long that the test would end before a call gives up.
        async with AsyncClient("memory:", streams=kafka.url, timeout=3_000) as client:
            for group in (None, "g"):
                async with aclosing(client.topic(single).consume(group=group)) as messages:
                    assert {(await anext(messages)).partition for _ in range(2)} == {0, 1}
            stuck = asyncio.ensure_future(client.topic(double).send(b"x", partition=0))
            for offset in range(3):
                assert await client.topic(double).send(b"x", partition=1) == (1, offset)
            assert not stuck.done()
        await asyncio.gather(stuck, return_exceptions=True)

    with Client("memory:", streams=kafka.url, timeout=60) as writer:
        for index in range(3):
            writer.topic(single).send(b"x", partition=index)
    with killed(kafka, 2):
        until(lambda: sorted(in_sync(others, double)) == [1, 2])
        asyncio.run(main())


def test_a_batch_with_more_messages_than_our_own_may_have_is_read(kafka):
    name, count = uuid4().hex, RECORDS_MAX + 1
    settings = {"batch.num.messages": 2 * count, "queue.buffering.max.messages": 2 * count}
    settings |= {"batch.size": 5_000_000, "message.max.bytes": 5_000_000, "linger.ms": 30_000}
    producer = Producer(
        {"bootstrap.servers": kafka.addresses[0], "compression.type": "zstd"} | settings
    )
    with Client("memory:", streams=kafka.url, timeout=60) as client:
        client.topic(name).create()
        producer.list_topics(name, 60)
        for _ in range(count):
            producer.produce(name, b"1", partition=0)
        assert not producer.flush(60)
        assert sum(1 for _ in client.topic(name).consume(wait=False)) == count
