"""Clients go on while nodes are killed: nothing is lost or doubled, and no group rebalances."""

from __future__ import annotations

import asyncio
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from itertools import combinations, dropwhile
from pathlib import Path
from typing import Any

import pytest
from tests.cli.commands import quorate_command
from tests.gateways.kafka.clients import (
    CLIENTS,
    SECONDS,
    ClientProcess,
    consumed,
    is_installed,
    running,
)
from tests.gateways.kafka.wire import Wire, batch
from tests.waiting import until

import quorate
from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.local_cluster import START_SECONDS, LocalCluster, LocalNode
from quorate.streams.coordinator.keys import TRANSACTIONS, UNFINISHED

pytestmark = [pytest.mark.system, pytest.mark.slow]


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    found = LocalCluster(tmp_path_factory.mktemp("kafka"), 3, 0, gateways={"kafka": 0})
    found.start()
    yield found
    for node in found.nodes:
        node.kill()


@pytest.fixture
def cluster(nodes: LocalCluster) -> LocalCluster:
    for node in nodes.nodes:
        start(node)
    asyncio.run(nodes.ready())
    return nodes


def start(node: LocalNode) -> None:
    if not node.running:
        node.start()
    assert asyncio.run(node.wait_until_up(START_SECONDS))


def leader_of(cluster: LocalCluster) -> LocalNode:
    return asyncio.run(cluster.ready())


def eventually(cluster: LocalCluster, check: Callable[[Wire], object]) -> Any:
    """Ask the store's leader until the answer is true. A loaded machine may elect another."""
    answers = []

    def holds() -> object:
        with (
            suppress(AssertionError, ConnectionError),
            Wire(leader_of(cluster).gateways["kafka"]) as wire,
        ):
            answers.append(check(wire))
            return answers[-1]
        return False

    until(holds)
    return answers[-1]


def create(cluster: LocalCluster, topic: str, partitions: int) -> None:
    eventually(cluster, lambda wire: wire.create(topic, partitions) in (0, 36))


def test_five_clients_go_on_while_each_node_is_killed(
    cluster: LocalCluster, tmp_path: Path
) -> None:
    servers = ",".join(node.gateways["kafka"] for node in cluster.nodes)
    clients, sent = list(filter(is_installed, CLIENTS)), []

    def send(count: int) -> None:
        # Long, since kcat reads its input in blocks.
        values = [f"{number:05}{'-' * 200}" for number in range(len(sent), len(sent) + count)]
        sent.extend(values)
        for producer in producers:
            with suppress(BrokenPipeError):  # `all_have` tells why it has exited
                producer.stdin.write("".join(f"{each}\n" for each in values).encode())

    def all_have(value: str) -> bool:
        assert_running(*producers, *consumers)
        return all(value in consumed(tmp_path / client).values() for client in clients)

    with ExitStack() as stack:
        producers, consumers = [], []
        for client in clients:
            create(cluster, client, 3)
            job = {"servers": servers, "topic": client}
            producers.append(stack.enter_context(running(client, **job)))
            consumers.append(
                stack.enter_context(running(client, tmp_path / client, group=client, **job))
            )
        for node in cluster.nodes:
            send(30)
            until(lambda: all_have(sent[-30]))
            send(30)
            node.kill()
            send(30)
            until(lambda: all_have(sent[-30]))
            start(node)
        for producer in producers:
            producer.stdin.close()
        for producer in producers:
            assert producer.wait(SECONDS) == 0, producer.report()
        for client in clients:
            until(lambda client=client: set(consumed(tmp_path / client).values()) == set(sent))
    for client in clients:
        check_once_and_in_order(tmp_path / client, len(sent))


def assert_running(*clients: ClientProcess) -> None:
    for each in clients:
        assert each.poll() is None, each.report()


def check_once_and_in_order(output: Path, count: int) -> None:
    found = sorted(consumed(output).items())
    assert len(found) == count, output.name
    for partition in range(3):
        values = [value for at, value in found if at[0] == partition]
        assert values == sorted(values), output.name
    # kafka-python may join twice at its start, and kafkajs does after each lost connection.
    lines = dropwhile(lambda line: line == "assigned", output.read_text().splitlines())
    assert output.name == "kafkajs" or "assigned" not in lines, output.name


