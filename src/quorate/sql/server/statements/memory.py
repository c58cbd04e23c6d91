"""Bounds the memory of users' statements: each value, and all that SQLite allocates.

SQLite has one heap for the whole process, so the limit can't be one statement's own. A statement
that exceeds it fails, which frees its memory. The node's own work that meets the limit in that
moment is tried again.
"""

from __future__ import annotations

from threading import RLock
from typing import Final

import apsw

COMPUTED_BYTES_MAX: Final = 128 * 1024 * 1024
"""The most that a value or a row may have while a user's statement runs."""
HEAP_BYTES_MAX: Final = 512 * 1024 * 1024
"""The most that all running statements may have together."""
CONNECTION_BYTES: Final = 4 * 1024 * 1024
"""What each open connection may add for its caches, so that many databases leave that much room."""


class HeapLimit:
    """The limit of SQLite's heap. Any thread may use it."""

    def __init__(self) -> None:
        self._lock = RLock()  # the garbage collector may close a connection at any point
        self._connections = 0
        self._is_enforced = False

    def enforce(self) -> None:
        """Turn it on. It also binds other users of apsw, so only a node's own process should."""
        self._is_enforced = True
        self.add_connections(0)

    def add_connections(self, count: int) -> None:
        """Make room for connections that were opened, or take it back with a negative count."""
        with self._lock:
            self._connections += count
            if self._is_enforced:
                limit = HEAP_BYTES_MAX + CONNECTION_BYTES * self._connections
                apsw.hard_heap_limit(limit)
                apsw.soft_heap_limit(limit)  # SQLite lowers it with the other, but never raises it


HEAP: Final = HeapLimit()
