"""Locks on whole files. A lock ends when its descriptor is closed, or with its process."""

from __future__ import annotations

import errno
import os
import re
import sys
import time
from pathlib import Path
from typing import Final

from quorate.platforms import procfs
from quorate.platforms.files import open_descriptor

RETRY_SECONDS: Final = 0.01
"""Windows' C library waits for a lock at most ten seconds, in steps of one, so we ask again."""


def open_locked(
    path: str | os.PathLike[str],
    flags: int,
    mode: int = 0o666,
    *,
    shared: bool = False,
    wait: bool = False,
) -> int:
    """Open a file or, except on Windows, a directory. Lock it, and return its descriptor.

    Raises BlockingIOError if it is locked already, unless this should `wait`; and OSError.
    """
    descriptor = open_descriptor(path, flags, mode)
    try:
        _lock(descriptor, shared=shared, wait=wait)
    except BaseException:
        os.close(descriptor)
        raise
    return descriptor


def holder_of(path: str | os.PathLike[str]) -> int | None:
    """Return the process with an exclusive lock on a file, or None if the file is not locked.

    It is 0 where the system does not name the process.
    """
    try:
        if procfs.exists():
            # Not the device: on Btrfs, a file reports another one.
            line = rf"FLOCK\s+\S+\s+WRITE\s+(\d+)\s+\S+:{Path(path).stat().st_ino}\s"
            found = re.search(line, procfs.read("locks"))
            return int(found[1]) if found else None
        os.close(open_locked(path, os.O_RDONLY, shared=True))
    except BlockingIOError:
        return 0
    except OSError:
        pass
    return None


if sys.platform == "win32":

    def _lock(descriptor: int, *, shared: bool, wait: bool) -> None:  # noqa: ARG001  all are exclusive
        import msvcrt

        while True:
            try:
                msvcrt.locking(descriptor, msvcrt.LK_NBLCK, 1)
            except PermissionError as error:
                if not wait:
                    raise BlockingIOError(errno.EAGAIN, "the file is locked") from error
                time.sleep(RETRY_SECONDS)
            else:
                return

else:
    import fcntl

    def _lock(descriptor: int, *, shared: bool, wait: bool) -> None:
        kind = fcntl.LOCK_SH if shared else fcntl.LOCK_EX
        fcntl.flock(descriptor, kind if wait else kind | fcntl.LOCK_NB)
