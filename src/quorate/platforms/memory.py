"""The memory of this process and of the machine, in bytes."""

from __future__ import annotations

import mmap
import os
import re
import sys
from contextlib import suppress
from typing import Final, NamedTuple

from quorate.platforms import procfs

UNKNOWN_BYTES: Final = 1 << 40
"""Stands for the memory of a machine that reports none, so that nothing is refused for it."""


class MachineMemory(NamedTuple):
    """How much memory the machine has, and how much of it is not in use."""

    total: int
    free: int


def machine_memory() -> MachineMemory:
    """Return the memory of this machine."""
    if hasattr(os, "sysconf"):
        with suppress(ValueError):  # macOS does not know the second name
            pages = os.sysconf("SC_PHYS_PAGES"), os.sysconf("SC_AVPHYS_PAGES")
            return MachineMemory(*(each * mmap.PAGESIZE for each in pages))
    with suppress(ImportError, OSError):
        import psutil

        found = psutil.virtual_memory()
        return MachineMemory(found.total, found.available)
    return MachineMemory(UNKNOWN_BYTES, UNKNOWN_BYTES)


def resident_bytes() -> int:
    """Return the memory that this process uses; 0 if the system does not say."""
    if pages := procfs.read("self/statm").split():
        return int(pages[1]) * mmap.PAGESIZE
    with suppress(Exception):  # psutil has errors of its own, and Linux does not install it
        import psutil

        return int(psutil.Process().memory_info().rss)
    return 0


def peak_bytes() -> int:
    """Return the most memory that this process has used."""
    # Linux's `getrusage` would include what the parent had used before it started this program.
    if found := re.search(r"VmHWM:\s+(\d+) kB", procfs.read("self/status")):
        return int(found[1]) * 1024
    if sys.platform == "darwin":
        import resource

        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss  # in bytes there
    else:  # noqa: RET505  else the type checker finds this unreachable on macOS
        return resident_bytes()


def return_free_memory() -> None:
    """Let the system take back what this process has freed. Only glibc needs to be told."""
    import ctypes

    if sys.platform == "linux" and (trim := getattr(ctypes.CDLL(None), "malloc_trim", None)):
        trim(0)


def new_buffer(size: int) -> mmap.mmap:
    """Return zeroed memory that takes no room before it is used. Raises OSError."""
    buffer = mmap.mmap(-1, size, access=mmap.ACCESS_COPY)
    if hasattr(mmap, "MADV_HUGEPAGE") and hasattr(buffer, "madvise"):
        with suppress(OSError):  # the kernel may have no huge pages
            buffer.madvise(mmap.MADV_HUGEPAGE)
    return buffer


def release_pages(mapped: mmap.mmap, start: int = 0) -> None:
    """Let the system take back the pages of a mapping from `start` on."""
    if hasattr(mmap, "MADV_DONTNEED") and hasattr(mapped, "madvise"):
        mapped.madvise(mmap.MADV_DONTNEED, start)
