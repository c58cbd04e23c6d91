"""Reads the next pieces of a file before a program asks for them."""

from __future__ import annotations

import asyncio
from typing import Final

from quorate.files.client.editor import FileEditor
from quorate.files.requests import PIECE_BYTES
from quorate.runtime.concurrency.tasks import ignore_error, shielded

AHEAD: Final = 4
"""How many pieces are read ahead."""
RUN_BYTES: Final = PIECE_BYTES // 4
"""How much is read in order before that begins: random reads are near each other by chance."""
SMALL_BYTES: Final = 4096
"""Only a read that bypasses the kernel's cache can be smaller than this."""
BUFFER_BYTES: Final = 64 * 1024
"""How much such a read fetches, so that a program that reads a line at a time seldom waits."""


class ReadAhead:
    """Reads a file for one program, and gets the next pieces while it goes from start to end."""

    def __init__(self, editor: FileEditor) -> None:
        self._editor = editor
        self._next = 0
        """Where the program goes on if it reads in order."""
        self._run = 0
        """How many bytes it has read in order."""
        self._version = -1
        self._pieces: dict[int, asyncio.Task[bytes]] = {}
        self._buffer = 0, b""
        """The place and the bytes that the last small read has fetched."""

    async def read(self, start: int, size: int) -> bytes:
        """Return some bytes; fewer at the end of the file."""
        editor = self._editor
        if self._version != editor.changes or any(map(_has_failed, self._pieces.values())):
            self.close()
            self._version = editor.changes
        # The kernel sends several requests at a time, in any order.
        self._run = self._run + size if abs(start - self._next) <= PIECE_BYTES else 0
        in_order = self._next > 0 and self._run >= RUN_BYTES
        self._next, is_small = start + size, size < SMALL_BYTES
        size = min(size, editor.size - start)  # what is appended meanwhile has no place yet
        if size <= 0:
            return b""
        if not in_order:
            if is_small:
                return await self._read_buffered(start, size)
            return await editor.read(start, start + size)
        first, last = start // PIECE_BYTES, (start + size - 1) // PIECE_BYTES
        for number in [each for each in self._pieces if not first - 1 <= each <= last + AHEAD]:
            del self._pieces[number]
        for number in range(first, last + 1 + AHEAD):
            begin = number * PIECE_BYTES
            if number not in self._pieces and begin < editor.size:
                task = asyncio.create_task(editor.read(begin, begin + PIECE_BYTES))
                task.add_done_callback(ignore_error)
                self._pieces[number] = task
        needed, parts = dict(self._pieces), []
        for number in range(first, last + 1):
            if number in needed:
                begin = number * PIECE_BYTES
                piece = await shielded(needed[number])
                parts.append(piece[max(0, start - begin) : start + size - begin])
        return parts[0] if len(parts) == 1 else b"".join(parts)

    async def _read_buffered(self, start: int, size: int) -> bytes:
        first, data = self._buffer
        if not first <= start <= first + len(data) - size:
            version = self._version
            first, data = start, await self._editor.read(start, start + BUFFER_BYTES)
            if version == self._version:
                self._buffer = first, data
        return data[start - first : start - first + size]

    def close(self) -> None:
        """Forget what was read ahead."""
        self._pieces, self._buffer = {}, (0, b"")


def _has_failed(task: asyncio.Task[bytes]) -> bool:
    return task.done() and (task.cancelled() or task.exception() is not None)
