"""Keeps the pieces of a chunk until the nodes have all of it on disk.

A node that restarts forgets its unfinished chunks, and a file may be open for days. The first
pieces stay in memory, the others in a temporary file without a name.
"""

from __future__ import annotations

import os
import tempfile
import weakref
from collections.abc import Iterator
from typing import Final

from quorate.errors import Unavailable
from quorate.files.requests import PIECE_BYTES
from quorate.platforms.files import read_at, write_at

MEMORY_PIECES: Final = 4
COPY_BYTES_MAX: Final = 512 * 1024 * 1024
"""A larger upload gives up its local copy, rather than fill the disk of `TMPDIR`."""


class ReplayBuffer:
    """Pieces in order. All but the last have `PIECE_BYTES`. Unless `enabled`, it keeps none."""

    def __init__(self, *, enabled: bool = True) -> None:
        self.is_whole = enabled
        """False if pieces are missing, as when there was no space for the temporary file."""
        self.size = 0
        """The bytes of all pieces that were added."""
        self._pieces: list[bytes] = []
        self._descriptor = -1
        self._close: weakref.finalize[[int], ReplayBuffer] | None = None

    def add(self, piece: bytes) -> None:
        """Keep another piece, if possible."""
        offset, self.size = self.size, self.size + len(piece)
        if not self.is_whole:
            return
        if len(self._pieces) < MEMORY_PIECES:
            self._pieces.append(piece)
            return
        try:
            if self._close is None:
                with tempfile.TemporaryFile(prefix="quorate-upload-") as file:
                    self._descriptor = os.dup(file.fileno())
                self._close = weakref.finalize(self, os.close, self._descriptor)
            write_at(self._descriptor, piece, offset)
        except OSError:
            self.is_whole = False
        if not self.is_whole:
            self.clear()

    def __iter__(self) -> Iterator[tuple[int, bytes]]:
        """Iterate over the pieces with their offsets. Raises Unavailable if one can't be read."""
        for number, offset in enumerate(range(0, self.size, PIECE_BYTES)):
            if not self.is_whole:
                raise Unavailable("the upload was aborted")
            if number < len(self._pieces):
                yield offset, self._pieces[number]
                continue
            try:
                piece = read_at(self._descriptor, PIECE_BYTES, offset)
            except OSError as error:
                raise Unavailable(f"the upload's temporary file can't be read: {error}") from error
            yield offset, piece

    def clear(self) -> None:
        """Free the pieces."""
        self.is_whole, self._pieces = False, []
        if self._close is not None:
            self._close()


class LocalCopy:
    """All bytes of an upload, so that they can be sent again after the nodes have deleted them."""

    def __init__(self) -> None:
        self.pieces = ReplayBuffer()
        self._rest = bytearray()

    def add(self, data: memoryview) -> None:
        """Keep more bytes, if possible."""
        self._rest += data
        while len(self._rest) >= PIECE_BYTES:
            self.pieces.add(bytes(self._rest[:PIECE_BYTES]))
            del self._rest[:PIECE_BYTES]
        if self.pieces.size > COPY_BYTES_MAX:
            self.pieces.clear()

    def __iter__(self) -> Iterator[bytes]:
        """Iterate over the bytes. Raises Unavailable if they can't be read."""
        yield from (piece for _, piece in self.pieces)
        yield bytes(self._rest)
