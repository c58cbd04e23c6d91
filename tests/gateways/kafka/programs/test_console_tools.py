"""Kafka's console tools manage topics, groups and transactions, also after the loss of a node."""

from __future__ import annotations

import re
import subprocess
from functools import partial

import pytest
from confluent_kafka import KafkaException, Producer
from tests.engines.kafka_servers import SMALL, java
from tests.gateways.kafka.programs.observer import SECONDS, numbered
from tests.gateways.zookeeper.programs import Program
from tests.waiting import until

pytestmark = [pytest.mark.system, pytest.mark.soak, pytest.mark.timeout(900)]

MAIN_CLASSES = {
    "topics": "org.apache.kafka.tools.TopicCommand",
    "configs": "org.apache.kafka.tools.ConfigCommand",
    "consumer-groups": "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand",
    "transactions": "org.apache.kafka.tools.TransactionsCommand",
    "console-producer": "org.apache.kafka.tools.ConsoleProducer",
    "console-consumer": "org.apache.kafka.tools.consumer.ConsoleConsumer",
}
"""What the script kafka-NAME.sh runs."""


def command(brokers, tool, arguments):
    main = java(MAIN_CLASSES[tool], *SMALL, level="ERROR")
    return [*main, "--bootstrap-server", brokers.bootstrap, *arguments.split()]


def run(brokers, tool, arguments):
    """Return what a tool prints. Some report errors and still end with 0."""
    done = subprocess.run(
        command(brokers, tool, arguments),
        capture_output=True,
        text=True,
        timeout=SECONDS,
        check=False,
    )
    printed = done.stdout + done.stderr
    assert done.returncode == 0, printed
    assert "Exception" not in printed, printed
    return done.stdout


def table(printed):
    """Return the rows of a table, each by the names of the columns."""
    names, *rows = (line.split() for line in printed.splitlines() if line.strip())
    return [dict(zip(names, row, strict=False)) for row in rows]


def partitions(printed):
    """Return the leader, the replicas and those in sync, from `kafka-topics --describe`."""
    rows = re.findall(r"Leader: (\S+)\s+Replicas: (\S+)\s+Isr: (\S+)", printed)
    return [(leader, set(every.split(",")), set(isr.split(","))) for leader, every, isr in rows]


def test_kafka_topics_shows_the_replicas_and_which_of_them_is_lost(brokers, observer):
    topics = partial(run, brokers, "topics")
    topics("--create --topic orders --partitions 3 --replication-factor 3")
    observer.send("orders", numbered(0, 100))
    addresses = {str(number): each for number, each in observer.addresses().items()}
    described = topics("--describe --topic orders")
    assert "PartitionCount: 3\tReplicationFactor: 3" in described
    assert [each[1:] for each in partitions(described)] == [(set(addresses),) * 2] * 3
    (topic_id,) = re.findall(r"TopicId: (\S+)", described)

    lost = partitions(described)[0][0]
    brokers.kill(addresses[lost])

    observer.send("orders", numbered(100, 200))
    left = set(addresses) - {lost}

    def shows_the_loss():
        found = partitions(topics("--describe --under-replicated-partitions --topic orders"))
        return [(leader in left, isr) for leader, _, isr in found] == [(True, left)] * 3

    until(shows_the_loss)
    topics("--alter --topic orders --partitions 5")
    until(lambda: len(observer.topics()["orders"].partitions) == 5)
    assert f"TopicId: {topic_id}\tPartitionCount: 5" in topics("--describe --topic orders")
    assert observer.values("orders") == numbered(0, 200)
    assert "orders" in topics("--list").split()
    topics("--delete --topic orders")
    until(lambda: "orders" not in observer.topics())
    topics("--create --topic orders --partitions 1")
    assert observer.values("orders") == []
    assert topic_id not in topics("--describe --topic orders")


def test_kafka_configs_changes_the_usual_configs_of_a_topic(brokers, observer):
    def configs(arguments):
        return run(brokers, "configs", f"--entity-type topics --entity-name orders {arguments}")

    def described(more=""):
        return dict(
            re.findall(r"^  (\S+?)=(\S*) sensitive", configs(f"--describe {more}"), re.MULTILINE)
        )

    wanted = {
        "cleanup.policy": "compact",
        "compression.type": "zstd",
        "max.message.bytes": "8388608",
        "message.timestamp.type": "LogAppendTime",
        "min.compaction.lag.ms": "60000",
        "min.insync.replicas": "2",
    }
    observer.create("orders", configs={"retention.ms": "86400000"})
    configs("--alter --add-config " + ",".join(map("=".join, wanted.items())))

    brokers.kill(observer.coordinator("any"))

    observer.send("orders", numbered(0, 30), timestamp=lambda _: 1000)
    assert described() == {**wanted, "retention.ms": "86400000"}
    assert all(each.timestamp()[1] > 1000 for each in observer.records("orders"))
    configs("--alter --delete-config retention.ms,compression.type")
    del wanted["compression.type"]
    until(lambda: described() == wanted)
    assert described("--all").items() >= {**wanted, "compression.type": "producer"}.items()


