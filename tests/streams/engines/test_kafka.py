"""Our client reads what Kafka's other clients write, and notices what its tools do."""

from __future__ import annotations

import subprocess
from contextlib import closing
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import pytest
from aiokafka.conn import AIOKafkaConnection
from aiokafka.protocol.admin import DeleteTopicsRequest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from tests.engines.kafka_servers import HOW_TO_GET, JARS, KafkaServers, java
from tests.gateways.kafka.programs.observer import SECONDS, Observer, numbered, only
from tests.gateways.kafka.test_our_client import send_and_repeat
from tests.waiting import until

from quorate import Client, Compacted, InvalidRequest, OutcomeUnknown
from quorate.errors import TransactionConflict
from quorate.streams.offsets import Committed, decode_committed, encode_committed, offset_key
from quorate.streams.topics import KAFKA_TOPIC_ID

pytestmark = [
    pytest.mark.system,
    pytest.mark.soak,
    pytest.mark.skipif(not JARS.exists(), reason=HOW_TO_GET),
]

NOON = datetime(2020, 1, 1, 12, tzinfo=UTC)
EAGER = {
    "log.cleaner.backoff.ms": 100,
    "log.retention.check.interval.ms": 100,
    "log.initial.task.delay.ms": 100,
}


@pytest.fixture(scope="module")
def kafka(tmp_path_factory):
    with KafkaServers(tmp_path_factory.mktemp("kafka"), 1, settings=EAGER) as started:
        yield started


@pytest.fixture
def others(kafka):
    return Observer(kafka.addresses[0])


@pytest.fixture
def client(kafka):
    with Client("memory:", streams=kafka.url, timeout=60) as made:
        yield made


@pytest.fixture
def topic(client):
    return client.topic(uuid4().hex, values=str)


def values(topic, **options):
    return [each.value for each in topic.consume(wait=False, **options)]


def make_again(others, name, partitions=1):
    admin = AdminClient(others.settings)
    only(admin.delete_topics([name]))
    until(lambda: name not in others.topics())
    others.create(name, partitions)


def test_only_committed_transactions_are_read(client, topic, others):
    others.create(topic.name, 1)
    first, second = (
        Producer({**others.settings, "transactional.id": uuid4().hex}) for _ in range(2)
    )

    def begin(producer, *sent):
        producer.begin_transaction()
        for each in sent:
            producer.produce(topic.name, each)
            assert producer.flush(SECONDS) == 0

    for each in (first, second):
        each.init_transactions(SECONDS)
    topic.send("before")
    # So large that a fetch begins in the middle of the transaction.
    begin(first, *["aborted" * 100_000] * 4)
    begin(second, "committed")
    second.commit_transaction(SECONDS)
    topic.send("between")
    assert values(topic, group="g") == ["before"]
    assert values(topic, group="late", start="latest") == []

    first.abort_transaction(SECONDS)
    begin(first, "again")
    first.commit_transaction(SECONDS)
    begin(first, "aborted at the end")
    first.abort_transaction(SECONDS)
    until(lambda: others.ends(topic.name) == {0: 13} and "again" in values(topic))

    rest = ["committed", "between", "again"]
    assert values(topic, start=3) == values(topic, group="late") == values(topic, group="g") == rest
    until(lambda: not values(topic, group="g") and client.consumer_groups("g")[0].lag == 0)


@pytest.mark.parametrize("compression", ["gzip", "snappy", "lz4", "zstd"])
def test_batches_that_the_broker_has_compressed_and_stamped_are_read(compression, topic, others):
    configs = {"compression.type": compression, "message.timestamp.type": "LogAppendTime"}
    others.create(topic.name, 1, configs)
    sent = [each * 100 for each in numbered(0, 500)]
    with topic.producer() as producer:
        for each in sent:
            producer.send(each, time=NOON)

    found = [(each.value, each.time_ms) for each in topic.consume(wait=False)]
    assert found == [(e.value().decode(), e.timestamp()[1]) for e in others.records(topic.name)]
    assert values(topic, start=NOON + timedelta(days=1)) == sent


def test_a_reader_passes_the_gaps_of_compaction(client, topic, others):
    eager = {"segment.ms": "1", "min.cleanable.dirty.ratio": "0", "delete.retention.ms": "0"}
    others.create(topic.name, 1, {"cleanup.policy": "compact", **eager})
    with topic.producer(compression="lz4") as producer:
        for number in range(100):
            producer.send(str(number), key=str(number % 3))
    topic.send(None, key="0")
    topic.seek("g", 50)

    def is_compacted():
        topic.send("closes a segment", key="filler")
        return [each for each in values(topic) if each != "closes a segment"] == ["97", "98"]

    until(is_compacted)
    assert values(topic, group="g")[:2] == ["97", "98"]
    assert client.consumer_groups("g")[0].lag == 0


