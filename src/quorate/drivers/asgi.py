"""Middleware for ASGI applications, such as those of FastAPI and Starlette."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, MutableMapping
from typing import Any

from quorate.drivers.scopes import read_scope
from quorate.sql.local_replica.scopes import CURRENT


class ReadScopeMiddleware:
    """Runs each HTTP request in a `quorate.sql.read_scope`, until its response begins.

    WebSockets, streamed bodies and background tasks read from the nodes.
    """

    def __init__(self, app: Callable[..., Awaitable[None]]) -> None:
        self._app = app

    async def __call__(
        self,
        scope: MutableMapping[str, Any],
        receive: Callable[[], Awaitable[Any]],
        send: Callable[[Any], Awaitable[None]],
    ) -> None:
        """Pass a connection on to the application."""
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        with read_scope():
            reads = CURRENT.get()

            def end_and_send(message: Any) -> Awaitable[None]:
                if reads is not None and message["type"] == "http.response.start":
                    reads.is_open = False
                return send(message)

            await self._app(scope, receive, end_and_send)
