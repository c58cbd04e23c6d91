"""The second version of Kafka's transactions, and what administrators can do with both."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest
from tests.gateways.kafka.wire import Wire, batch

from quorate import Client
from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.streams.commands import Code
from quorate.streams.coordinator.keys import TRANSACTIONS, key_of
from quorate.streams.coordinator.transactions import EPOCH_MAX

pytestmark = pytest.mark.system
COMMITTED = {"isolation_level": 1}


def send(
    wire: Wire, owner: dict[str, Any], topic: str, value: bytes, index: int = 0, sequence: int = 0
) -> int:
    by = owner["producer_id"], owner["producer_epoch"]
    data = [{"index": index, "records": batch(value, by=by, sequence=sequence, attributes=0x10)}]
    fields = {"transactional_id": owner["transactional_id"], "acks": -1}
    wire.send("Produce", 12, topic_data=[{"name": topic, "partition_data": data}], **fields)
    return wire.produced().error_code


def end(wire: Wire, owner: dict[str, Any], *, commits: bool) -> dict[str, Any]:
    answer = wire.ask("EndTxn", 5, committed=commits, **owner)
    assert answer.error_code == 0
    return owner | {"producer_id": answer.producer_id, "producer_epoch": answer.producer_epoch}


def test_clients_are_told_of_the_second_version(wire: Wire) -> None:
    (feature,) = wire.ask("ApiVersions", 3).finalized_features
    assert (feature.name, feature.max_version_level) == ("transaction.version", 2)


def test_a_delayed_request_reaches_no_later_transaction(wire: Wire, topic: str) -> None:
    first = wire.init(topic)
    assert send(wire, first, topic, b"first") == 0
    second = end(wire, first, commits=True)
    assert send(wire, second, topic, b"second") == 0
    assert wire.ask("EndTxn", 5, committed=True, **first).error_code == ErrorCode.PRODUCER_FENCED
    assert send(wire, first, topic, b"late", 1) == ErrorCode.INVALID_PRODUCER_EPOCH
    end(wire, second, commits=False)
    assert (wire.read(topic, **COMMITTED), wire.read(topic, 1)) == ([b"first"], [])


def test_the_second_batch_of_a_transaction_waits_for_the_first(wire: Wire, topic: str) -> None:
    """The first one may be at a frozen node, so that this connection has never seen it."""
    owner = wire.init(topic)
    assert send(wire, owner, topic, b"0") == 0
    owner = end(wire, owner, commits=True)
    assert send(wire, owner, topic, b"2", sequence=1) == Code.OUT_OF_SEQUENCE
    assert send(wire, owner, topic, b"1") == send(wire, owner, topic, b"2", sequence=1) == 0
    end(wire, owner, commits=True)
    assert wire.read(topic, **COMMITTED) == [b"0", b"1", b"2"]


def test_a_producer_goes_on_under_another_id_when_its_epochs_are_used_up(
    wire: Wire, url: str, topic: str
) -> None:
    owner, key = wire.init(topic) | {"producer_epoch": EPOCH_MAX - 1}, key_of(TRANSACTIONS, topic)
    with Client(url) as client:
        record = msgspec.json.decode(client.kv.get(key).value)
        client.kv.put(key, msgspec.json.encode(record | {"epoch": EPOCH_MAX - 1}))
    producers = set()
    for value in (b"a", b"b", b"c", b"d"):
        assert send(wire, owner, topic, value) == 0
        following = end(wire, owner, commits=True)
        assert end(wire, owner, commits=True) == following
        producers.add((owner := following)["producer_id"])
    assert (len(producers), owner["producer_epoch"]) == (2, 2)
    assert wire.read(topic, **COMMITTED) == [b"a", b"b", b"c", b"d"]


def test_an_administrator_aborts_a_transaction_in_all_its_partitions(
    wire: Wire, topic: str
) -> None:
    owner = wire.init(topic)
    for index in (0, 1):
        assert send(wire, owner, topic, b"open", index) == 0
        wire.produce(topic, batch(b"behind"), index)

    def mark(*, commits: bool, epoch: int) -> int:
        marker = {"producer_id": owner["producer_id"], "producer_epoch": epoch}
        marker |= {"topics": [{"name": topic, "partition_indexes": [0]}]}
        answer = wire.ask("WriteTxnMarkers", markers=[marker | {"transaction_result": commits}])
        return answer.markers[0].topics[0].partitions[0].error_code

    assert mark(commits=True, epoch=0) == ErrorCode.INVALID_REQUEST
    assert mark(commits=False, epoch=7) == ErrorCode.INVALID_PRODUCER_EPOCH
    assert mark(commits=False, epoch=0) == 0
    assert [wire.read(topic, index, **COMMITTED) for index in (0, 1)] == [[b"behind"]] * 2
    assert wire.ask("EndTxn", 5, committed=True, **owner).error_code == ErrorCode.PRODUCER_FENCED
