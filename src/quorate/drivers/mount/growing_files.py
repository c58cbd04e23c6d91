"""Tells which files others may append to, so that their readers bypass the kernel's cache.

The kernel pads a file's last page with zeros. A cached read first takes that page, and then copies
from it up to the file's current size, without a lock. If the size grows between these two steps,
the program gets the zeros, even if the mount has dropped the page meanwhile. The kernel reports
neither step, so only a read that uses no page is safe, and that has to be decided in `open`.
"""

from __future__ import annotations

from typing import Final

from quorate.files.entries import Entry, written_ms
from quorate.files.requests import PIECE_BYTES

YOUNG_MS: Final = 60_000
"""For so long, a small file that was written in one go may be the beginning of a log."""


def may_grow(entry: Entry, now_ms: int) -> bool:
    """Return whether a file looks like a log: it is empty, or its end came from a small write."""
    parts = [part for part in entry.slices if part.size]
    if not parts:
        return True
    is_young = now_ms - written_ms(entry) < YOUNG_MS
    return parts[-1].size < PIECE_BYTES and (len(parts) > 1 or is_young)
