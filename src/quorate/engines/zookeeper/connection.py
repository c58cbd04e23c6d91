"""One connection to a ZooKeeper server: sends requests, and receives their answers in order.

Invariant: this layer never retries. When the connection ends, all unanswered requests fail with
ConnectionLost; their writes may have happened.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any, Final, NamedTuple, cast

from quorate.codecs.zookeeper import records
from quorate.codecs.zookeeper.records import (
    Code,
    Notification,
    Operation,
    Reader,
    RecordError,
    integer,
)
from quorate.errors import (
    ConnectionLost,
    InvalidRequest,
    LimitExceeded,
    QuorateError,
    QuotaExceeded,
    Refused,
    Unauthenticated,
    UnsupportedByEngine,
)
from quorate.platforms.sockets import bytes_taken
from quorate.runtime.concurrency.tasks import resolve, shielded, wait_for_one

HEADER_BYTES: Final = 8
"""The number and the operation of a request."""
_LENGTH_BYTES: Final = 4
_FRAME_BYTES_MAX: Final = 64 * 1024 * 1024
"""More than any ZooKeeper server sends."""
_TRANSFER_BYTES: Final = 8 * 1024
"""Less is no sign of a large transfer: the kernel of a frozen server still takes small requests."""


class Request(NamedTuple):
    """A request: the operation, and its encoded record."""

    operation: Operation
    body: bytes


NOTHING: Final = Request(Operation.MULTI, records.multi(()))
"""A write that changes nothing, but needs a majority like any write."""


class Reply(NamedTuple):
    """An answer: the last transaction applied (zxid), the error code, and the rest to decode."""

    zxid: int
    code: int
    reader: Reader


class Connection(asyncio.Protocol):
    """A connection. `on_event` gets the events of watches, `on_end` is called when it ends."""

    def __init__(
        self, on_event: Callable[[Notification, int], None], on_end: Callable[[], None]
    ) -> None:
        self._on_event = on_event
        self._on_end = on_end
        self._transport: asyncio.Transport | None = None
        self._received = bytearray()
        loop = asyncio.get_running_loop()
        self._loop = loop
        self._granted: asyncio.Future[records.Session] = loop.create_future()
        self._waiting: deque[asyncio.Future[Reply]] = deque()
        self._pings: deque[asyncio.Future[None]] = deque()
        self._authentication: asyncio.Future[int] = loop.create_future()
        self._xid = 0
        self._received_bytes = 0
        self.zxid = 0
        """The last transaction that the server has applied, as far as is known."""
        self.ended = False
        self._gone = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Store the transport."""
        # uvloop's transports have the same methods but another base class.
        self._transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        """Split the received data into frames, and handle each."""
        self._received += data
        self._received_bytes += len(data)
        start = 0
        while len(self._received) - start >= _LENGTH_BYTES and not self.ended:
            body = start + _LENGTH_BYTES
            end = body + int.from_bytes(self._received[start:body])
            if end - body > _FRAME_BYTES_MAX:
                self.abort()
            if len(self._received) < end:
                break
            start = end
            try:
                self._take(Reader(bytes(self._received[body:end])))
            except RecordError:
                # This is not a ZooKeeper server; the next address may be one.
                self.abort()
                break
        del self._received[:start]

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: ARG002  asyncio's signature
        """Fail all requests that wait for an answer."""
        self.ended = True
        error = ConnectionLost("the ZooKeeper server closed the connection")
        futures: list[asyncio.Future[Any]] = [self._granted, self._authentication]
        for future in (*futures, *self._waiting, *self._pings):
            if not future.done():
                future.set_exception(error)
                # Retrieve it, so that asyncio does not log errors that nobody waits for.
                future.exception()
        self._waiting.clear()
        self._pings.clear()
        self._gone.set()
        self._on_end()

    async def open(
        self, last_zxid: int, milliseconds: int, session: int, password: bytes
    ) -> records.Session:
        """Begin a session, or resume one. Raises ConnectionLost."""
        self._write(records.connect(last_zxid, milliseconds, session, password))
        return await shielded(self._granted)

    async def authenticate(self, scheme: str, secret: bytes) -> int:
        """Authenticate, and return the error code."""
        self._send(
            records.AUTHENTICATION,
            Request(Operation.AUTHENTICATE, records.authenticate(scheme, secret)),
        )
        return await shielded(self._authentication)

    def send(self, request: Request) -> asyncio.Future[Reply]:
        """Send a request. Answers come in the order of the requests."""
        future: asyncio.Future[Reply] = self._loop.create_future()
        if self.ended:
            future.set_exception(ConnectionLost("the connection to the server had ended"))
            return future
        self._xid = self._xid % 0x7FFFFFFF + 1
        self._send(self._xid, request)
        self._waiting.append(future)
        return future

    def ping(self) -> asyncio.Future[None]:
        """Send a ping; the future ends when the server answers it."""
        future: asyncio.Future[None] = self._loop.create_future()
        if self.ended:
            future.set_exception(ConnectionLost("the connection to the server had ended"))
            return future
        self._send(records.PING, Request(Operation.PING, b""))
        self._pings.append(future)
        return future

    async def wait(self, answer: asyncio.Future[Any], patience: float) -> None:
        """Wait for an answer. Raises TimeoutError after `patience` seconds without a transfer."""
        while True:
            before = self._moved_bytes()
            await wait_for_one(patience, answer)
            if answer.done():
                return
            if self._moved_bytes() - before < _TRANSFER_BYTES:
                raise TimeoutError
            self.ping()  # else the session would expire while its client only receives

    def abort(self) -> None:
        """Drop the connection."""
        if self._transport is not None:
            self._transport.abort()

    async def close(self) -> None:
        """Drop the connection, and wait until it has ended."""
        if self._transport is not None:
            self._transport.abort()
            await self._gone.wait()

    def _moved_bytes(self) -> int:
        opened = self._transport.get_extra_info("socket") if self._transport else None
        return self._received_bytes + (bytes_taken(opened.fileno()) if opened else 0)

    def _send(self, xid: int, request: Request) -> None:
        self._write(integer(xid) + integer(request.operation) + request.body)

    def _write(self, message: bytes) -> None:
        if self._transport is None or self.ended:
            raise ConnectionLost("the connection to the server had ended")
        self._transport.write(len(message).to_bytes(_LENGTH_BYTES) + message)

    def _take(self, reader: Reader) -> None:
        if not self._granted.done():
            self._granted.set_result(records.session(reader))
            return
        xid, zxid, code = records.header(reader)
        if xid == records.NOTIFICATION:
            # The event happened after the last transaction known to be applied.
            self._on_event(records.notification(reader), self.zxid)
            return
        if zxid > 0:
            self.zxid = max(self.zxid, zxid)
        if xid == records.PING:
            if self._pings:
                resolve(self._pings.popleft(), None)
        elif xid == records.AUTHENTICATION:
            resolve(self._authentication, code)
        elif self._waiting:
            resolve(self._waiting.popleft(), Reply(zxid, code, reader))
        else:
            raise RecordError("an answer without a request")
        if code == Code.SESSION_EXPIRED:
            self.abort()


# ZooKeeper's error codes (`KeeperException.Code`), and our errors.
_BY_CODE: Final[dict[int, tuple[type[QuorateError], str]]] = {
    Code.NO_AUTH: (Unauthenticated, "the znodes' ACL does not allow it"),
    Code.AUTHENTICATION_FAILED: (Unauthenticated, "the user or the password is wrong"),
    Code.INVALID_ACL: (Unauthenticated, "this user cannot own the nodes that it creates"),
    Code.QUOTA_EXCEEDED: (QuotaExceeded, "a ZooKeeper quota is exceeded"),
    Code.BAD_ARGUMENTS: (InvalidRequest, "the path is invalid"),
    Code.MARSHALLING: (LimitExceeded, "it could not read the request: is it too large?"),
    Code.UNIMPLEMENTED: (UnsupportedByEngine, "the server is older than 3.6"),
}


def refusal(code: int) -> QuorateError:
    """Return our error for an error code of ZooKeeper."""
    kind, text = _BY_CODE.get(code, (Refused, "the server returned an error"))
    return kind(f"zookeeper: {text} (code {code})")
