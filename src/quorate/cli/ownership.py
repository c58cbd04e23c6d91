"""Gives what root writes in a data directory to the user who owns that directory.

Otherwise `sudo quorate recover` would leave files that the service's user can't open.
"""

from __future__ import annotations

import os
import stat
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from quorate.errors import ConfigurationError
from quorate.node.disk.data_directory import BUILDING, BUILT
from quorate.node.disk.identity import FILE

ROOT: Final = 0
MADE_BY_MKFS: Final = "lost+found"


@contextmanager
def keeping_owner(directory: str, disks: Sequence[str] = ()) -> Iterator[None]:
    """Run the body. If this is root, give its files in the directory and in `disks` to the owner.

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
                for disk in map(Path, disks):
                    # The owner can make the node remember any path, but owns only its own disks.
                    if disk.lstat().st_uid == owner.st_uid:
                        _give_tree(disk, owner)
            for path in (place / "lock", *missing):
                _give(str(path), None, owner)


def refuse_root(directory: str) -> None:
    """Raise ConfigurationError if a node of root would lock a user out of its data directory."""
    place = Path(directory)
    if os.geteuid() != ROOT or not place.is_dir():
        return
    identity = place / FILE
    owner = (identity if identity.exists() else place).stat().st_uid
    if owner == ROOT:
        return
    # Some file systems give every file to one user. The node reports one that it can't write.
    with suppress(OSError), tempfile.TemporaryFile(dir=place) as probe:
        if os.fstat(probe.fileno()).st_uid == ROOT:
            raise ConfigurationError(
                f"{directory} belongs to the user {owner}, who could not open the files that root "
                f"writes there: run the node as that user, or chown -R root {directory}"
            )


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
