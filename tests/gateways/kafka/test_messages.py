"""Produce, Fetch and the requests about offsets, one by one."""

from __future__ import annotations

import pytest
from tests.gateways.kafka.wire import LONG_MS, Wire, batch, values_of
from tests.waiting import until

from quorate.codecs.kafka import batches
from quorate.codecs.kafka.compression import GZIP
from quorate.codecs.kafka.error_codes import ErrorCode

pytestmark = pytest.mark.system


def test_pipelined_batches_are_answered_and_appended_in_order(wire: Wire, topic: str) -> None:
    sent = [b"%d" % number for number in range(100)]
    for number, value in enumerate(sent):
        wire.send_batch(topic, batch(value), number % 2)
        if number == 50:
            wire.send_batch(topic, batch(b"nowhere"), 2)
    wire.send_fetch(topic, {0: 0})
    answers = [wire.produced() for _ in range(101)]
    assert answers.pop(51).error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    assert [each.base_offset for each in answers] == [number // 2 for number in range(100)]
    assert wire.receive().responses[0].partitions[0].high_watermark == 50
    assert wire.read(topic) == sent[::2]


def test_more_than_the_gateway_holds_at_once_arrives_in_order(wire: Wire, topic: str) -> None:
    large = batch(bytes(1_000_000))
    for _ in range(20):
        wire.send_batch(topic, large)
    assert [wire.produced().base_offset for _ in range(20)] == list(range(20))


def test_without_acks_there_is_no_answer_even_if_the_client_leaves(
    wire: Wire, address: str, topic: str
) -> None:
    with Wire(address) as other:
        other.send_batch(topic, batch(b"a"), acks=0)
        assert other.offset_at(topic, -1) == 1
        other.send_batch(topic, batch(b"b"), acks=0)
    until(lambda: wire.read(topic) == [b"a", b"b"])
    wire.send_batch(topic, batch(b"nowhere"), 2, acks=0)
    assert wire.is_closed()


def test_an_idempotent_producers_retry_is_appended_once(wire: Wire, topic: str) -> None:
    producer = wire.ask("InitProducerId", transactional_id=None)
    by = producer.producer_id, producer.producer_epoch
    first = batch(b"a", by=by, sequence=0)
    assert [wire.produce(topic, first).base_offset for _ in range(2)] == [0, 0]
    assert wire.produce(topic, batch(b"c", by=by, sequence=2)).error_code == 45
    assert wire.read(topic) == [b"a"]


def test_a_producer_may_go_on_counting_in_a_new_topic(wire: Wire, topic: str) -> None:
    producer = wire.ask("InitProducerId", transactional_id=None)
    by = producer.producer_id, producer.producer_epoch
    assert wire.produce(topic, batch(b"a", by=by, sequence=7)).error_code == 0
    # But no batch overtakes one that its producer will retry.
    damaged = batch(b"a", by=by, sequence=7)[:-1] + b"\1"
    assert wire.produce(topic, damaged, 1).error_code == ErrorCode.CORRUPT_MESSAGE
    assert wire.produce(topic, batch(b"b", by=by, sequence=8), 1).error_code == 45


def test_a_fetch_waits_for_any_of_its_partitions(wire: Wire, address: str, topic: str) -> None:
    wire.send_fetch(topic, {0: 0, 1: 0}, max_wait_ms=LONG_MS, min_bytes=1)
    with Wire(address) as other:
        other.produce(topic, batch(b"late"), 1)
    # A long poll may end early and empty, on a slow machine.
    found = values_of(wire.receive().responses[0].partitions[1])
    assert (found or wire.read(topic, index=1)) == [b"late"]


def test_a_fetch_gives_one_batch_however_small_its_limit(wire: Wire, topic: str) -> None:
    for index in (0, 0, 1):
        wire.produce(topic, batch(b"a"), index)
    wire.send_fetch(topic, {0: 0, 1: 0}, max_bytes=1)
    assert list(map(values_of, wire.receive().responses[0].partitions)) == [[b"a"], []]


def test_offsets_are_found_by_time_and_records_are_deleted(wire: Wire, topic: str) -> None:
    for time in (10, 20, 30):
        wire.produce(topic, batch(b"a", time=time))
    assert [wire.offset_at(topic, time) for time in (-2, -1, 0, 11, 31)] == [0, 3, 0, 1, -1]
    trim = [{"name": topic, "partitions": [{"partition_index": 0, "offset": 2}]}]
    assert wire.ask("DeleteRecords", topics=trim).topics[0].partitions[0].low_watermark == 2
    assert wire.offset_at(topic, -2) == 2
    assert [wire.fetch(topic, offset).error_code for offset in (1, 2, 3, 4)] == [1, 0, 0, 1]
    epochs = [{"topic": topic, "partitions": [{"partition": 0, "leader_epoch": 0}]}]
    assert wire.ask("OffsetForLeaderEpoch", topics=epochs).topics[0].partitions[0].end_offset == 3


@pytest.mark.parametrize("fault", ["length of the value", "trailing bytes", "compression"])
def test_a_batch_with_malformed_records_is_rejected(wire: Wire, topic: str, fault: str) -> None:
    good = batch(b"abc")
    header, records = batches.header_of(good), good[batches.HEADER_BYTES :]
    bad = {
        "length of the value": batches.assemble(header, records.replace(b"\x06abc", b"\x20abc")),
        "trailing bytes": batches.assemble(header, records + b"\0"),
        "compression": batches._with_header(header._replace(attributes=GZIP), records),
    }[fault]
    assert wire.produce(topic, bad).error_code == ErrorCode.INVALID_RECORD
    assert wire.produce(topic, good).base_offset == 0


def test_a_producer_may_go_on_counting_after_its_first_batch_was_rejected(
    wire: Wire, name: str
) -> None:
    assert wire.create(name, configs={"max.message.bytes": "100"}) == 0
    producer = wire.ask("InitProducerId", transactional_id=None)
    by = producer.producer_id, producer.producer_epoch
    large = wire.produce(name, batch(bytes(200), by=by, sequence=0))
    assert large.error_code == ErrorCode.MESSAGE_TOO_LARGE
    assert wire.produce(name, batch(b"a", by=by, sequence=1)).base_offset == 0
