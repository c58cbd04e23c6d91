"""With `streams="kafka://..."` a program runs on Kafka's protocol, here that of our gateway."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest
from tests.gateways.kafka.secured import secured
from tests.gateways.kafka.wire import Wire, batch
from tests.transactions.test_topics import stall_after_writes
from tests.transactions.working import all_ended, worker

from quorate import AsyncClient, Client
from quorate.codecs.kafka import batches
from quorate.errors import (
    ConfigurationError,
    InvalidRequest,
    PermissionDenied,
    Unauthenticated,
    Unavailable,
    UnsupportedByEngine,
)
from quorate.ledger.records import KAFKA_TOPIC, TOPIC, Part, PartKind
from quorate.local_cluster import LocalCluster, free_ports
from quorate.protocol.commit import PartState
from quorate.streams.kafka.broker import without_aborted

pytestmark = pytest.mark.system


@pytest.fixture
def client(address: str) -> Iterator[Client]:
    Wire(address).__exit__()  # it waits until the gateway listens
    with Client("memory:", streams=f"kafka://{address}", timeout=60) as made:
        yield made


def test_messages_are_sent_and_consumed_in_a_group(client: Client, url: str, name: str) -> None:
    topic = client.topic(name, values=int, partitions=3)
    assert topic.send(0, key="kim", headers={"a": "b"}).offset == 0
    with topic.producer(compression="zstd") as producer:
        for number in range(1, 500):
            producer.send(number, key=str(number))

    assert sorted(each.value for each in topic.consume(group="g", wait=False)) == list(range(500))
    topic.send(500)
    assert client.consumer_groups()[0].lag == 1
    assert next(topic.consume(group="g")).value == 500
    with Client(url, timeout=60) as native:
        assert len(list(native.topic(name).consume(wait=False))) == 501


def test_a_transaction_sends_with_an_id_and_a_table_is_not_followed(
    client: Client, name: str
) -> None:
    source, target = client.topic(name), client.topic(f"{name}-2")
    source.send(b"tea")
    for message in source.consume(group="g", wait=False):
        with client.transaction() as tx:
            tx.consume(message)
            tx.send(target, message.value, headers={"a": "b"})

    assert dict(next(target.consume()).headers) == {"a": b"b", "quorate-id": f"{tx.id}-1".encode()}
    assert client.consumer_groups()[0].lag == 0
    with pytest.raises(UnsupportedByEngine, match=r"follow\(\)"):
        target.follow(client.database("shop"), "item")


def send_and_repeat(streams: str, name: str, tmp_path: Path) -> list[bytes]:
    """Return what transactions send, the last of which a worker has to send again."""
    values = [b"%d" % number for number in range(10)]

    async def main() -> None:
        options = {"streams": streams, "timeout": 60}
        async with AsyncClient(f"memory:{tmp_path}", **options) as living:
            async with AsyncClient(f"memory:{tmp_path}", **options) as dying:
                for some in (values[:1], values[1:2], values[2:]):
                    await all_ended(dying)
                    stalled = stall_after_writes(dying, 7) if len(some) > 1 else None
                    async with dying.transaction() as tx:
                        for value in some:  # each order has a batch of its own
                            tx.send(dying.topic(name), value, order=value.decode())
                await stalled.wait()
            async with worker(living):
                await all_ended(living)

    with mock.patch("quorate.transactions.coordination.coordinator.CLOSE_SECONDS", 0):
        asyncio.run(main())
    return values


def test_a_transactions_batches_are_appended_once_whoever_repeats_them(
    client: Client, address: str, name: str, tmp_path: Path
) -> None:
    sent = send_and_repeat(f"kafka://{address}", name, tmp_path)
    assert [each.value for each in client.topic(name).consume(wait=False)] == sent


def test_a_worker_leaves_batches_for_other_topics_than_its_own() -> None:
    async def lacks(streams: str | None) -> list[bool]:
        async with AsyncClient("memory:", streams=streams) as worker:
            relay = worker.transactions._context.messages.topics
            targets = (f"{kind}orders/0" for kind in (TOPIC, KAFKA_TOPIC))
            parts = (Part(PartKind.MESSAGE, PartState.DONE, confirm=each) for each in targets)
            return [bool(relay.lack(each)) for each in parts]

    assert asyncio.run(lacks(None)) == [False, True]
    assert asyncio.run(lacks(f"kafka://127.0.0.1:{free_ports(1)[0]}")) == [True, False]


@pytest.mark.slow
def test_a_backup_has_the_offsets_in_kafkas_topics(address: str, name: str, tmp_path: Path) -> None:
    streams, place = f"kafka://{address}", tmp_path / "backups"
    with Client(f"file:{tmp_path}/old", streams=streams, timeout=60) as old:
        old.topic(name).send(b"1")
        old.topic(name).seek("g", "latest")
        old.backups(place).save()
    with Client(f"file:{tmp_path}/new", streams=streams, timeout=60) as new:
        new.backups(place).restore()
        assert [each.offset for each in new.consumer_groups()[0].offsets] == [1]


def test_aborted_transactions_are_left_out() -> None:
    def of(producer: int, value: bytes) -> bytes:
        return batch(value, by=(producer, 0), sequence=0, attributes=batches.TRANSACTIONAL)

    abort = batches.marker(1, 0, 0, commits=False)
    log = [of(1, b"aborted"), of(2, b"other"), abort, of(1, b"next"), of(3, b"aborted")]
    data = b"".join(batches.at_offset(each, at) for at, each in enumerate(log))
    kept = batches.split(without_aborted(data, [(3, 4), (1, 0)]))
    assert [record[3] for each in kept for record in batches.records_of(each)] == [
        b"other",
        b"next",
    ]
    assert batches.place_of(kept[-1], 0)[1] == 5


def test_mistakes_are_named(monkeypatch: pytest.MonkeyPatch) -> None:
    nobody = f"127.0.0.1:{free_ports(1)[0]}"
    for url in (nobody, "kafka://kim:secret", f"kafka://{nobody}?mechanism=none"):
        with pytest.raises(InvalidRequest, match="expected kafka://") as refused:
            Client("memory:", streams=url)
        assert "secret" not in str(refused.value)
    with (
        Client("memory:", streams=f"kafka://kim:secret@{nobody}", timeout=0.2) as client,
        pytest.raises(Unavailable, match=f"kafka://{nobody} does not answer"),
    ):
        client.topic("orders").send(b"1")
    monkeypatch.setitem(sys.modules, "aiokafka", None)
    with pytest.raises(ConfigurationError, match="pip install aiokafka"):
        Client("memory:", streams=f"kafka://{nobody}")


@pytest.mark.slow
def test_it_logs_in_over_tls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with secured(tmp_path, "server") as node:
        monkeypatch.setenv("SSL_CERT_FILE", node.tls.authority)
        streams = f"kafka+tls://ann:ann%27s%20password@{node.address}"
        with Client("memory:", streams=streams, timeout=60) as client:
            assert client.topic("ann").send(b"1").offset == 0
            with pytest.raises(PermissionDenied):
                client.topic("other").send(b"1")
        with (
            Client("memory:", streams=streams.replace("%20", ""), timeout=60) as client,
            pytest.raises(Unauthenticated),
        ):
            client.topics()


@pytest.mark.slow
def test_nothing_is_lost_or_doubled_while_brokers_are_killed(tmp_path: Path) -> None:
    cluster = LocalCluster(tmp_path, 3, 0, gateways={"kafka": 0})
    cluster.start()
    try:
        asyncio.run(cluster.ready())
        hosts = ",".join(node.gateways["kafka"] for node in cluster.nodes)
        with Client("memory:", streams=f"kafka://{hosts}", timeout=120) as client:
            topic = client.topic("numbers", values=int, partitions=6)
            topic.create()
            messages, seen = topic.consume(group="g", ttl=120), []
            for turn, node in enumerate(cluster.nodes):
                with topic.producer() as producer:
                    for number in range(300 * turn, 300 * turn + 300):
                        producer.send(number, key=str(number))
                        if number % 300 == 150:
                            node.kill()
                            node.start()
                seen += [next(messages).value for _ in range(300)]
            assert sorted(seen) == list(range(900))
            assert len(list(topic.consume(wait=False))) == 900
    finally:
        for node in cluster.nodes:
            node.kill()
