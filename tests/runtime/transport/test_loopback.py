"""A client and a server in one process, connected without a socket."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from quorate.errors import ConnectionLost, HandshakeRefused
from quorate.runtime.connections.loopback import LoopbackNetwork
from quorate.runtime.real.network import RealNetwork
from quorate.runtime.transport.connection import Connection
from quorate.runtime.transport.dialer import Dialer
from quorate.runtime.transport.handshake import ConnectionLimits
from quorate.runtime.transport.listener import Listener

from .places import LOOPS, Caller, Desk, hang_up, hello, listening, run

pytestmark = pytest.mark.parametrize("loop", LOOPS)
SMALL = ConnectionLimits(high_water_bytes=4096)


@asynccontextmanager
async def at_home(desk: Desk) -> AsyncIterator[tuple[Listener, Caller]]:
    """A listener, and a caller in its process."""
    async with listening(desk, limits=SMALL) as listener:
        caller = Caller()
        home = LoopbackNetwork(RealNetwork(), ("127.0.0.1", listener.port), listener.accept)
        caller.dialer = Dialer(home, None, SMALL)
        yield listener, caller


def test_frames_go_both_ways_without_a_socket(loop: str) -> None:
    async def main() -> None:
        desk = Desk()
        async with at_home(desk) as (listener, caller):
            connection, welcome = await caller.dial(listener.port)
            assert welcome.node_id == 1
            assert connection.peer_address == "?"
            _, said = await desk.opened.get()
            assert said.credential == b"secret"
            sent = [bytes([number]) * (number * 99 + 1) for number in range(100)]
            for payload in sent:
                connection.send(payload)
            assert [await caller.frames.get() for _ in sent] == sent
            await hang_up(connection)
            assert listener.connections == 0

    run(loop, main)


def test_the_same_clients_are_refused_as_with_a_socket(loop: str) -> None:
    async def main() -> None:
        async with at_home(Desk()) as (listener, caller):
            with pytest.raises(HandshakeRefused, match="belongs to cluster"):
                await caller.dial(listener.port, hello(cluster_id=5))
            assert listener.connections == 0

    run(loop, main)


def test_a_writer_pauses_for_a_slow_reader_and_loses_nothing(loop: str) -> None:
    async def main() -> None:
        desk = Desk()
        async with at_home(desk) as (listener, caller):
            connection, _ = await caller.dial(listener.port)
            accepted, _ = await desk.opened.get()
            writable = asyncio.Event()
            connection.on_writable = lambda _: writable.set()
            accepted.pause_reading()
            connection.send(b"x" * 10_000)
            await asyncio.sleep(0)
            await asyncio.sleep(0)
            assert not connection.writable
            assert connection.queued > 10_000
            accepted.resume_reading()
            await writable.wait()
            assert await caller.frames.get() == b"x" * 10_000
            await hang_up(connection)

    run(loop, main)


def test_what_was_sent_arrives_before_the_end(loop: str) -> None:
    async def main() -> None:
        desk = Desk()
        async with at_home(desk) as (listener, caller):
            connection, _ = await caller.dial(listener.port)
            accepted, _ = await desk.opened.get()
            accepted.send(b"the last words")
            accepted.close("enough")
            assert await caller.frames.get() == b"the last words"
            assert isinstance(await caller.lost.get(), ConnectionLost)
            await accepted.wait_lost()
            assert not connection.is_open

    run(loop, main)


def test_other_addresses_use_the_real_network(loop: str) -> None:
    async def main() -> None:
        async with at_home(Desk()) as (_, caller), listening(Desk(node_id=2)) as other:
            connection, welcome = await caller.dial(other.port)
            assert welcome.node_id == 2
            assert connection.peer_address == f"127.0.0.1:{other.port}"
            await hang_up(connection)

    run(loop, main)


def test_data_arrives_at_once_but_never_during_another_call(loop: str) -> None:
    async def main() -> None:
        desk = Desk()
        async with at_home(desk) as (listener, caller):
            connection, _ = await caller.dial(listener.port)
            accepted, _ = await desk.opened.get()
            heard: list[str] = []

            def answer(_: Connection, __: list[bytes]) -> None:
                accepted.send(b"answer")
                heard.append("the question")

            accepted.on_frames = answer
            connection.on_frames = lambda *_: heard.append("the answer")
            connection.send(b"question")
            heard.append("the question was sent")
            assert heard == ["the question", "the question was sent"]
            await asyncio.sleep(0)
            assert heard[2:] == ["the answer"]
            await hang_up(connection)

    run(loop, main)
