"""A row in the table and a module are all that a new gateway needs. This file is such a module."""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Sequence
from pathlib import Path

import pytest

from quorate import ConfigurationError, local_cluster
from quorate.cli.cluster import serve as serve_command
from quorate.doctor.ports import examine_ports
from quorate.gateways import table
from quorate.gateways.host import GatewayHost
from quorate.gateways.user_clients import UserClients
from quorate.loading import LazyModule
from quorate.local_cluster import LocalCluster
from quorate.node import Node, NodeConfig

ROW = table.Gateway("greeter", "--greeter", "Greeter", LazyModule(__name__), 9900)


class Greeter:
    def __init__(self, server: asyncio.Server) -> None:
        self._server = server

    async def close(self) -> None:
        self._server.close()


async def serve(
    listeners: Sequence[socket.socket], users: UserClients, tls: ssl.SSLContext | None
) -> Greeter:
    async def greet(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async with users.client_of("") as client:
            writer.write(b"%d" % await client.store.put(b"greeted", b""))
        writer.close()

    return Greeter(await asyncio.start_server(greet, sock=listeners[0], ssl=tls))


def settings(*options: str) -> NodeConfig:
    return serve_command.config_of(serve_command.build_parser().parse_args(options))


def test_settings_serve_doctor_and_dev_follow_a_new_row(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in (table, serve_command, local_cluster):
        monkeypatch.setattr(module, "GATEWAYS", (*table.GATEWAYS[:2], ROW))
    (local,) = LocalCluster(tmp_path, 1, 0, gateways={"greeter": 0}).nodes
    address = local.gateways["greeter"]
    assert LocalCluster(tmp_path, 1, 0).nodes[0].gateways["greeter"] == address
    (path := tmp_path / "quorate.toml").write_text(f'greeter = "{address}"\n')
    options = ["--name", "a", "--data-dir", str(local.directory), "--listen", local.address]
    config = settings(*options, "--config", str(path), "--peers", f"a={local.address}")
    with pytest.raises(ConfigurationError, match="can be reached from other machines"):
        settings(*options, "--greeter", "192.0.2.1:9900")

    async def main() -> None:
        findings = await examine_ports(config, runs=False)
        assert findings[-1].meaning == f"{address} is free for --greeter"
        node = Node(config)
        await node.start()
        host = GatewayHost(ROW, node)
        try:
            await host.start()
            reader, writer = await asyncio.open_connection(*address.split(":"))
            assert int(await reader.read()) == node.machine.revision
            writer.close()
        finally:
            await host.close()
            await node.stop()

    asyncio.run(main())
