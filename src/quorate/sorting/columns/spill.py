"""Stores sorted rows on disk in frames, and finds each row by its address.

Addresses count bytes: the largest size of a frame for each earlier frame, and a proportional part
of it inside the row's own frame. So a range of addresses needs about as much memory as its length,
and there is no index.
"""

from __future__ import annotations

from collections.abc import Iterator
from types import TracebackType
from typing import Final, Self

import numpy as np
import pyarrow as pa
from pyarrow import ipc

from quorate.runtime.blocks.client import SCHEME, RemoteFile, RemoteOutput
from quorate.sorting.rows.key_encoding import is_text
from quorate.sorting.rows.row_order import Places

FRAME_BYTES: Final = 1 << 20
"""The largest size of a frame. A single longer row counts as several frames."""


def open_arrow_file(path: str) -> pa.NativeFile:
    """Open a file for Arrow, on this machine or another one."""
    return pa.PythonFile(RemoteFile(path), "r") if path.startswith(SCHEME) else pa.OSFile(path)


def create_arrow_file(path: str) -> pa.NativeFile:
    """Create a file for Arrow, on this machine or another one."""
    if path.startswith(SCHEME):
        return pa.PythonFile(RemoteOutput(path), "w")
    return pa.OSFile(path, "wb")


class FrameWriter:
    """Writes a file of frames. `size` is the address after the last frame."""

    def __init__(self, path: str, schema: pa.Schema) -> None:
        self.size = 0
        self._nothing = pa.RecordBatch.from_pylist([], schema)
        self._file = pa.OSFile(path, "wb")
        self._writer = ipc.new_file(self._file, schema)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if error is None:
            self._writer.close()
        self._file.close()

    def write(self, batch: pa.RecordBatch) -> None:
        """Write rows as one frame, or as several if they are too large."""
        if batch.nbytes > FRAME_BYTES and len(batch) > 1:
            self.write(batch[: len(batch) // 2])
            self.write(batch[len(batch) // 2 :])
            return
        self._writer.write_batch(batch)
        frames = max(1, -(-batch.nbytes // FRAME_BYTES))
        # After a row that is longer than a frame, empty frames take up its addresses.
        for _ in range(frames - 1):
            self._writer.write_batch(self._nothing)
        self.size += frames * FRAME_BYTES


class Frames:
    """Reads a file of frames."""

    def __init__(self, path: str) -> None:
        self._reader = ipc.open_file(open_arrow_file(path))

    @property
    def schema(self) -> pa.Schema:
        """The columns."""
        return self._reader.schema

    def rows(self, begin: int, end: int) -> Iterator[tuple[int, pa.RecordBatch]]:
        """Yield the rows between two addresses, frame by frame, with the address of each frame."""
        for address in range(begin - begin % FRAME_BYTES, end, FRAME_BYTES):
            frame = self._reader.get_batch(address // FRAME_BYTES)
            check(frame)
            first = row_at(begin - address, len(frame))
            last = row_at(end - address, len(frame))
            if last - first == len(frame) and len(frame):
                yield address, frame
            elif first < last:
                # Copy the rows: a slice would keep the whole frame in memory.
                yield address, frame.take(pa.array(np.arange(first, last)))


def check(frame: pa.RecordBatch) -> None:
    """Raise pyarrow.ArrowInvalid for damaged texts or lists that could crash the process.

    The hashes of the rows reveal all other damage.
    """
    for column in frame.columns:
        if pa.types.is_nested(column.type):
            column.validate(full=True)
        elif is_text(column.type) and len(column):
            _, ends, data = column.buffers()
            wide = pa.types.is_large_string(column.type) or pa.types.is_large_binary(column.type)
            places: Places = np.frombuffer(ends, np.int64 if wide else np.int32)
            places = places[column.offset : column.offset + len(column) + 1]
            size = data.size if data is not None else 0
            inside = len(places) > len(column) and places[0] >= 0 and places[-1] <= size
            if not inside or (places[1:] < places[:-1]).any():
                raise pa.ArrowInvalid("a text lies outside of its frame")


def address_of(row: int, rows: int) -> int:
    """Return the address of a row in a frame of `rows` rows."""
    return row * FRAME_BYTES // rows


def row_at(address: int, rows: int) -> int:
    """Return the first row of a frame that has this address or a later one."""
    return min(rows, max(0, -(-address * rows // FRAME_BYTES)))
