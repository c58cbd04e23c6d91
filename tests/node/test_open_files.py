"""Clients can't use up a node's descriptors, and a node without any calls nothing damaged."""

from __future__ import annotations

import asyncio
import resource
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
import uvloop
from tests import waiting
from tests.node.conversation import serving
from tests.node.procedures import TUNING, Cluster, until

from quorate import AsyncClient, Client, Unavailable
from quorate.gateways.table import GATEWAYS
from quorate.local_cluster import free_ports
from quorate.runtime.connections import connection_budget
from quorate.runtime.connections.acceptor import Acceptor
from quorate.streams.server.hosted import Streams

LIMIT = 300


def is_closed(connection: socket.socket) -> bool:
    try:
        return not connection.recv(1, socket.MSG_DONTWAIT | socket.MSG_PEEK)
    except BlockingIOError:
        return False
    except ConnectionError:
        return True


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.mark.slow
def test_idle_connections_to_all_ports_leave_the_node_its_files(tmp_path: Path) -> None:
    options = ["--http", *(each.option for each in GATEWAYS), "--listen"]
    ports = free_ports(len(options))
    command = [sys.executable, "-m", "quorate", "serve", "--name", "a", "--snapshot-entries", "20"]
    command += ["--data-dir", str(tmp_path), "--peers", f"a=127.0.0.1:{ports[-1]}"]
    for option, port in zip(options, ports, strict=True):
        command += [option, f"127.0.0.1:{port}"]
    with ExitStack() as stack:
        node = stack.enter_context(subprocess.Popen(command))
        stack.callback(node.kill)
        waiting.until(lambda: all(map(listens, ports)))
        client = stack.enter_context(Client(f"quorate://127.0.0.1:{ports[-1]}", timeout=60))
        client.files.write("d/before", bytes(300_000))
        resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (LIMIT, LIMIT))
        for port in ports:
            held = [socket.create_connection(("127.0.0.1", port)) for _ in range(LIMIT // 2 + 1)]
            for each in held:
                stack.enter_context(each)
            waiting.until(lambda held=held: is_closed(held[-1]))
            # The first ports have left it some room.
            assert port not in ports[:4] or not is_closed(held[0])
            for each in filter(is_closed, held):
                each.close()
        for number in range(60):
            client.kv.put("key", str(number))
        client.files.write("d/after", client.files.read("d/before"))
        assert node.poll() is None


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def test_a_connection_that_ends_makes_room(run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection_budget, "_clients", set())
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    monkeypatch.setattr(connection_budget, "CLIENTS_SHARE", 3.1 / limit)  # two for one port
    made: list[asyncio.Transport] = []

    class Greeting(asyncio.Protocol):
        def connection_made(self, transport) -> None:
            made.append(transport)
            transport.write(b"!")

    async def test() -> None:
        acceptor = Acceptor(socket.create_server(("127.0.0.1", 0)), Greeting, None)
        writers = []

        async def greeting() -> bytes:
            reader, writer = await asyncio.open_connection("127.0.0.1", acceptor.port)
            writers.append(writer)
            return await reader.read(1)

        assert [await greeting() for _ in range(3)] == [b"!", b"!", b""]
        writers[0].close()
        await until(lambda: len(connection_budget._clients) == 1)
        assert [await greeting() for _ in range(2)] == [b"!", b""]
        for each in (acceptor, *writers, *made):
            each.close()
        await until(lambda: not connection_budget._clients)

    run(test())


@pytest.mark.slow
def test_peers_get_in_where_clients_are_refused(tmp_path: Path, monkeypatch) -> None:
    async def test() -> None:
        cluster = Cluster(tmp_path, "abc")
        monkeypatch.setattr(connection_budget, "CLIENTS_SHARE", 0)
        await cluster.start("abc")
        try:
            await until(lambda: all(each.status(0).leader for each in cluster.nodes.values()))
            with pytest.raises(Unavailable, match="open file limit"):
                async with AsyncClient(f"quorate://{cluster.address('a')}", timeout=2) as client:
                    await client.kv.get("key")
        finally:
            await cluster.stop("abc")

    uvloop.run(test())


@contextmanager
def no_descriptors() -> Iterator[None]:
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)


@pytest.mark.slow
def test_without_descriptors_reads_wait_and_nothing_is_damaged(tmp_path: Path) -> None:
    async def test() -> None:
        async with (
            serving(tmp_path, tuning=TUNING) as node,
            AsyncClient(f"quorate://{node.config.address}", timeout=60) as client,
        ):
            topic = client.topic("t", partitions=1)

            async def messages() -> list[bytes]:
                return [each.value async for each in topic.consume(wait=False, skip_lost=True)]

            await topic.send(b"message")
            await client.database("shop").execute("CREATE TABLE orders (id)")
            await client.files.write("d/file", bytes(300_000))
            for replica in node.service(Streams).open_replicas():
                await replica.storage.flush()
            assert await messages() == [b"message"]
            await node.scrub()
            with no_descriptors():
                work = asyncio.gather(messages(), *(e.scrub() for e in node._parts.scrubs.values()))
                with pytest.raises(Unavailable, match="Too many open files"):
                    await client.files.read("d/file")
                await asyncio.wait([work], timeout=1)
            assert (await work)[0] == [b"message"]
            assert await client.files.read("d/file") == bytes(300_000)
            assert not node.damage.found_total

    uvloop.run(test())
