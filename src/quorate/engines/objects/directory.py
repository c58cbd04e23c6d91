"""Objects as the files of a directory that all clients have mounted, as from GlusterFS or NFS."""

from __future__ import annotations

import errno
import os
import shutil
import stat
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from quorate.engines.objects.address import FilesAddress
from quorate.engines.objects.port import ObjectStore, directories_of, walk
from quorate.engines.objects.threads import Threads
from quorate.errors import (
    ConfigurationError,
    DiskFull,
    PermissionDenied,
    QuorateError,
    Unavailable,
)
from quorate.platforms import file_names, syncs
from quorate.platforms.files import hand_over, open_descriptor
from quorate.runtime.disk.private_files import DIRECTORY_MODE

TRIES: Final = 10
"""How often a directory is made again that the collector has removed just then."""


class DirectoryObjects(ObjectStore):
    """The files below an existing directory. `timeout` (seconds) limits each call."""

    def __init__(self, address: FilesAddress, timeout: float) -> None:
        self._url = address.url
        self._root = Path(file_names.from_url(address.path) or "/")
        self._threads = Threads(self._url, timeout, self._error)

    @property
    def url(self) -> str:
        """Where the objects are."""
        return self._url

    async def put(self, name: str, data: bytes) -> None:
        """Write a file, and sync it and its name."""
        await self._threads.run(self._put, self._root / name, data)

    async def get(self, name: str, start: int, end: int) -> bytes | None:
        """Return some bytes of a file, or None if it does not exist."""

        def read() -> bytes | None:
            with suppress(FileNotFoundError), (self._root / name).open("rb") as file:
                file.seek(start)
                return file.read(end - start)
            return None

        return await self._threads.run(read)

    async def size(self, name: str) -> int | None:
        """Return the number of bytes of a file, or None if it does not exist."""

        def look() -> int | None:
            with suppress(FileNotFoundError):
                return (self._root / name).stat().st_size
            return None

        return await self._threads.run(look)

    def names(self, directory: str) -> AsyncIterator[list[str]]:
        """Iterate over the names of all files below a directory."""
        return walk(directory, partial(self._threads.run, self._list))

    async def delete(self, names: Sequence[str]) -> None:
        """Delete files, and their directories if they are empty now."""

        def remove(some: Sequence[str]) -> None:
            for name in some:
                (self._root / name).unlink(missing_ok=True)
            for directory in directories_of(some):
                with suppress(OSError):
                    (self._root / directory).rmdir()

        for start in range(0, len(names), 100):
            await self._threads.run(remove, names[start : start + 100])

    async def space(self) -> tuple[int, int]:
        """Return the size of the file system, and what is free of it."""
        usage = await self._threads.run(shutil.disk_usage, self._root)
        return usage.total, usage.free

    async def close(self) -> None:
        """End the threads."""
        await self._threads.close()

    def _put(self, path: Path, data: bytes) -> None:
        # It is never cut off first: a call that was given up may go on after its retry has ended.
        flags, mode = os.O_WRONLY | os.O_CREAT, self._mode() & 0o666
        for _ in range(TRIES):
            with suppress(FileNotFoundError):
                descriptor = open_descriptor(path, flags, mode)
                break
            with suppress(FileNotFoundError):
                self._make(path.parent)
        else:
            descriptor = open_descriptor(path, flags, mode)
        with os.fdopen(descriptor, "wb") as file:
            hand_over(path)
            file.write(data)
            file.flush()
            syncs.sync(descriptor)
        syncs.sync_path(path.parent)

    def _mode(self) -> int:
        """Return the mode of new directories: a group gets in only if it may write the root."""
        self._need_root()
        is_shared = self._root.stat().st_mode & stat.S_IWGRP
        return DIRECTORY_MODE | (stat.S_IRWXG if is_shared else 0)

    def _make(self, directory: Path) -> None:
        if directory == self._root:
            self._need_root()
            return
        if not directory.parent.is_dir():
            self._make(directory.parent)
        directory.mkdir(self._mode(), exist_ok=True)
        hand_over(directory)
        syncs.sync_path(directory.parent)

    def _list(self, directory: str) -> dict[str, bool]:
        self._need_root()
        with suppress(FileNotFoundError), os.scandir(self._root / directory) as entries:
            return {each.name: each.is_dir() for each in entries}
        return {}

    def _need_root(self) -> None:
        if not self._root.is_dir():
            raise ConfigurationError(f"directory {self._root} does not exist: create or mount it")

    def _error(self, error: Exception) -> QuorateError:
        number = getattr(error, "errno", None)
        reason = f"{self._url}: {os.strerror(number) if number else error}"
        if number in (errno.ENOSPC, errno.EDQUOT):
            return DiskFull(reason)
        if number in (errno.EACCES, errno.EPERM, errno.EROFS):
            return PermissionDenied(reason)
        return Unavailable(reason)
