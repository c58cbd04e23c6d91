"""Two clients with the same workloads: kazoo, and a raw one that needs little CPU time."""

from __future__ import annotations

import asyncio
import itertools
import struct
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, cast

from kazoo.client import KazooClient

VALUE: Final = bytes(100)
PATHS: Final = [f"/bench/{number:04d}" for number in range(1000)]
LOCK: Final = "/lock"
SESSION_MS: Final = 30_000
CREATE, DELETE, GET_DATA, SET_DATA, GET_CHILDREN, CLOSE = 1, 2, 4, 5, 8, -11
EPHEMERAL_SEQUENTIAL: Final = 3
NO_NODE: Final = -101
HEADER: Final = struct.Struct(">iiqi")
"""Length, xid, zxid and error."""


def number(value: int) -> bytes:
    return value.to_bytes(4, signed=True)


def sized(data: bytes) -> bytes:
    return number(len(data)) + data


def frame(opcode: int, path: str, rest: bytes) -> bytes:
    """Return a request. Replies come in order, so all requests can have the same xid."""
    return sized(number(1) + number(opcode) + sized(path.encode()) + rest)


def create(path: str, flags: int = 0) -> bytes:
    acl = number(1) + number(31) + sized(b"world") + sized(b"anyone")
    return frame(CREATE, path, sized(VALUE) + acl + number(flags))


WRITES: Final = [frame(SET_DATA, path, sized(VALUE) + number(-1)) for path in PATHS]
READS: Final = [frame(GET_DATA, path, b"\0") for path in PATHS]


class ClosedByServerError(ConnectionResetError):
    """The server at `address` has closed a connection."""

    def __init__(self, address: str, what: str) -> None:
        super().__init__(f"the server at {address} closed the connection of {what}")
        self.address = address


class Wire(asyncio.Protocol):
    """One connection. It never pings, since no workload leaves it idle for long."""

    transport: asyncio.Transport

    def __init__(self, address: str) -> None:
        self.address = address
        self.session = b""
        """Its id and password, as a handshake has them."""
        self.fired = asyncio.Event()
        self._buffer = b""
        self._cause: Exception | None = None
        self._calls: deque[asyncio.Future[tuple[int, bytes]]] = deque()
        self._on_replies: Callable[[int], None] | None = None

    @classmethod
    async def open(cls, address: str, session: bytes = bytes(8) + sized(bytes(16))) -> Wire:
        """Begin a session, or resume one."""
        host, port = address.split(":")
        connect = asyncio.get_running_loop().create_connection
        _, wire = await connect(lambda: cls(address), host, int(port))
        try:
            await wire.call(sized(bytes(12) + number(SESSION_MS) + session + b"\0"))
        except BaseException:
            wire.transport.abort()
            raise
        assert any(wire.session[:8]), "the session has expired"
        return wire

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    def connection_lost(self, error: Exception | None) -> None:
        self._cause = error  # it may also be one of this client
        for call in self._calls:
            if not call.done():
                call.set_exception(self._closed())

    def _closed(self) -> ClosedByServerError:
        error = ClosedByServerError(self.address, "a session" if self.session else "a handshake")
        error.__cause__ = self._cause
        return error

    def data_received(self, data: bytes) -> None:
        data, at, replies = self._buffer + data, 0, 0
        while len(data) - at >= HEADER.size:
            length, xid, _, error = HEADER.unpack_from(data, at)
            end = at + 4 + length
            if end > len(data):
                break
            if not self.session:
                self.session = data[at + 12 : at + 40]  # the first frame is the handshake
            if xid == -1:
                self.fired.set()
            elif self._on_replies and not error:
                replies += 1
            elif not (call := self._calls.popleft()).done():
                call.set_result((error, data[at + HEADER.size : end]))
            at = end
        self._buffer = data[at:]
        if replies and self._on_replies:
            self._on_replies(replies)

    def call(self, request: bytes) -> asyncio.Future[tuple[int, bytes]]:
        """Return the error code and the body of the reply."""
        if self.transport.is_closing():
            raise self._closed()
        self._calls.append(asyncio.get_running_loop().create_future())
        self.transport.write(request)
        return self._calls[-1]

    async def succeed(self, request: bytes) -> bytes:
        error, body = await self.call(request)
        assert not error, error
        return body

    async def flood(self, requests: list[bytes], in_flight: int, deadline: float) -> int:
        """Send another request for each reply until the deadline; return the number of replies."""
        upcoming, count = itertools.cycle(requests), 0

        def on_replies(replies: int) -> None:
            nonlocal count, in_flight
            count += replies
            if time.perf_counter() < deadline:
                self.transport.write(b"".join(itertools.islice(upcoming, replies)))
            elif not (in_flight := in_flight - replies):
                self._calls.popleft().set_result((0, b""))

        self._on_replies = on_replies
        try:
            await self.succeed(b"".join(itertools.islice(upcoming, in_flight)))
        finally:
            self._on_replies = None
        return count

    async def close(self) -> None:
        with suppress(ConnectionError):
            await self.call(sized(number(1) + number(CLOSE)))
        self.transport.abort()


