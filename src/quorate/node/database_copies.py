"""Numbers the copies that a node has had of a database, one after the other.

A node may lose its copy of a database, or give it to others, and get a new one later. Files and log
entries of the old copy must never be taken for those of the new one.
"""

from __future__ import annotations

from typing import Final

from quorate.runtime.ports import Files

SHIFT: Final = 40
"""A copy's number in the node's log has the number of its group in the lower bits."""
SUFFIX: Final = ".copy"


class Copies:
    """The copies below `directory`. Its methods block, but only for a moment."""

    def __init__(self, directory: str, files: Files) -> None:
        self._directory = directory
        self._files = files

    def current(self, group: int) -> tuple[str, int]:
        """Return the directory of the current copy, and its number in the node's log."""
        copy = self._number(group)
        name = f"{group}-{copy}" if copy else f"{group}"
        return f"{self._directory}/{name}", group | copy << SHIFT

    def exists(self, group: int) -> bool:
        """Return whether the current copy was ever opened."""
        return self._files.exists(self.current(group)[0])

    def begin_next(self, group: int) -> None:
        """Note durably that the current copy is given up."""
        copy = self._number(group) + 1
        self._files.make_directory(self._directory)
        self._files.create(self._marker(group, copy)).close()
        self._files.sync_directory(self._directory)

    def _number(self, group: int) -> int:
        begin = f"{group}-"
        names = [name for name in self._files.list(self._directory) if name.startswith(begin)]
        numbers = [name[len(begin) : -len(SUFFIX)] for name in names if name.endswith(SUFFIX)]
        return max(map(int, numbers), default=0)

    def _marker(self, group: int, copy: int) -> str:
        return f"{self._directory}/{group}-{copy}{SUFFIX}"
