"""Accepts connections from clients and other nodes.

Invariants: nobody gets past the handshake without a `Welcome`. The number of connections is
limited, also of those whose handshake has not finished.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from dataclasses import dataclass

from quorate.errors import ConnectionLost, FrameInvalid, TransportError
from quorate.runtime.connections.connection_budget import is_guest, welcome_peer
from quorate.runtime.ports import Listening, Network
from quorate.runtime.transport.connection import (
    HEADER_SIZE,
    Connection,
    OnLost,
    ignore_loss,
    logger,
    take_frame,
)
from quorate.runtime.transport.handshake import (
    HELLO_LIMIT,
    MAGIC,
    Answer,
    ConnectionLimits,
    Hello,
    Refusal,
    RefusalCode,
    Role,
    decode_hello,
    encode_answer,
)

MAXIMUM_CONNECTIONS = 10_000
MAXIMUM_HANDSHAKES = 1_000


@dataclass(frozen=True)
class ListenerEvents:
    """The callbacks of a listener.

    `welcome` decides about a hello (see `check_hello`), and may check the names in the certificate.
    It returns None if it forwards the connection, and answers by itself.
    `on_open` gets each new connection, and sets `connection.on_frames` for clients. The frames of
    peers go to `on_peer_frames` and `on_bulk_frames`, with the sender's node id. `on_lost` is
    called for each open connection that ends, unless `on_open` has set another callback.
    """

    welcome: Callable[[Hello, Connection], Answer | None]
    on_open: Callable[[Connection, Hello], None]
    on_peer_frames: Callable[[int, list[bytes]], None]
    on_bulk_frames: Callable[[int, list[bytes]], None]
    on_lost: OnLost = ignore_loss


class Listener:
    """Accepts connections, and reports them to `ListenerEvents`."""

    def __init__(
        self,
        network: Network,
        events: ListenerEvents,
        *,
        limits: ConnectionLimits | None = None,
        maximum_connections: int = MAXIMUM_CONNECTIONS,
    ) -> None:
        self._network = network
        self._limits = limits or ConnectionLimits()
        self._listening: Listening | None = None
        self._connections = _Connections(events, maximum_connections)

    @property
    def port(self) -> int:
        """The bound port, also if port 0 was requested."""
        if self._listening is None:
            raise RuntimeError("the listener has no port: it was not started, or was closed")
        return self._listening.port

    @property
    def connections(self) -> int:
        """The number of open connections."""
        return len(self._connections.open)

    async def start(self, host: str, port: int, *, tls: ssl.SSLContext | None) -> None:
        """Start to listen. Port 0 means any free port. Raises OSError."""
        if self._listening is not None:
            raise RuntimeError("the listener is already listening")
        self._listening = await self._network.listen(self.accept, host, port, tls)
        self._connections.closing = False

    async def close(self) -> None:
        """Stop listening, close all connections, and wait until they have ended."""
        self._connections.closing = True
        if self._listening is not None:
            self._listening.close()
            self._listening = None
        for connection in list(self._connections.in_handshake):
            connection.abort(ConnectionLost("this node is shutting down"))
        for connection in list(self._connections.open):
            connection.close("this node is shutting down")
        while everyone := [*self._connections.in_handshake, *self._connections.open]:
            await everyone[0].wait_lost()

    def accept(self) -> asyncio.Protocol:
        """Return the server's side of a new connection, on any kind of network."""
        return Connection(_ServerHandshake(self._connections), self._limits)


class _Connections:
    """All connections of a listener. They are in dicts, because sets have no fixed order."""

    def __init__(self, events: ListenerEvents, maximum_connections: int) -> None:
        self.events = events
        self.maximum = maximum_connections
        self.in_handshake: dict[Connection, None] = {}
        self.open: dict[Connection, None] = {}
        self.closing = False


class _ServerHandshake:
    """The server's side of the handshake."""

    __slots__ = ("_connections", "_hello", "_is_forwarded")

    def __init__(self, book: _Connections) -> None:
        self._connections = book
        self._hello: Hello | None = None
        self._is_forwarded = False

    def start(self, connection: Connection) -> bytes:
        book = self._connections
        book.in_handshake[connection] = None
        if book.closing:  # a TLS handshake may end after the listener did
            connection.abort(ConnectionLost("this node is shutting down"))
        elif len(book.in_handshake) > MAXIMUM_HANDSHAKES:
            connection.abort(ConnectionLost("too many connections are in their handshake"))
        return b""

    def receive(self, connection: Connection, buffer: bytearray) -> int:
        if self._is_forwarded:
            raise FrameInvalid("the client did not wait for the answer to its hello")
        # Checked from the first byte on, so that other programs are disconnected at once.
        if not MAGIC.startswith(buffer[: len(MAGIC)]):
            raise FrameInvalid(
                "the first bytes are not Quorate's protocol: another program connected"
            )
        payload = take_frame(buffer, len(MAGIC), HELLO_LIMIT)
        if payload is None:
            return 0
        hello = decode_hello(payload)
        answer = self._answer(hello, connection)
        if answer is None:
            self._is_forwarded = True
            return 0
        connection.send(encode_answer(answer))
        if isinstance(answer, Refusal):
            logger.debug("refused %s: %s", connection.peer_address, answer.message)
            connection.close(answer.message)
            return 0
        self._hello = hello
        return len(MAGIC) + HEADER_SIZE + len(payload)

    def opened(self, connection: Connection) -> None:
        book, hello = self._connections, self._hello
        assert hello is not None
        del book.in_handshake[connection]
        book.open[connection] = None
        events = book.events
        connection.on_lost = events.on_lost
        if hello.role is not Role.CLIENT:
            welcome_peer(connection.socket)
            deliver = events.on_peer_frames if hello.role is Role.PEER else events.on_bulk_frames
            node_id = hello.node_id
            connection.on_frames = lambda _, frames: deliver(node_id, frames)
        events.on_open(connection, hello)

    def ended(self, connection: Connection, error: TransportError) -> None:
        self._connections.in_handshake.pop(connection, None)
        self._connections.open.pop(connection, None)
        if self._hello is None and not self._is_forwarded:
            logger.debug("no handshake with %s: %s", connection.peer_address, error)

    def _answer(self, hello: Hello, connection: Connection) -> Answer | None:
        # Peers are always accepted, or clients could separate the nodes of a cluster.
        if hello.role is Role.CLIENT and len(self._connections.open) >= self._connections.maximum:
            return Refusal(
                RefusalCode.BUSY,
                f"this node has reached its limit of {self._connections.maximum} connections: use "
                "another node, or raise the limit",
            )
        if hello.role is Role.CLIENT and is_guest(connection.socket):
            return Refusal(
                RefusalCode.BUSY,
                "this node has reached its open file limit: use another node, or raise the limit "
                "(ulimit -n)",
            )
        return self._connections.events.welcome(hello, connection)
