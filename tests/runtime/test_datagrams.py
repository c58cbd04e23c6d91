"""UDP sockets of the operating system."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable

import pytest
import uvloop

from quorate.runtime.real.network import RealDatagrams


def has_ipv6() -> bool:
    with socket.socket(socket.AF_INET6) as one:
        try:
            one.bind(("::1", 0))
        except OSError:
            return False
    return True


IPV6 = pytest.mark.skipif(not has_ipv6(), reason="this machine has no IPv6")


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
@pytest.mark.parametrize("host", ["127.0.0.1", "localhost", pytest.param("::1", marks=IPV6)])
def test_a_datagram_arrives_and_is_answered_where_it_came_from(
    host: str, new_loop: Callable[[], asyncio.AbstractEventLoop]
) -> None:
    async def body() -> None:
        network = RealDatagrams()
        heard: asyncio.Queue[bytes] = asyncio.Queue()
        answering = await network.open(
            lambda data, there, port: answering.send(data.upper(), there, port), host, 0
        )
        asking = await network.open(lambda data, *_: heard.put_nowait(data), host, 0)
        async with asyncio.timeout(60):
            for word in (b"one", b"two"):
                asking.send(word, host, answering.port)
                assert await heard.get() == word.upper()
        await asking.close()
        await answering.close()
        asking.send(b"three", host, answering.port)

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(body())


def test_a_port_that_is_taken_is_replaced_by_a_free_one() -> None:
    async def body() -> None:
        with socket.socket(type=socket.SOCK_DGRAM) as taken:
            taken.bind(("127.0.0.1", 0))
            port = taken.getsockname()[1]
            one = await RealDatagrams().open(lambda *_: None, "127.0.0.1", port)
            assert one.port not in (0, port)
            await one.close()

    asyncio.run(body())


def test_a_datagram_to_an_unreachable_address_is_lost_without_an_error() -> None:
    async def body() -> None:
        heard: asyncio.Queue[bytes] = asyncio.Queue()
        one = await RealDatagrams().open(lambda data, *_: heard.put_nowait(data), "127.0.0.1", 0)
        with socket.socket(type=socket.SOCK_DGRAM) as gone:
            gone.bind(("127.0.0.1", 0))
            nobody = gone.getsockname()[1]
        for _ in range(2):
            one.send(b"x", "127.0.0.1", nobody)
            one.send(b"x", "no-such-host.invalid", 7400)
        async with asyncio.timeout(60):
            # The socket lives on, and reaches itself. The first one may be lost to the look-up.
            while heard.empty():
                one.send(b"still here", "127.0.0.1", one.port)
                await asyncio.sleep(0.01)
        await one.close()

    asyncio.run(body())
