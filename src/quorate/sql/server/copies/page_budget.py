"""Keeps a statement on the event loop from waiting for the disk, or from reading many pages."""

from __future__ import annotations

import threading

import apsw

from quorate.platforms.files import read_at, read_cached


class WouldWait(apsw.IOError):
    """The page is not in the system's cache, or is one too many."""

    result = extendedresult = apsw.SQLITE_IOERR


class PageBudget(threading.local):
    """How many pages the calling thread may still read."""

    left: int | None = None
    """None: any number, and from the disk, too."""
    is_exceeded = False

    def read(self, descriptor: int, amount: int, offset: int) -> bytes:
        """Do as `read_at`. Raises WouldWait once, so that the rollback after it can read."""
        if self.left is None:
            return read_at(descriptor, amount, offset)
        self.left -= 1
        content = read_cached(descriptor, amount, offset) if self.left >= 0 else None
        if content is None:
            self.left, self.is_exceeded = None, True
            raise WouldWait("a page has to be read outside the event loop")
        return content


PAGES = PageBudget()