def test_retention_counts_from_the_time_of_a_message(topic):
    topic.send("old", time=NOON)
    topic.seek("g", "earliest")
    topic.configure(keep=timedelta(days=1))
    until(lambda: topic.info().partitions[0].start == 1)

    assert topic.send("new").offset == 1
    with pytest.raises(Compacted, match="offsets 0 to 0"):
        values(topic, group="g")
    with pytest.raises(InvalidRequest, match="INVALID_TIMESTAMP"):
        topic.send("early", time=NOON.replace(year=2200))


@pytest.mark.parametrize("change", [{"compact": False}, {"keep_bytes": 10**9}])
def test_a_change_of_settings_keeps_other_configs_and_wakes_no_limit(change, topic, others):
    others.create(topic.name, 1, {"cleanup.policy": "compact", "segment.ms": "12345"})
    assert (topic.info().keep, others.configs(topic.name)["retention.ms"]) == (None, "604800000")

    topic.configure(**change)

    assert topic.info().keep is None
    assert (
        others.configs(topic.name).items() >= {"segment.ms": "12345", "retention.ms": "-1"}.items()
    )


def test_offsets_do_not_count_in_a_topic_that_other_tools_have_made_again(client, topic, others):
    topic.send("old")
    assert values(topic, group="g") == ["old"]
    with closing(topic.consume()) as messages:
        next(messages)
        make_again(others, topic.name)
        others.send(topic.name, numbered(0, 3))
        with pytest.raises(InvalidRequest, match="was deleted"):
            next(messages)

    assert client.consumer_groups("g")[0].offsets == ()
    assert values(topic, group="g") == numbered(0, 3)
    assert topic.send("new").offset == 3


def test_a_group_that_starts_at_the_end_of_such_a_topic_misses_no_later_partition(topic, others):
    others.create(topic.name, 2)
    topic.seek("g", "latest")
    make_again(others, topic.name, 2)
    topic.send("before")
    assert values(topic, group="g", start="latest") == []
    topic.configure(partitions=3)
    topic.send("added", partition=2)
    assert values(topic, group="g", start="latest") == ["added"]


def test_a_group_is_shared_with_versions_that_note_no_id(client, topic):
    key = offset_key("g", topic.name, 0)
    for each in "abc":
        topic.send(each)
    client.kv.put(key, encode_committed(Committed(1, KAFKA_TOPIC_ID)))
    assert values(topic, group="g") == ["b", "c"]
    stored = decode_committed(client.kv.get(key).value)
    assert (stored.offset, stored.topic_id) == (3, KAFKA_TOPIC_ID)

    topic.send("d")
    with closing(topic.consume(group="g")) as messages:
        message = next(messages)
        client.kv.put(key, encode_committed(Committed(4, KAFKA_TOPIC_ID)))
        with (
            pytest.raises(TransactionConflict, match="has already consumed offset 3"),
            client.transaction() as tx,
        ):
            tx.consume(message)


def test_kafka_recognizes_the_batches_that_a_worker_sends_again(kafka, client, tmp_path):
    sent = send_and_repeat(kafka.url, name := uuid4().hex, tmp_path)
    assert values(client.topic(name)) == sent


def test_a_deletion_that_may_still_arrive_has_an_unknown_outcome(client, monkeypatch):
    topic, send = client.topic(uuid4().hex), AIOKafkaConnection.send
    topic.create()

    def break_once(connection, request, *rest):
        if isinstance(request, DeleteTopicsRequest):
            monkeypatch.undo()
            raise ConnectionResetError
        return send(connection, request, *rest)

    monkeypatch.setattr(AIOKafkaConnection, "send", break_once)
    with pytest.raises(OutcomeUnknown):
        topic.drop()
    assert topic.drop()


def test_a_new_group_starts_at_the_offsets_of_kafkas_group(topic, others):
    others.create(topic.name, 1)
    for value in "abc":
        topic.send(value)
    groups = {start: uuid4().hex for start in ("earliest", "latest")}

    def commit_in_kafka(group, offset):
        with closing(Consumer({**others.settings, "group.id": group})) as theirs:
            theirs.commit(offsets=[TopicPartition(topic.name, 0, offset)], asynchronous=False)

    for start, group in groups.items():
        commit_in_kafka(group, 1)
        assert values(topic, group=group, start=start) == ["b", "c"]
        commit_in_kafka(group, 0)
        assert values(topic, group=group, start=start) == []
    assert values(topic, group=uuid4().hex) == ["a", "b", "c"]


def test_quotas_slow_the_client_down_for_longer_than_its_timeout(tmp_path):
    with KafkaServers(tmp_path, 1) as kafka:
        quotas = "producer_byte_rate=150000,consumer_byte_rate=150000"
        tool = [
            *java("org.apache.kafka.tools.ConfigCommand"),
            "--bootstrap-server",
            kafka.addresses[0],
        ]
        change = ["--alter", "--add-config", quotas, "--entity-type", "clients", "--entity-default"]
        subprocess.run([*tool, *change], check=True, capture_output=True)
        with Client("memory:", streams=kafka.url, timeout=5) as client:
            topic = client.topic("limited", partitions=1)
            with topic.producer() as producer:
                for _ in range(3_000):
                    producer.send(bytes(1_000))
            assert topic.send(b"last").offset == 3_000
            assert len(values(topic)) == 3_001
