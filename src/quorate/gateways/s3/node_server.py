"""Starts the gateway of a node. Nodes import this when its first client has connected."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Iterable

from quorate.gateways.s3 import server
from quorate.gateways.s3.callers import NodeCallers
from quorate.gateways.user_clients import UserClients
from quorate.node.monitoring.http import Closeable, Runner
from quorate.runtime.transport.address import split_address


async def serve(
    listeners: Iterable[socket.socket], users: UserClients, tls: ssl.SSLContext | None
) -> Closeable:
    """Answer all clients of the listening sockets, until the result is closed."""
    config = users.node.config
    own = [split_address(each, listens=True)[0] for each in (config.address, config.s3) if each]
    domains = (*config.s3_domains, *(name for name in own if name[-1:].isalpha()))
    callers, day_ms = NodeCallers(users), config.s3_day_seconds * 1000
    return Runner(await server.serve(listeners, callers, tls, domains=domains, day_ms=day_ms))
