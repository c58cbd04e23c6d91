"""The console without a node: the sections that need only a store, and the metrics of its tasks.

Invariant: there is no login, and every call has the rights of one client. So it only listens on
loopback, and answers no request that names another host or comes from a page of another origin.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, Final

import msgspec
from aiohttp import web

from quorate.client.async_client import AsyncClient
from quorate.errors import ConfigurationError, QuorateError, UnsupportedByEngine
from quorate.gateways.console import keys, recipes, tasks, transactions
from quorate.gateways.console.application import SOCKET, OpenPages, asset
from quorate.gateways.console.calls import Call
from quorate.gateways.console.page import BasePage, FollowWrites
from quorate.gateways.console.shared_answers import SharedAnswers
from quorate.gateways.origins import refusal_of_stranger
from quorate.ledger.task_metrics import QueueLoad, of_queues
from quorate.node.config import is_loopback
from quorate.node.monitoring.http_pages import PROMETHEUS
from quorate.node.monitoring.timeline import Timeline
from quorate.runtime.connections.http_site import HttpSite
from quorate.runtime.monitoring.prometheus import page_of
from quorate.runtime.real.ports import RealClock
from quorate.runtime.transport.address import join_address
from quorate.tasks.queue import supports_tasks

SECTIONS: Final = {"tasks": tasks, "transactions": transactions, "keys": keys, "recipes": recipes}
"""The sections of the page, each with the module of its calls."""
SECONDS: Final = 1.0
"""How often a page gets news, and for how long scrapes share the same counts."""


@asynccontextmanager
async def serving(client: AsyncClient, host: str, port: int) -> AsyncIterator[str]:
    """Serve the console, and provide its URL. Raises ConfigurationError and OSError."""
    if not is_loopback(join_address(host, port)):
        raise ConfigurationError(
            f"this console has no login, so it can't listen on {host}: keep it on 127.0.0.1, and "
            "reach it through SSH or a proxy that asks for a password"
        )
    console = StandaloneConsole(client)
    runner = web.ServerRunner(web.Server(console.answer, access_log=None))
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.create_server((host, port), family=family) as listener:
        await runner.setup()
        try:
            await HttpSite(runner, listener, None).start()
            yield f"http://{join_address(host, listener.getsockname()[1])}/"
        finally:
            await console.close()
            await runner.cleanup()


class StandaloneConsole:
    """Answers browsers and Prometheus with one client."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self._answers = SharedAnswers()
        self._pages = OpenPages()
        self._timeline = Timeline(RealClock())  # stays empty: only a node sees when keys change
        has_tasks = supports_tasks(client.store)
        self.sections = [name for name in SECTIONS if has_tasks or name != "tasks"]
        self.engine = client.store.capabilities.engine

    async def answer(self, request: web.BaseRequest) -> web.StreamResponse:
        """Answer a request for any path."""
        if reason := refusal_of_stranger(request, own_names=()):
            raise web.HTTPForbidden(text=reason)
        if request.path == SOCKET:
            return await self._pages.serve(request, partial(_StandalonePage, console=self))
        if request.path == "/metrics":
            return await self._metrics()
        return asset(request)

    async def close(self) -> None:
        """Close all pages."""
        await self._pages.close()

    async def run(self, call: object) -> Any:
        """Return the answer to a call. Raises UnsupportedByEngine if it needs a node."""
        modules = {SECTIONS[name].__name__ for name in self.sections}
        if not isinstance(call, Call) or type(call).__module__ not in modules:
            raise UnsupportedByEngine(f"only the console of a node has {type(call).__name__}")
        ask = partial(call.run, self._client, self._timeline)
        return await (self._answers.get(call, call.fresh, ask) if call.fresh else ask())

    async def _metrics(self) -> web.Response:
        try:
            queues = await self._answers.get("metrics", SECONDS, self._client.tasks.queues)
        except QuorateError as error:
            raise web.HTTPServiceUnavailable(text=str(error)) from error
        page = page_of(of_queues(msgspec.json.decode(queues, type=list[QueueLoad]), names=True))
        return web.Response(body=page.encode(), headers={"Content-Type": PROMETHEUS})


class _StandalonePage(BasePage):
    def __init__(self, socket: web.WebSocketResponse, console: StandaloneConsole) -> None:
        super().__init__(socket)
        self._console = console

    async def _do(self, request: Any) -> Any:
        if isinstance(request, FollowWrites):
            self._follows_writes = request.on
            return None
        return await self._console.run(request)

    async def _report_state(self) -> None:
        shown = {"sections": self._console.sections, "engine": self._console.engine}
        await self._send({"push": "state", "login": False, "data": True, **shown})

    async def _report_news(self) -> None:
        # A watch on all keys would carry every value here, so the page of keys polls instead.
        while True:
            await asyncio.sleep(SECONDS)
            await self._send({"push": "written" if self._follows_writes else "heartbeat"})
