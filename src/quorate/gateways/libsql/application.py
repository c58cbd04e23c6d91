"""`LibsqlGateway`: answers the requests below `/db/` on a node's HTTP port."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator
from contextlib import suppress
from itertools import chain
from typing import Any, Final
from urllib.parse import quote, urlsplit

from aiohttp import WSCloseCode, web

from quorate.errors import LimitExceeded, PermissionDenied, QuorateError
from quorate.gateways.libsql import requests
from quorate.gateways.libsql.callers import Callers
from quorate.gateways.libsql.errors import (
    HranaError,
    ProtocolError,
    encode_error,
    overloaded,
    translate,
)
from quorate.gateways.libsql.over_http import Caller, HttpStreams
from quorate.gateways.libsql.over_websocket import PROTOCOLS, SOCKETS_MAX, Socket
from quorate.gateways.libsql.results import encode
from quorate.gateways.origins import reachable, refusal_of_page
from quorate.node.config import is_loopback
from quorate.node.node import Node
from quorate.runtime.monitoring import audit
from quorate.sql.names import check_name

PATH: Final = re.compile(
    r"/db/(?P<name>.*?[^/])(?:/+(?P<version>v[0-9](?:-protobuf)?)(?P<call>/pipeline|/cursor)?)?/*",
    re.DOTALL,
)
"""Some clients add a slash to a URL that ends with one."""
PATH_MAX: Final = 1_024
ROUTES: Final = {
    ("GET", "v2", None),
    ("GET", "v3", None),
    ("POST", "v2", "/pipeline"),
    ("POST", "v3", "/pipeline"),
    ("POST", "v3", "/cursor"),
}
BODIES_BYTES_MAX: Final = 256 * 1024 * 1024
"""How many bytes the bodies of all running requests may have."""
SMALL_BODY_BYTES: Final = 64 * 1024
"""Such a body is always taken, so that large or frozen requests don't keep all others out."""
BODY_SILENCE_SECONDS: Final = 60.0
WRITE_BYTES: Final = 256 * 1024
JSON: Final = "application/json"