@pytest.mark.soak
def test_a_consumer_of_kafka_python_goes_on_after_a_refused_connection(tmp_path: Path) -> None:
    cluster, output = LocalCluster(tmp_path, 1, 0, gateways={"kafka": 0}), tmp_path / "output"
    (node,) = cluster.nodes
    # With a pause between its connections, chance would decide which of its requests is refused.
    no_pause = {"reconnect_backoff_ms": 0, "reconnect_backoff_max_ms": 0}
    job = {"servers": node.gateways["kafka"], "topic": "t", "settings": no_pause}

    def send_and_await(value: bytes) -> None:
        eventually(cluster, lambda wire: not wire.produce("t", batch(value)).error_code)
        until(lambda: value.decode() in consumed(output).values())

    try:
        start(node)
        create(cluster, "t", 1)
        with running("kafka-python", output, group="g", **job) as consumer:
            send_and_await(b"first")
            node.kill()
            until(lambda: "polling again" in consumer.report() or consumer.poll() is not None)
            assert_running(consumer)
            start(node)
            send_and_await(b"later")
    finally:
        node.kill()


def test_the_next_coordinator_goes_on_with_groups_and_transactions(cluster: LocalCluster) -> None:
    create(cluster, "t", 1)
    who = eventually(cluster, lambda wire: wire.join("g", version=5, group_instance_id="pod"))
    owner = eventually(cluster, lambda wire: wire.init("kept"))
    lost = eventually(cluster, lambda wire: wire.init("lost"))
    for producer in (lost, owner):
        value = producer["transactional_id"].encode()
        eventually(cluster, lambda wire, p=producer: wire.add_partition("t", p) == 0)
        eventually(cluster, lambda wire, p=producer, v=value: wire.send_in(p, "t", v) == 0)
    with quorate.Client(cluster.url, timeout=START_SECONDS) as client:
        for prefix in (UNFINISHED, TRANSACTIONS):  # as after a recovery
            client.kv.delete(prefix + b"lost")
    leader_of(cluster).kill()
    eventually(cluster, lambda wire: wire.ask("Heartbeat", **who).error_code == 0)
    eventually(cluster, lambda wire: wire.commit("t", 1, **who) == 0)
    eventually(cluster, lambda wire: wire.end(owner, commits=True) == 0)
    eventually(cluster, lambda wire: wire.read("t", isolation_level=1) == [b"kept"])
    eventually(cluster, lambda wire: len(wire.ask("DescribeCluster").brokers) == 2)


def test_metadata_names_all_replicas_and_those_that_are_in_sync(cluster: LocalCluster) -> None:
    create(cluster, "copied", 1)

    def counts(wire: Wire) -> tuple[int, ...]:
        (found,) = wire.metadata("copied").partitions
        assert found.leader_id == found.replica_nodes[0] == found.isr_nodes[0]
        return tuple(map(len, (found.replica_nodes, found.isr_nodes, found.offline_replicas)))

    eventually(cluster, lambda wire: counts(wire) == (3, 3, 0))
    cluster.nodes[0].kill()
    eventually(cluster, lambda wire: counts(wire) == (3, 2, 1))
    start(cluster.nodes[0])
    eventually(cluster, lambda wire: counts(wire) == (3, 3, 0))


def test_a_transaction_outlives_its_timeout_while_its_coordinator_is_frozen(
    cluster: LocalCluster,
) -> None:
    create(cluster, "held-up", 1)
    owner = eventually(cluster, lambda wire: wire.init("held-up", 12_000))
    eventually(cluster, lambda wire: wire.add_partition("held-up", owner) == 0)
    frozen, past_timeout = leader_of(cluster), time.monotonic() + 14
    frozen.process.send_signal(signal.SIGSTOP)
    try:
        until(lambda: time.monotonic() > past_timeout)
        eventually(cluster, lambda wire: wire.end(owner, commits=True) == 0)
    finally:
        frozen.process.send_signal(signal.SIGCONT)


def test_a_node_without_a_majority_sends_clients_to_the_others(cluster: LocalCluster) -> None:
    create(cluster, "t", 1)
    lonely = leader_of(cluster)
    others = [node for node in cluster.nodes if node is not lonely]
    with Wire(lonely.gateways["kafka"]) as wire:

        def leaders() -> list[str]:
            found = wire.ask("Metadata", topics=[{"name": "t"}])
            named = [each.leader_id for each in found.topics[0].partitions]
            brokers = found.brokers if len(found.brokers) == 3 else []
            return [f"{each.host}:{each.port}" for each in brokers if each.node_id in named]

        until(leaders)
        for node in others:
            node.kill()
        until(lambda: leaders() in [[each.gateways["kafka"]] for each in others])


