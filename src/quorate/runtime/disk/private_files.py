"""Creates files and directories that only their owner can open, whatever the umask is.

Whatever holds users' data is created here, or by `tempfile`, or inside such a directory. Only
copies that stand in for `cp` and `sort -o` follow the umask, as these do.
"""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, Final, Literal

from quorate.platforms.files import open_descriptor

FILE_MODE: Final = 0o600
DIRECTORY_MODE: Final = 0o700


def private_descriptor(path: str | Path, flags: int) -> int:
    """Do as `os.open`. A file that exists loses the rights of others. Raises OSError."""
    descriptor = open_descriptor(path, flags, FILE_MODE)
    with suppress(OSError):  # not every file system has modes
        mode = os.fstat(descriptor).st_mode
        if stat.S_ISREG(mode) and mode & ~DIRECTORY_MODE & 0o777 and os.chmod in os.supports_fd:
            os.chmod(descriptor, FILE_MODE)  # noqa: PTH101  pathlib takes no descriptor
    return descriptor


def open_private(path: str | Path, mode: Literal["wb", "ab", "xb"] = "wb") -> BinaryIO:
    """Open a file for writing that only its owner can open. Raises OSError."""
    return open(path, mode, opener=private_descriptor)


def private_file(path: str) -> str:
    """Create an empty file unless there is one, for a library, and return its path.

    Raises nothing: whoever opens the file next meets the same error, and can explain it.
    """
    # An existing file is never opened: closing it would drop SQLite's locks on it.
    with suppress(OSError):
        os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, FILE_MODE))
    return path


def make_private_directory(path: Path) -> None:
    """Create a directory with its parents, if it does not exist. Raises OSError."""
    # One by one, because `parents=True` would not set the mode of the parents.
    if not path.is_dir():
        make_private_directory(path.parent)
        path.mkdir(mode=DIRECTORY_MODE, exist_ok=True)
