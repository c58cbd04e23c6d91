"""Starts the gateway of a node. Nodes import this when its first client has connected."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Sequence
from functools import partial

from quorate.gateways.user_clients import UserClients
from quorate.gateways.zookeeper.connection import Connection
from quorate.gateways.zookeeper.frontend import Frontend
from quorate.runtime.connections.acceptor import Acceptor


class ZooKeeperGateway:
    """The listening sockets of one node's gateway."""

    def __init__(self, frontend: Frontend, servers: Sequence[Acceptor]) -> None:
        self._frontend = frontend
        self._servers = servers

    async def close(self) -> None:
        """Close all connections. Clients resume their sessions at another node."""
        for server in self._servers:
            server.close()
        self._frontend.close()


async def serve(
    listeners: Sequence[socket.socket], users: UserClients, tls: ssl.SSLContext | None
) -> ZooKeeperGateway:
    """Answer ZooKeeper's clients. They have the rights of the ACLs, not those of a user."""
    frontend = Frontend(users.node)
    connect = partial(Connection, frontend)
    return ZooKeeperGateway(frontend, [Acceptor(each, connect, tls) for each in listeners])
