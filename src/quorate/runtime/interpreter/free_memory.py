"""Gives the memory that a server has freed back to the system, once its work is over.

The allocator keeps it otherwise, which is right while the work goes on: new pages cost more than
most of what is done with them. The same goes for the pages of mapped files.
"""

from __future__ import annotations

import threading
import time
from typing import Final, Protocol
from weakref import WeakSet

from quorate.platforms.memory import resident_bytes, return_free_memory

CHECK_SECONDS: Final = 2.0
BUSY_SHARE: Final = 0.2
"""A process that uses so much of a processor is at work."""
BUSY_CHECKS_MAX: Final = 30
"""One that is always at work gives memory back after so many checks."""
GROWTH_BYTES: Final = 32 * 1024 * 1024
"""It does so only while it is larger by so much than at its start."""


class MappedFile(Protocol):
    """A file whose pages count as memory of the process once they have been read."""

    def release_pages(self) -> None:
        """Leave the pages to the system's cache. Any thread may call it."""


MAPPED_FILES: Final[WeakSet[MappedFile]] = WeakSet()
"""The files that release their pages while the process is not at work."""


def start_returning_memory() -> None:
    """Do so in a thread, for the rest of the process."""
    threading.Thread(None, _run, "quorate-memory", daemon=True).start()


def _run() -> None:
    limit, used, busy_checks = resident_bytes() + GROWTH_BYTES, time.process_time(), 0
    while True:
        time.sleep(CHECK_SECONDS)
        before, used = used, time.process_time()
        is_busy = used - before > BUSY_SHARE * CHECK_SECONDS
        busy_checks = (busy_checks + 1) % BUSY_CHECKS_MAX if is_busy else 0
        if not busy_checks and resident_bytes() > limit:
            return_free_memory()
            for file in () if is_busy else MAPPED_FILES:
                file.release_pages()