def test_metadata_names_a_majority_while_a_restarted_node_has_no_gateway_yet(
    cluster: LocalCluster,
) -> None:
    """A client that knows of one broker only is stuck for good when that one is restarted next."""
    asked = leader_of(cluster)
    starting, stopping = (node for node in cluster.nodes if node is not asked)
    address = starting.gateways["kafka"]
    with Wire(asked.gateways["kafka"]) as wire:
        until(lambda: len(wire.ask("DescribeCluster").brokers) == 3)
        try:
            starting.kill()
            starting.gateways["kafka"] = ""
            start(starting)
            stopping.kill()
            until(lambda: len(wire.ask("DescribeCluster").brokers) == 1)
            assert len(wire.ask("Metadata", topics=[]).brokers) > 1
        finally:
            starting.kill()
            starting.gateways["kafka"] = address


def test_members_that_die_with_all_nodes_are_expelled_without_any_client(
    cluster: LocalCluster,
) -> None:
    eventually(cluster, lambda wire: wire.join("gone", session_ms=3_000))
    for node in cluster.nodes:
        node.kill()
    cluster.start()
    with quorate.Client(cluster.url, timeout=START_SECONDS) as client:
        until(lambda: client.kv.get(b"quorate.consumers/gone/kafka") is None)


def test_transactions_and_members_time_out_although_no_node_has_a_gateway(tmp_path: Path) -> None:
    cluster = LocalCluster(tmp_path, 1, 0, gateways={"kafka": 0})
    (node,) = cluster.nodes
    try:
        start(node)
        create(cluster, "t", 1)
        with Wire(node.gateways["kafka"]) as wire:
            wire.join("g", session_ms=5_000)
            owner = wire.init("dies", 5_000)
            wire.add_partition("t", owner)
            wire.send_in(owner, "t", b"never committed")
        node.kill()
        node.gateways["kafka"] = ""
        start(node)
        with quorate.Client(cluster.url, timeout=START_SECONDS) as client:
            topic = client.topic("t")
            topic.send(b"behind")
            until(lambda: not any(each.has_kafka_members for each in client.consumer_groups("g")))
            until(lambda: list(topic.consume(wait=False)))
            assert [each.value for each in topic.consume(group="g", wait=False)] == [b"behind"]
    finally:
        node.kill()


def test_another_node_coordinates_if_the_leader_has_no_gateway(tmp_path: Path) -> None:
    cluster = LocalCluster(tmp_path, 3, 0, gateways={"kafka": 0})
    serving, *others = cluster.nodes
    address = serving.gateways["kafka"]
    try:
        for node in others:
            node.gateways["kafka"] = ""
            node.start()
        serving.start("--kafka-advertise", "localhost:1")
        if asyncio.run(cluster.ready()) is serving:
            serving.kill()
            leader_of(cluster)
            serving.start("--kafka-advertise", "localhost:1")

        def joins() -> bool:
            with suppress(AssertionError, ConnectionError), Wire(address) as wire:
                found = wire.ask("FindCoordinator", key="g")
                assert (found.host, found.port) == ("localhost", 1)
                return bool(wire.join("g", version=5, group_instance_id="pod"))
            return False

        until(joins)
    finally:
        for node in cluster.nodes:
            node.kill()


def test_a_shard_without_a_majority_has_no_leader_and_holds_up_no_other(tmp_path: Path) -> None:
    def partitions(wire: Wire) -> list[Any]:
        return wire.metadata("t").partitions

    cluster = LocalCluster(tmp_path, 5, 0, gateways={"kafka": 0})
    cluster.start()
    try:
        asyncio.run(cluster.ready())
        quorate_command("copies", "3", "--url", cluster.url).check_returncode()
        create(cluster, "t", 10)
        eventually(cluster, lambda wire: all(len(e.isr_nodes) == 3 for e in partitions(wire)))
        answer = eventually(cluster, lambda wire: wire.ask("Metadata", topics=None))
        copies = [set(each.replica_nodes) for each in answer.topics[0].partitions]
        pair = min(combinations(copies[0], 2), key=lambda two: sum({*two} <= e for e in copies))
        dead = [index for index, each in enumerate(copies) if {*pair} <= each]
        ports = tuple(f":{each.port}" for each in answer.brokers if each.node_id in pair)
        left = [node for node in cluster.nodes if not node.gateways["kafka"].endswith(ports)]
        for node in {*cluster.nodes} - {*left}:
            node.kill()
        with Wire(left[0].gateways["kafka"]) as wire:
            until(lambda: [e.partition_index for e in partitions(wire) if e.leader_id < 0] == dead)
            assert partitions(wire)[0].error_code == ErrorCode.LEADER_NOT_AVAILABLE
            refused = wire.produce("t", batch(b"x"), dead[0])
            assert refused.error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
            assert "a majority" in refused.error_message, "it has waited for the whole timeout"
            for index in set(range(10)) - {*dead}:
                until(lambda index=index: not wire.produce("t", batch(b"x"), index).error_code)
    finally:
        for node in cluster.nodes:
            node.kill()
