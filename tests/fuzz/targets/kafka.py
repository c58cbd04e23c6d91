"""Kafka's requests, its record batches with their compressions, and the messages of SASL."""

from __future__ import annotations

import hashlib
import hmac
from base64 import b64encode
from collections.abc import Iterator
from contextlib import suppress
from typing import Final
from unittest.mock import patch

from tests.codecs.kafka.test_messages import request_of, versions_of
from tests.fuzz.target import SEPARATOR, Target, accepted

from quorate.codecs.kafka import batches, compression, frames
from quorate.codecs.kafka.requests import APIS
from quorate.errors import Unauthenticated
from quorate.gateways.kafka import sasl
from quorate.gateways.kafka.records import why_malformed
from quorate.gateways.kafka.scram import ScramExchange
from quorate.kv.passwords import ScramKeys
from quorate.streams.commands import Append, Load
from quorate.streams.server.validation import checked
from quorate.streams.topics import TopicSettings

TARGET: Final = Target(
    "quorate.codecs.kafka",
    "quorate.gateways.kafka.records",
    "quorate.gateways.kafka.scram",
    "quorate.streams.server.validation",
)
NOW_MS: Final = 1_700_000_000_000
UNPACKED_BYTES: Final = 100_000
SETTINGS: Final = (
    TopicSettings(),
    TopicSettings(compact=True, compression=compression.GZIP),
    TopicSettings(stamps_time=True),
    TopicSettings(time_before_ms=1000, time_after_ms=1000),
)
CLIENT_KEY: Final = bytes(32)
KEYS: Final = ScramKeys("sha256", b"salt", 1, hashlib.sha256(CLIENT_KEY).digest(), b"server")


def _requests() -> Iterator[bytes]:
    """We only decode requests, so kafka-python encodes the oldest and the newest of each."""
    for key in APIS:
        yield from (request_of(key, versions_of(key)[end])[1] for end in (0, -1))


@TARGET.parser(_requests, ValueError)
def request(data: bytes) -> None:
    frames.decode_request(data)


@TARGET.parser(lambda: [frames.encode_subscription(["orders", "é"])], ValueError)
def subscription(data: bytes) -> None:
    topics = frames.subscribed_topics(data)
    with accepted(ValueError):
        assert frames.subscribed_topics(frames.encode_subscription(topics)) == topics


def _unpack_less(codec: int, data: bytes, _limit: int) -> bytes:
    """Damaged records are tried in buffers up to the limit, which would take most of the time."""
    return compression.decompress(codec, data, UNPACKED_BYTES)


def _batch(codec: int) -> bytes:
    builder = batches.BatchBuilder()
    builder.add(b"key", b"value" * 20, [("name", b"value"), ("null", None)], NOW_MS)
    builder.add(b"other", None, (), NOW_MS + 500)
    builder.add(b"", b"late", (), NOW_MS - 10**17)
    return builder.build(7, 1, 0, codec)


def _batches() -> Iterator[bytes]:
    for number in range(len(SETTINGS)):
        yield from (bytes([number]) + _batch(codec) for codec in compression.BY_NAME.values())
    plain = _batch(compression.NONE)
    without_time = batches.header_of(plain)._replace(max_time=-1)  # as some producers send it
    yield b"\0" + batches.assemble(without_time, plain[batches.HEADER_BYTES :])


@TARGET.parser(_batches)
@patch.object(batches, "decompress", _unpack_less)
def produced_batch(data: bytes) -> object:
    """The first byte chooses the topic. A batch that it takes must be readable afterwards."""
    batch = data[1:]
    if len(batch) < batches.HEADER_BYTES:
        return None
    batch = batches._with_header(batches.header_of(batch), batch[batches.HEADER_BYTES :])
    if reason := why_malformed(batch, batches.header_of(batch)):
        return reason
    taken = checked(Append(1, batch), SETTINGS[data[0] % len(SETTINGS)], NOW_MS)
    if isinstance(taken, Append):
        assert batches.is_intact(taken.batch)
        assert batches.split(taken.batch) == [taken.batch]
        with suppress(compression.UnpackError):  # it may be only too large to unpack here
            records, raw = batches.records_of(taken.batch), batches.raw_records_of(taken.batch)
            assert [each[:3] for each in records] == [each[:3] for each in raw]
    return taken


def _logs() -> list[bytes]:
    marker = batches.marker(7, 1, NOW_MS, commits=True)
    return [_batch(compression.NONE) + marker + batches.empty_batch(9)]


@TARGET.parser(_logs, ValueError)
@patch.object(batches, "decompress", _unpack_less)
def stored_batches(data: bytes) -> None:
    """As they come from a backup or from another broker, with no check before."""
    checked(Load(1, data), SETTINGS[0], NOW_MS)
    for batch in batches.split(data):
        batches.stamp_of(batch)
        for read in (batches.records_of, batches.raw_records_of, batches.with_highest_time):
            with suppress(ValueError):
                read(batch)


def _compressed() -> Iterator[bytes]:
    for codec in compression.BY_NAME.values():
        yield bytes([codec]) + compression.compress(codec, b"value" * 50)
    block = compression.compress(compression.SNAPPY, b"value" * 50)
    framed = compression.XERIAL + bytes(8) + 2 * (len(block).to_bytes(4) + block)
    yield bytes([compression.SNAPPY]) + framed


@TARGET.parser(_compressed, ValueError)
def compressed_records(data: bytes) -> None:
    codec = int.from_bytes(data[:1]) & batches.COMPRESSION
    plain = compression.decompress(codec, data[1:], UNPACKED_BYTES)
    assert len(plain) <= UNPACKED_BYTES
    with accepted(ValueError):
        again = compression.compress(codec, plain)
        assert compression.decompress(codec, again, UNPACKED_BYTES) == plain


def _scram_logins() -> list[bytes]:
    first, final = "n=a=2Cb,r=client", "c=biws,r=clientserver"
    challenge = ScramExchange(f"n,,{first}").challenge(KEYS, "server").decode()
    # The client's key has only zeros, so its proof is the signature.
    proof = hmac.digest(KEYS.stored_key, f"{first},{challenge},{final}".encode(), "sha256")
    return [f"n,,{first}".encode() + SEPARATOR + f"{final},p=".encode() + b64encode(proof)]


@TARGET.parser(_scram_logins, Unauthenticated)
def scram_login(data: bytes) -> None:
    first, _, final = data.partition(SEPARATOR)
    exchange = ScramExchange(first.decode(errors="replace"))
    exchange.challenge(KEYS, "server")
    exchange.verify(KEYS, final.decode(errors="replace"))


@TARGET.parser(lambda: [b"n,a=user,\x01host=h\x01auth=Bearer token\x01\x01"])
def bearer_login(data: bytes) -> None:
    sasl._BEARER.match(data.decode(errors="replace"))
