"""The file `marks` beside the segments: how far the log had got, and the state of each group then.

It is a second place for what a damaged record would take with it (Alagappan et al., "Protocol-Aware
Recovery for Consensus-Based Storage", 2018). It proves that a batch at the end of the log was
durable, so that damage there is not taken for a torn write. And it tells which terms, votes and
entries the log has promised, so that a node can go on without some of them.

It is written a moment after a batch was synced, and is synced itself only when the log is opened or
closed. So it is always true, but after a power cut it may be old or torn, and prove less.

    crc u32 · length u32 · body (msgpack)
"""

from __future__ import annotations

import struct
from contextlib import closing, suppress
from typing import Final

import msgspec
from google_crc32c import value as checksum

from quorate.runtime.ports import File, Files
from quorate.runtime.wal.batches import GroupMark

NAME: Final = "marks"
_HEAD: Final = struct.Struct("<II")


class Marks(msgspec.Struct, array_like=True, frozen=True):
    """The groups of the log with this salt, after a durable batch."""

    salt: int
    batch: int
    groups: list[GroupMark]


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Marks).decode


def read_marks(files: Files, directory: str) -> Marks | None:
    """Return the marks of a log, or None if the file is missing or damaged."""
    with suppress(OSError, struct.error, msgspec.DecodeError):
        with closing(files.open(f"{directory}/{NAME}")) as file:
            stored = file.read(0, file.size())
        crc, length = _HEAD.unpack_from(stored)
        body = stored[_HEAD.size : _HEAD.size + length]
        if checksum(body) == crc:
            return _decode(body)
    return None


class MarksFile:
    """Writes the file in its place. Errors are ignored, since the log works without it."""

    def __init__(self, files: Files, directory: str) -> None:
        self._files = files
        self._directory = directory
        self._file: File | None = None

    def write(self, marks: Marks) -> None:
        """Replace the content, without a sync."""
        body = _encode(marks)
        with suppress(OSError):
            if self._file is None:
                path = f"{self._directory}/{NAME}"
                exists = self._files.exists(path)
                self._file = self._files.open(path) if exists else self._files.create(path)
            self._file.write(0, _HEAD.pack(checksum(body), len(body)) + body)

    def sync(self) -> None:
        """Make the file durable."""
        if self._file is not None:
            with suppress(OSError):
                self._file.sync()
                self._files.sync_directory(self._directory)

    def close(self) -> None:
        """Close the file."""
        if self._file is not None:
            self._file.close()
            self._file = None
