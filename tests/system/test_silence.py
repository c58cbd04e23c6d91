"""A connection ends when the other machine is gone, but not when its program reads slowly."""

from __future__ import annotations

import asyncio
import socket

import pytest
from tests.system.namespaces import HUB, Network, inside, unavailable

from quorate.runtime.connections import keepalive
from quorate.runtime.connections.keepalive import is_gone

REASON = unavailable()
pytestmark = [pytest.mark.system, pytest.mark.root, pytest.mark.skipif(bool(REASON), reason=REASON)]


def test_only_a_machine_that_answers_nothing_is_gone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(keepalive, "SILENCE_MILLISECONDS", 300)
    monkeypatch.setattr(keepalive, "REPEATS", 2)
    network = Network(2)
    listeners = []
    for number in (1, 2):
        with inside(network.namespace(number)):
            listeners.append(socket.create_server((network.host(number), 0)))

    async def body() -> None:
        writers = []
        for listener in listeners:
            with inside(network.hub):
                one = socket.create_connection(listener.getsockname())
            writers.append((await asyncio.open_connection(sock=one))[1])
        slow, lost = (writer.transport for writer in writers)
        # More than the other side takes before its program reads, which it never does here.
        slow.write(bytes(50_000_000))
        network.part([2], [HUB])
        lost.write(b"anybody there?")
        async with asyncio.timeout(60):
            while not is_gone(lost):  # noqa: ASYNC110  the kernel tells nobody
                await asyncio.sleep(0.05)
        assert not is_gone(slow)
        slow.abort()
        lost.abort()

    try:
        asyncio.run(body())
    finally:
        for listener in listeners:
            listener.close()
        network.close()
