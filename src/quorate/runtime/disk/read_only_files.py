"""A view of files for code that would repair them, as the reader of a log does."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from quorate.runtime.ports import File, Files, Space


class ReadOnlyFiles:
    """Files that are only read. Changes are ignored."""

    def __init__(self, files: Files) -> None:
        self._files = files

    def open(self, path: str) -> File:
        """Open a file, whose changes are ignored."""
        return _ReadOnlyFile(self._files.open(path))

    def exists(self, path: str) -> bool:
        """Return whether a path exists."""
        return self._files.exists(path)

    def list(self, directory: str) -> Sequence[str]:
        """Return the names in a directory."""
        return self._files.list(directory)

    def create(self, path: str) -> File:
        """Raise AssertionError."""
        raise AssertionError(f"tried to create {path} on a disk that is only read")

    def space(self, path: str) -> Space:
        """Return the space of the disk."""
        return self._files.space(path)

    def allocate(self, path: str, size: int) -> None:
        """Do nothing."""

    def mount_point(self, path: str) -> str:
        """Return where the disk is mounted."""
        return self._files.mount_point(path)

    def lock(self, path: str) -> Callable[[], None]:
        """Raise AssertionError."""
        raise AssertionError(f"tried to lock {path} on a disk that is only read")

    def make_directory(self, path: str) -> None:
        """Do nothing."""

    def rename(self, source: str, target: str) -> None:
        """Do nothing."""

    def remove(self, path: str) -> None:
        """Do nothing."""

    def remove_tree(self, path: str) -> None:
        """Do nothing."""

    def sync_directory(self, path: str) -> None:
        """Do nothing."""


class _ReadOnlyFile:
    """A file that is only read."""

    def __init__(self, file: File) -> None:
        self._file = file

    def read(self, offset: int, size: int) -> bytes:
        return self._file.read(offset, size)

    def size(self) -> int:
        return self._file.size()

    def close(self) -> None:
        self._file.close()

    def write(self, offset: int, data: bytes | memoryview) -> None:
        """Do nothing."""

    def truncate(self, size: int) -> None:
        """Do nothing."""

    def sync(self) -> None:
        """Do nothing."""
