"""Our own protocol: the handshake, frames, requests, the messages of nodes, and commands."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final, get_args

import msgspec
from tests.fuzz.target import SEPARATOR, Target, accepted, however_cut, samples_of

from quorate.errors import FrameInvalid, LogDamaged
from quorate.kv import commands
from quorate.kv.machine import KeyValueMachine, read_batch
from quorate.node import wire
from quorate.runtime.transport import handshake
from quorate.runtime.transport.connection import FrameReader, encode_frame, take_frame
from quorate.store.port import Limits

TARGET: Final = Target("quorate.runtime.transport", "quorate.node.wire", "quorate.kv")
FRAME_BYTES: Final = 1000
ENTRIES_MAX: Final = 100
"""Thousands of them would pass for a hang on a busy machine."""
UNDECODABLE: Final = (msgspec.MsgspecError, ValueError, RecursionError)
"""What the callers of `node.wire` catch."""


def _round_trip(decode: Callable[[bytes], Any], data: bytes) -> Any:
    decoded = decode(data)
    # Bytes are compared, since NaN differs from itself.
    encoded = msgspec.msgpack.encode(decoded)
    with accepted(FrameInvalid, *UNDECODABLE):
        assert msgspec.msgpack.encode(decode(encoded)) == encoded
    return decoded


@TARGET.parser(lambda: samples_of(handshake.Hello), FrameInvalid)
def hello(data: bytes) -> None:
    found = _round_trip(handshake.decode_hello, data)
    refusal = handshake.check_hello(found, cluster_id=1, is_member=lambda node: node == 1)
    if refusal is not None:
        assert handshake.decode_answer(handshake.encode_answer(refusal)) == refusal


@TARGET.parser(lambda: samples_of(handshake.Answer), FrameInvalid)
def answer(data: bytes) -> None:
    _round_trip(handshake.decode_answer, data)


@TARGET.parser(lambda: [b"".join(map(encode_frame, samples_of(handshake.Answer)))], FrameInvalid)
def stream(data: bytes) -> None:
    def read(pieces: list[bytes]) -> list[bytes]:
        reader = FrameReader(FRAME_BYTES)
        return [frame for piece in pieces for frame in reader.feed(piece)]

    frames = however_cut(read, data, FrameInvalid)
    assert data.startswith(b"".join(map(encode_frame, frames)))
    with accepted(FrameInvalid):
        assert take_frame(bytearray(data), 0, FRAME_BYTES) == next(iter(frames), None)


@TARGET.parser(lambda: samples_of(wire._REQUEST), *UNDECODABLE)
def request(data: bytes) -> None:
    _round_trip(wire.decode_request, data)


def _messages() -> Iterator[bytes]:
    for each in samples_of(wire._MESSAGE):
        yield msgspec.msgpack.encode([(1, msgspec.Raw(each))])


@TARGET.parser(_messages, *UNDECODABLE)
def messages(data: bytes) -> None:
    _round_trip(wire.decode_messages, data)


@TARGET.parser(lambda: samples_of(commands.Batch), LogDamaged)
def log_entry(data: bytes) -> None:
    read_batch(1, data)


def _bodies() -> Iterator[bytes]:
    put = commands.encode_commands([commands.GrantLease(1, 5000), commands.Put(b"key", b"v", 1)])
    for kind in get_args(commands.Command):
        yield put + SEPARATOR + samples_of(list[kind])[0]


@TARGET.parser(_bodies)
def commands_of_a_client(data: bytes) -> None:
    """They are logged as they came, so an error here would stop every node."""
    machine = KeyValueMachine(Limits())
    for index, body in enumerate(data.split(SEPARATOR, ENTRIES_MAX - 1), 1):
        envelope = commands.Envelope("root", 0, 0, 0, 0, 0, body)
        machine.apply(index, commands.encode_batch(commands.Batch(1, 0, (envelope,))))
