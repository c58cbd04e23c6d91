"""A forwarded connection has TLS within TLS. However it breaks, the client gets our own error."""

from __future__ import annotations

import asyncio
import os
from contextlib import AsyncExitStack, suppress

import pytest
import trustme
from msgspec.structs import replace

from quorate.errors import ConnectionLost, HandshakeRefused, Unavailable
from quorate.runtime.real.network import RealNetwork
from quorate.runtime.transport.forwarding import Forwarder
from quorate.runtime.transport.tls import ReloadingContext

from .places import LOOPS, Caller, Desk, hello, listening, run, write_certificate

pytestmark = pytest.mark.parametrize("loop", LOOPS)

NOT_TLS = b"HTTP/1.1 400 Bad Request\r\n\r\n"


class Entry(Desk):
    """A node that forwards every connection, and a client that dials through it."""

    def __init__(self, directory):
        super().__init__()
        self.tls = write_certificate(directory, trustme.CA(), "node")
        self.caller = Caller(tls=ReloadingContext.for_client(self.tls))

    async def __aenter__(self):
        self._stack, self._forwarder = AsyncExitStack(), Forwarder(RealNetwork())
        listener = listening(self, tls=self.tls.server_context())
        self._port = (await self._stack.enter_async_context(listener)).port
        self._stack.push_async_callback(self._forwarder.close)

    async def __aexit__(self, *_):
        await self._stack.aclose()

    def welcome(self, hello, connection):
        self._to_client = connection._transport
        self._forwarder.begin(connection, hello.wanted)

    async def dial(self, port):
        wanting = replace(hello(), wanted=f"127.0.0.1:{port}")
        return (await self.caller.dial(self._port, wanting))[0]

    def cause(self, fault):
        match fault:
            case "the entry closes":
                self._to_client.close()
            case "the entry dies":
                self._to_client.abort()
            case "the inner stream is damaged":
                self._to_client.write(NOT_TLS)
            case "the outer stream is damaged":
                os.write(self._to_client.get_extra_info("socket").fileno(), NOT_TLS)


all_faults = pytest.mark.parametrize(
    "fault",
    [
        "the entry closes",
        "the entry dies",
        "the inner stream is damaged",
        "the outer stream is damaged",
    ],
)


@pytest.fixture
def entry(tmp_path):
    return Entry(tmp_path / "entry")


def test_a_node_that_is_not_trusted_is_refused(loop, entry, tmp_path):
    stranger = write_certificate(tmp_path / "stranger", trustme.CA(), "stranger")

    async def main():
        async with entry, listening(Desk(), tls=stranger.server_context()) as node:
            with pytest.raises(HandshakeRefused, match="CERTIFICATE_VERIFY_FAILED"):
                await entry.dial(node.port)

    run(loop, main)


@all_faults
def test_a_fault_during_the_inner_handshake_fails_the_dial(loop, entry, fault):
    ended = asyncio.Event()

    async def stay_silent(reader, writer):
        await reader.read(1)
        entry.cause(fault)
        with suppress(ConnectionError):
            await reader.read()
        writer.close()
        ended.set()

    async def main():
        async with entry, await asyncio.start_server(stay_silent, "127.0.0.1") as node:
            with pytest.raises((Unavailable, HandshakeRefused)) as raised:
                await entry.dial(node.sockets[0].getsockname()[1])
            assert not isinstance(raised.value.__cause__, TimeoutError)
            await ended.wait()

    run(loop, main)


@all_faults
@pytest.mark.parametrize("turns", [0, 1, 2, 3, 4, 5, None])
def test_a_broken_connection_ends_whenever_its_owner_closes_it(loop, entry, fault, turns):
    async def main():
        desk = Desk()
        async with entry, listening(desk, tls=entry.tls.server_context()) as node:
            connection = await entry.dial(node.port)
            entry.cause(fault)
            if turns is None:
                await connection.wait_lost()
            for _ in range(turns or 0):
                await asyncio.sleep(0)
            connection.send(b"too late")
            connection.close("not needed")
            connection.abort(ConnectionLost("not needed"))
            assert isinstance(await entry.caller.lost.get(), ConnectionLost)
            assert connection.peer_address
            await desk.lost.get()

    run(loop, main)
