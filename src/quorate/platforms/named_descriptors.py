"""Names such as /dev/stdout and /dev/fd/3, which stand for an open file of a process."""

from __future__ import annotations

import os
import re
import sys
from pathlib import Path
from typing import Final

_DESCRIPTOR: Final = re.compile(r"(?:/proc/(\d+)(?:/task/\d+)?|/dev)/fd/(\d+)")
"""On Linux, /dev/fd is a link into /proc. On macOS it is a directory."""
LINKS_MAX: Final = 40
"""As in Linux."""


def open_file_named(name: str) -> tuple[int, int] | None:
    """Return the process and the descriptor that a name leads to, or None if it is no such name.

    The last link is not followed: it leads to a file, but the name stands for where it is written.
    """
    path = Path(name)
    for _ in range(LINKS_MAX):
        path = Path(os.path.realpath(path.parent), path.name)
        if found := _DESCRIPTOR.fullmatch(str(path)):
            return int(found[1] or os.getpid()), int(found[2])
        try:
            path = path.parent / path.readlink()
        except OSError:
            break
    return None


def appends(descriptor: int) -> bool:
    """Return whether an open file writes at its end, as after a shell's `>>`. Raises OSError."""
    if sys.platform != "win32":
        import fcntl

        return bool(fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_APPEND)
    else:  # noqa: RET505  else the type checker finds this unreachable
        return False
