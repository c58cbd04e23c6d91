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
from quorate.runtime.concurrency.idle_timer import IdleTimer

STALL_SECONDS: Final = 60.0
CHECKS: Final = 6

_RESET_ON_CLOSE: Final = struct.pack("ii", 1, 0)


class StallWatch:
    """Watches a connection until it ends. It does nothing unless that is a real one of TCP."""

    def __init__(self, transport: asyncio.BaseTransport) -> None:
        # Not the transport: one that is closing may still wait for its client, and hides this.
        self._socket = transport.get_extra_info("socket")
        self._taken = 0
        self.timer = IdleTimer(
            STALL_SECONDS / CHECKS, CHECKS, self._reset, has_progressed=self._has_progressed
        )
        if self._socket is not None and self._socket.family in (socket.AF_INET, socket.AF_INET6):
            self.timer.start()

    def _has_progressed(self) -> bool:
        """Return False if bytes have waited in vain since the last check."""
        progress = None
        if self._socket.fileno() >= 0:
            with sockets.borrowed(self._socket) as one, suppress(OSError):  # it has just ended
                progress = sockets.progress_of(one)
        if progress is None:
            self.timer.stop()
            return True
        taken, self._taken = self._taken, progress.taken
        return not progress.is_waiting or progress.taken != taken

    def _reset(self) -> None:
        # The transport fails as if the client had left, and the kernel frees its buffers.
        with sockets.borrowed(self._socket) as one, suppress(OSError):
            one.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
            one.shutdown(socket.SHUT_RDWR)
