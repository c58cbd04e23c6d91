"""Clients that send nonsense, half of something, too much, or everything at once.

They hear what is wrong. The node serves everybody else, and its memory stays within bounds.
"""

from __future__ import annotations

import asyncio
import http.client
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any, Final

import grpc
import pytest
from grpc import aio
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.examples import share_of
from tests.gateways.grpc.places import Wire, message
from tests.gateways.grpc.test_fuzz import conversations
from tests.gateways.grpc.test_hostile import BROKEN
from tests.waiting import until

from quorate.codecs.etcd.messages import MESSAGES
from quorate.codecs.etcd.services import RPCS
from quorate.gateways.etcd.services import LASTING_MAX
from quorate.gateways.grpc import frames
from quorate.gateways.grpc.frames import PREFACE, frame
from quorate.gateways.grpc.limits import GrpcLimits
from quorate.local_cluster import LocalCluster, LocalNode

from .callers import WAYS, GrpcCaller, operation
from .conftest import serving
from .requests import requests
from .test_differential import QUIETLY

pytestmark = [pytest.mark.slow, pytest.mark.system]
GROWTH_BYTES: Final = 700 * 1024 * 1024
PATIENCE: Final = 120.0
BROKE: Final = "the server failed to answer the call"
TOO_MANY: Final = "etcdserver: too many requests"
GREETING: Final = PREFACE + frame(frames.SETTINGS, 0, 0)


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalNode]:
    """One node, for all that is done to it here."""
    cluster = LocalCluster(tmp_path_factory.mktemp("bad input") / "cluster", 1, 0, 0)
    for _ in serving(cluster):
        yield cluster.nodes[0]


@pytest.fixture(autouse=True)
def _it_goes_on(node: LocalNode) -> Iterator[None]:
    before = resident_bytes(node)
    yield
    until(lambda: not open_streams(node))
    for way in WAYS.values():
        ask = way(node.etcd).ask
        assert not isinstance(ask("KV/Put", key=b"well", value=b"yes"), tuple)
        assert ask("KV/Range", key=b"well").kvs[0].value == b"yes"
    assert resident_bytes(node) < before + GROWTH_BYTES
    assert '"level": "error"' not in (node.directory / "log.jsonl").read_text()


def total(node: LocalNode, metric: str, label: str = "") -> float:
    """The sum of a metric's samples, as the node says itself."""
    connection = http.client.HTTPConnection(node.etcd, timeout=PATIENCE)
    connection.request("GET", "/metrics")
    told = connection.getresponse().read().decode()
    connection.close()
    lines = (each for each in told.splitlines() if each.startswith(metric) and label in each)
    return sum(float(each.split()[-1]) for each in lines)


def resident_bytes(node: LocalNode) -> float:
    return total(node, "process_resident_memory")


def open_streams(node: LocalNode) -> float:
    label = 'grpc_method="Watch"'
    return total(node, "grpc_server_started", label) - total(node, "grpc_server_handled", label)


def connected(node: LocalNode) -> socket.socket:
    host, _, port = node.etcd.partition(":")
    return socket.create_connection((host, int(port)), timeout=PATIENCE)


def answer_to(node: LocalNode, said: bytes) -> bytes:
    """Say something and no more; return all that the node says until it ends the connection."""
    with connected(node) as client:
        client.sendall(said)
        client.shutdown(socket.SHUT_WR)
        heard = b""
        try:
            while part := client.recv(65536):
                heard += part
        except ConnectionError:
            pass
        return heard


@pytest.mark.parametrize("what", BROKEN)
def test_a_broken_frame_is_explained(node: LocalNode, what: str) -> None:
    data, code = BROKEN[what]
    goaway = bytes(4) + int(code).to_bytes(4, "big")
    assert goaway in answer_to(node, GREETING + data)


@pytest.mark.slow
@settings(QUIETLY, max_examples=share_of(100))
@given(said=st.binary(max_size=200) | conversations())
def test_whatever_is_said_has_an_end(node: LocalNode, said: bytes) -> None:
    answer_to(node, said)


