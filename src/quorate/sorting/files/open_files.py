"""Opens files by name: those of this machine, open ones such as /dev/stdin, and a cluster's.

Linux can't open a socket by its name, and some programs start others with sockets.
"""

from __future__ import annotations

import io
import os
from pathlib import Path
from typing import Any, BinaryIO, Final, Protocol

from quorate.platforms.named_descriptors import appends, open_file_named

STANDARD: Final = {"/dev/stdin": 0, "/dev/stdout": 1, "/dev/stderr": 2}


def is_open_file(name: str) -> bool:
    """Return whether a name stands for an open file of some process."""
    return open_file_named(name) is not None


def descriptor_of(name: str) -> int | None:
    """Return the open file of this process that a name stands for, also through links."""
    if name in STANDARD:
        return STANDARD[name]
    found = open_file_named(name)
    return found[1] if found is not None and found[0] == os.getpid() else None


def is_standard_output(name: str) -> bool:
    """Return whether a name stands for standard output, or for the file that it appends to."""
    if descriptor_of(name) == 1:
        return True
    try:
        return appends(1) and os.path.samestat(os.fstat(1), Path(name).stat())
    except OSError:
        return False


def open_file(name: str, flags: int) -> int:
    """Return a new descriptor for a file. The `flags` only count if it is not open already."""
    descriptor = descriptor_of(name)
    return os.open(name, flags) if descriptor is None else os.dup(descriptor)


REMOTE: Final = "files://"
"""How the names of inputs begin that the nodes of a cluster read: see `cluster_files`."""
READ_BYTES: Final = 1 << 20


class RemoteInput(Protocol):
    """A file that is not on this machine."""

    size: int

    def read(self, start: int, end: int) -> bytes:
        """Return a range of the bytes."""


remote_inputs: Final[dict[str, RemoteInput]] = {}
"""By name, what this process may open."""


def open_input(path: str) -> BinaryIO:
    """Open an input of a sort for reading, in any order."""
    if path.startswith(REMOTE):
        return io.BufferedReader(_Input(remote_inputs[path]), READ_BYTES)
    return Path(path).open("rb")


def size_of_input(path: str) -> int:
    """Return the size of an input, in bytes."""
    return remote_inputs[path].size if path.startswith(REMOTE) else Path(path).stat().st_size


class _Input(io.RawIOBase):
    """Reads a remote input."""

    def __init__(self, file: RemoteInput) -> None:
        self._file = file
        self._place = 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET, /) -> int:
        begin = {io.SEEK_SET: 0, io.SEEK_CUR: self._place, io.SEEK_END: self._file.size}[whence]
        self._place = begin + offset
        return self._place

    def readinto(self, buffer: Any, /) -> int:
        data = self._file.read(self._place, self._place + len(buffer))
        buffer[: len(data)] = data
        self._place += len(data)
        return len(data)
