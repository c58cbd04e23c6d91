"""Makes what was written to a file survive a power cut. All functions raise OSError.

On macOS, `fsync` leaves the data in the drive's cache; only `F_FULLFSYNC` flushes that (fcntl(2)).
"""

from __future__ import annotations

import errno
import os
import sys
from typing import Final

NOT_SUPPORTED: Final = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.EINVAL, errno.ENOTTY)
"""How a file system says that it does not have one of macOS's commands, as SMB shares do."""

if sys.platform != "win32":
    import fcntl


def needs_full_sync() -> bool:
    """Return whether only `sync` is durable here, and neither `fsync` nor `O_DSYNC`."""
    return sys.platform != "win32" and hasattr(fcntl, "F_FULLFSYNC")


def sync(descriptor: int) -> None:
    """Make a file or a directory durable."""
    if sys.platform != "win32" and hasattr(fcntl, "F_FULLFSYNC"):
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as error:
            # After any other error, a second sync could succeed although the data is lost.
            if error.errno not in NOT_SUPPORTED:
                raise
        else:
            return
    os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Make a file's content and size durable, but perhaps not its times."""
    if hasattr(os, "fdatasync") and not needs_full_sync():
        os.fdatasync(descriptor)
    else:
        sync(descriptor)


def sync_path(path: str | os.PathLike[str]) -> None:
    """Make a file durable, or the new, renamed and removed names in a directory."""
    flags = os.O_RDONLY
    if sys.platform == "win32":
        # Python can't open a directory there, and a file must be open for writing.
        if os.path.isdir(path):  # noqa: PTH112  pathlib loads slowly
            return
        flags = os.O_RDWR
    descriptor = os.open(path, flags)
    try:
        sync(descriptor)
    finally:
        os.close(descriptor)


def begin_writeback(descriptor: int, offset: int, size: int) -> None:
    """Let the disk begin to write a range, so that a later sync is short. Only Linux can."""
    if sys.platform == "linux" and hasattr(os, "posix_fadvise"):
        os.posix_fadvise(descriptor, offset, size, os.POSIX_FADV_DONTNEED)
