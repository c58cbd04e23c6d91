"""The files of SQLite on a simulated disk. They are real, since SQLite opens them by itself."""

from __future__ import annotations

import shutil
import struct
import weakref
from collections.abc import Callable
from pathlib import Path
from tempfile import mkdtemp
from typing import Final

import apsw

from quorate.platforms.files import memory_directory
from quorate.sql.server.copies.checksums import open_file

LOG: Final = "-wal"
SHARED: Final = "-shm"
INDEX_HEADER: Final = struct.Struct("=14xH80xI")
"""The size of a page, and the number of frames that were checkpointed."""
LOG_HEADER_BYTES: Final = 32
FRAME_HEADER_BYTES: Final = 24


class LocalDisk:
    """The `LocalFiles` port. The files live in a directory that is deleted with this object."""

    def __init__(self) -> None:
        self._root = ""
        self._synced: dict[str, int] = {}
        """The size of each synced file, by its path below the root."""

    def directory(self, path: str) -> str:
        """Return the real directory that belongs to a path."""
        if not self._root:
            self._root = self._new_root()
        return f"{self._root}{path}"

    def sync(self, path: str) -> None:
        """Note that a file is durable."""
        assert self._root
        if Path(path).is_file():
            self._synced[path.removeprefix(self._root)] = Path(path).stat().st_size

    def rename(self, source: str, target: str) -> None:
        """Move what belongs to a directory, if anything does."""
        if self._root and Path(self.directory(source)).exists():
            Path(self.directory(target)).parent.mkdir(parents=True, exist_ok=True)
            Path(self.directory(source)).rename(self.directory(target))
            for path in [each for each in self._synced if each.startswith(f"{source}/")]:
                self._synced[target + path.removeprefix(source)] = self._synced.pop(path)

    def remove_tree(self, path: str) -> None:
        """Remove what belongs to a directory."""
        if self._root:
            shutil.rmtree(self.directory(path), ignore_errors=True)

    def copy_from(self, other: LocalDisk, source: str, target: str) -> None:
        """Copy what belongs to a directory of another disk."""
        if Path(other.directory(source)).exists():
            shutil.copytree(other.directory(source), self.directory(target), ignore=_shared)

    def take_over(self, survives: Callable[[], bool]) -> None:
        """Prepare the files for the next process, as the last one left them.

        `survives` is drawn for each eighth of what SQLite's log has got since the last sync. The
        end of it is lost.
        """
        if not self._root:
            return
        before, self._root = self._root, self._new_root()
        # A copy, since the dead process still has the files open, and closing them changes them.
        shutil.copytree(before, self._root, dirs_exist_ok=True, ignore=_shared)
        for log in Path(before).rglob(f"*{LOG}"):
            name, durable = str(log).removeprefix(before), _durable_bytes(str(log)[: -len(LOG)])
            self._synced[name] = max(self._synced.get(name, 0), durable)
        _close_below(before)
        shutil.rmtree(before)
        for log in sorted(Path(self._root).rglob(f"*{LOG}")):
            size = log.stat().st_size
            synced = min(self._synced.get(str(log).removeprefix(self._root), 0), size)
            with log.open("r+b") as file:
                eighths = sum(survives() for _ in range(8))
                file.truncate(synced + (size - synced) * eighths // 8)

    def close(self) -> None:
        """Close what a dead process has open. The garbage collector can't: functions refer back."""
        if self._root:
            _close_below(self._root)

    def _new_root(self) -> str:
        root = mkdtemp(prefix="quorate-simulation-", dir=memory_directory())
        weakref.finalize(self, shutil.rmtree, root, ignore_errors=True)
        return root


def _close_below(root: str) -> None:
    for connection in apsw.connections():
        if connection.filename.startswith(root):
            connection.close(True)  # noqa: FBT003  apsw's name for it is "force"


def _durable_bytes(path: str) -> int:
    """Return how much of a file's log SQLite has synced. It does that before each checkpoint."""
    if (file := open_file(path)) is not None and file.log is not None:
        return file.log.synced_bytes
    index = Path(path + SHARED)  # only a file without checksums has it
    header = index.read_bytes()[: INDEX_HEADER.size] if index.exists() else b""
    if len(header) < INDEX_HEADER.size:
        return 0
    page_bytes, frames = INDEX_HEADER.unpack(header)
    page_bytes = 65_536 if page_bytes == 1 else page_bytes
    return int(frames and LOG_HEADER_BYTES + frames * (FRAME_HEADER_BYTES + page_bytes))


def _shared(_: str, names: list[str]) -> list[str]:
    return [name for name in names if name.endswith(SHARED)]
