"""Finds the processes of a sort, and measures their memory."""

from __future__ import annotations

from contextlib import suppress

import psutil

from quorate.platforms import procfs


def descendants(root: int) -> list[int]:
    """Return the processes that a process has started, directly or not."""
    with suppress(psutil.Error):
        return [each.pid for each in psutil.Process(root).children(recursive=True)]
    return []


def workers_of(parent: int) -> list[int]:
    """Return the sort workers that a process has started itself, not those of its nodes."""
    return [each.pid for each in psutil.Process(parent).children() if is_worker(each.pid)]


def workers_below(node: int) -> list[int]:
    """Return a node's sort workers. It starts a process for each sort, which starts them."""
    return list(filter(is_worker, descendants(node)))


def is_worker(process: int) -> bool:
    with suppress(psutil.Error):
        return "quorate.sorting.workers.worker" in " ".join(psutil.Process(process).cmdline())
    return False


def resident(process: int) -> int:
    with suppress(psutil.Error):
        return psutil.Process(process).memory_info().rss
    return 0


def most_resident(process: int) -> int:
    """Return the most memory that a process has used. Regular measurements may miss this peak."""
    for line in procfs.read(f"{process}/status").splitlines():
        if line.startswith("VmHWM:"):
            return int(line.split()[1]) * 1024
    return resident(process)  # only Linux reports the peak
