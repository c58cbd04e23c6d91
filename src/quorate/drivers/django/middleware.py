"""Middleware that lets a request read from local replicas. Put it first in MIDDLEWARE."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from asgiref.sync import iscoroutinefunction, markcoroutinefunction

from quorate.drivers.scopes import read_scope


class ReadScopeMiddleware:
    """Runs each request in a `quorate.sql.read_scope`. A streamed body reads from the nodes."""

    sync_capable = async_capable = True

    def __init__(self, get_response: Callable[[Any], Any]) -> None:
        self._get_response = get_response
        self._is_async = iscoroutinefunction(get_response)
        if self._is_async:
            markcoroutinefunction(self)

    def __call__(self, request: Any) -> Any:
        """Return the response, or under ASGI a coroutine for it."""
        if self._is_async:
            return self._respond(request)
        with read_scope():
            return self._get_response(request)

    async def _respond(self, request: Any) -> Any:
        with read_scope():
            return await self._get_response(request)
