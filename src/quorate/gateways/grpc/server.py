"""The gRPC server (`GrpcServer`): one port for gRPC and HTTP/1.1, with or without mutual TLS.

The first bytes of a connection decide its protocol (`ProtocolSniffer`).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from typing import Final, Protocol, cast

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError

from quorate.gateways.grpc.calls import logger
from quorate.gateways.grpc.connection import Connection
from quorate.gateways.grpc.frames import PREFACE
from quorate.gateways.grpc.limits import GrpcLimits
from quorate.gateways.grpc.methods import MethodTable, StreamMethod, UnaryMethod
from quorate.runtime.concurrency.pacer import Pacer
from quorate.runtime.connections.stalls import StallWatch
from quorate.runtime.ports import Listening, Network
from quorate.runtime.real.network import RealNetwork
from quorate.runtime.transport.tls import ReloadingContext, TlsConfig

HEAD_BYTES: Final = 64 * 1024
"""The server does not wait for longer HTTP/1.1 headers: aiohttp gets and refuses them."""
_HEAD_END: Final = b"\r\n\r\n"


class Acceptor(Protocol):
    """Accepts new connections, and provides a protocol for each."""

    handshake_seconds: float

    def arrived(self, sniffing: ProtocolSniffer) -> bool:
        """Add a new connection; return False if there are too many."""

    def gone(self, sniffing: ProtocolSniffer) -> None:
        """Remove a connection that has ended, or whose protocol is known now."""

    def http2(self) -> asyncio.Protocol:
        """Return the protocol for an HTTP/2 connection, after its preface."""

    def http1(self) -> asyncio.Protocol | None:
        """Return the protocol for an HTTP/1.1 connection; None: not served."""


class ProtocolSniffer(asyncio.Protocol):
    """Finds out whether a new connection uses HTTP/2 or HTTP/1.1, and passes it on.

    Invariant: a client that does not send its preface or its first headers in time is disconnected.
    """

    def __init__(self, door: Acceptor) -> None:
        self._door = door
        self._early = bytearray()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Wait for the first bytes, for a limited time."""
        # A cast, since uvloop's transports are Transports by shape only.
        self._transport = cast("asyncio.Transport", transport)
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(self._door.handshake_seconds, self.abort)
        if not self._door.arrived(self):
            logger.debug("refused a gRPC connection: too many are open")
            self.abort()

    def data_received(self, data: bytes) -> None:
        """Choose the protocol by the first bytes."""
        early = self._early
        early += data
        if early.startswith(PREFACE):
            self._hand_over(self._door.http2, len(PREFACE))
        elif PREFACE.startswith(early):
            return
        elif _HEAD_END in early or len(early) > HEAD_BYTES:
            StallWatch(self._transport)
            self._hand_over(self._door.http1, 0)

    def connection_lost(self, exc: Exception | None) -> None:
        """Forget a client that left before its protocol was known."""
        logger.debug("a connection closed before its first request: %s", exc or "closed")
        self._timer.cancel()
        self._door.gone(self)

    def abort(self) -> None:
        """Close the connection at once."""
        self._transport.abort()

    def _hand_over(self, taker: Callable[[], asyncio.Protocol | None], start: int) -> None:
        self._timer.cancel()
        protocol = taker()
        if protocol is None:
            self.abort()
            return
        self._door.gone(self)
        transport = self._transport
        transport.set_protocol(protocol)
        protocol.connection_made(transport)
        if rest := bytes(self._early[start:]):
            protocol.data_received(rest)


KEEPALIVE_SECONDS: Final = 75.0
"""How long an HTTP/1.1 connection may be idle."""


class _ClientErrorFilter(logging.Filter):
    """Keeps clients' mistakes out of the log."""

    def filter(self, record: logging.LogRecord) -> bool:
        error = record.exc_info[1] if record.exc_info else None
        return not isinstance(error, HttpProcessingError)


http_logger = logging.getLogger("quorate.grpc.http")
http_logger.addFilter(_ClientErrorFilter())


