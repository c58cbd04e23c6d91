"""Starts the gateway of a node. Nodes import this when its first client has connected."""

from __future__ import annotations

import socket
from collections.abc import Iterable

from aiohttp import web

from quorate.gateways.s3 import server
from quorate.gateways.s3.callers import NodeCallers
from quorate.node.node import Node


async def serve(listeners: Iterable[socket.socket], node: Node) -> web.ServerRunner:
    """Answer all clients of the listening sockets, until `cleanup` of the result is called."""
    return await server.serve(listeners, NodeCallers(node), node.config.tls)
