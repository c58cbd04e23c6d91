"""What the kernel tells about this process. Where it reports nothing, the numbers are 0."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path
from resource import getpagesize


def resident_bytes() -> int:
    """Return the memory that this process uses."""
    with contextlib.suppress(OSError):
        return int(Path("/proc/self/statm").read_text().split()[1]) * getpagesize()
    return 0


def open_files() -> int:
    """Return how many files and sockets this process has open."""
    with contextlib.suppress(OSError):
        return len(os.listdir("/proc/self/fd")) - 1  # noqa: PTH208  one of them is the listing
    return 0
