"""Numbers the copies that a node has had of a group, one after the other.

A node may lose its copy, or give it to others, and get a new one later. Files and log entries of
the old copy must never be taken for those of the new one.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Final

from quorate.runtime.ports import Files

SHIFT: Final = 40
"""A copy's number in the node's log has the number of its group in the lower bits."""
SUFFIX: Final = ".copy"
_NAME: Final = re.compile(r"(\d+)(?:-(\d+))?(\.copy)?", re.ASCII)


def group_of(log_number: int) -> int:
    """Return the group whose copy has this number in the node's log."""
    return log_number & ((1 << SHIFT) - 1)


def group_in(directory: str) -> int:
    """Return the group whose copy is in a directory."""
    return int(directory.rpartition("/")[2].partition("-")[0])


class Copies:
    """The copies below `directory`. Its methods block, but only for a moment."""

    def __init__(self, directory: str, files: Files) -> None:
        self._directory = directory
        self._files = files
        self._numbers: dict[int, int] = {}
        """The number of the current copy, for each group that has a directory or a marker."""
        for found in filter(None, map(_NAME.fullmatch, files.list(directory))):
            group, copy = int(found[1]), int(found[2] or 0) if found[3] else 0
            self._numbers[group] = max(copy, self._numbers.get(group, 0))

    @property
    def groups(self) -> list[int]:
        """The groups of which the disk had something at the start, or has a marker since."""
        return sorted(self._numbers)

    def current(self, group: int) -> tuple[str, int]:
        """Return the directory of the current copy, and its number in the node's log."""
        copy = self._numbers.get(group, 0)
        return self._path(group, copy), group | copy << SHIFT

    def exists(self, group: int) -> bool:
        """Return whether the current copy was ever opened."""
        return self._files.exists(self.current(group)[0])

    def reserve(self, group: int) -> str:
        """Create the directory of a copy before it is opened, and return it."""
        self._numbers.setdefault(group, 0)
        directory = self.current(group)[0]
        self._files.make_directory(directory)
        return directory

    def begin_next(self, group: int) -> None:
        """Note durably that the current copy is given up."""
        copy = self._numbers.get(group, 0) + 1
        self._files.make_directory(self._directory)
        self._files.create(self._path(group, copy) + SUFFIX).close()
        self._files.sync_directory(self._directory)
        self._numbers[group] = copy
        with suppress(OSError):  # only the highest marker counts
            for found in filter(None, map(_NAME.fullmatch, self._files.list(self._directory))):
                if found[3] and int(found[1]) == group and int(found[2] or 0) < copy:
                    self._files.remove(f"{self._directory}/{found[0]}")

    def forget(self, group: int) -> list[str]:
        """Remove the markers of a deleted group. Return the directories of all its copies."""
        paths = [self._path(group, copy) for copy in range(self._numbers.pop(group, 0) + 1)]
        for marker in (path + SUFFIX for path in paths):
            if self._files.exists(marker):
                self._files.remove(marker)
        return paths

    def _path(self, group: int, copy: int) -> str:
        return f"{self._directory}/{group}-{copy}" if copy else f"{self._directory}/{group}"
