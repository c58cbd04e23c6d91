"""A client that takes nothing of a response is dropped, and one that is only slow is not."""

from __future__ import annotations

import asyncio
import gc
import socket
import ssl
import weakref
from collections.abc import Callable
from pathlib import Path

import pytest
import trustme
import uvloop
from tests.engines.certificates import certificate
from tests.gateways.s3.gateway import OneUser

import quorate
from quorate.files.client.files import FileReader
from quorate.gateways.s3.server import serve
from quorate.platforms import sockets
from quorate.runtime.connections import stalls

SIZE = 32 * 1024 * 1024


@pytest.mark.slow
@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
@pytest.mark.parametrize("has_tls", [False, True])
def test_a_download_that_is_not_read_lets_go_of_its_object(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    new_loop: Callable[[], asyncio.AbstractEventLoop],
    *,
    has_tls: bool,
) -> None:
    monkeypatch.setattr(stalls, "STALL_SECONDS", 0.1)
    tls = certificate(trustme.CA(), tmp_path, "node1")

    def ask(address: tuple[str, int]) -> socket.socket:
        frozen = socket.create_connection(address, 60)
        if has_tls:
            frozen = tls.client_context().wrap_socket(frozen, server_hostname=address[0])
        frozen.sendall(b"GET /bucket/big HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
        return frozen

    def read_all(thawed: socket.socket) -> None:
        while thawed.recv(SIZE):
            pass
        raise ConnectionError

    async def test() -> None:
        released, readers = asyncio.Event(), weakref.WeakSet()
        async with quorate.AsyncClient("memory:") as client:
            await client.files.write("bucket/big", bytes(SIZE))
            monkeypatch.setattr(
                FileReader, "release", lambda one: (readers.add(one), released.set())
            )
            listener = socket.create_server(("127.0.0.1", 0))
            context = tls.server_context() if has_tls else None
            runner = await serve([listener], OneUser(client.files), context)
            try:
                with await asyncio.to_thread(ask, listener.getsockname()) as frozen:
                    async with asyncio.timeout(10):
                        await released.wait()
                    with pytest.raises((ConnectionError, ssl.SSLError)):
                        await asyncio.to_thread(read_all, frozen)
            finally:
                await runner.cleanup()
            assert not readers, "its buffers wait for the garbage collector"

    gc.disable()
    try:
        with asyncio.Runner(loop_factory=new_loop) as runner:
            runner.run(test())
    finally:
        gc.enable()


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_only_checks_in_a_row_without_progress_count(
    new_loop: Callable[[], asyncio.AbstractEventLoop],
) -> None:
    async def test() -> None:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            slow = socket.create_connection(listener.getsockname(), 60)
            accepted, _ = listener.accept()
        loop = asyncio.get_running_loop()
        can_watch = sockets.progress_of(accepted) is not None  # only Linux tells
        transport, _ = await loop.connect_accepted_socket(asyncio.Protocol, accepted)
        watch = stalls.StallWatch(transport)
        with slow, slow.makefile("rb") as response:
            for _ in range(2 * stalls.CHECKS):
                watch.timer.tick()  # nothing waits for the client
            transport.write(bytes(SIZE))
            for _ in range(4):
                for _ in range(stalls.CHECKS - 1):
                    watch.timer.tick()
                assert len(await asyncio.to_thread(response.read, SIZE // 4)) == SIZE // 4
        transport.abort()
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        # Its descriptor may belong to another connection by now.
        assert watch.timer.is_running == can_watch
        watch.timer.tick()
        assert not watch.timer.is_running

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(test())
