"""Sends the requests of httpx clients to the instances of a service.

If an instance can't be connected to, the next one gets the request, whatever its method, since
nothing was sent. A request that fails later is not retried, since it may have been processed.
"""

from __future__ import annotations

from typing import Final

from quorate.discovery import Provider
from quorate.errors import NoInstance
from quorate.recipes.registry import Instance

try:
    import httpx
except ModuleNotFoundError as _missing:
    raise ModuleNotFoundError(
        "quorate.discovery.httpx needs httpx: pip install httpx", name=_missing.name
    ) from _missing

NOT_CONNECTED: Final = (httpx.ConnectError, httpx.ConnectTimeout)


class AsyncViewTransport(httpx.AsyncBaseTransport):
    """The transport of an `httpx.AsyncClient` for one service.

        httpx.AsyncClient(mounts={"all://api": AsyncViewTransport(view)})

    Then `http://api/` goes to the instances in round-robin order. An instance that can't be
    connected to is reported down to the view. The Host header and the name in the certificate are
    still those of the service. If the service has no instance, a request raises
    `httpx.ConnectError`.

    `transport` sends the requests, by default a new `httpx.AsyncHTTPTransport`. Use it for this
    service alone, since it reuses connections to an address regardless of the host name they were
    opened for.
    """

    def __init__(
        self, service: Provider, transport: httpx.AsyncBaseTransport | None = None
    ) -> None:
        self._service = service
        self._transport: httpx.AsyncBaseTransport = transport or httpx.AsyncHTTPTransport()

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        """Send a request. Raises the same errors as httpx's own transports."""
        tries = len(self._service.instances)
        while True:
            instance = _picked(self._service, request)
            tries -= 1
            try:
                return await self._transport.handle_async_request(_sent_to(instance, request))
            except NOT_CONNECTED:
                self._service.report_down(instance)
                if tries <= 0:
                    raise

    async def aclose(self) -> None:
        """Close the inner transport."""
        await self._transport.aclose()


class ViewTransport(httpx.BaseTransport):
    """Like `AsyncViewTransport`, for an `httpx.Client` and a view of the blocking `Client`."""

    def __init__(self, service: Provider, transport: httpx.BaseTransport | None = None) -> None:
        self._service = service
        self._transport: httpx.BaseTransport = transport or httpx.HTTPTransport()

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        """Send a request. Raises the same errors as httpx's own transports."""
        tries = len(self._service.instances)
        while True:
            instance = _picked(self._service, request)
            tries -= 1
            try:
                return self._transport.handle_request(_sent_to(instance, request))
            except NOT_CONNECTED:
                self._service.report_down(instance)
                if tries <= 0:
                    raise

    def close(self) -> None:
        """Close the inner transport."""
        self._transport.close()


def _picked(service: Provider, request: httpx.Request) -> Instance:
    try:
        return service.pick()
    except NoInstance as error:
        # Callers of httpx expect its errors.
        raise httpx.ConnectError(str(error), request=request) from error


def _sent_to(instance: Instance, request: httpx.Request) -> httpx.Request:
    """Return the request for one instance; its Host header names the service still."""
    return httpx.Request(
        request.method,
        request.url.copy_with(host=instance.host, port=instance.port),
        headers=request.headers,
        stream=request.stream,
        extensions={"sni_hostname": request.url.host, **request.extensions},
    )
