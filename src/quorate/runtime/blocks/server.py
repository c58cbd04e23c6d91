"""Serves ranges of files to other machines, and writes the ranges that they send.

Invariant: a client must send the job's secret before anything else is read or answered.
"""

from __future__ import annotations

import functools
import hmac
import os
import socket
import socketserver
import threading
from contextlib import suppress
from pathlib import Path
from typing import Final, Protocol

import msgspec

from quorate.runtime.blocks.client import (
    ABSENT,
    CONNECT_SECONDS,
    LENGTH,
    READ_BYTES_MAX,
    REPLY,
    BlockAccess,
    Read,
    Request,
    Tell,
    Write,
)
from quorate.runtime.transport.address import join_address
from quorate.runtime.transport.tls import TlsFiles

BLOCK_BYTES: Final = 1 << 20
PART_BYTES: Final = 16 << 20
CLOSE_SECONDS: Final = 0.1
"""How often the server checks whether it must stop."""
REQUEST_BYTES_MAX: Final = 1 << 28
"""More than any request needs, also those with samples of the data to sort."""


class Content(Protocol):
    """Something that can be read in any order."""

    size: int

    def read(self, start: int, end: int) -> bytes:
        """Return a range of the bytes."""


class BlockProvider(Protocol):
    """Finds the files that a `BlockServer` reads and writes."""

    def find(self, name: str) -> bytes | Path | Content | None:
        """Return the content with this name, as bytes or as a file, or None."""

    def write(self, name: str, offset: int, data: memoryview) -> bool:
        """Write a range. Return False if it is not expected."""

    def told(self, body: bytes) -> None:
        """Take a message."""


class BlockServer(socketserver.ThreadingTCPServer):
    """Serves a provider's files on a free port of `host`, in threads, until it is closed."""

    daemon_threads = True
    block_on_close = False

    def __init__(self, host: str, provider: BlockProvider, access: BlockAccess) -> None:
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        super().__init__((host, 0), _ClientConnection)
        self.provider = provider
        self.access = access
        self.clients: set[_ClientConnection] = set()
        """The open connections."""
        self._tls = TlsFiles.of(access.tls) if access.tls else None
        serve = functools.partial(self.serve_forever, CLOSE_SECONDS)
        threading.Thread(target=serve, name="offering", daemon=True).start()

    def address(self, host: str) -> str:
        """Return the address for clients that reach this machine as `host`."""
        return join_address(host, self.server_address[1])

    def close(self) -> None:
        """Stop serving, and close all connections."""
        self.shutdown()
        self.server_close()
        for client in list(self.clients):
            client.end()

    def secured(self, connection: socket.socket) -> socket.socket:
        """Return the connection, with TLS if it is configured."""
        connection.settimeout(CONNECT_SECONDS)
        if self._tls is None:
            return connection
        return self._tls.context("mutual").wrap_socket(connection, server_side=True)

    def handle_error(self, request: object, client_address: object) -> None:
        """Ignore errors of single connections: the client notices and repeats its request."""


class _ClientConnection(socketserver.BaseRequestHandler):
    server: BlockServer
    connection: socket.socket | None = None

    def handle(self) -> None:
        # A client that disconnects repeats its request, or another one does its work.
        with suppress(OSError, msgspec.DecodeError):
            connection = self.connection = self.server.secured(self.request)
            secret = self.server.access.secret
            if not hmac.compare_digest(_received(connection, len(secret)), secret):
                return
            connection.settimeout(None)
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.server.clients.add(self)
            while True:
                (length,) = LENGTH.unpack(_received(connection, LENGTH.size))
                if length > REQUEST_BYTES_MAX:
                    return
                message = _received(connection, length)
                self._answer(connection, msgspec.msgpack.decode(message, type=Request))

    def finish(self) -> None:
        self.server.clients.discard(self)
        if self.connection is not None:
            self.connection.close()

    def end(self) -> None:
        """Disconnect, which ends the connection's thread."""
        if self.connection is not None:
            with suppress(OSError):
                self.connection.shutdown(socket.SHUT_RDWR)

    def _answer(self, connection: socket.socket, request: Request) -> None:
        if isinstance(request, Read):
            _offer(connection, self.server.provider.find(request.name), request)
        elif isinstance(request, Write):
            taken = _take(connection, self.server.provider, request)
            connection.sendall(REPLY.pack(0 if taken else ABSENT, 0))
        else:
            assert isinstance(request, Tell)
            self.server.provider.told(request.body)
            connection.sendall(REPLY.pack(0, 0))


def _offer(connection: socket.socket, found: bytes | Path | Content | None, request: Read) -> None:
    if isinstance(found, bytes):
        part = found[request.offset : request.offset + request.size]
        connection.sendall(REPLY.pack(len(part), len(found)) + part)
        return
    if found is not None and not isinstance(found, Path):
        _offer_content(connection, found, request)
        return
    try:
        if found is None:
            raise FileNotFoundError(request.name)
        file = found.open("rb")
    except OSError:
        connection.sendall(REPLY.pack(ABSENT, 0))
        return
    with file:
        total = os.fstat(file.fileno()).st_size
        size = max(0, min(request.size, READ_BYTES_MAX, total - request.offset))
        connection.sendall(REPLY.pack(size, total))
        if size:
            connection.sendfile(file, request.offset, size)


def _offer_content(connection: socket.socket, found: Content, request: Read) -> None:
    end = min(request.offset + min(request.size, READ_BYTES_MAX), found.size)
    place = min(request.offset, end)
    connection.sendall(REPLY.pack(end - place, found.size))
    while place < end:
        part = found.read(place, min(place + PART_BYTES, end))
        connection.sendall(part)
        place += len(part)


def _take(connection: socket.socket, provider: BlockProvider, request: Write) -> bool:
    block = memoryview(bytearray(min(BLOCK_BYTES, max(0, request.size))))
    offset, end = request.offset, request.offset + request.size
    taken = True
    while offset < end:
        count = connection.recv_into(block[: min(len(block), end - offset)])
        if not count:
            raise ConnectionError("the connection ended in the middle of a block")
        taken = taken and provider.write(request.name, offset, block[:count])
        offset += count
    return taken


def _received(connection: socket.socket, size: int) -> bytes:
    data = bytearray()
    while len(data) < size:
        part = connection.recv(size - len(data))
        if not part:
            raise ConnectionError("the connection ended in the middle of a message")
        data += part
    return bytes(data)
