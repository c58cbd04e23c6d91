"""Moves bytes that are seldom read from memory to temporary files.

The files have no names and are never synced: they end with the process, and hold only what the next
start can compute again. The event loop writes and reads them itself, which takes microseconds in
the page cache. Invariants: bytes that can't be written stay in memory. Damaged bytes are never
returned.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final
from weakref import WeakSet, finalize

from google_crc32c import value as checksum

from quorate.errors import StorageFailed
from quorate.runtime.ports import File, Files

WRITE_BYTES: Final = 128 * 1024
"""So much is collected for one write."""
WRITES_PER_FILE: Final = 64
"""A file's space is free when nothing in it is needed, so files are small."""


class Spill:
    """Temporary files. Each has the name `path` for a moment, until it is open.

    `on_unwritten` gets the error if bytes have to stay in memory, `on_lost` if they can't be read.
    """

    def __init__(
        self,
        files: Files,
        path: str,
        *,
        on_unwritten: Callable[[OSError], None],
        on_lost: Callable[[StorageFailed], None],
        write_bytes: int = WRITE_BYTES,
    ) -> None:
        self._files = files
        self._path = path
        self._on_unwritten = on_unwritten
        self._on_lost = on_lost
        self._write_bytes = write_bytes
        self._waiting: list[_Piece] = []
        self._waiting_bytes = 0
        self._current: _SpillFile | None = None
        self._open: WeakSet[_SpillFile] = WeakSet()
        self.is_short: Callable[[], bool] = lambda: False
        """Returns whether others need the last space of the disk: then bytes stay in memory."""

    def store(self, data: bytes) -> Callable[[], bytes]:
        """Put bytes away. Return a function that reads them, or raises StorageFailed.

        They stay as long as the function exists.
        """
        piece = _Piece(data)
        self._waiting.append(piece)
        self._waiting_bytes += len(data)
        if self._waiting_bytes >= self._write_bytes:
            pieces, self._waiting, self._waiting_bytes = self._waiting, [], 0
            try:
                if not self.is_short():
                    self._file_with_space().append(pieces)
            except OSError as error:
                self._on_unwritten(error)
        return piece

    def close(self) -> None:
        """Free the space of all files. Nothing may be read any more."""
        for file in self._open:
            file.close()

    def _file_with_space(self) -> _SpillFile:
        if self._current is None or self._current.size >= self._write_bytes * WRITES_PER_FILE:
            file = _SpillFile(self._files.create(self._path), self._path, self._on_lost)
            self._files.remove(self._path)
            self._open.add(file)
            self._current = file
        return self._current


class _SpillFile:
    """One file. It is closed when no piece refers to it."""

    def __init__(self, file: File, path: str, on_lost: Callable[[StorageFailed], None]) -> None:
        self._file = file
        self._path = path
        self._on_lost = on_lost
        self.size = 0
        self.close = finalize(self, file.close)
        self.close.atexit = False  # the node of a `file:` store may still run then

    def append(self, pieces: list[_Piece]) -> None:
        self._file.write(self.size, b"".join([piece.data for piece in pieces]))
        for piece in pieces:
            piece.file, piece.offset, piece.data = self, self.size, b""
            self.size += piece.size

    def read(self, piece: _Piece) -> bytes:
        try:
            data = self._file.read(piece.offset, piece.size)
        except OSError as error:
            raise self._lost(f"could not be read: {error}") from error
        if checksum(data) != piece.checksum:
            raise self._lost("is damaged")
        return data

    def _lost(self, reason: str) -> StorageFailed:
        error = StorageFailed(
            f"the temporary file {self._path} {reason}; check the disk, then restart this node to "
            "recreate the file"
        )
        self._on_lost(error)
        return error


class _Piece:
    """Bytes in memory, or their place in a file. Call it to get them."""

    __slots__ = ("checksum", "data", "file", "offset", "size")

    def __init__(self, data: bytes) -> None:
        self.data = data
        self.size = len(data)
        self.checksum: int = checksum(data)
        self.file: _SpillFile | None = None
        self.offset = 0

    def __call__(self) -> bytes:
        return self.data if self.file is None else self.file.read(self)
