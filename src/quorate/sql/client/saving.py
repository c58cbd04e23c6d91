"""Saves a database as a SQLite file."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Final

from quorate.errors import DiskFull, InvalidRequest, StatementFailed, StorageFailed
from quorate.platforms import syncs
from quorate.runtime.disk import presence
from quorate.runtime.disk.private_files import open_private
from quorate.runtime.ports import NO_SPACE
from quorate.sql.client.router import SqlRouter
from quorate.sql.requests import CORRUPT, StreamPart

UNFINISHED: Final = ".unfinished"
PAGE_COUNT: Final = slice(28, 32)
"""Where the header of a SQLite file has the number of its pages."""
IN_USE: Final = ("-wal", "-journal")
"""The ends of the names of files that SQLite keeps beside a database that is in use."""
COPIES_TRIED: Final = 3


class NodeDiskFull(DiskFull):
    """A node has no space for the copy that it sends, whatever the client's disk has."""


def is_fault_of_node(error: BaseException) -> bool:
    """Return whether a node can't save its copy, for damage or lack of space. Another may."""
    is_damage = isinstance(error, StatementFailed) and error.code == CORRUPT
    return is_damage or isinstance(error, NodeDiskFull)


async def trying_other_nodes(save: Callable[[], Awaitable[int]]) -> int:
    """Call `save` again after the fault of a node, which then sends it to another one."""
    for _ in range(COPIES_TRIED - 1):
        try:
            return await save()
        except (StatementFailed, NodeDiskFull) as error:
            if not is_fault_of_node(error):
                raise
    return await save()


async def save_file(
    router: SqlRouter,
    parts: AsyncIterator[StreamPart],
    path: str,
    on_progress: Callable[[int, int], object] | None,
) -> int:
    """Write the parts of a file to `path`, and return its size in bytes.

    It gets its name when it is complete and on disk. Raises InvalidRequest if a database that is in
    use has this name, or if a missing database would replace a file; DiskFull and StorageFailed.
    """
    size = 0
    with closing(router.new_thread()) as thread:
        file = await thread.run(_NewFile, path)
        try:
            while part := await _next_part(parts):
                if not size and _is_missing(part.content) and file.replaces:
                    raise InvalidRequest(f"the database does not exist, so {path} was not replaced")
                await thread.run(file.write, part.content)
                size += len(part.content)
                if on_progress is not None:
                    on_progress(size, part.size)
            await thread.run(file.finish)
        finally:
            file.close()
    return size


async def _next_part(parts: AsyncIterator[StreamPart]) -> StreamPart | None:
    try:
        return await anext(parts, None)
    except DiskFull as error:
        raise NodeDiskFull(str(error)) from error


def _is_missing(header: bytes) -> bool:
    """Return whether a file has one page only. Every database that exists has a table."""
    return int.from_bytes(header[PAGE_COUNT], "big") == 1


class _NewFile:
    """A file that gets its name when it is complete. All methods block."""

    def __init__(self, path: str) -> None:
        if beside := next((end for end in IN_USE if presence.exists(path + end)), None):
            raise InvalidRequest(
                f"{path} is a database in use, since {path}{beside} exists: save under another name"
            )
        self._path = path
        self._unfinished = Path(path + UNFINISHED)
        with self._explaining():
            self.replaces = presence.exists(path) and Path(path).stat().st_size > 0
            self._unfinished.unlink(missing_ok=True)  # somebody else may own it, or have it open
            self._file = open_private(self._unfinished, "xb")

    def write(self, content: bytes) -> None:
        """Add to the file."""
        with self._explaining():
            self._file.write(content)

    def finish(self) -> None:
        """Give the file its name, once it is on disk."""
        with self._explaining():
            self._file.flush()
            syncs.sync(self._file.fileno())
            self._file.close()  # Windows renames no open file
            self._unfinished.replace(self._path)
            syncs.sync_path(Path(self._path).parent)

    def close(self) -> None:
        """Close the file, and delete it if it is not complete."""
        with suppress(OSError):
            self._file.close()
        self._unfinished.unlink(missing_ok=True)

    @contextmanager
    def _explaining(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            if error.errno in NO_SPACE:
                message = f"no space left for {self._path}: free some space on its disk"
                raise DiskFull(message) from error
            raise StorageFailed(f"{self._path} can't be written: {error.strerror}") from error
