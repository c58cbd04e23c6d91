"""What `test_windows.py` tries under Wine, as far as Linux can imitate it."""

from __future__ import annotations

import asyncio
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from tests.documents.blocks import block_with

from quorate.cli import main
from quorate.platforms import watched_sockets
from quorate.runtime.real.network import RealNetwork
from quorate.runtime.transport.large_frame import LargeFrame

EVERYTHING = """
import sys, quorate.testing.plugin
from quorate.cli.main import run
assert run(["completion", "bash"]) == run(["kv", "put", "a", "b"]) == 0
assert run(["sql", "shop", "CREATE TABLE t(v)"]) == run(["map", "put", "a", "b", "c"]) == 0
assert run(["topic", "send", "a", "b"]) == run(["files", "ls"]) == 0
assert run(["dev"]) == run(["lock", "a", "--", "true"]) == 2
"""


class LoopWithoutReaders(asyncio.SelectorEventLoop):
    def add_reader(self, *_):
        raise NotImplementedError

    add_writer = remove_reader = remove_writer = add_reader


@pytest.mark.slow
@pytest.mark.system
def test_clients_and_commands_need_nothing_that_windows_lacks(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("QUORATE_URL", "memory:")
    program = block_with("README.md", "shipping.take()").code + EVERYTHING
    command = [sys.executable, Path(__file__).with_name("windows_imitation.py"), program]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert done.stdout.startswith("b'kettle'\n")
    assert ["WSL" in line for line in done.stderr.splitlines()] == [True, True]


def test_the_mount_is_refused_on_macos(monkeypatch, capsys, tmp_path: Path) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "darwin")
        assert main.run(["mount", str(tmp_path)]) == 2
    (line,) = capsys.readouterr().err.splitlines()
    assert "needs Linux" in line


def test_a_socket_is_watched_for_a_loop_that_cannot_do_that() -> None:
    async def echo(ours: socket.socket, theirs: socket.socket) -> None:
        received: asyncio.Queue[bytes] = asyncio.Queue()
        watched = watched_sockets.watch(ours.fileno())

        def write() -> None:
            watched.remove_writer()
            theirs.send(b"abc")

        watched.add_reader(lambda: received.put_nowait(ours.recv(1)))
        watched.add_writer(write)
        assert [await received.get() for _ in range(3)] == [b"a", b"b", b"c"]
        watched.close()

    ours, theirs = socket.socketpair()
    with theirs:
        with ours, asyncio.Runner(loop_factory=LoopWithoutReaders) as runner:
            runner.run(echo(ours, theirs))
        assert theirs.recv(1) == b""  # the copy is closed too


def test_bytes_that_are_fed_beyond_a_large_frame_go_to_the_connection() -> None:
    received: list[bytes] = []

    class Owner(asyncio.Protocol):
        data_received = received.append

    async def feed(one: socket.socket) -> None:
        transport, owner = await asyncio.get_running_loop().create_connection(Owner, sock=one)
        frame = LargeFrame(owner, transport, b"be", 5, received.append, lambda _: None)
        asyncio.protocols._feed_data_to_buffered_proto(frame, b"ginnext")  # as the Proactor does
        transport.abort()

    one, other = socket.socketpair()
    with other:
        asyncio.run(feed(one))
    assert received == [b"begin", b"next"]


def test_a_silent_first_address_of_a_host_does_not_hide_the_second() -> None:
    """Windows takes two seconds to refuse ::1, which is longer than a client waits for a node."""

    class Loop(asyncio.SelectorEventLoop):
        async def getaddrinfo(self, _host, port, **_):
            kind = (socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "")
            return [(*kind, ("127.0.0.1", each)) for each in (0, port)]

        async def sock_connect(self, sock, address):
            await (super().sock_connect(sock, address) if address[1] else self.create_future())

    async def connect(port: int) -> None:
        class Closing(asyncio.Protocol):
            def connection_made(self, transport) -> None:
                transport.close()

        async with asyncio.timeout(60):
            await RealNetwork().connect(Closing, "localhost", port, None)

    with (
        socket.create_server(("127.0.0.1", 0)) as node,
        asyncio.Runner(loop_factory=Loop) as runner,
    ):
        runner.run(connect(node.getsockname()[1]))
        node.accept()[0].close()
