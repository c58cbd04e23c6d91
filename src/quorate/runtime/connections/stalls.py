"""Drops an HTTP client that takes nothing of what waits for it, since its response holds memory.

Linux counts what the client's machine has taken. A deadline for each write could not tell a
slow client from a frozen one: a write waits until megabytes of buffers have room again.
"""

from __future__ import annotations

import asyncio
import socket
import struct
from contextlib import suppress
from typing import Final

from quorate.platforms import sockets

STALL_SECONDS: Final = 60.0
CHECKS: Final = 6
"""The time is counted in checks, so that a pause of this process is not blamed on the client."""

_RESET_ON_CLOSE: Final = struct.pack("ii", 1, 0)


class StallWatch:
    """Watches a connection until it ends. It does nothing unless that is a real one of TCP."""

    def __init__(self, transport: asyncio.BaseTransport) -> None:
        # Not the transport: one that is closing may still wait for its client, and hides this.
        self._socket = transport.get_extra_info("socket")
        self._taken = self._stalled = 0
        if self._socket is not None and self._socket.family in (socket.AF_INET, socket.AF_INET6):
            self._check_later()

    def check(self) -> None:
        """End the connection if bytes have waited in vain at the last `CHECKS` checks."""
        if self._socket.fileno() < 0:
            return
        with sockets.borrowed(self._socket) as one, suppress(OSError):  # it has just ended
            if (progress := sockets.progress_of(one)) is not None:
                self._check(one, progress)

    def _check(self, one: socket.socket, progress: sockets.Progress) -> None:
        is_stalled = progress.is_waiting and progress.taken == self._taken
        self._taken, self._stalled = progress.taken, self._stalled + 1 if is_stalled else 0
        if self._stalled < CHECKS:
            self._check_later()
        else:
            # The transport fails as if the client had left, and the kernel frees its buffers.
            one.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
            one.shutdown(socket.SHUT_RDWR)

    def _check_later(self) -> None:
        asyncio.get_running_loop().call_later(STALL_SECONDS / CHECKS, self.check)
