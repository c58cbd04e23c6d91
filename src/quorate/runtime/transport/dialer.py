"""Opens connections to nodes.

Invariant: each error names the address and what to do. `Unavailable` may go away by itself,
`HandshakeRefused` will not, and `ConnectionLost` means that the other side closed the connection.
"""

from __future__ import annotations

import asyncio
import ssl
from dataclasses import dataclass, field
from typing import NoReturn

from msgspec.structs import replace

from quorate.errors import (
    ConnectionLost,
    FrameInvalid,
    HandshakeRefused,
    TransportError,
    Unavailable,
)
from quorate.runtime.connections.withdrawals import watch_certificate
from quorate.runtime.ports import Network
from quorate.runtime.transport.address import split_address
from quorate.runtime.transport.connection import (
    HEADER_SIZE,
    Connection,
    OnFrames,
    OnLost,
    Path,
    encode_frame,
    take_frame,
)
from quorate.runtime.transport.handshake import (
    HELLO_LIMIT,
    MAGIC,
    PROTOCOL_VERSION,
    ConnectionLimits,
    Forwarded,
    Hello,
    Refusal,
    RefusalCode,
    Welcome,
    decode_answer,
    encode_hello,
)
from quorate.runtime.transport.nested_tls import start_nested_tls


@dataclass(frozen=True)
class Dialer:
    """Opens connections through a network, with these limits and this TLS context."""

    network: Network
    tls: ssl.SSLContext | None = None
    limits: ConnectionLimits = field(default_factory=ConnectionLimits)

    async def dial(
        self, address: str, hello: Hello, *, on_frames: OnFrames, on_lost: OnLost
    ) -> tuple[Connection, Welcome]:
        """Connect to a node, do the handshake, and return the open connection.

        This takes at most `limits.handshake_seconds`. `on_frames` may be called before this method
        returns. `on_lost` is called only if the connection was open. Raises HandshakeRefused,
        ConnectionLost, Unavailable, and ConfigurationError for an invalid address.
        """
        host, port = split_address(address)
        handshake = _ClientHandshake(hello, address, on_frames, on_lost)
        connection = Connection(handshake, self.limits)
        seconds = self.limits.handshake_seconds
        try:
            async with asyncio.timeout(seconds):
                await self.network.connect(lambda: connection, host, port, self.tls)
                await handshake.settled()
                if is_forwarded := handshake.is_forwarded:
                    transport, inner = connection.release(), replace(hello, wanted="")
                    handshake = _ClientHandshake(inner, hello.wanted, on_frames, on_lost)
                    connection = Connection(handshake, self.limits)
                    await self._begin_anew(transport, connection, hello.wanted)
                    await handshake.settled()
            welcome = handshake.outcome()
        except TimeoutError as error:
            await _drop(connection)
            raise no_answer(address, seconds) from error
        except (OSError, UnicodeError) as error:  # the latter: a host that no name can be
            await _drop(connection)
            _raise_unreachable(address, error)
        except BaseException:
            await _drop(connection)
            raise
        node = welcome.cluster_id, welcome.node_id
        connection.path = Path(
            address, is_forwarded, handshake.seconds, node, bool(welcome.address)
        )
        return connection, welcome

    async def _begin_anew(
        self, transport: asyncio.Transport, connection: Connection, address: str
    ) -> None:
        """Start a connection within one that is forwarded to `address`. Raises OSError."""
        if self.tls is None:
            transport.set_protocol(connection)
            connection.connection_made(transport)
            return
        secured = await start_nested_tls(transport, connection, self.tls, split_address(address)[0])
        connection.connection_made(secured)
        watch_certificate(secured, self.tls)


def no_answer(address: str, seconds: float) -> Unavailable:
    """Return the error for a node that has stayed silent."""
    return Unavailable(
        f"{address} did not answer within {seconds:g} s: check that the node is running, that no "
        "firewall blocks the connection, and that both sides agree on TLS"
    )


