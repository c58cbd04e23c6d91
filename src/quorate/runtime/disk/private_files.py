"""Creates files and directories that only their owner can open, whatever the umask is.

This is for the files of libraries such as SQLite, which don't go through the port `Files`.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

FILE_MODE: Final = 0o600
DIRECTORY_MODE: Final = 0o700


def private_file(path: str) -> str:
    """Create an empty file unless there is one, and return its path.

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
