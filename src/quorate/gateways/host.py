"""Runs one gateway of the table in a node's process."""

from __future__ import annotations

import asyncio
import socket
from types import ModuleType
from typing import Final

from quorate.gateways.table import Gateway
from quorate.gateways.user_clients import UserClients
from quorate.node.monitoring.http import Closeable, LazyServer
from quorate.node.node import Node
from quorate.runtime.real.network import open_listener
from quorate.runtime.transport.address import split_address
from quorate.runtime.transport.tls import ReloadingContext
from quorate.store.types import prefix_end

POLL_SECONDS: Final = 2.0


class GatewayHost:
    """Serves a gateway at the address that the node's settings have for it."""

    def __init__(self, gateway: Gateway, node: Node) -> None:
        self.gateway = gateway
        self.address = node.config.gateway_addresses[gateway.name]
        self._node = node
        self._users: UserClients | None = None
        self._server: Closeable | None = None
        self._background: list[asyncio.Task[None]] = []

    async def start(self) -> None:
        """Start to listen; the node must run already. Raises OSError if the port is taken."""
        host, port = split_address(self.address, listens=True)
        self._users = UserClients(self._node)
        if self.gateway.is_lazy:
            self._server = server = LazyServer(self.gateway.module, self._serve)
            await server.start(host, port)
            if self.gateway.wakes_for:
                self._background.append(asyncio.create_task(self._wake_for_keys(server)))
        else:
            listeners = [await open_listener(host, port)]
            self._server = await self._serve(self.gateway.module.load(), listeners)
        if self.gateway.background:
            run = self.gateway.background.load().run
            self._background.append(asyncio.create_task(run(self._users)))

    async def close(self) -> None:
        """Give running requests a moment to end, and stop."""
        for task in self._background:
            task.cancel()
        await asyncio.gather(*self._background, return_exceptions=True)
        if self._server is not None:
            await self._server.close()
        if self._users is not None:
            await self._users.close()

    async def _wake_for_keys(self, server: LazyServer) -> None:
        prefix = self.gateway.wakes_for
        while True:
            await asyncio.sleep(POLL_SECONDS)
            if next(self._node.machine.history.live_ascending(prefix, prefix_end(prefix)), None):
                server.wake()
                return

    async def _serve(self, module: ModuleType, listeners: list[socket.socket]) -> Closeable:
        config, context = self._node.config, None
        if config.tls is not None:
            side = config.gateway_tls.get(self.gateway.name, "mutual")
            context = ReloadingContext.for_server(config.tls, self.gateway.name, side)
        server: Closeable = await module.serve(listeners, self._users, context)
        return server
