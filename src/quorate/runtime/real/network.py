"""Real network connections: TCP, UDP, and Unix sockets.

Invariants: this module retries nothing, and does not interpret the data. An `OSError`
(`ssl.SSLError` is one) goes to the caller unchanged, who can say what to do about it. Sending a
datagram never waits: while a host name is looked up, its datagrams are lost. Names are looked up
again from time to time, since a host may move.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import socket
import ssl
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from quorate.runtime.concurrency.tasks import TaskScope, shielded
from quorate.runtime.connections.acceptor import Acceptor
from quorate.runtime.ports import DatagramSocket, Listening, Received

BACKLOG = 1024
TLS_HANDSHAKE_SECONDS = 5.0
ABANDONED_SECONDS = 5.0
"""How long a cancelled connection attempt may still run."""

KEEPALIVE_SECONDS = 5
"""After this much silence, the kernel checks whether the other side is still there.

This matters for clients that only listen, such as watches: they have no unacknowledged data."""
KEEPALIVE_TRIES = 2
"""After so many checks without an answer, the kernel closes the connection."""


class RealListening:
    """A listening Unix socket."""

    def __init__(self, server: asyncio.Server, port: int) -> None:
        self._server = server
        self._port = port

    @property
    def port(self) -> int:
        """The bound port, also if port 0 was requested."""
        return self._port

    def close(self) -> None:
        """Accept no more connections. The accepted ones stay open."""
        self._server.close()


class RealNetwork:
    """TCP connections."""

    async def connect(
        self,
        factory: Callable[[], asyncio.Protocol],
        host: str,
        port: int,
        tls: ssl.SSLContext | None,
    ) -> None:
        """Connect a protocol that the factory creates. Raises OSError."""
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
        if opened is None:
            # The connection is lost already, and the protocol was notified.
            return
        # A new socket object for the same descriptor, because uvloop's object can't be configured.
        with socket.socket(fileno=socket.dup(opened.fileno())) as own:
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
        listener = await open_listener(host, port)
        return Acceptor(
            listener, factory, tls, handshake_seconds=TLS_HANDSHAKE_SECONDS, takes_peers=True
        )


class OpenedNetwork(RealNetwork):
    """A network that listens for clients on a socket that is already open.

    Several processes may share such a socket. Each connection goes to one of them.
    """

    def __init__(self, listener: socket.socket) -> None:
        self._listener = listener

    async def listen(
        self,
        factory: Callable[[], asyncio.Protocol],
        host: str,  # noqa: ARG002  it is bound
        port: int,  # noqa: ARG002  it is bound
        tls: ssl.SSLContext | None,
    ) -> Listening:
        """Accept connections, each with a new protocol from the factory. Raises OSError."""
        return Acceptor(self._listener, factory, tls, handshake_seconds=TLS_HANDSHAKE_SECONDS)


async def open_listener(host: str, port: int) -> socket.socket:
    """Return a socket that is bound to an address but does not accept yet. Raises OSError."""
    loop = asyncio.get_running_loop()
    found = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    family, kind, protocol, _, address = found[0]
    listener = socket.socket(family, kind, protocol)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        # Accepted sockets inherit these.
        _configure(listener)
        listener.bind(address)
    except BaseException:
        listener.close()
        raise
    return listener


def _configure(one: socket.socket) -> None:
    one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    one.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    one.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_SECONDS)
    one.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, KEEPALIVE_SECONDS)
    one.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, KEEPALIVE_TRIES)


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
        self._lookups = TaskScope(lambda name, error: logger.error("%s: %r", name, error))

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
            logger.debug("no datagram reaches %s: %s", host, error)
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


# Unix sockets.

SOCKET: Final = "socket"
SOCKET_MODE: Final = 0o600


class UnixNetwork:
    """A network with one address: the Unix socket in `directory`, for processes of one machine.

    Host and port are ignored. The name of a socket can have at most 107 bytes, so the directory is
    given by a file descriptor.
    """

    def __init__(self, directory: str) -> None:
        self._directory = directory

    async def connect(
        self,
        factory: Callable[[], asyncio.Protocol],
        host: str,  # noqa: ARG002  there is one place
        port: int,  # noqa: ARG002  there is one place
        tls: ssl.SSLContext | None,
    ) -> None:
        """Connect a protocol that the factory creates. Raises OSError."""
        assert tls is None, "within one machine the file system says who may connect"
        one = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        descriptor = os.open(self._directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            one.connect(_name(descriptor))
        except BaseException:
            one.close()
            raise
        finally:
            os.close(descriptor)
        await asyncio.get_running_loop().create_unix_connection(factory, sock=one)

    async def listen(
        self,
        factory: Callable[[], asyncio.Protocol],
        host: str,  # noqa: ARG002  there is one place
        port: int,
        tls: ssl.SSLContext | None,
    ) -> Listening:
        """Accept connections, and replace an older socket in the directory. Raises OSError."""
        assert tls is None, "within one machine the file system says who may connect"
        listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        descriptor = os.open(self._directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            with suppress(FileNotFoundError):
                os.unlink(SOCKET, dir_fd=descriptor)
            listener.bind(_name(descriptor))
            os.chmod(SOCKET, SOCKET_MODE, dir_fd=descriptor)
            listener.listen(BACKLOG)
            loop = asyncio.get_running_loop()
            server = await loop.create_unix_server(
                factory, sock=listener, backlog=BACKLOG, **KEEP_SOCKET
            )
        except BaseException:
            listener.close()
            raise
        finally:
            os.close(descriptor)
        return RealListening(server, port)


def is_served(descriptor: int) -> bool:
    """Return whether a socket is a server's side of a `UnixNetwork`. Raises OSError."""
    one = socket.socket(fileno=descriptor)
    try:
        return str(one.getsockname()).startswith(_PREFIX)
    finally:
        one.detach()


_PREFIX: Final = "/proc/self/fd/"
KEEP_SOCKET: Final[dict[str, Any]] = (
    {"cleanup_socket": False} if sys.version_info >= (3, 13) else {}
)
"""Python 3.13 would delete a socket by the name that it was bound to, whose descriptor is gone."""


def _name(directory: int) -> str:
    return f"{_PREFIX}{directory}/{SOCKET}"
