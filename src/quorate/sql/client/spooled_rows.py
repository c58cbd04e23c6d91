"""Keeps the rows of a large result encoded, and most of them in a temporary file.

As objects they take five to twenty times as much memory.
"""

from __future__ import annotations

import weakref
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import chain
from tempfile import TemporaryFile
from typing import IO, Any, Final

import msgspec

from quorate.platforms.files import read_at
from quorate.sql.entry import Row
from quorate.sql.requests import Rows, encode_rows

LARGE_BYTES: Final = 256 * 1024
"""A smaller answer is decoded at once."""
MEMORY_BYTES: Final = 4 * 1024 * 1024
"""So many bytes of encoded rows stay in memory."""
PIECE_ROWS: Final = 2_000
_decode_piece: Final = msgspec.msgpack.Decoder(list[Row]).decode
_split: Final = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
_decode_rest: Final = msgspec.msgpack.Decoder(Rows).decode
_NO_ROWS: Final = msgspec.Raw(encode_rows([]))


class SpooledRows:
    """Rows that can be added to, and iterated. Without room for a file, they stay in memory."""

    def __init__(self, first: Sequence[Row | msgspec.Raw]) -> None:
        self._pieces: list[bytes | tuple[int, int]] = []
        """Encoded rows, or their size and their offset in the file."""
        self._count = self._size = 0
        self._file: IO[bytes] | None = None
        self.extend(first)

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[Row]:
        return chain.from_iterable(map(self._rows_of, self._pieces))

    def __getitem__(self, place: int) -> Row:
        return list(self)[place]

    def extend(self, rows: Sequence[Row | msgspec.Raw] | SpooledRows) -> None:
        """Add rows."""
        rows = list(rows) if isinstance(rows, SpooledRows) else rows
        self._count += len(rows)
        for at in range(0, len(rows), PIECE_ROWS):
            piece = encode_rows(rows[at : at + PIECE_ROWS])
            self._size += len(piece)
            self._pieces.append(piece if self._size <= MEMORY_BYTES else self._stored(piece))

    def _stored(self, piece: bytes) -> bytes | tuple[int, int]:
        with suppress(OSError):
            if self._file is None:
                self._file = TemporaryFile(prefix="quorate-", buffering=0)  # noqa: SIM115  see the next line
                weakref.finalize(self, self._file.close)
            offset = self._file.tell()
            if self._file.write(piece) == len(piece):
                return len(piece), offset
        return piece

    def _rows_of(self, piece: bytes | tuple[int, int]) -> list[Row]:
        if not isinstance(piece, bytes):
            assert self._file is not None
            piece = read_at(self._file.fileno(), *piece)
        return _decode_piece(piece)


def spooled_results(encoded: bytes) -> list[Rows]:
    """Decode the results of a request, but not their rows."""
    results = []
    for result in _split(encoded):
        columns, rows, *rest = _split(result)
        empty = _decode_rest(encode_rows([columns, _NO_ROWS, *rest]))
        spooled: Any = SpooledRows(_split(rows))
        results.append(msgspec.structs.replace(empty, rows=spooled))
    return results