class LibsqlGateway:
    """The gateway of one node."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._callers = Callers(node)
        self._http = HttpStreams(node, self._callers)
        self._sockets: dict[web.WebSocketResponse, None] = {}
        self._bodies_bytes = 0

    async def answer(self, request: web.Request) -> web.StreamResponse:
        """Answer a request for any path below `/db/`."""
        audit.enter("http", request.transport and request.transport.get_extra_info("peername"))
        try:
            return await self._route(request)
        except QuorateError as error:
            body, status = encode(encode_error(error)), translate(error).status
            # The JavaScript client reads the error only if the type has no charset.
            return web.Response(body=body, status=status, content_type=JSON)

    async def close(self) -> None:
        """End all streams and connections."""
        # First, so that no stream waits for the answer to its rollback.
        await self._callers.close()
        await self._http.close()
        for socket in list(self._sockets):
            await socket.close(code=WSCloseCode.GOING_AWAY, drain=False)

    async def _route(self, request: web.Request) -> web.StreamResponse:
        if reason := refusal_of_page(request, self._node):
            raise PermissionDenied(reason)
        path = PATH.fullmatch(request.path) if len(request.path) <= PATH_MAX else None
        if path is not None:
            check_name(path["name"])
            if not path["version"] and request.headers.get("Upgrade", "").lower() == "websocket":
                return await self._serve_socket(request, path["name"])
        if path is None or (request.method, path["version"], path["call"]) not in ROUTES:
            raise HranaError(
                "NOT_FOUND",
                "the URL of a database is /db/NAME/, with a trailing slash; it serves Hrana "
                "versions 2 and 3 in JSON, but not Protobuf or embedded replicas",
                404,
            )
        if request.method == "GET":
            return web.Response(text="Hrana is served here, in JSON\n")
        scheme, _, token = request.headers.get("Authorization", "").partition(" ")
        user, _ = await self._callers.user_of(token.strip() if scheme.lower() == "bearer" else "")
        caller = Caller(user, path["name"], self._own_url(request, path["name"]))
        body = bytearray()
        try:
            await self._read(request, body)
            if path["call"] == "/cursor":
                cursor = requests.decode(requests.CURSOR, body)
                head, entries = await self._http.cursor(caller, cursor)
                return await _send_lines(request, chain([head], entries))
            answered = await self._http.pipeline(caller, requests.decode(requests.PIPELINE, body))
            return web.Response(body=encode(answered), content_type=JSON)
        finally:
            self._bodies_bytes -= len(body)

    async def _read(self, request: web.Request, body: bytearray) -> None:
        too_large = LimitExceeded(
            f"a request can be at most {requests.REQUEST_BYTES_MAX} bytes: send less at once"
        )
        if (request.content_length or 0) > requests.REQUEST_BYTES_MAX:
            raise too_large
        while part := await _next_part(request):
            if len(body) + len(part) > requests.REQUEST_BYTES_MAX:
                raise too_large
            is_small = len(body) + len(part) <= SMALL_BODY_BYTES
            if self._bodies_bytes + len(part) > BODIES_BYTES_MAX and not is_small:
                raise overloaded(f"the running requests have {BODIES_BYTES_MAX} bytes")
            self._bodies_bytes += len(part)
            body.extend(part)

    async def _serve_socket(self, request: web.Request, database: str) -> web.StreamResponse:
        offered = request.headers.get("Sec-WebSocket-Protocol", PROTOCOLS[0]).split(",")
        if not {each.strip() for each in offered} & {*PROTOCOLS}:
            raise HranaError("PROTOCOL_ERROR", f"the subprotocols are {', '.join(PROTOCOLS)}")
        if len(self._sockets) >= SOCKETS_MAX:
            raise overloaded(f"this node has {SOCKETS_MAX} WebSockets")
        socket = web.WebSocketResponse(
            protocols=PROTOCOLS,
            heartbeat=60,
            timeout=1,
            max_msg_size=requests.REQUEST_BYTES_MAX,
            compress=False,
        )
        self._sockets[socket] = None
        try:
            await socket.prepare(request)
            await Socket(socket, self._callers, database).run()
        finally:
            del self._sockets[socket]
        return socket

    def _own_url(self, request: web.Request, database: str) -> str | None:
        """Return the URL of a database on this node; None if the client had better keep its own."""
        config = self._node.config
        url = config.http_url.rstrip("/")
        if not url:
            address = reachable(config.http, config.address)
            is_plain = config.http_tls == "off"
            # A token must not leave TLS, and a client from elsewhere can't reach a loopback.
            if is_plain and request.headers.get("X-Forwarded-Proto") == "https":
                return None
            used = urlsplit(f"//{request.host}").hostname or ""
            is_local = used in ("localhost", "::1") or used.startswith("127.")
            if len(self._node.configuration.members) == 1 or (
                is_loopback(address) and not is_local
            ):
                return None
            url = f"{'http' if is_plain else 'https'}://{address}"
        return f"{url}/db/{quote(database, safe='')}/"


async def _next_part(request: web.Request) -> bytes:
    """Return more of a request's body, or nothing at its end. Raises ProtocolError."""
    try:
        async with asyncio.timeout(BODY_SILENCE_SECONDS):
            return await request.content.readany()
    except TimeoutError:
        raise ProtocolError(f"the request body was idle for {BODY_SILENCE_SECONDS:g} s") from None
    except ConnectionError as error:
        raise ProtocolError("the client disconnected") from error


async def _send_lines(request: web.Request, lines: Iterator[Any]) -> web.StreamResponse:
    response = web.StreamResponse(headers={"Content-Type": "text/plain"})
    pending = bytearray()
    with suppress(ConnectionError):  # the client has left
        await response.prepare(request)
        for line in lines:
            pending += encode(line) + b"\n"
            if len(pending) >= WRITE_BYTES:
                await response.write(bytes(pending))
                pending.clear()
                await asyncio.sleep(0)
        await response.write_eof(bytes(pending))
    return response