class _ClientHandshake:
    """The client's side of the handshake."""

    def __init__(self, hello: Hello, address: str, on_frames: OnFrames, on_lost: OnLost) -> None:
        self._hello = hello
        self._address = address
        self._on_frames = on_frames
        self._on_lost = on_lost
        self._welcome: Welcome | None = None
        self._error: Exception | None = None
        self._waiter: asyncio.Future[None] | None = None
        self._is_passed_on = False
        self._began = 0.0
        self.seconds = 0.0
        """How long the answer took."""

    @property
    def is_forwarded(self) -> bool:
        """Whether the connection now leads to the wanted member."""
        return self._is_passed_on and self._error is None

    async def settled(self) -> None:
        """Wait until the handshake has succeeded or failed."""
        if self._welcome is None and self._error is None and not self._is_passed_on:
            self._waiter = asyncio.get_running_loop().create_future()
            await self._waiter

    def outcome(self) -> Welcome:
        """Return the node's welcome, or raise the error."""
        if self._error is not None:
            raise self._error
        assert self._welcome is not None
        return self._welcome

    def start(self, connection: Connection) -> bytes:
        connection.on_frames = self._on_frames
        connection.on_lost = self._on_lost
        self._began = asyncio.get_running_loop().time()
        return MAGIC + encode_frame(encode_hello(self._hello))

    def receive(self, connection: Connection, buffer: bytearray) -> int:
        payload = take_frame(buffer, 0, HELLO_LIMIT)
        if payload is None:
            return 0
        answer = decode_answer(payload)
        self.seconds = asyncio.get_running_loop().time() - self._began
        if isinstance(answer, Forwarded):
            if not self._hello.wanted:
                raise FrameInvalid("it forwards a connection that nobody asked it to")
            self._is_passed_on = True
            self._resolve(None)
            return 0
        error = self._check_answer(answer)
        if error is not None:
            self._resolve(error)
            connection.close(str(error))
            return 0
        assert isinstance(answer, Welcome)
        self._welcome = answer
        return HEADER_SIZE + len(payload)

    def opened(self, _: Connection) -> None:
        self._resolve(None)

    def ended(self, _: Connection, error: TransportError) -> None:
        # Also after `opened`: `dial` must not return a connection that has ended already.
        if isinstance(error, FrameInvalid):
            reason: Exception = HandshakeRefused(
                f"{self._address} does not speak Quorate's protocol ({error}): check the "
                "address, and that both sides agree on TLS"
            )
        elif isinstance(error.__cause__, ssl.SSLError):
            reason = _tls_refused(self._address, error.__cause__)
        else:
            reason = ConnectionLost(
                f"{self._address} hung up during the handshake ({error}): see that node's log; "
                "it may be stopping, expect TLS, or not trust your certificate"
            )
        reason.__cause__ = error
        self._resolve(reason)

    def _check_answer(self, answer: Welcome | Refusal) -> Exception | None:
        if not isinstance(answer, Welcome):
            message = f"{self._address} refused the connection: {answer.message}"
            if answer.code in (RefusalCode.BUSY, RefusalCode.UNREACHED):
                return Unavailable(message)
            refused = HandshakeRefused(message)
            refused.detail = answer.code
            return refused
        if answer.version != PROTOCOL_VERSION:
            return HandshakeRefused(
                f"{self._address} speaks protocol version {answer.version}, this side version "
                f"{PROTOCOL_VERSION}: install matching releases of quorate"
            )
        if self._hello.cluster_id not in {0, answer.cluster_id}:
            return HandshakeRefused(
                f"{self._address} belongs to cluster {answer.cluster_id:x}, not to cluster "
                f"{self._hello.cluster_id:x}: check the address"
            )
        return None

    def _resolve(self, error: Exception | None) -> None:
        if self._error is None:
            self._error = error
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)


async def _drop(connection: Connection) -> None:
    connection.abort(ConnectionLost("the handshake failed"))
    if connection.is_connected:
        await connection.wait_lost()


def _tls_refused(address: str, error: ssl.SSLError) -> HandshakeRefused:
    return HandshakeRefused(
        f"{address} and this side do not trust each other ({error}): check that both use TLS, "
        "that both certificates come from the same certificate authority (CA) and have not "
        "expired, and that the server's certificate is valid for this address"
    )


def _raise_unreachable(address: str, error: OSError | UnicodeError) -> NoReturn:
    if isinstance(error, ssl.SSLError):
        raise _tls_refused(address, error) from error
    reason = getattr(error, "strerror", None) or error
    raise Unavailable(
        f"{address} cannot be reached ({reason}): check that the node is running and that the "
        "address is correct"
    ) from error
