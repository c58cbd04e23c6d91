"""`Console`: answers the requests of browsers on a node's HTTP port.

It serves the page with its scripts, the connection of each open page, and transfers of files.

Invariants against pages of other origins: there is no cookie, so that a browser adds nothing by
itself to a request. A connection is refused if its page came from elsewhere. While no login is
needed, the page must have been opened by an address or a name of this machine, or a stranger's name
that leads here could pass for it. An address for a transfer is secret and works once.
"""

from __future__ import annotations

import mimetypes
import secrets
import time
from collections.abc import Callable, Iterable
from contextlib import aclosing, suppress
from functools import partial
from importlib.resources import files
from importlib.resources.abc import Traversable
from typing import Final
from urllib.parse import quote

from aiohttp import web

from quorate.errors import PathMissing, QuorateError
from quorate.gateways.console.observer import Observer
from quorate.gateways.console.page import MESSAGE_BYTES_MAX, Access, BasePage, Control, Page
from quorate.gateways.console.shared_answers import SharedAnswers
from quorate.gateways.origins import refusal_of_page
from quorate.gateways.user_clients import UserClients
from quorate.node.clients.logins import Login
from quorate.node.node import Node
from quorate.runtime.monitoring import audit

TRANSFER_SECONDS: Final = 60.0
"""How long the address for a transfer may be used."""
SOCKET: Final = "/console/socket"
TRANSFER: Final = "/console/transfer/"
ASSETS: Final = {"/": "index.html"}
TYPES: Final = {
    ".js": "text/javascript",
    ".css": "text/css",
    ".html": "text/html",
    ".svg": "image/svg+xml",
}
POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; "
    "connect-src 'self' {others}; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)
"""No script runs that is not in the package, whatever the keys of users have in them."""


class Console:
    """The console of one node.

    With `is_open`, everybody who reaches it may see and change everything while accounts are off.
    `control` starts and stops the nodes of `quorate dev`.
    """

    def __init__(self, node: Node, *, is_open: bool, control: Control | None) -> None:
        self._node = node
        self._clients = UserClients(node)
        self._observer = Observer(node)
        self._transfers: dict[str, tuple[Login | None, str, float]] = {}
        """The login, the path and the end of each open transfer, by its secret."""
        self._access = Access(
            node=node,
            clients=self._clients,
            observer=self._observer,
            answers=SharedAnswers(),
            is_open=is_open,
            control=control,
            open_transfer=self._open_transfer,
        )
        self._pages = OpenPages()

    async def answer(self, request: web.Request) -> web.StreamResponse:
        """Answer a request for any path below `/`."""
        audit.enter("http", request.transport and request.transport.get_extra_info("peername"))
        if request.path == SOCKET:
            if reason := refusal_of_page(request, self._node):
                raise web.HTTPForbidden(text=reason)
            return await self._pages.serve(request, partial(Page, access=self._access))
        if request.path.startswith(TRANSFER):
            return await self._transfer(request)
        is_index = request.path in {"/", "/console/index.html"}
        return asset(request, await self._observer.find_consoles() if is_index else ())

    async def close(self) -> None:
        """Close all pages and connections."""
        await self._pages.close()
        await self._clients.close()

    def _open_transfer(self, login: Login | None, path: str) -> str:
        now = time.monotonic()
        for old in [each for each, (_, _, end) in self._transfers.items() if end < now]:
            del self._transfers[old]
        secret = secrets.token_urlsafe(32)
        self._transfers[secret] = login, path, now + TRANSFER_SECONDS
        return f"{TRANSFER}{secret}"

    async def _transfer(self, request: web.Request) -> web.StreamResponse:
        """Send a file to the browser, or take one from it."""
        found = self._transfers.pop(request.path.removeprefix(TRANSFER), None)
        if found is None or found[2] < time.monotonic():
            raise web.HTTPForbidden(
                text="this link has already been used, or has expired: try again"
            )
        login, path, _ = found
        try:
            user = self._node.logins.account_of(login).name if login else ""
            async with self._clients.client_of(user) as client:
                if request.method == "PUT":
                    async with client.files.writer(path) as writer:
                        async for part in request.content.iter_any():
                            await writer.write(part)
                    return web.Response(status=204)
                reader = await client.files.reader(path)
                answer = web.StreamResponse(headers=_download_headers(path))
                answer.content_length = reader.size
                try:
                    with suppress(ConnectionError):  # the browser has left, or was dropped
                        await answer.prepare(request)
                        async with aclosing(reader.pieces()) as pieces:
                            async for piece in pieces:
                                await answer.write(piece)
                finally:
                    reader.release()
                return answer
        except PathMissing as error:
            raise web.HTTPNotFound(text=str(error)) from error
        except QuorateError as error:
            raise web.HTTPConflict(
                text=str(error), headers={"X-Error": type(error).__name__}
            ) from error


class OpenPages:
    """The connections of all open pages."""

    def __init__(self) -> None:
        self._sockets: dict[web.WebSocketResponse, None] = {}

    async def serve(
        self, request: web.BaseRequest, page_of: Callable[[web.WebSocketResponse], BasePage]
    ) -> web.StreamResponse:
        """Accept a connection, and serve its page until it is closed."""
        socket = web.WebSocketResponse(heartbeat=20, max_msg_size=MESSAGE_BYTES_MAX, compress=False)
        await socket.prepare(request)
        self._sockets[socket] = None
        try:
            await page_of(socket).run()
        finally:
            del self._sockets[socket]
        return socket

    async def close(self) -> None:
        """Close all connections."""
        for socket in list(self._sockets):
            await socket.close()


def asset(request: web.BaseRequest, others: Iterable[str] = ()) -> web.Response:
    """Return a file of the page. It may connect to its own origin, and to `others`."""
    name = ASSETS.get(request.path, request.path.removeprefix("/console/"))
    parts = name.split("/")
    found: Traversable = files("quorate.gateways.console").joinpath("assets", *parts)
    # No path leads out of the package.
    is_name = all(part and not part.startswith(".") for part in parts)
    if request.method != "GET" or not is_name or not found.is_file():
        raise web.HTTPNotFound
    kind = TYPES.get(name[name.rfind(".") :], "text/plain")
    return web.Response(
        body=found.read_bytes(),
        content_type=kind,
        charset="utf-8",
        headers={
            "Content-Security-Policy": POLICY.format(others=" ".join(others)),
            "Cache-Control": "no-cache",
            "X-Content-Type-Options": "nosniff",
            "Referrer-Policy": "no-referrer",
        },
    )


def _download_headers(path: str) -> dict[str, str]:
    name = path.rpartition("/")[2]
    return {
        # Always a download: a page among the files must not run here.
        "Content-Disposition": f"attachment; filename*=UTF-8''{quote(name, safe='')}",
        "Content-Type": mimetypes.guess_type(name)[0] or "application/octet-stream",
        "Content-Security-Policy": "sandbox",
        "X-Content-Type-Options": "nosniff",
    }