class GrpcServer:
    """Serves methods over gRPC, and an aiohttp application over HTTP/1.1 and HTTP/2.

    The keys of `methods` are paths, "/package.Service/Method". Without `http`, connections with
    HTTP/1.1 are closed.
    """

    port_name = "grpc"
    """What the audit log calls the port."""

    def __init__(
        self,
        methods: Mapping[str, UnaryMethod | StreamMethod],
        *,
        http: web.Application | None = None,
        limits: GrpcLimits | None = None,
        tls: TlsConfig | None = None,
        network: Network | None = None,
    ) -> None:
        self._methods = MethodTable(methods, has_pages=http is not None)
        self._application = http
        self._limits = limits or GrpcLimits()
        self._tls = tls
        self._network = network or RealNetwork()
        self._listening: Listening | None = None
        self._book: _ConnectionTable | None = None

    @property
    def port(self) -> int:
        """The port on which the server listens."""
        if self._listening is None:
            raise RuntimeError("the server has no port: it was not started, or was closed")
        return self._listening.port

    @property
    def connections(self) -> int:
        """The number of open connections of all protocols."""
        return 0 if self._book is None else self._book.connections

    async def start(self, host: str, port: int) -> None:
        """Start to listen; port 0 means any free port.

        Raises OSError if the port is taken, and ConfigurationError if the TLS files are invalid.
        """
        if self._book is not None:
            raise RuntimeError("the server listens already")
        tls = None
        if self._tls is not None:
            tls = ReloadingContext.for_server(self._tls, self.port_name, "grpc")
        runner = None
        if self._application is not None:
            runner = web.AppRunner(
                self._application,
                access_log=None,
                logger=http_logger,
                keepalive_timeout=KEEPALIVE_SECONDS,
                shutdown_timeout=self._limits.grace_seconds,
                # So that a watch ends with its client, even while it has nothing to send.
                handler_cancellation=True,
            )
            await runner.setup()
        book = self._book = _ConnectionTable(self._methods, self._limits, runner)
        try:
            self._listening = await self._network.listen(
                lambda: ProtocolSniffer(book), host, port, tls
            )
        except BaseException:
            await self.close()
            raise

    async def close(self) -> None:
        """Stop listening, wait `grace_seconds` for running calls, and end the others."""
        if self._listening is not None:
            self._listening.close()
            self._listening = None
        book = self._book
        if book is not None:
            await book.close()
            self._book = None


class _ConnectionTable:
    """The connections of a server. Uses dicts, because the order of sets is not repeatable."""

    def __init__(
        self, methods: MethodTable, limits: GrpcLimits, http: web.AppRunner | None
    ) -> None:
        self.handshake_seconds = limits.handshake_seconds
        self.pacer = Pacer()
        self._methods = methods
        self._limits = limits
        self._http = http
        self._young: dict[ProtocolSniffer, None] = {}
        self._open: dict[Connection, None] = {}
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._closing = False
        self._changed = asyncio.Event()

    @property
    def connections(self) -> int:
        """The number of open connections."""
        server = None if self._http is None else self._http.server
        others = 0 if server is None else len(server.connections)
        return len(self._young) + len(self._open) + others

    def arrived(self, sniffing: ProtocolSniffer) -> bool:
        """Add a new connection; return False if there are too many."""
        self._young[sniffing] = None
        return not self._closing and self.connections <= self._limits.connections

    def gone(self, sniffing: ProtocolSniffer) -> None:
        """Remove a connection that has ended, or whose protocol is known now."""
        self._young.pop(sniffing, None)
        self._changed.set()

    def http2(self) -> asyncio.Protocol:
        """Return the protocol for an HTTP/2 connection."""
        return Connection(self, self._methods, self._limits)

    def http1(self) -> asyncio.Protocol | None:
        """Return the protocol for an HTTP/1.1 connection; None: not served."""
        server = None if self._http is None else self._http.server
        return None if server is None else server()

    def opened(self, connection: Connection) -> None:
        """Add an HTTP/2 connection."""
        self._open[connection] = None

    def lost(self, connection: Connection) -> None:
        """Remove an HTTP/2 connection that has ended."""
        del self._open[connection]
        self._changed.set()

    def outlive(self, task: asyncio.Task[None]) -> None:
        """Keep a reference to a task until it ends."""
        self._tasks[task] = None
        task.add_done_callback(self._ended)

    async def close(self) -> None:
        """Close all connections; return when they and their calls have ended."""
        await asyncio.gather(self._close_http2(), self._close_http1())

    async def _close_http1(self) -> None:
        if self._http is not None:
            await self._http.cleanup()

    async def _close_http2(self) -> None:
        self._closing = True
        for young in list(self._young):
            young.abort()
        for connection in list(self._open):
            connection.drain()
        try:
            async with asyncio.timeout(self._limits.grace_seconds):
                await self._emptied()
        except TimeoutError:
            for connection in list(self._open):
                connection.cut()
            await self._emptied()

    async def _emptied(self) -> None:
        while self._young or self._open or self._tasks:
            self._changed.clear()
            await self._changed.wait()

    def _ended(self, task: asyncio.Task[None]) -> None:
        del self._tasks[task]
        self._changed.set()