def test_half_requests_hold_nobody_up(node: LocalNode) -> None:
    wire = Wire(None, None)  # type: ignore[arg-type]  # only its encoder is used
    head = frame(frames.HEADERS, frames.END_HEADERS, 1, wire.request("/etcdserverpb.KV/Put"))
    halves = (
        PREFACE[:10],
        GREETING + head[:20],
        GREETING + head,
        GREETING + head + frame(frames.DATA, 0, 1, message(bytes(1000))[:500]),
        GREETING + head + frame(frames.DATA, 0, 1, b"\0\x7f\xff\xff\xff"),
        b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 1000000\r\n\r\n{",
        b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nffff\r\n{",
    )
    with ExitStack() as waiting:
        for half in halves * 40:
            waiting.enter_context(connected(node)).sendall(half)
        assert not isinstance(GrpcCaller(node.etcd).ask("KV/Put", key=b"k"), tuple)


MEBIBYTE: Final = 1024 * 1024
LARGEST: Final = 3 * MEBIBYTE // 2
TOO_LARGE: Final[dict[str, tuple[dict[str, Any], str]]] = {
    "a value": ({"key": b"k", "value": bytes(LARGEST + 1)}, "request is too large"),
    "a message": ({"key": b"k", "value": bytes(3 * MEBIBYTE)}, "larger"),
    "a large message": ({"key": b"k", "value": bytes(50 * MEBIBYTE)}, "larger"),
    "a key": ({"key": bytes(100_000)}, "request is too large"),
}


@pytest.mark.parametrize("way", WAYS)
def test_a_value_may_be_as_large_as_in_an_etcd(node: LocalNode, way: str) -> None:
    ask = WAYS[way](node.etcd).ask
    assert not isinstance(ask("KV/Put", key=b"large", value=bytes(LARGEST)), tuple)
    found = ask("KV/Range", key=b"large")
    assert len(found.kvs[0].value) == LARGEST


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("what", TOO_LARGE)
def test_what_is_too_large_is_refused(node: LocalNode, way: str, what: str) -> None:
    fields, why = TOO_LARGE[what]
    code, words = WAYS[way](node.etcd).ask("KV/Put", **fields)
    assert code in (3, 8)
    assert why in words


@pytest.mark.parametrize("way", WAYS)
def test_what_is_too_deep_or_too_long_is_refused(node: LocalNode, way: str) -> None:
    ask = WAYS[way](node.etcd).ask
    inner = operation("put", key=b"k")
    for _ in range(40):
        inner = operation("txn", success=[inner])
    assert ask("KV/Txn", success=[inner])[0] == 3
    long = [operation("put", key=b"%d" % number) for number in range(129)]
    assert ask("KV/Txn", success=long) == (3, "etcdserver: too many operations in txn request")


HARMLESS: Final = [
    path
    for path, rpc in RPCS.items()
    # An alarm would stop the store, as it should.
    if rpc.method != "Alarm" and rpc.service.startswith("etcdserverpb")
]
mutilated = st.tuples(requests(), st.integers(0, 60), st.binary(max_size=4)).map(
    lambda drawn: _mutilate(drawn[0].message.SerializeToString(), *drawn[1:])
)


def _mutilate(encoded: bytes, place: int, wrong: bytes) -> bytes:
    return encoded[:place] + wrong + encoded[place + 1 :]


@pytest.mark.slow
@settings(QUIETLY, max_examples=share_of(300))
@given(path=st.sampled_from(HARMLESS), body=mutilated | st.binary(max_size=50))
def test_no_request_breaks_a_handler(node: LocalNode, path: str, body: bytes) -> None:
    with grpc.insecure_channel(node.etcd) as channel:
        method: Any = channel.stream_stream(path)
        answers = method(iter((body,)), timeout=0.3)
        try:
            next(answers, None)
        except grpc.RpcError:
            assert answers.details() != BROKE
        answers.cancel()


async def flood(node: LocalNode, streams: int, watches: int, *, apart: bool) -> list[str]:
    """Ask for so many watches on each of so many streams; return why some were refused."""
    watch, request = RPCS["/etcdserverpb.Watch/Watch"], MESSAGES["WatchRequest"]
    refused: list[str] = []

    async def ask(channel: aio.Channel, stream: int) -> None:
        call: Any = channel.stream_stream(
            watch.path,
            request_serializer=watch.request.SerializeToString,
            response_deserializer=watch.response.FromString,
        )()

        async def send() -> None:
            for number in range(watches):
                key = b"%d/%d" % (stream, number) if apart else b"flooded"
                create = MESSAGES["WatchCreateRequest"](key=key)
                await call.write(request(create_request=create))

        sending = asyncio.create_task(send())
        answered = 0
        while answered < watches:
            answer = await call.read()
            answered += answer.created
            if answer.canceled:
                refused.append(answer.cancel_reason)
        await sending

    async with aio.insecure_channel(node.etcd) as channel, asyncio.timeout(PATIENCE):
        await asyncio.gather(*(ask(channel, stream) for stream in range(streams)))
    return refused


@pytest.mark.slow
def test_watches_beyond_the_bound_are_refused_and_the_others_stay(node: LocalNode) -> None:
    refused = asyncio.run(flood(node, 3, 3500, apart=True))
    assert refused
    assert all(TOO_MANY in why for why in refused)
    assert asyncio.run(flood(node, 3, 100, apart=True)) == []


@pytest.mark.soak
@pytest.mark.timeout(900)
def test_watches_that_share_are_bounded_too(node: LocalNode) -> None:
    for _ in range(2):
        until(lambda: not open_streams(node))
        refused = asyncio.run(flood(node, 20, 5500, apart=False))
        assert refused
        assert all(TOO_MANY in why for why in refused)


async def watch_among(node: LocalNode, connections: int) -> Any:
    """Watch while each of so many connections has all the streams it may; return the answer."""
    host, _, port = node.etcd.partition(":")
    writers = []
    for _ in range(connections):
        reader, writer = await asyncio.open_connection(host, int(port))
        writers.append(writer)
        wire = Wire(reader, writer)
        wire.send(GREETING)
        for stream in range(1, 2 * GrpcLimits().streams, 2):
            head = wire.request("/etcdserverpb.Watch/Watch")
            wire.send_frame(frames.HEADERS, frames.END_HEADERS, stream, head)
        wire.send_frame(frames.PING, 0, 0, b"all sent")
        while (await wire.read_until(frames.PING)).payload != b"all sent":
            pass
    create = MESSAGES["WatchCreateRequest"](key=b"k")
    caller = GrpcCaller(node.etcd)
    answer = await asyncio.to_thread(caller.ask, "Watch/Watch", create_request=create)
    assert not isinstance(await asyncio.to_thread(caller.ask, "KV/Put", key=b"k"), tuple)
    for writer in writers:
        writer.close()
    return answer


@pytest.mark.soak
def test_streams_of_one_client_leave_room_for_others(node: LocalNode) -> None:
    assert asyncio.run(watch_among(node, 2)).created


@pytest.mark.soak
def test_streams_are_bounded_over_all_connections(node: LocalNode) -> None:
    connections = LASTING_MAX // GrpcLimits().streams + 1
    assert asyncio.run(watch_among(node, connections)) == (8, TOO_MANY)
