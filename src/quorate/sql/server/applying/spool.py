"""Keeps the chunks of a large transaction in a file, until the entry that commits it.

So the log need not keep them in memory. The file is a sequence of frames: the index of the entry
that the database's file had reached, and then each chunk with the index of its entry.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import IO, Final
from zlib import crc32

from quorate.runtime.disk.disk_errors import lacks_resources
from quorate.runtime.disk.private_files import private_file

SPOOL: Final = "-spool"
"""The end of its name."""
UNFINISHED: Final = ".unfinished"
_HEADER: Final = struct.Struct("<QI")
"""The size and the checksum of a frame's content."""
_INDEX: Final = struct.Struct("<Q")
_FRAME_BYTES_MAX: Final = 1 << 32


def frame(content: bytes) -> bytes:
    """Return content with its size and its checksum before it."""
    return _HEADER.pack(len(content), crc32(content)) + content


def read_frames(read: Callable[[int], bytes]) -> Iterator[bytes]:
    """Return the contents of frames, up to the end or the first damaged one."""
    while len(header := read(_HEADER.size)) == _HEADER.size:
        size, checksum = _HEADER.unpack(header)
        content = read(size) if 0 < size < _FRAME_BYTES_MAX else b""
        if not content or len(content) != size or crc32(content) != checksum:
            return
        yield content


def frames_in(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Return the contents of frames that were cut into chunks anywhere."""
    rest, buffer = iter(chunks), bytearray()

    def read(size: int) -> bytes:
        while len(buffer) < size and (chunk := next(rest, b"")):
            buffer.extend(chunk)
        with memoryview(buffer) as view:
            taken = bytes(view[:size])
        del buffer[:size]
        return taken

    return read_frames(read)


def read_spool(file: IO[bytes], reached: int) -> Iterator[tuple[int, bytes]]:
    """Return the chunks with their indexes, if they follow the entry `reached`."""
    frames = read_frames(file.read)
    if next(frames, b"") == _INDEX.pack(reached):
        for content in frames:
            yield _INDEX.unpack_from(content)[0], content[_INDEX.size :]


class Spool:
    """The spool of the database file `path`. Its methods block, and raise OSError."""

    def __init__(self, path: str, sync: Callable[[str], None]) -> None:
        self._database = path
        self._path = Path(path + SPOOL)
        self._sync = sync
        self._reached = 0
        self._size = 0
        self.count = 0
        """How many chunks it has."""
        self.last_index = 0

    def open(self, reached: int) -> None:
        """Take over the chunks that follow the entry `reached`, and delete others."""
        self._reached, self.count, self.last_index = reached, 0, 0
        with suppress(FileNotFoundError):
            with self._path.open("rb") as file:
                for index, _ in read_spool(file, reached):
                    self.count, self.last_index, self._size = self.count + 1, index, file.tell()
            if not self.count:
                self._delete()

    def begin(self, reached: int, index: int, chunk: bytes) -> None:
        """Durably replace all chunks by the first one of another transaction."""
        content = frame(_INDEX.pack(reached)) + frame(_INDEX.pack(index) + chunk)
        unfinished = Path(private_file(f"{self._path}{UNFINISHED}"))
        unfinished.write_bytes(content)
        self._sync(str(unfinished))
        self._sync(f"{self._database}-wal")  # it may have the commit of the former chunks
        self.count = 0
        unfinished.replace(self._path)
        self._sync(str(self._path.parent))
        self._reached, self.count, self.last_index, self._size = reached, 1, index, len(content)

    def append(self, index: int, chunk: bytes) -> None:
        """Add a chunk durably."""
        with self._path.open("r+b") as file:
            file.truncate(self._size)  # a crash or a full disk may have left a part of one
            file.seek(self._size)
            file.write(frame(_INDEX.pack(index) + chunk))
            size = file.tell()
        self._sync(str(self._path))
        self.count, self.last_index, self._size = self.count + 1, index, size

    def chunks(self) -> Iterator[bytes]:
        """Return the chunks."""
        with self._path.open("rb") as file:
            for _, chunk in read_spool(file, self._reached):
                yield chunk

    def is_intact(self) -> bool:
        """Return whether the file has all chunks. Any thread may ask.

        Raises OSError if the process has no descriptor for it.
        """
        before = self._reached, self.count, self.last_index
        try:
            found = sum(1 for _ in self.chunks())
        except OSError as error:
            if lacks_resources(error):
                raise
            found = 0
        return found >= before[1] or before != (self._reached, self.count, self.last_index)

    def end(self, reached: int) -> None:
        """Delete the chunks if the database's file has committed a later entry."""
        if self.count and reached > self._reached:
            self.count = self.last_index = 0
            with suppress(OSError):  # `open` tries again
                self._delete()

    def _delete(self) -> None:
        # The log may not have the chunks any more, so a power cut must not undo their commit.
        self._sync(f"{self._database}-wal")
        self._path.unlink()
