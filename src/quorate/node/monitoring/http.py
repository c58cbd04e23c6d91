"""The HTTP ports of a node. Each begins to serve when its first client connects.

Importing aiohttp takes as long as the rest of a node's start.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable, Iterable
from types import ModuleType
from typing import TYPE_CHECKING, Any, Protocol

from quorate.kv.requests import Status
from quorate.loading import LazyModule
from quorate.node.config import NodeConfig
from quorate.runtime.monitoring.prometheus import Metric
from quorate.runtime.transport.tls import ReloadingContext

if TYPE_CHECKING:
    from aiohttp import web

    import quorate.node.monitoring.http_pages  # noqa: F401  for the import rules


class Closeable(Protocol):
    """A server or a connection."""

    async def close(self) -> None:
        """End it."""


class Runner:
    """A server of aiohttp, as something that can be closed."""

    def __init__(self, runner: web.BaseRunner) -> None:
        self._runner = runner

    async def close(self) -> None:
        """Give running requests a moment to end, and stop."""
        await self._runner.cleanup()


class LazyServer:
    """Listens at once, but imports its module, and calls `serve` with it, for the first client."""

    def __init__(
        self,
        module: LazyModule,
        serve: Callable[[ModuleType, list[socket.socket]], Awaitable[Closeable]],
    ) -> None:
        self._module = module
        self._begin = serve
        self._listeners: list[socket.socket] = []
        self._serving: asyncio.Task[None] | None = None
        self._server: Closeable | None = None
        self.port = 0

    async def start(self, host: str, port: int) -> None:
        """Listen; port 0 picks a free one. Raises OSError."""
        loop = asyncio.get_running_loop()
        found = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        for family, _, _, _, address in found:
            listener = socket.create_server(address, family=family)
            self._listeners.append(listener)
            loop.add_reader(listener, self.wake)
        self.port = self._listeners[0].getsockname()[1]

    async def close(self) -> None:
        """Stop listening."""
        self._stop_watching()
        if self._serving is not None:
            await self._serving
        if self._server is not None:
            await self._server.close()
        for listener in self._listeners:
            listener.close()

    def wake(self) -> None:
        """Serve from now on, for example since the first client has connected, and waits."""
        if self._serving is None:
            self._stop_watching()
            self._serving = asyncio.create_task(self._serve())

    def _stop_watching(self) -> None:
        for listener in self._listeners:
            if listener.fileno() >= 0:
                asyncio.get_running_loop().remove_reader(listener)

    async def _serve(self) -> None:
        # In a thread, since the node has to answer its clients meanwhile.
        module = await asyncio.to_thread(self._module.load)
        self._server = await self._begin(module, self._listeners)


class HttpServer(LazyServer):
    """Serves a node's status and metrics, and the `pages` below some paths."""

    def __init__(
        self,
        status: Callable[[], Status],
        metrics: Callable[[], Awaitable[Iterable[Metric]]],
        config: NodeConfig,
    ) -> None:
        self.pages: dict[str, LazyPages] = {}
        """By how their paths begin. The first that fits answers."""

        async def serve(module: ModuleType, listeners: list[socket.socket]) -> Closeable:
            tls = None
            if config.tls is not None and config.http_tls != "off":
                tls = ReloadingContext.for_server(config.tls, "http", config.http_tls)
            return Runner(await module.serve(listeners, status, metrics, self.pages, tls))

        super().__init__(LazyModule("quorate.node.monitoring.http_pages"), serve)

    async def close(self) -> None:
        """Stop listening."""
        for each in self.pages.values():
            await each.close()
        await super().close()


class Pages(Protocol):
    """Answers the requests below a path that the node does not answer itself."""

    async def answer(self, request: web.Request) -> web.StreamResponse:
        """Answer a request."""

    async def close(self) -> None:
        """End all connections."""


class LazyPages:
    """Pages that are made by a class of a module, which is imported when the first one is wanted.

    Monitoring, which wants none of them, keeps the node small.
    """

    def __init__(self, module: LazyModule, name: str, make: Callable[[Any], Pages]) -> None:
        self._module = module
        self._name = name
        self._make = make
        self._pages: Pages | None = None
        self._importing = asyncio.Lock()

    async def answer(self, request: web.Request) -> web.StreamResponse:
        """Answer a request."""
        async with self._importing:
            if self._pages is None:
                module = await asyncio.to_thread(self._module.load)
                self._pages = self._make(getattr(module, self._name))
        return await self._pages.answer(request)

    async def close(self) -> None:
        """End all connections."""
        if self._pages is not None:
            await self._pages.close()
