"""Lets aiohttp serve a port within the process's budget of connections, and drops stalled ones."""

from __future__ import annotations

import socket
import ssl

from aiohttp import web

from quorate.runtime.connections.acceptor import Acceptor
from quorate.runtime.connections.stalls import StallWatch


class HttpSite(web.BaseSite):
    """Takes the place of aiohttp's `SockSite`. It ends with the `cleanup` of its runner."""

    def __init__(
        self, runner: web.BaseRunner, listener: socket.socket, tls: ssl.SSLContext | None
    ) -> None:
        super().__init__(runner)
        assert runner.server is not None, "the runner is set up"
        self._acceptor = Acceptor(listener, runner.server, tls, on_open=StallWatch)

    @property
    def name(self) -> str:
        """What aiohttp calls it."""
        return f"port {self._acceptor.port}"

    async def start(self) -> None:
        """Join the runner."""
        await super().start()

    async def stop(self) -> None:
        """Accept no more connections."""
        self._acceptor.close()
        await super().stop()
