"""Opens files, and reads and writes them at an offset. All functions raise OSError."""

from __future__ import annotations

import errno
import os
import select
import struct
import sys
import threading
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final, cast

from quorate.platforms import syncs
from quorate.platforms.forks import free_in_child

COPY_BYTES: Final = 1 << 20
_SELECT_DESCRIPTORS: Final = 1_024
_BINARY: Final[int] = getattr(os, "O_BINARY", 0)
_KEEP_SIZE: Final = 1
_PUNCH_HOLE: Final = 2
"""Flags of Linux's fallocate(2)."""
_F_PREALLOCATE: Final = 42
_F_ALLOCATEALL: Final = 4
_F_PEOFPOSMODE: Final = 3
_FSTORE: Final = struct.Struct("=Iiqqq")
"""These four are from macOS's sys/fcntl.h. Python does not have them."""

_seeking: Final = threading.Lock()
"""Windows has no `pread` or `pwrite`, so threads take turns to move a file's position."""
free_in_child(_seeking)


def open_descriptor(path: str | os.PathLike[str], flags: int, mode: int = 0o666) -> int:
    """Do as `os.open`, but never in Windows' text mode, which changes line ends."""
    return os.open(path, flags | _BINARY, mode)


@contextmanager
def opened(path: str | os.PathLike[str], flags: int, mode: int = 0o666) -> Iterator[int]:
    """Open a file for the duration of a block, and give its descriptor."""
    descriptor = open_descriptor(path, flags, mode)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def read_at(descriptor: int, size: int, offset: int) -> bytes:
    """Read up to `size` bytes at `offset`, and leave the file's position where it is."""
    if hasattr(os, "pread"):
        data: bytes = os.pread(descriptor, size, offset)
        return data
    with _positioned(descriptor, offset):
        return os.read(descriptor, size)


def read_into(descriptor: int, buffer: memoryview, offset: int) -> int:
    """Do as `read_at`, but into a buffer. Return how many bytes were read."""
    if hasattr(os, "preadv"):
        count: int = os.preadv(descriptor, [buffer], offset)
        return count
    data = read_at(descriptor, len(buffer), offset)
    buffer[: len(data)] = data
    return len(data)


def read_cached(descriptor: int, size: int, offset: int) -> bytes | None:
    """Do as `read_at`, but return None if the system says that it would have to ask the disk."""
    # Only Linux can say so, and not to a Python that was built for an old C library, as conda's is.
    no_wait = getattr(os, "RWF_NOWAIT", None)
    if no_wait is None or not hasattr(os, "preadv"):
        return read_at(descriptor, size, offset)
    buffer = bytearray(size)
    try:
        count = os.preadv(descriptor, [buffer], offset, no_wait)
    except OSError as error:
        # A file system in memory has no such flag.
        return read_at(descriptor, size, offset) if error.errno == errno.EOPNOTSUPP else None
    return bytes(buffer) if count == size else None


def write_at(descriptor: int, data: bytes | memoryview, offset: int) -> None:
    """Write all of `data` at `offset`, and leave the file's position where it is."""
    written = _write_some(descriptor, data, offset)
    # A short write is possible near a limit. The next write then raises the reason.
    while written < len(data):
        written += _write_some(descriptor, memoryview(data)[written:], offset + written)


def copy_range(source: int, target: int, begin: int, end: int) -> None:
    """Copy a range of a file to the current position of another."""
    while begin < end:
        count = _copy_some(source, target, begin, end - begin)
        if not count:
            raise OSError(errno.EIO, "a file became shorter while it was copied")
        begin += count


def allocate(descriptor: int, size: int) -> None:
    """Give an empty file a size, and reserve that much of the disk if its file system can."""
    if not size:
        return
    if hasattr(os, "posix_fallocate"):
        os.posix_fallocate(descriptor, 0, size)
        return
    if sys.platform != "win32":  # there, setting the size takes the space
        import fcntl

        try:
            wanted = _FSTORE.pack(_F_ALLOCATEALL, _F_PEOFPOSMODE, 0, size, 0)
            fcntl.fcntl(descriptor, _F_PREALLOCATE, wanted)
        except OSError as error:
            if error.errno not in syncs.NOT_SUPPORTED:
                raise
    os.ftruncate(descriptor, size)


def punch_hole(descriptor: int, offset: int, size: int) -> None:
    """Free the disk space of a range that is no longer needed, where that can be done."""
    import ctypes

    # Python has no function for this: os.posix_fallocate only reserves space.
    with suppress(AttributeError):
        fallocate = ctypes.CDLL(None).fallocate
        fallocate.argtypes = (ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64)
        fallocate(descriptor, _KEEP_SIZE | _PUNCH_HOLE, offset, size)


def wait_until_readable(descriptors: Sequence[int]) -> Collection[int]:
    """Wait until one of some pipes, sockets or terminals has data or has ended; return those."""
    # macOS's `poll` misses the end of a named pipe (golang/go#24164), and takes no terminal.
    if hasattr(select, "epoll") or max(descriptors) >= _SELECT_DESCRIPTORS:
        from multiprocessing.connection import wait

        return cast("list[int]", wait(descriptors))
    return select.select(descriptors, [], [])[0]


def hand_over(path: str | os.PathLike[str]) -> None:
    """Give what root has created to the owner of its directory, if its file system has owners."""
    if sys.platform != "win32" and os.geteuid() == 0:
        owner = os.stat(os.path.dirname(path))  # noqa: PTH116, PTH120  pathlib loads slowly
        with suppress(OSError):
            os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)


def memory_directory() -> str | None:
    """Return a directory whose files are in memory, or None if the system has none."""
    return "/dev/shm" if os.path.isdir("/dev/shm") else None  # noqa: PTH112, S108  for `mkdtemp`


def _copy_some(source: int, target: int, offset: int, size: int) -> int:
    if hasattr(os, "sendfile"):
        try:
            count: int = os.sendfile(target, source, offset, size)
        except OSError as error:
            if error.errno != errno.ENOTSOCK:  # macOS sends only to sockets
                raise
        else:
            return count
    return os.write(target, read_at(source, min(size, COPY_BYTES), offset))


def _write_some(descriptor: int, data: bytes | memoryview, offset: int) -> int:
    if hasattr(os, "pwrite"):
        count: int = os.pwrite(descriptor, data, offset)
        return count
    with _positioned(descriptor, offset):
        return os.write(descriptor, data)


@contextmanager
def _positioned(descriptor: int, offset: int) -> Iterator[None]:
    with _seeking:
        before = os.lseek(descriptor, 0, os.SEEK_CUR)
        try:
            os.lseek(descriptor, offset, os.SEEK_SET)
            yield
        finally:
            os.lseek(descriptor, before, os.SEEK_SET)
