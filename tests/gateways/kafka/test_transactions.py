"""Kafka's transactions, request by request."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import Any

import confluent_kafka
import pytest
from tests.gateways.kafka.wire import LONG_MS, Wire, batch, offsets
from tests.waiting import until

from quorate import Client
from quorate.codecs.kafka import batches
from quorate.codecs.kafka.error_codes import ErrorCode
from quorate.gateways.kafka.fetch import _marked
from quorate.streams.commands import Code
from quorate.streams.coordinator.transactions import OFFSETS_MAX
from quorate.streams.requests import Fetched

pytestmark = pytest.mark.system
COMMITTED = {"isolation_level": 1}


def begun(wire: Wire, topic: str, value: bytes = b"a") -> dict[str, Any]:
    owner = wire.init(topic)
    assert wire.add_partition(topic, owner) == wire.send_in(owner, topic, value) == 0
    return owner


def commit_offset(wire: Wire, owner: dict[str, Any], topic: str, offset: int, **who: Any) -> int:
    assert wire.ask("AddOffsetsToTxn", group_id=topic, **owner).error_code == 0
    fields = {"group_id": topic, **who, **owner}
    answer = wire.ask("TxnOffsetCommit", topics=offsets(topic, offset), **fields)
    return answer.topics[0].partitions[0].error_code


@pytest.mark.slow
@pytest.mark.parametrize("commits", [True, False])
def test_messages_and_offsets_count_only_after_a_commit(
    wire: Wire, topic: str, *, commits: bool
) -> None:
    owner = begun(wire, topic)
    assert commit_offset(wire, owner, topic, 5) == 0
    assert (wire.read(topic), wire.read(topic, **COMMITTED)) == ([b"a"], [])
    assert wire.offset_at(topic, -1, **COMMITTED) == 0
    assert wire.committed(topic, topic).committed_offset == -1
    unstable = wire.committed(topic, topic, require_stable=True)
    assert unstable.error_code == ErrorCode.UNSTABLE_OFFSET_COMMIT
    assert wire.end(owner, commits=commits) == wire.end(owner, commits=commits) == 0
    assert wire.end(owner, commits=not commits) == ErrorCode.INVALID_TXN_STATE
    assert wire.read(topic, **COMMITTED) == [b"a"] * commits
    stable = wire.committed(topic, topic, require_stable=True)
    assert (stable.error_code, stable.committed_offset) == (0, 5 if commits else -1)
    assert wire.send_in(owner, topic, b"late", 1) == ErrorCode.INVALID_TXN_STATE


@pytest.mark.parametrize("ends", ["ab", "ba"])
@pytest.mark.parametrize("sent", ["ab", "pab", "apb", "abp"])
def test_the_offset_that_was_sent_last_wins_whenever_transactions_end(
    wire: Wire, topic: str, sent: str, ends: str
) -> None:
    owners = {name: wire.init(topic + name) for name in "ab"}
    offset_of = {"a": 50, "b": 10, "p": 30}
    for name in sent:
        if name == "p":
            assert wire.commit(topic, offset_of[name], group_id=topic) == 0
        else:
            assert commit_offset(wire, owners[name], topic, offset_of[name]) == 0
    for name in ends:
        assert wire.end(owners[name], commits=True) == 0
    assert wire.committed(topic, topic).committed_offset == offset_of[sent[-1]]


def test_a_transaction_commits_as_many_offsets_as_its_limit_says(wire: Wire, name: str) -> None:
    assert wire.create(name, OFFSETS_MAX) == 0
    owner = wire.init(name)
    partitions = [{"partition_index": at, "committed_offset": 1} for at in range(OFFSETS_MAX)]
    topics = [{"name": name, "partitions": partitions}]
    wire.ask("TxnOffsetCommit", 5, group_id=name, topics=topics, **owner)
    assert wire.end(owner, commits=True) == 0
    (found,) = wire.ask("OffsetFetch", group_id=name, topics=None).topics
    assert [each.committed_offset for each in found.partitions] == [1] * OFFSETS_MAX
    wire.ask("DeleteTopics", topic_names=[name])


def test_our_consumer_waits_for_the_offsets_of_an_open_transaction(
    wire: Wire, url: str, topic: str
) -> None:
    wire.produce(topic, batch(b"consumed", b"next"))
    owner = wire.init(topic)
    assert commit_offset(wire, owner, topic, 1) == 0
    with ThreadPoolExecutor() as threads, Client(url) as client:
        found = threads.submit(list, client.topic(topic).consume(group=topic, wait=False))
        until(lambda: found.done() or client.consumer_groups(topic)[0].members)
        assert wire.end(owner, commits=True) == 0
        assert [each.value for each in found.result()] == [b"next"]


def test_librdkafkas_position_reaches_the_end_behind_a_gap(
    wire: Wire, address: str, topic: str
) -> None:
    wire.produce(topic, batch(b"kept"))
    assert wire.end(begun(wire, topic), commits=False) == 0
    place = confluent_kafka.TopicPartition(topic, 0, 0)
    with confluent_kafka.Consumer({"bootstrap.servers": address, "group.id": topic}) as consumer:
        consumer.assign([place])
        until(lambda: consumer.poll(0.1) is None and consumer.position([place])[0].offset == 3)


def test_a_batch_whose_last_records_are_compacted_ends_with_a_marker() -> None:
    whole = batch(b"kept", b"gone", b"gone")
    first = batches.raw_records_of(whole)[0].encoded
    compacted = batches.assemble(batches.header_of(whole)._replace(records=1), first)
    kept, marker = batches.split(_marked(Fetched(Code.OK, 0, 3, 3, compacted)))
    assert (batches.place_of(kept, 0)[1], batches.records_of(kept)[0][3]) == (1, b"kept")
    assert batches.header_of(marker).attributes & batches.CONTROL
    assert batches.header_of(marker).base_offset == 2


def test_a_new_producer_aborts_and_fences_the_old_one(wire: Wire, topic: str) -> None:
    old, new = begun(wire, topic, b"old"), begun(wire, topic, b"new")
    assert wire.send_in(old, topic, b"old", 1) == ErrorCode.INVALID_PRODUCER_EPOCH
    assert wire.end(old, commits=True) == ErrorCode.PRODUCER_FENCED
    older_client = wire.ask("EndTxn", 1, committed=True, **old)
    assert older_client.error_code == ErrorCode.INVALID_PRODUCER_EPOCH
    renewal = wire.ask("InitProducerId", transaction_timeout_ms=LONG_MS, **old)
    assert renewal.error_code == ErrorCode.PRODUCER_FENCED
    assert wire.end(new, commits=True) == 0
    assert wire.read(topic, **COMMITTED) == [b"new"]


def test_a_producer_renews_its_epoch_once_however_often_it_asks(wire: Wire, topic: str) -> None:
    old = begun(wire, topic)
    known = {"producer_id": old["producer_id"], "producer_epoch": old["producer_epoch"]}
    assert wire.init(topic, **known) == wire.init(topic, **known) != old


def test_a_transaction_that_takes_too_long_is_aborted(wire: Wire, topic: str) -> None:
    owner = wire.init(topic, 1)
    wire.add_partition(topic, owner)
    wire.send_in(owner, topic, b"slow")
    wire.produce(topic, batch(b"behind"))
    until(lambda: wire.add_partition(topic, owner) == ErrorCode.PRODUCER_FENCED)
    until(lambda: wire.read(topic, **COMMITTED) == [b"behind"])
    refused = wire.ask("InitProducerId", transactional_id=topic, transaction_timeout_ms=10**9)
    assert refused.error_code == ErrorCode.INVALID_TRANSACTION_TIMEOUT


def test_an_expelled_member_cannot_commit_offsets_in_a_transaction(wire: Wire, topic: str) -> None:
    who, owner = wire.join(topic), wire.init(topic)
    assert commit_offset(wire, owner, topic, 1, **who) == 0
    wire.ask("LeaveGroup", 0, group_id=topic, member_id=who["member_id"])
    assert commit_offset(wire, owner, topic, 2, **who) == ErrorCode.UNKNOWN_MEMBER_ID


def test_an_end_that_is_delayed_on_an_old_connection_ends_no_later_transaction(
    wire: Wire, address: str, topic: str
) -> None:
    owner = begun(wire, topic, b"first")
    with Wire(address) as newer:
        assert newer.end(owner, commits=True) == newer.add_partition(topic, owner) == 0
        newer.send_in(owner, topic, b"second", 1)
        with pytest.raises(ConnectionError):
            wire.end(owner, commits=True)
        assert newer.end(owner, commits=False) == 0
        assert newer.read(topic, **COMMITTED) == [b"first"]
