"""Holds back the reads of a client that asks for more than its link can carry at once.

Their answers would otherwise pile up until the node has to close the connection.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from quorate.runtime.transport.connection import Connection

QUEUED_BYTES: Final = 16 * 1024 * 1024
"""Reads wait while so much is queued for their client."""
READS_MAX: Final = 10_000
POLL_SECONDS: Final = 0.02


class HeldReads:
    """The reads that wait, by connection."""

    def __init__(self) -> None:
        self._reads: dict[Connection, deque[Callable[[], None]]] = {}

    def hold(self, connection: Connection, read: Callable[[], None]) -> bool:
        """Call `read` once there is room for its answer. Return False if too many are waiting."""
        reads = self._reads.get(connection)
        if reads is None:
            reads = self._reads[connection] = deque()
            asyncio.get_running_loop().call_later(POLL_SECONDS, self._go_on, connection)
        if len(reads) >= READS_MAX:
            return False
        reads.append(read)
        return True

    def _go_on(self, connection: Connection) -> None:
        reads = self._reads[connection]
        while reads and connection.is_open and connection.queued <= QUEUED_BYTES:
            reads.popleft()()
        if reads and connection.is_open:
            asyncio.get_running_loop().call_later(POLL_SECONDS, self._go_on, connection)
        else:
            del self._reads[connection]
