"""The content of a simulated file. The zeros at its end take no memory.

Each node fills several segments of its log with zeros in advance, and a test uses little of them.
"""

from __future__ import annotations

from typing import Final

ZEROS: Final = bytes(1024 * 1024)
"""Longer runs of zeros are stored like any other data. The log writes no longer ones."""


class SparseBytes:
    """Bytes that can be overwritten, extended and cut, like those of a file."""

    def __init__(self) -> None:
        self.size = 0
        self._stored = bytearray()
        """The first bytes. All others, up to `size`, are zeros."""

    def read(self, offset: int, count: int) -> bytes:
        """Return up to `count` bytes at `offset`."""
        count = max(0, min(count, self.size - offset))
        return bytes(self._stored[offset : offset + count]).ljust(count, b"\0")

    def write(self, offset: int, data: bytes) -> None:
        """Overwrite or append bytes. A gap before `offset` reads as zeros."""
        stored = self._stored
        self.size = max(self.size, offset + len(data))
        if offset + len(data) >= len(stored) and ZEROS.startswith(data):
            del stored[offset:]
            return
        if offset > len(stored):
            stored.extend(bytes(offset - len(stored)))
        stored[offset : offset + len(data)] = data

    def resize(self, size: int) -> None:
        """Cut to `size` bytes, or extend with zeros."""
        del self._stored[size:]
        self.size = size

    def copy(self) -> SparseBytes:
        """Return a copy that does not change with this one."""
        other = SparseBytes()
        other.size = self.size
        other._stored = self._stored.copy()
        return other
