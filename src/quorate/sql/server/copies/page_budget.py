"""Keeps a statement on the event loop from waiting for the disk, or from reading many pages."""

from __future__ import annotations

import errno
import os
import threading

import apsw


class WouldWait(apsw.IOError):
    """The page is not in the system's cache, or is one too many."""

    result = extendedresult = apsw.SQLITE_IOERR


class PageBudget(threading.local):
    """How many pages the calling thread may still read."""

    left: int | None = None
    """None: any number, and from the disk, too."""
    is_exceeded = False

    def read(self, descriptor: int, amount: int, offset: int) -> bytes:
        """Do as `os.pread`. Raises WouldWait once, so that the rollback after it can read."""
        if self.left is None:
            return os.pread(descriptor, amount, offset)
        self.left -= 1
        content = _cached(descriptor, amount, offset) if self.left >= 0 else None
        if content is None:
            self.left, self.is_exceeded = None, True
            raise WouldWait("a page has to be read outside the event loop")
        return content


PAGES = PageBudget()


def _cached(descriptor: int, amount: int, offset: int) -> bytes | None:
    """Return bytes of a file, unless the system has to ask the disk for some of them."""
    if not hasattr(os, "RWF_NOWAIT"):  # Python was built for an old C library, as conda's is
        return os.pread(descriptor, amount, offset)
    buffer = bytearray(amount)
    try:
        count = os.preadv(descriptor, [buffer], offset, os.RWF_NOWAIT)
    except OSError as error:
        # A file system in memory has no such flag.
        return os.pread(descriptor, amount, offset) if error.errno == errno.EOPNOTSUPP else None
    return bytes(buffer) if count == amount else None
