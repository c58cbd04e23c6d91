"""Finds the processes of a sort, and measures their memory."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path


def descendants(root: int) -> list[int]:
    """Return the processes that a process has started, directly or not."""
    parents = {}
    for path in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            status = (path / "stat").read_text()
            parents[int(path.name)] = int(status.rpartition(")")[2].split()[1])
    found = [root]
    for each in found:
        found += [child for child, parent in parents.items() if parent == each]
    return found[1:]


def workers() -> list[int]:
    """Return the sort workers of this process, directly started or not."""
    found = []
    for process in descendants(os.getpid()):
        with suppress(OSError):
            if b"quorate.sorting.workers.worker" in Path(f"/proc/{process}/cmdline").read_bytes():
                found.append(process)
    return found


def resident(process: int) -> int:
    with suppress(OSError):
        return int(Path(f"/proc/{process}/statm").read_text().split()[1]) * os.sysconf(
            "SC_PAGE_SIZE"
        )
    return 0


def most_resident(process: int) -> int:
    """Return the most memory that a process has used. Regular measurements may miss this peak."""
    with suppress(OSError):
        for line in Path(f"/proc/{process}/status").read_text().splitlines():
            if line.startswith("VmHWM:"):
                return int(line.split()[1]) * 1024
    return 0
