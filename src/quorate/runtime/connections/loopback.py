"""Connects clients in a node's own process to the node, without a socket.

Both ends use the normal protocol, with handshake and credentials, so the node treats these clients
like all others. Connections to other addresses go through the real network.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable, Iterable
from typing import Any, Final, cast

from quorate.runtime.ports import Listening, Network

OWN_PROCESS: Final = "own_process"
"""The name of the transport's extra information that marks a connection within the process."""
HIGH_WATER_BYTES: Final = 64 * 1024
"""The default limit for unread bytes, above which the writer must pause."""
APART_BYTES: Final = 64 * 1024


class LoopbackNetwork:
    """Connects `address` (host and port) within the process, with `accept` as the server's side."""

    def __init__(
        self, below: Network, address: tuple[str, int], accept: Callable[[], asyncio.Protocol]
    ) -> None:
        self._below = below
        self._address = address
        self._accept = accept

    async def connect(
        self,
        factory: Callable[[], asyncio.Protocol],
        host: str,
        port: int,
        tls: ssl.SSLContext | None,
    ) -> None:
        """Connect a protocol that the factory creates. Raises OSError.

        Connections within the process are not encrypted.
        """
        if (host, port) != self._address:
            await self._below.connect(factory, host, port, tls)
            return
        loop = asyncio.get_running_loop()
        near, far = _End(loop, factory()), _End(loop, self._accept())
        near.other, far.other = far, near
        far.protocol.connection_made(cast("asyncio.Transport", far))
        near.protocol.connection_made(cast("asyncio.Transport", near))
        near.busy = far.busy = False

    async def listen(
        self,
        factory: Callable[[], asyncio.Protocol],
        host: str,
        port: int,
        tls: ssl.SSLContext | None,
    ) -> Listening:
        """Accept connections from the real network."""
        return await self._below.listen(factory, host, port, tls)


class _End:
    """One end of a connection. Written data arrives at once, without a turn of the event loop.

    But a protocol is never called while it is running: data that is sent to it meanwhile arrives in
    the next turn of the loop. It is an `asyncio.Transport` without that base, which mypyc refuses.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, protocol: asyncio.Protocol) -> None:
        self.protocol = protocol
        self.other: _End
        self.busy = True
        """Whether the protocol is running."""
        self._loop = loop
        self.arrived: list[bytes] = []
        self.arrived_bytes = 0
        self.scheduled = False
        self._reading = True
        self.closing = False
        self.lost = False
        self._high, self._low = HIGH_WATER_BYTES, HIGH_WATER_BYTES // 4
        self._paused = False

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return True for OWN_PROCESS. There is neither an address nor a certificate."""
        return True if name == OWN_PROCESS else default

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Send to the other end."""
        self.writelines((data,))

    def writelines(self, list_of_data: Iterable[bytes | bytearray | memoryview]) -> None:
        """Send to the other end."""
        other = self.other
        if self.closing or other.lost:
            return
        data = b"".join(list_of_data)  # a single one is not copied
        other.arrived.append(data)
        other.arrived_bytes += len(data)
        if other.busy or other.scheduled:
            other.schedule()
        else:
            before, self.busy = self.busy, True
            try:
                other.deliver()
            finally:
                self.busy = before
        if other.arrived_bytes > self._high and not self._paused:
            self._paused = True
            self.protocol.pause_writing()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Set how many unread bytes the other end may have."""
        self._high = HIGH_WATER_BYTES if high is None else high
        self._low = self._high // 4 if low is None else low

    def get_write_buffer_size(self) -> int:
        """Return how many bytes the other end has not read."""
        return self.other.arrived_bytes

    def is_reading(self) -> bool:
        """Return whether arriving data is delivered."""
        return self._reading and not self.closing

    def pause_reading(self) -> None:
        """Stop delivering data."""
        self._reading = False

    def resume_reading(self) -> None:
        """Continue to deliver data."""
        self._reading = True
        self.schedule()

    def is_closing(self) -> bool:
        """Return whether this end was closed, or lost its connection."""
        return self.closing

    def close(self) -> None:
        """End the connection once the other end has got all written data."""
        if not self.closing:
            self.closing = True
            self.other.schedule()

    def abort(self) -> None:
        """End the connection at once. Unread data at the other end is lost."""
        self.closing = True
        self.other.drop()
        self.other.schedule()

    def schedule(self) -> None:
        """Call `deliver` in the next turn of the loop."""
        if not self.scheduled:
            self.scheduled = True
            self._loop.call_soon(self.deliver)

    def deliver(self) -> None:
        """Pass the arrived data to the protocol. End the connection if the other end closed it."""
        self.scheduled = False
        if self.closing:
            self.drop()
        elif self.arrived:
            if not self._reading:
                return
            # Large writes stay apart: joining and splitting them would copy them twice.
            is_large = self.arrived_bytes >= APART_BYTES * len(self.arrived)
            writes = self.arrived if is_large else [b"".join(self.arrived)]
            self.arrived, self.arrived_bytes = [], 0
            for data in writes:
                if not self.closing:
                    self._receive(data)
            self.other.resume()
        if self.other.closing and not self.arrived:
            self.lose()
            self.other.lose()

    def _receive(self, data: bytes) -> None:
        self.busy = True
        try:
            self.protocol.data_received(data)
        except Exception as error:  # noqa: BLE001  no fault of whoever wrote
            context = {"message": "a protocol failed", "exception": error, "transport": self}
            self._loop.call_exception_handler(context)
            self.abort()
        finally:
            self.busy = False

    def drop(self) -> None:
        """Drop the arrived data."""
        self.arrived.clear()
        self.arrived_bytes = 0

    def resume(self) -> None:
        """Let the protocol write again if the other end has read enough."""
        if self._paused and self.other.arrived_bytes <= self._low:
            self._paused = False
            self.protocol.resume_writing()

    def lose(self) -> None:
        """Tell the protocol, once, that the connection has ended."""
        if not self.lost:
            self.lost = self.closing = True
            self.drop()
            self.protocol.connection_lost(None)
