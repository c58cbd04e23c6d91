"""The real ports to files.

Invariant: this module retries nothing. An `OSError` goes to the caller unchanged, because only the
caller can tell a full disk from a broken one.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from quorate.platforms import files, syncs
from quorate.platforms.file_locks import open_locked
from quorate.runtime.disk import presence
from quorate.runtime.disk.private_files import DIRECTORY_MODE, FILE_MODE, private_descriptor
from quorate.runtime.ports import File, Space

LARGE_BYTES = 256 * 1024


class RealFile:
    """An open file."""

    __slots__ = ("_descriptor",)

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

    def write(self, offset: int, data: bytes | memoryview) -> None:
        """Write all of `data` at `offset`. Raises OSError."""
        files.write_at(self._descriptor, data, offset)
        if len(data) >= LARGE_BYTES:
            # The disk begins to write now. Otherwise the next sync would wait for all of it, even
            # if that is the sync of another file, such as the log.
            syncs.begin_writeback(self._descriptor, offset, len(data))

    def read(self, offset: int, size: int) -> bytes:
        """Read up to `size` bytes at `offset`. Returns fewer only at the end of the file."""
        data = files.read_at(self._descriptor, size, offset)
        if len(data) == size or not data:
            return data
        pieces = [data]
        held = len(data)
        while held < size and (data := files.read_at(self._descriptor, size - held, offset + held)):
            pieces.append(data)
            held += len(data)
        return b"".join(pieces)

    def size(self) -> int:
        """Return the size in bytes."""
        return os.fstat(self._descriptor).st_size

    def truncate(self, size: int) -> None:
        """Cut or extend (with zeros) to `size` bytes."""
        os.ftruncate(self._descriptor, size)

    def sync(self) -> None:
        """Make all written data durable. Raises OSError."""
        syncs.sync_data(self._descriptor)

    def fileno(self) -> int:
        """Return the file descriptor."""
        return self._descriptor

    def close(self) -> None:
        """Close the file without a sync. Does nothing if it is closed already."""
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)


class RealFiles:
    """The operating system's files."""

    def open(self, path: str) -> File:
        """Open a file for reading and writing. Raises FileNotFoundError."""
        return RealFile(files.open_descriptor(path, os.O_RDWR))

    def create(self, path: str) -> File:
        """Create or empty a file (mode 0600) and open it."""
        flags = os.O_RDWR | os.O_CREAT | os.O_TRUNC
        return RealFile(private_descriptor(path, flags))

    def exists(self, path: str) -> bool:
        """Return whether a file or directory exists."""
        return presence.exists(path)

    def list(self, directory: str) -> Sequence[str]:
        """Return the sorted names in a directory. Empty if the directory does not exist."""
        try:
            with os.scandir(directory) as found:
                return sorted(entry.name for entry in found)
        except FileNotFoundError:
            return []

    def make_directory(self, path: str) -> None:
        """Create a directory (mode 0700) with its parents, durably, if it does not exist."""
        missing = []
        directory = Path(path)
        while not directory.is_dir():
            missing.append(directory)
            directory = directory.parent
        # One by one, because `parents=True` would not set the mode of the parents.
        for child in reversed(missing):
            child.mkdir(mode=DIRECTORY_MODE, exist_ok=True)
            self.sync_directory(str(child.parent))

    def rename(self, source: str, target: str) -> None:
        """Replace `target` by `source` atomically."""
        Path(source).replace(target)

    def remove(self, path: str) -> None:
        """Remove a file, if it exists."""
        Path(path).unlink(missing_ok=True)

    def remove_tree(self, path: str) -> None:
        """Remove a directory with all in it, if it exists."""
        if presence.exists(path):
            shutil.rmtree(path)

    def sync_directory(self, path: str) -> None:
        """Make new, renamed and removed files of a directory durable."""
        syncs.sync_path(path)

    def space(self, path: str) -> Space:
        """Return how much space the disk of a file or directory has."""
        found = shutil.disk_usage(path)
        return Space(found.total, found.free)

    def allocate(self, path: str, size: int) -> None:
        """Let a file take so much disk space, without content. After an OSError it takes none."""
        with files.opened(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC, FILE_MODE) as descriptor:
            try:
                files.allocate(descriptor, size)
            except OSError:
                os.ftruncate(descriptor, 0)
                raise

    def mount_point(self, path: str) -> str:
        """Return where the file system of a directory is mounted."""
        real = Path(os.path.realpath(path))
        return str(next(filter(os.path.ismount, (real, *real.parents)), "/"))

    def lock(self, path: str) -> Callable[[], None]:
        """Lock a file exclusively (created if needed), and return a function that unlocks it.

        Raises BlockingIOError if another process has locked it. The lock ends with the process.
        """
        # Closing the descriptor unlocks the file. A RealFile may be closed twice.
        return RealFile(open_locked(path, os.O_RDWR | os.O_CREAT, FILE_MODE)).close


class ReadingFiles(RealFiles):
    """Opens and locks files without the right to write, as on a disk that is mounted read-only."""

    def open(self, path: str) -> File:
        """Open a file for reading only."""
        return RealFile(files.open_descriptor(path, os.O_RDONLY))

    def lock(self, path: str) -> Callable[[], None]:
        """Lock a file against writers. Raises BlockingIOError if one has locked it."""
        return RealFile(open_locked(path, os.O_RDONLY, shared=True)).close


class RealLocalFiles:
    """The files of a library on this machine."""

    def directory(self, path: str) -> str:
        """Return the path."""
        return path

    def sync(self, path: str) -> None:
        """Make a file or directory durable. Does nothing if it does not exist. Raises OSError."""
        with suppress(FileNotFoundError):
            syncs.sync_path(path)
