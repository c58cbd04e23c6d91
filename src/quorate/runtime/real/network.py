"""Real network connections: TCP and UDP.

Invariants: this module retries nothing, and does not interpret the data. An `OSError`
(`ssl.SSLError` is one) goes to the caller unchanged, who can say what to do about it. Sending a
datagram never waits: while a host name is looked up, its datagrams are lost. Names are looked up
again from time to time, since a host may move.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import socket
import ssl
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from quorate.platforms import forks, sockets
from quorate.runtime.concurrency.tasks import TaskScope, shielded
from quorate.runtime.connections.withdrawals import watch_certificate
from quorate.runtime.interpreter.process_bound import FORKED, OwningProcess
from quorate.runtime.ports import DatagramSocket, Listening, Received

TLS_HANDSHAKE_SECONDS = 5.0
ABANDONED_SECONDS = 5.0
"""How long a cancelled connection attempt may still run."""

KEEPALIVE_SECONDS = 5
"""After this much silence, the kernel checks whether the other side is still there.

This matters for clients that only listen, such as watches: they have no unacknowledged data."""
KEEPALIVE_TRIES = 2
"""After so many checks without an answer, the kernel closes the connection."""


class RealNetwork:
    """TCP connections."""

    def __init__(self) -> None:
        self._process = OwningProcess()

    async def connect(
        self,
        factory: Callable[[], asyncio.Protocol],
        host: str,
        port: int,
        tls: ssl.SSLContext | None,
    ) -> None:
        """Connect a protocol that the factory creates. Raises OSError."""
        if not self._process.is_current:  # an inherited task must not act for the parent
            raise OSError(FORKED)
        loop = asyncio.get_running_loop()
        created: list[asyncio.Protocol] = []

        def create() -> asyncio.Protocol:
            created.append(factory())
            return created[-1]

        connecting = loop.create_task(
            loop.create_connection(
                create,
                host,
                port,
                ssl=tls,
                ssl_handshake_timeout=None if tls is None else TLS_HANDSHAKE_SECONDS,
                **sockets.connect_options(loop, host),
            )
        )
        try:
            transport, _ = await shielded(connecting)
        except asyncio.CancelledError:
            # If it is cancelled just after it has connected, uvloop closes the transport without
            # telling the protocol, whose owner may wait for that. So let it connect, then close it.
            connecting.add_done_callback(partial(_give_up, created))
            loop.call_later(ABANDONED_SECONDS, connecting.cancel)
            raise
        opened = transport.get_extra_info("socket")
        if opened is None or opened.fileno() < 0:
            # The connection is lost already, and the protocol was notified.
            return
        watch_certificate(transport, tls)
        forks.keep_from_children(opened.fileno())
        with sockets.borrowed(opened) as own:
            _configure(own)

    async def listen(
        self,
        factory: Callable[[], asyncio.Protocol],
        host: str,
        port: int,
        tls: ssl.SSLContext | None,
    ) -> Listening:
        """Accept connections, each with a new protocol from the factory. Raises OSError.

        If the host name has several addresses, only the first is used, so that there is one port.
        It is a port for peers too: see `Acceptor`.
        """
        return _accept(await open_listener(host, port), factory, tls, takes_peers=True)


class OpenedNetwork(RealNetwork):
    """A network that listens for clients on a socket that is already open.

    Several processes may share such a socket. Each connection goes to one of them.
    """

    def __init__(self, listener: socket.socket) -> None:
        super().__init__()
        self._listener = listener

    async def listen(
        self,
        factory: Callable[[], asyncio.Protocol],
        host: str,  # noqa: ARG002  it is bound
        port: int,  # noqa: ARG002  it is bound
        tls: ssl.SSLContext | None,
    ) -> Listening:
        """Accept connections, each with a new protocol from the factory. Raises OSError."""
        return _accept(self._listener, factory, tls, takes_peers=False)


def _accept(
    listener: socket.socket,
    factory: Callable[[], asyncio.Protocol],
    tls: ssl.SSLContext | None,
    *,
    takes_peers: bool,
) -> Listening:
    from quorate.runtime.connections.acceptor import Acceptor  # clients accept nothing

    return Acceptor(
        listener, factory, tls, handshake_seconds=TLS_HANDSHAKE_SECONDS, takes_peers=takes_peers
    )


async def open_listener(host: str, port: int) -> socket.socket:
    """Return a socket that is bound to an address but does not accept yet. Raises OSError."""
    loop = asyncio.get_running_loop()
    found = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    family, kind, protocol, _, address = found[0]
    listener = socket.socket(family, kind, protocol)
    try:
        sockets.allow_rebinding(listener)
        # Accepted sockets inherit these.
        _configure(listener)
        listener.bind(address)
    except BaseException:
        listener.close()
        raise
    return listener


def _configure(one: socket.socket) -> None:
    sockets.configure(one, KEEPALIVE_SECONDS, KEEPALIVE_TRIES)


def _give_up(
    created: list[asyncio.Protocol],
    connecting: asyncio.Task[tuple[asyncio.Transport, asyncio.Protocol]],
) -> None:
    """Close a connection that was established after its caller was cancelled."""
    if connecting.cancelled():
        # Whoever ends an event loop cancels every task, this one too.
        for protocol in created:
            protocol.connection_lost(None)
    elif connecting.exception() is None:
        transport, _ = connecting.result()
        transport.abort()


# Datagrams.

LOOK_UP_SECONDS: Final = 30.0
ADDRESSES_MAX: Final = 16_384
"""The maximum number of cached addresses. When it is reached, the cache is cleared."""

logger = logging.getLogger("quorate.datagrams")


class RealDatagrams:
    """UDP sockets."""

    async def open(self, received: Received, host: str, port: int) -> DatagramSocket:
        """Open a socket. If the port is in use, it gets any free one. Raises OSError.

        If the host name has several addresses, only the first is used, as for TCP.
        """
        loop = asyncio.get_running_loop()
        found = await loop.getaddrinfo(host, port, type=socket.SOCK_DGRAM, flags=socket.AI_PASSIVE)
        family, kind, protocol, _, address = found[0]
        one = socket.socket(family, kind, protocol)
        try:
            try:
                one.bind(address)
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise
                one.bind((address[0], 0, *address[2:]))
            transport, _ = await loop.create_datagram_endpoint(
                lambda: _DatagramReceiver(received), sock=one
            )
        except BaseException:
            one.close()
            raise
        return RealDatagramSocket(transport, family, one.getsockname()[1])


class RealDatagramSocket:
    """A UDP socket."""

    def __init__(self, transport: asyncio.DatagramTransport, family: int, port: int) -> None:
        self._transport = transport
        self._family = family
        self._port = port
        self._loop = asyncio.get_running_loop()
        self._addresses: dict[tuple[str, int], tuple[Any, float]] = {}
        """The resolved address of each host and port, and when to look it up again."""
        self._lookups = TaskScope(
            lambda name, error: logger.error("the background task %s failed: %r", name, error)
        )

    @property
    def port(self) -> int:
        """The bound port."""
        return self._port

    def send(self, data: bytes, host: str, port: int) -> None:
        """Send a datagram. It may be lost; this method never waits or raises."""
        if self._transport.is_closing():
            return
        place, until = self._addresses.get((host, port), (None, 0.0))
        now = self._loop.time()
        if now >= until:
            if len(self._addresses) >= ADDRESSES_MAX:
                self._addresses.clear()
            # So that the next datagrams don't start another look-up.
            self._addresses[host, port] = place, now + LOOK_UP_SECONDS
            self._lookups.spawn(self._find(data, host, port, place), f"look-up of {host}")
        elif place is not None:
            self._transport.sendto(data, place)

    async def close(self) -> None:
        """Stop sending and receiving."""
        self._transport.close()
        await self._lookups.close()

    async def _find(self, data: bytes, host: str, port: int, before: Any) -> None:
        place = before
        try:
            found = await self._loop.getaddrinfo(
                host,
                port,
                family=self._family,
                type=socket.SOCK_DGRAM,
                flags=socket.AI_V4MAPPED if self._family == socket.AF_INET6 else 0,
            )
            place = found[0][4]
        except (OSError, UnicodeError) as error:
            logger.debug("can't send a datagram to %s: %s", host, error)
        # An unknown name may be known soon: try again after a second.
        until = self._loop.time() + (LOOK_UP_SECONDS if place else 1.0)
        self._addresses[host, port] = place, until
        if place is not None and not self._transport.is_closing():
            self._transport.sendto(data, place)


class _DatagramReceiver(asyncio.DatagramProtocol):
    """Passes on received datagrams. Errors of sent ones are ignored."""

    def __init__(self, received: Received) -> None:
        self._received = received

    def datagram_received(self, data: bytes, addr: tuple[str | Any, int]) -> None:
        self._received(data, addr[0], addr[1])
