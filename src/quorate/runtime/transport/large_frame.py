"""Receives one large frame: its bytes go from the socket to the place where they stay.

Otherwise each of them would be copied three times in this process.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

LARGE_BYTES: Final = 256 * 1024
"""From this size on, a frame is worth it."""


class LargeFrame(asyncio.BufferedProtocol):
    """Takes the place of a connection's protocol until the frame is complete."""

    def __init__(
        self,
        owner: asyncio.Protocol,
        transport: asyncio.Transport,
        begin: bytes,
        size: int,
        done: Callable[[bytearray], object],
        on_bytes: Callable[[int], None],
    ) -> None:
        self._owner = owner
        self._transport = transport
        self._done = done
        self._on_bytes = on_bytes
        self._frame = bytearray(size)
        self._frame[: len(begin)] = begin
        self._filled = len(begin)
        self._beyond = bytearray()
        self._take_over(self)

    def get_buffer(self, sizehint: int) -> memoryview:
        """Return the place for the next bytes."""
        if self._filled == len(self._frame):
            # The default loop of Windows has read further, and gives all of it to this protocol.
            self._beyond = bytearray(sizehint)
            return memoryview(self._beyond)
        return memoryview(self._frame)[self._filled :]

    def buffer_updated(self, nbytes: int) -> None:
        """Note that bytes have come."""
        if self._beyond:
            self._owner.data_received(bytes(self._beyond[:nbytes]))
            return
        self._filled += nbytes
        self._on_bytes(nbytes)
        if self._filled == len(self._frame):
            self._take_over(self._owner)
            self._done(self._frame)

    def pause_writing(self) -> None:
        """Tell the connection."""
        self._owner.pause_writing()

    def resume_writing(self) -> None:
        """Tell the connection."""
        self._owner.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        """Tell the connection."""
        self._owner.connection_lost(exc)

    def _take_over(self, protocol: asyncio.BaseProtocol) -> None:
        # uvloop looks at the protocol only when it begins to read.
        reads = self._transport.is_reading()
        if reads:
            self._transport.pause_reading()
        self._transport.set_protocol(protocol)
        if reads:
            self._transport.resume_reading()
