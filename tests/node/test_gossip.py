"""Gossip between running nodes, through UDP and through the links between peers."""

from __future__ import annotations

import asyncio
import json
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trustme
from tests.cli.commands import quorate_command
from tests.engines.certificates import certificate

from quorate import AsyncClient, Credentials
from quorate.local_cluster import free_ports
from quorate.node import Node, NodeConfig
from quorate.protocol.gossip import Datagram, encode_datagram
from quorate.protocol.gossip.messages import Dead
from quorate.runtime.transport.tls import TlsConfig

from .conversation import serving

pytestmark = pytest.mark.slow


@asynccontextmanager
async def two_nodes(
    directory: Path, ports: list[int], tls: TlsConfig | None = None
) -> AsyncIterator[list[Node]]:
    """Two nodes of one cluster; the test may stop the second."""
    peers = tuple(f"{name}=127.0.0.1:{port}" for name, port in zip("ab", ports, strict=True))
    nodes = []
    for name, port in zip("ab", ports, strict=True):
        config = NodeConfig(
            name=name,
            data_dir=str(directory / name),
            listen=f"127.0.0.1:{port}",
            peers=peers,
            tls=tls,
        )
        nodes.append(Node(config))
        await nodes[-1].start()
    try:
        yield nodes
    finally:
        for node in nodes:
            assert not node.failed.done()
            await node.stop()


async def until(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110  nothing tells
            await asyncio.sleep(0.02)


def states(node: Node) -> dict[str, str]:
    return {member.name: member.state for member in node.gossip.members(0).members}


def test_with_tls_all_gossip_goes_through_links(tmp_path: Path) -> None:
    tls = certificate(trustme.CA(), tmp_path, "node")

    async def body() -> None:
        async with two_nodes(tmp_path, free_ports(2), tls) as nodes:
            first, second = nodes
            await until(lambda: states(first) == states(second) == {"a": "alive", "b": "alive"})
            with socket.socket(type=socket.SOCK_DGRAM) as one:
                # Nobody hears datagrams, who could be anybody's.
                one.bind(("127.0.0.1", first.port))
            await nodes.pop().stop()
            await until(lambda: states(first) == {"a": "alive", "b": "left"})
            assert first.gossip.counters()["gossip_suspicions_total"] == 0

    asyncio.run(body())


def test_a_node_uses_another_udp_port_if_its_own_is_taken(tmp_path: Path) -> None:
    async def body() -> None:
        ports = free_ports(2)
        with socket.socket(type=socket.SOCK_DGRAM) as taken:
            taken.bind(("127.0.0.1", ports[0]))
            async with two_nodes(tmp_path, ports) as nodes:
                first, second = nodes
                await until(lambda: states(first) == states(second) == {"a": "alive", "b": "alive"})
                await nodes.pop().stop()
                # The goodbye came as a datagram: only suspects are told by a link.
                await until(lambda: states(first) == {"a": "alive", "b": "left"})

    asyncio.run(body())


def test_invalid_datagrams_are_dropped(tmp_path: Path) -> None:
    async def body() -> None:
        async with serving(tmp_path) as node:
            own = node.gossip.protocol.own
            other_cluster = Datagram(1, 5, None, (Dead(own.node, 9, 5),))
            deep = b"\x91" * 1000 + b"\x90"
            with socket.socket(type=socket.SOCK_DGRAM) as stranger:
                for data in (b"", b"\xff", deep, encode_datagram(other_cluster)):
                    stranger.sendto(data, ("127.0.0.1", node.port))
                # Of our cluster, so that it is heard, and after the others.
                status = node.status(0)
                accusation = Datagram(status.cluster_id, 5, None, (Dead(own.node, 1, 5),))
                stranger.sendto(encode_datagram(accusation), ("127.0.0.1", node.port))
            await until(lambda: node.gossip.protocol.own.incarnation > 1)
            assert node.gossip.protocol.own.incarnation == 2
            assert states(node) == {"a": "alive"}

    asyncio.run(body())


def test_with_accounts_only_logged_in_clients_see_the_gossip_members(
    tmp_path: Path,
) -> None:
    async def body() -> None:
        async with serving(tmp_path) as node:
            url = f"quorate://{node.config.address}"
            who = Credentials(user="root", password="secret")
            async with AsyncClient(url, credentials=who) as client:
                await client.accounts.add_user("root", who.password)
                await client.accounts.grant_role("root", "root")
                await client.accounts.enable()
            command = ("gossip", "members", "--json", "--url", url)
            refused = await asyncio.to_thread(quorate_command, *command)
            assert refused.returncode == 1
            assert refused.stdout == ""
            told = await asyncio.to_thread(quorate_command, *command, "--user", "root:secret")
            assert told.returncode == 0, told.stderr
            assert [each["name"] for each in json.loads(told.stdout)["members"]] == ["a"]

    asyncio.run(body())
