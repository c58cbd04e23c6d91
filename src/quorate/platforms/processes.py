"""This process: its CPUs, its descriptors, its parent and its children."""

from __future__ import annotations

import os
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from quorate.platforms import procfs

HAS_PROCESS_GROUPS: Final[bool] = sys.platform != "win32"
PARENT_CHECK_SECONDS: Final = 0.05
MACOS_OPEN_FILES: Final = 256
OPEN_MAX: Final = 10_240
"""macOS reports no hard limit of open files, but may reject a soft one above this."""
SEARCHED_DESCRIPTORS: Final = 65_536
_PR_SET_PDEATHSIG: Final = 1

if sys.platform != "win32":
    import resource


def cpu_count() -> int:
    """Return how many CPUs this process may use."""
    if hasattr(os, "sched_getaffinity"):
        return len(os.sched_getaffinity(0))
    return os.cpu_count() or 1


def before_fork(function: Callable[[], object]) -> None:
    """Call a function before each fork, where processes can fork."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(before=function)


def after_fork(function: Callable[[], object]) -> None:
    """Call a function in each forked child. Windows never forks."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=function)


def end_with_parent(parent: int, signal: int) -> None:
    """Let this process get a signal when its parent ends, for whatever reason.

    Exits if that has happened already. On Linux, the parent is the thread that started this.
    """
    import ctypes

    try:
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal)
    except AttributeError:
        threading.Thread(None, _watch, "quorate-parent", (parent, signal), daemon=True).start()
    if os.getppid() != parent:
        sys.exit(0)


def descriptors() -> Sequence[int]:
    """Return the open descriptors of this process."""
    try:
        listed: Sequence[int] = [int(name) for name in os.listdir("/dev/fd")]  # noqa: PTH208  pathlib loads slowly
    except OSError:
        listed = range(min(open_files_limit(), SEARCHED_DESCRIPTORS))
    return list(filter(_is_open, listed))  # that of the listing is not


def count_open_files() -> int:
    """Return how many files and sockets this process has open; 0 if the system does not say."""
    with suppress(OSError):
        return len(os.listdir("/dev/fd")) - 1  # noqa: PTH208  one of them is the listing
    return 0


def open_files_limit(*, hard: bool = False) -> int:
    """Return how many files this process may open, or how far it may raise that limit."""
    if sys.platform != "win32":
        limit = resource.getrlimit(resource.RLIMIT_NOFILE)[hard]
        if limit != resource.RLIM_INFINITY:
            return limit
    return sys.maxsize


def raise_open_files_limit(wanted: int) -> None:
    """Raise the soft limit of open files, as far towards `wanted` as the system allows."""
    if sys.platform != "win32":
        hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        for limit in (wanted, OPEN_MAX):
            soft = min(limit, wanted, open_files_limit(hard=True))
            with suppress(ValueError, OSError):
                if open_files_limit() < soft:
                    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def lift_small_default() -> None:
    """Raise the limit of open files if it is macOS's default, which is gone after 30 clients."""
    if open_files_limit() == MACOS_OPEN_FILES:
        raise_open_files_limit(OPEN_MAX)


def become_expendable() -> None:
    """Ask Linux to kill this process before others, if memory runs out."""
    with suppress(OSError), open(f"{procfs.ROOT}/self/oom_score_adj", "wb") as file:  # noqa: PTH123  pathlib loads slowly
        file.write(b"500")


def _watch(parent: int, signal: int) -> None:
    while os.getppid() == parent:
        time.sleep(PARENT_CHECK_SECONDS)
    os.kill(os.getpid(), signal)


def _is_open(descriptor: int) -> bool:
    try:
        os.fstat(descriptor)
    except OSError:
        return False
    return True
