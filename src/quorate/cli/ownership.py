"""Gives what root writes in a data directory to the user who owns that directory.

Otherwise `sudo quorate recover` would leave files that the service's user can't open.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from quorate.node.data_directory import BUILDING, BUILT
from quorate.node.identity import FILE

ROOT: Final = 0
MADE_BY_MKFS: Final = "lost+found"


@contextmanager
def keeping_owner(directory: str) -> Iterator[None]:
    """Run the body. If this is root, then give its files in the directory to the owner.

    A directory that the body creates goes to the owner of the nearest one above it. Raises OSError.
    """
    if os.geteuid() != ROOT:
        yield
        return
    place = Path(directory).resolve()
    missing = [path for path in (place, *place.parents) if not path.exists()]
    owner = (missing[-1].parent if missing else place).stat()
    try:
        yield
    finally:
        if owner.st_uid != ROOT:
            # A mistyped path may name any directory, whose files are not ours to give away.
            if any((place / name).exists() for name in (FILE, BUILDING, BUILT)):
                _give_tree(place, owner)
            for path in (place / "lock", *missing):
                _give(str(path), None, owner)


def _give_tree(directory: Path, owner: os.stat_result) -> None:
    for _, directories, files, parent in os.fwalk(directory):
        directories[:] = [name for name in directories if name != MADE_BY_MKFS]
        for name in (*directories, *files):
            _give(name, parent, owner)


def _give(name: str, parent: int | None, owner: os.stat_result) -> None:
    with suppress(FileNotFoundError, NotADirectoryError):
        found = os.stat(name, dir_fd=parent, follow_symlinks=False)
        # A link of either kind may lead to a file outside of the directory.
        is_own = stat.S_ISDIR(found.st_mode) or found.st_nlink == 1
        if found.st_uid == ROOT and is_own:
            os.chown(name, owner.st_uid, owner.st_gid, dir_fd=parent, follow_symlinks=False)