class Client(ABC):
    """Sessions on all servers in turn. A workload returns how many operations it has done."""

    name: str

    @abstractmethod
    async def open(self, addresses: list[str]) -> None:
        """Open a session for each address."""

    @abstractmethod
    async def requests(self, shares: list[int], deadline: float, *, writes: bool) -> int:
        """Write or read, with so many requests in flight in each of the first sessions."""

    @abstractmethod
    async def hand_overs(self, deadline: float) -> int:
        """Let all sessions take and release one lock."""

    @abstractmethod
    async def close(self) -> None:
        """End the sessions."""


class Raw(Client):
    """Requests that were encoded before, and replies of which only the header is read."""

    name = "raw client"

    async def open(self, addresses: list[str]) -> None:
        self._wires = [await Wire.open(each) for each in addresses]

    async def requests(self, shares: list[int], deadline: float, *, writes: bool) -> int:
        floods = (
            wire.flood(WRITES if writes else READS, share, deadline)
            for wire, share in zip(self._wires, shares, strict=False)
        )
        return sum(await asyncio.gather(*floods))

    async def hand_overs(self, deadline: float) -> int:
        return sum(await asyncio.gather(*(self._contend(each, deadline) for each in self._wires)))

    async def _contend(self, wire: Wire, deadline: float) -> int:
        """ZooKeeper's recipe: wait for the node before one's own."""
        count = 0
        while time.perf_counter() < deadline:
            own = (await wire.succeed(create(f"{LOCK}/", EPHEMERAL_SEQUENTIAL)))[-10:]
            while True:
                listed = await wire.succeed(frame(GET_CHILDREN, LOCK, b"\0"))
                names = (listed[at : at + 10] for at in range(8, len(listed), 14))
                if not (before := max((each for each in names if each < own), default=b"")):
                    break
                wire.fired.clear()
                error, _ = await wire.call(frame(GET_DATA, f"{LOCK}/{before.decode()}", b"\1"))
                if error != NO_NODE:
                    await wire.fired.wait()
            await wire.succeed(frame(DELETE, f"{LOCK}/{own.decode()}", number(-1)))
            count += 1
        return count

    async def close(self) -> None:
        for wire in self._wires:
            await wire.close()


class Kazoo(Client):
    """kazoo with its threads, its asynchronous calls and its lock."""

    name = "kazoo"

    async def open(self, addresses: list[str]) -> None:
        self._clients = [KazooClient(each, timeout=SESSION_MS / 1000) for each in addresses]
        for client in self._clients:
            client.start()

    async def requests(self, shares: list[int], deadline: float, *, writes: bool) -> int:
        def flood(client: Any, in_flight: int) -> int:
            pending: deque[Any] = deque()
            paths, count = itertools.cycle(PATHS), 0
            while time.perf_counter() < deadline:
                if len(pending) == in_flight:
                    pending.popleft().get()
                path = next(paths)
                pending.append(client.set_async(path, VALUE) if writes else client.get_async(path))
                count += 1
            for result in pending:
                result.get()
            return count

        pairs = zip(self._clients, shares, strict=False)
        return sum(await asyncio.gather(*(asyncio.to_thread(flood, *each) for each in pairs)))

    async def hand_overs(self, deadline: float) -> int:
        def contend(client: Any) -> int:
            lock, count = client.Lock(LOCK), 0
            while time.perf_counter() < deadline:
                with lock:
                    count += 1
            return count

        return sum(await asyncio.gather(*(asyncio.to_thread(contend, c) for c in self._clients)))

    async def close(self) -> None:
        for client in self._clients:
            client.stop()
            client.close()
