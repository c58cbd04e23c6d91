"""Hrana over a WebSocket, which has many streams. Each answers its requests in order."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, suppress
from functools import partial
from itertools import islice
from typing import Any, Final, TypeAlias

from aiohttp import WSCloseCode, WSMsgType, web

from quorate.errors import PermissionDenied, QuorateError, Unauthenticated
from quorate.gateways.libsql import requests
from quorate.gateways.libsql.batches import answer, run_batch
from quorate.gateways.libsql.callers import Callers, User
from quorate.gateways.libsql.errors import HranaError, ProtocolError, encode_error
from quorate.gateways.libsql.results import Response, cursor_entries, encode
from quorate.gateways.libsql.statements import StoredTexts
from quorate.gateways.libsql.stream import Stream, StreamState
from quorate.node.clients.logins import Login
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.monitoring import audit

PROTOCOLS: Final = ("hrana3", "hrana2", "hrana1")
SOCKETS_MAX: Final = 1_024
HELLO_SECONDS: Final = 10.0
STREAMS_MAX: Final = 1_024
"""How many streams a WebSocket may name, with those that have failed to open."""
PENDING_MAX: Final = 2_048
"""While so many requests are unanswered, or their bytes fill a message, no more are read."""
ENTRIES_MAX: Final = 1_000
"""How many entries of a cursor a response has."""
REASON_BYTES_MAX: Final = 120
"""What fits into the frame that closes a WebSocket."""

Work: TypeAlias = Callable[[], Awaitable[Any]]

logger: logging.Logger = logging.getLogger("quorate.node")


class SocketStream:
    """A stream of a WebSocket, with its cursor."""

    def __init__(self) -> None:
        self.turn = asyncio.Lock()
        self.closing = AsyncExitStack()
        self.opened: Stream | None = None
        self.cursor_id: int | None = None
        self.entries: Iterator[dict[str, Any]] | None = None


class Socket:
    """Serves one WebSocket to a database."""

    def __init__(self, socket: web.WebSocketResponse, callers: Callers, database: str) -> None:
        self._socket = socket
        self._callers = callers
        self._database = database
        self._token = ""
        self._user: User | None = None
        self._login: Login | None = None
        self._texts = StoredTexts()
        self._streams: dict[int, SocketStream] = {}
        self._cursors: dict[int, SocketStream] = {}
        self._unclosed: dict[SocketStream, None] = {}
        self._scope = TaskScope(self._failed)
        self._pending_bytes = self._pending = 0
        self._answered = asyncio.Event()
        self._closing: asyncio.Task[bool] | None = None

    async def run(self) -> None:
        """Answer until the WebSocket ends, and then roll back the transactions of its streams."""
        try:
            async with asyncio.timeout(HELLO_SECONDS):
                goes_on = await self._receive()
            while goes_on:
                goes_on = await self._receive()
        except TimeoutError:
            self._end(WSCloseCode.POLICY_VIOLATION, "no hello was answered in time")
        except ProtocolError as error:
            self._end(WSCloseCode.PROTOCOL_ERROR, str(error))
        finally:
            await self._scope.close()
            self._callers.logins.release(self)
            await asyncio.gather(*(each.closing.aclose() for each in self._unclosed))
            await (self._closing or self._socket.close())

    async def _receive(self) -> bool:
        """Take the next message. Return False after the last one."""
        while self._pending >= PENDING_MAX or self._pending_bytes >= requests.REQUEST_BYTES_MAX:
            self._answered.clear()
            await self._answered.wait()
        received = await self._socket.receive()
        if received.type is WSMsgType.BINARY:
            raise ProtocolError("messages are JSON in text frames: Protobuf is not supported")
        if received.type is not WSMsgType.TEXT or self._closing is not None:
            return False
        message = requests.decode(requests.SOCKET_MESSAGE, received.data)
        if isinstance(message, requests.Hello):
            return await self._hello(message.jwt or "")
        if self._user is None:
            raise ProtocolError("the first message must be a hello")
        try:
            self._callers.check(self._login)
            held, work = self._plan(message.request, self._user)
        except ProtocolError:
            raise
        except QuorateError as error:
            await self._refuse(message.request_id, error)
            if isinstance(error, Unauthenticated):
                self._end(WSCloseCode.POLICY_VIOLATION, str(error))
            return True
        self._pending += 1
        self._pending_bytes += (size := len(received.data))
        self._scope.spawn(self._answer(message.request_id, held, work, size), name="libsql")
        return True

    async def _hello(self, token: str) -> bool:
        try:
            await self._check(token)
        except QuorateError as error:
            await self._send({"type": "hello_error", "error": encode_error(error)})
            return False
        self._token = token
        await self._send({"type": "hello_ok"})
        return True

    async def _check(self, token: str) -> None:
        user, login = await self._callers.user_of(token)
        if self._user not in (None, user):
            raise Unauthenticated("the login of this WebSocket has ended: open a new one")
        if login is not None:
            close = partial(self._end, WSCloseCode.POLICY_VIOLATION)
            self._callers.logins.hold(self, login, audit.current(), close, SOCKETS_MAX)
        self._user, self._login = user, login

    def _plan(self, request: requests.SocketRequest, user: User) -> tuple[SocketStream, Work]:
        """Note what a request means for later ones, and return what is left to do, and where."""
        self._texts.resolve(request)
        if isinstance(request, requests.StoreSql | requests.CloseSql):
            return SocketStream(), partial(asyncio.sleep, 0, self._texts.change(request))
        if isinstance(request, requests.OpenStream):
            if request.stream_id in self._streams or len(self._streams) >= STREAMS_MAX:
                raise ProtocolError(f"the stream's id is in use, or {STREAMS_MAX} are open")
            held = self._streams[request.stream_id] = SocketStream()
            self._unclosed[held] = None
            return held, partial(self._open, held, user)
        if isinstance(request, requests.FetchCursor | requests.CloseCursor):
            return self._plan_cursor(request)
        return self._plan_on_stream(request)

    def _plan_on_stream(
        self, request: requests.StreamRequest | requests.OpenCursor | requests.CloseStream
    ) -> tuple[SocketStream, Work]:
        if request.stream_id not in self._streams:
            raise ProtocolError(f"there is no stream {request.stream_id}")
        held = self._streams[request.stream_id]
        if isinstance(request, requests.CloseStream):
            del self._streams[request.stream_id]
            if held.cursor_id is not None:
                del self._cursors[held.cursor_id]
            return held, partial(self._close, held)
        if held.cursor_id is not None:
            raise ProtocolError("the stream has an open cursor")
        if isinstance(request, requests.OpenCursor):
            if request.cursor_id in self._cursors:
                raise ProtocolError(f"the cursor {request.cursor_id} is already open")
            held.cursor_id, self._cursors[request.cursor_id] = request.cursor_id, held
        return held, partial(self._run, held, request)

    def _plan_cursor(
        self, request: requests.FetchCursor | requests.CloseCursor
    ) -> tuple[SocketStream, Work]:
        held = self._cursors.get(request.cursor_id, SocketStream())
        if isinstance(request, requests.FetchCursor):
            return held, partial(_fetch, held, min(request.max_count, ENTRIES_MAX))
        self._cursors.pop(request.cursor_id, None)
        held.cursor_id = None
        return held, partial(_close_cursor, held)

    async def _answer(self, number: int, held: SocketStream, work: Work, size: int) -> None:
        try:
            async with held.turn:
                response = await work()
                await self._send(
                    {"type": "response_ok", "request_id": number, "response": response}
                )
        except ProtocolError as error:
            self._end(WSCloseCode.PROTOCOL_ERROR, str(error))
        except QuorateError as error:
            await self._refuse(number, error)
        finally:
            self._pending -= 1
            self._pending_bytes -= size
            self._answered.set()

    async def _open(self, held: SocketStream, user: User) -> dict[str, str]:
        opening = self._callers.stream(user, self._database, StreamState())
        held.opened = await held.closing.enter_async_context(opening)
        return {"type": "open_stream"}

    async def _close(self, held: SocketStream) -> dict[str, str]:
        await held.closing.aclose()
        del self._unclosed[held]
        return {"type": "close_stream"}

    async def _run(
        self, held: SocketStream, request: requests.StreamRequest | requests.OpenCursor
    ) -> Any:
        stream = held.opened
        if stream is None or self._closing is not None:
            raise HranaError("STREAM_CLOSED", "the stream is not open")
        try:
            await self._check(self._token)
        except QuorateError as error:
            # Requests that were sent after this one count on it: it may be their BEGIN.
            held.opened = None
            await held.closing.aclose()
            if isinstance(error, Unauthenticated | PermissionDenied):
                self._end(WSCloseCode.POLICY_VIOLATION, str(error))
            raise
        if not isinstance(request, requests.OpenCursor):
            return await answer(stream, request, Response())
        held.entries = cursor_entries(await run_batch(stream, request.batch.steps, Response()))
        return {"type": "open_cursor"}

    async def _refuse(self, number: int, error: QuorateError) -> None:
        await self._send(
            {"type": "response_error", "request_id": number, "error": encode_error(error)}
        )

    async def _send(self, message: dict[str, Any]) -> None:
        with suppress(ConnectionError):  # `run` notices the end
            await self._socket.send_frame(encode(message), WSMsgType.TEXT)

    def _end(self, code: WSCloseCode, reason: str) -> None:
        if self._closing is None:
            message = reason.encode("ascii", "replace")[:REASON_BYTES_MAX]
            self._closing = asyncio.create_task(self._socket.close(code=code, message=message))

    def _failed(self, name: str, error: BaseException) -> None:
        logger.error("a request of %s failed", name, exc_info=error)
        self._end(WSCloseCode.INTERNAL_ERROR, "the node has failed: see its log")


async def _fetch(held: SocketStream, count: int) -> dict[str, Any]:
    if held.entries is None:
        raise HranaError("CURSOR_CLOSED", "the cursor is not open")
    entries = list(islice(held.entries, count))
    return {"type": "fetch_cursor", "entries": entries, "done": len(entries) < count}


async def _close_cursor(held: SocketStream) -> dict[str, str]:
    held.entries = None
    return {"type": "close_cursor"}
