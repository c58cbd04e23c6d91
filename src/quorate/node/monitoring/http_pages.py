"""What a node tells over HTTP: /health, /ready, /version, /status and /metrics."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Final, Protocol

import msgspec
from aiohttp import web

from quorate.kv.requests import Status
from quorate.runtime.connections.http_site import HttpSite
from quorate.runtime.monitoring.prometheus import Metric, page_of

PROMETHEUS: Final = "text/plain; version=0.0.4"


class Answers(Protocol):
    """The pages below a path."""

    async def answer(self, request: web.Request) -> web.StreamResponse:
        """Answer a request."""


class _Pages:
    def __init__(
        self,
        status: Callable[[], Status],
        metrics: Callable[[], Awaitable[Iterable[Metric]]],
        others: Mapping[str, Answers],
    ) -> None:
        self._status = status
        self._node_metrics = metrics
        self._other_pages = others

    def routes(self) -> list[web.RouteDef]:
        return [
            web.get("/health", self._health),
            web.get("/ready", self._ready),
            web.get("/version", self._version),
            web.get("/status", self._full_status),
            web.get("/metrics", self._metrics),
            web.route("*", "/{path:.*}", self._others),
        ]

    async def _others(self, request: web.Request) -> web.StreamResponse:
        for start, pages in self._other_pages.items():
            if request.path.startswith(start):
                return await pages.answer(request)
        raise web.HTTPNotFound

    async def _health(self, _: web.Request) -> web.Response:
        healthy = self._status().healthy
        return web.json_response({"health": healthy}, status=200 if healthy else 503)

    async def _ready(self, _: web.Request) -> web.Response:
        status = self._status()
        ready = status.healthy and status.leader != 0
        return web.json_response({"ready": ready}, status=200 if ready else 503)

    async def _version(self, _: web.Request) -> web.Response:
        return web.json_response({"version": self._status().version})

    async def _full_status(self, _: web.Request) -> web.Response:
        body = msgspec.json.encode(msgspec.structs.asdict(self._status()))
        return web.Response(body=body, content_type="application/json")

    async def _metrics(self, _: web.Request) -> web.Response:
        page = page_of(await self._node_metrics())
        return web.Response(body=page.encode(), headers={"Content-Type": PROMETHEUS})


async def serve(
    listeners: Iterable[socket.socket],
    status: Callable[[], Status],
    metrics: Callable[[], Awaitable[Iterable[Metric]]],
    others: Mapping[str, Answers],
    tls: ssl.SSLContext | None = None,
) -> web.AppRunner:
    """Answer all clients of the listening sockets, until `cleanup` of the result is called."""
    application = web.Application()
    application.add_routes(_Pages(status, metrics, others).routes())
    runner = web.AppRunner(application, access_log=None)
    await runner.setup()
    for listener in listeners:
        await HttpSite(runner, listener, tls).start()
    return runner
