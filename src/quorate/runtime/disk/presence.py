"""Tells whether a path exists, and raises OSError if that can't be known.

`Path.exists` and `Path.is_file` answer False after any error. Data on a
failing disk, or in a directory that may not be read, would seem to be gone.
"""

from __future__ import annotations

import errno
import stat
from pathlib import Path
from typing import Final

_ABSENT: Final = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


def exists(path: str | Path) -> bool:
    """Return whether there is anything at a path. Links are followed."""
    return _mode(path) is not None


def is_file(path: str | Path) -> bool:
    """Return whether there is a regular file at a path. Links are followed."""
    return stat.S_ISREG(_mode(path) or 0)


def _mode(path: str | Path) -> int | None:
    try:
        return Path(path).stat().st_mode
    except OSError as error:
        if error.errno not in _ABSENT:
            raise
    except ValueError:  # no file has such a name
        pass
    return None