def test_the_console_consumer_prints_each_line_of_the_producer_once(brokers, observer, tmp_path):
    observer.create("lines")
    # The producer's own default is to give up after three retries.
    producing = "--topic lines --message-send-max-retries 10000 --reader-property parse.key=true"
    consuming = "--topic lines --group readers --from-beginning"
    with (
        Program(tmp_path / "in", *command(brokers, "console-producer", producing)) as producer,
        Program(tmp_path / "out", *command(brokers, "console-consumer", consuming)) as consumer,
    ):

        def send(first, end):
            producer.send("\n".join(f"{each}\t{each}" for each in numbered(first, end)))

        def printed():
            return sorted(re.findall(r"^\d{5}$", consumer.output, re.MULTILINE))

        send(0, 300)
        consumer.until(lambda: len(printed()) >= 300 and observer.has_read("readers", "lines"))
        members = table(run(brokers, "consumer-groups", "--describe --group readers --members"))
        assert [(e["CLIENT-ID"], e["#PARTITIONS"]) for e in members] == [("console-consumer", "3")]
        leader = observer.leader("lines")
        send(300, 600)
        brokers.kill(leader)
        send(600, 900)

        consumer.until(lambda: len(printed()) >= 900 and observer.has_read("readers", "lines"))
        assert printed() == observer.values("lines") == numbered(0, 900)


def test_kafka_consumer_groups_shows_the_lag_and_resets_offsets(brokers, observer):
    groups = partial(run, brokers, "consumer-groups")

    def lag():
        return sum(int(each["LAG"]) for each in table(groups("--describe --group readers")))

    def consume(count):
        arguments = f"--topic lines --group readers --from-beginning --max-messages {count}"
        return sorted(run(brokers, "console-consumer", arguments).split())

    observer.create("lines", configs={"retention.ms": "-1"})
    observer.send("lines", numbered(0, 100), timestamp=lambda _: 1_700_000_000_000)
    assert consume(100) == numbered(0, 100)
    observer.send("lines", numbered(100, 130))

    brokers.kill(observer.coordinator("readers"))

    observer.send("lines", numbered(130, 160))
    until(lambda: observer.offsets("readers", "lines"))
    assert lag() == 60
    assert {"GROUP": "readers", "STATE": "Empty"} in table(groups("--list --state"))
    reset = "--reset-offsets --group readers --topic lines --execute"
    groups(f"{reset} --to-earliest")
    assert lag() == 160
    groups(f"{reset} --to-datetime 2024-01-01T00:00:00.000")
    assert consume(60) == numbered(100, 160)
    assert "successful" in groups("--delete --group readers")
    assert observer.offsets("readers", "lines") == {}


@pytest.mark.parametrize("how", ["abort", "forceTerminateTransaction"])
def test_kafka_transactions_finds_and_ends_an_open_transaction(how, brokers, observer):
    transactions = partial(run, brokers, "transactions")
    place = "--topic payments --partition 0"
    observer.create("payments", 1)
    observer.send("payments", ["before"])
    patient = {"transactional.id": "stuck", "transaction.timeout.ms": 900_000}
    producer = Producer({**observer.settings, **patient})
    producer.init_transactions(SECONDS)
    producer.begin_transaction()
    producer.produce("payments", "never")
    assert producer.flush(SECONDS) == 0
    (listed,) = table(transactions("list"))
    assert (listed["TransactionalId"], listed["TransactionState"]) == ("stuck", "Ongoing")

    brokers.kill(observer.addresses()[int(listed["Coordinator"])])

    observer.send("payments", ["after"])
    assert observer.values("payments") == ["before"]
    (described,) = table(transactions("describe --transactional-id stuck"))
    assert (described["ProducerId"], described["TransactionState"]) == (
        listed["ProducerId"],
        "Ongoing",
    )
    assert described["TopicPartitions"] == "payments-0"
    producers = table(transactions(f"describe-producers {place}"))
    starts = {each["ProducerId"]: each["CurrentTransactionStartOffset"] for each in producers}
    assert starts.pop(listed["ProducerId"]) == "1"
    assert set(starts.values()) == {"None"}
    assert table(transactions(f"find-hanging {place}")) == []

    if how == "abort":
        transactions(f"abort {place} --start-offset 1")
    else:
        transactions("forceTerminateTransaction --transactionalId stuck")
        with pytest.raises(KafkaException, match=r"(?i)fenced"):
            producer.commit_transaction(SECONDS)
    until(lambda: observer.values("payments") == ["after", "before"])
