"""Our record batches are Kafka's: another codec reads what we write, and we read what it writes."""

from __future__ import annotations

from contextlib import suppress

import pytest
from aiokafka.partitioner import murmur2 as their_murmur2
from aiokafka.record.default_records import DefaultRecordBatch, DefaultRecordBatchBuilder
from hypothesis import given
from hypothesis import strategies as st

from quorate.codecs.kafka import batches, compression
from quorate.streams.client.partitioner import murmur2
from quorate.streams.commands import Append
from quorate.streams.server.validation import checked
from quorate.streams.topics import Partition, TopicSettings

BYTES = st.none() | st.binary(max_size=200) | st.just(b"x" * 9_000)
HEADERS = st.lists(st.tuples(st.text(max_size=5), BYTES), max_size=2)
RECORDS = st.lists(st.tuples(st.integers(0, 2**52), BYTES, BYTES, HEADERS), min_size=1, max_size=5)
CODECS = st.sampled_from(sorted(compression.BY_NAME.values()))


def ours(records, codec: int = 0) -> bytes:
    builder = batches.BatchBuilder()
    for time, key, value, headers in records:
        builder.add(key, value, headers, time)
    return builder.build(attributes=codec)


@given(RECORDS, CODECS)
def test_aiokafka_reads_our_batches(records, codec: int) -> None:
    batch = DefaultRecordBatch(batches.at_offset(ours(records, codec), 7))
    assert batch.validate_crc()
    read = list(batch)
    assert [(e.timestamp, e.key, e.value, e.headers) for e in read] == records
    assert [each.offset for each in read] == list(range(7, 7 + len(records)))


@given(RECORDS, CODECS)
def test_we_read_the_batches_of_aiokafka(records, codec: int) -> None:
    builder = DefaultRecordBatchBuilder(2, codec, 0, -1, -1, -1, 1 << 20)
    for offset, record in enumerate(records):
        builder.append(offset, *record)
    batch = bytes(builder.build())
    assert batches.is_intact(batch)
    assert [(*each[1:4], list(each[4])) for each in batches.records_of(batch)] == records
    raw = batches.raw_records_of(batch)
    assert [(e.time, e.key, e.is_tombstone) for e in raw] == [
        (time, key, value is None) for time, key, value, _ in records
    ]


@pytest.mark.slow
@given(RECORDS, CODECS, st.data())
def test_a_malformed_batch_raises_nothing_but_value_error(records, codec: int, data) -> None:
    batch = bytearray(ours(records, codec))
    for _ in range(3):
        batch[data.draw(st.integers(0, len(batch) - 1))] = data.draw(st.integers(0, 255))
    for read in (batches.records_of, batches.raw_records_of, batches.split):
        with suppress(ValueError):
            read(bytes(batch[: data.draw(st.integers(0, len(batch) + 50))]))


@pytest.mark.parametrize("name", ["gzip", "snappy", "lz4", "zstd"])
def test_unpacking_stops_at_a_limit(name: str) -> None:
    batch = ours([(0, None, bytes(1_000_000), [])], compression.BY_NAME[name])
    assert len(batches.records_of(batch, 1_100_000)) == 1
    with pytest.raises(ValueError, match="more than 900000 bytes"):
        batches.records_of(batch, 900_000)


@given(st.binary(max_size=40))
def test_keys_are_hashed_as_kafka_does(key: bytes) -> None:
    assert murmur2(key) == their_murmur2(key) & 0xFFFFFFFF


@given(RECORDS, CODECS, st.integers(-1, 2**52))
def test_the_highest_time_that_a_header_claims_is_corrected(records, codec: int, claimed) -> None:
    right = ours(records, codec)
    header = batches.header_of(right)._replace(max_time=claimed)
    wrong = batches.assemble(header, b"".join(e.encoded for e in batches.raw_records_of(right)))
    assert checked(Append(Partition("t", 1, 0), wrong), TopicSettings(), 0).batch == right
