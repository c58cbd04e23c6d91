"""What the system reports about the machine: its boot, its clock, its disks and its limits."""

from __future__ import annotations

import ctypes
import re
import secrets
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from quorate.platforms import procfs

GROUPS: Final = Path("/sys/fs/cgroup")
UNLIMITED: Final = 1 << 60
_TIMEX_BYTES: Final = 208
"""The size of Linux's `struct timex`. All zeros, it asks and sets nothing (adjtimex(2))."""
_TIME_ERROR: Final = 5


def boot_id() -> str:
    """Return a text that changes when the machine restarts. It may also change at other times."""
    if found := procfs.read("sys/kernel/random/boot_id").strip():
        return found
    with suppress(ImportError, OSError):
        import psutil

        return str(psutil.boot_time())
    return secrets.token_hex()


def is_clock_synchronised() -> bool | None:
    """Return whether something such as NTP keeps the clock right; None if that is not known."""
    with suppress(AttributeError):
        state = ctypes.CDLL(None).adjtimex(ctypes.create_string_buffer(_TIMEX_BYTES))
        if state >= 0:
            return bool(state != _TIME_ERROR)
    return None


def file_system_of(path: Path) -> str:
    """Return the type of the file system that has a path, "" if it is not known."""
    resolved = path.resolve()
    found, depth = "", -1
    for mounted, kind in _mounts():
        # Of two at the same place, the later one hides the other.
        if resolved.is_relative_to(mounted) and len(mounted.parts) >= depth:
            found, depth = kind, len(mounted.parts)
    return found


def open_files_of(process: int) -> int | None:
    """Return another process's limit of open files, or None if the system hides it."""
    limits = procfs.read(f"{process}/limits")
    found = re.search(r"^Max open files\s+(\d+|unlimited)", limits, re.MULTILINE)
    if found is None:
        return None
    return int(found[1]) if found[1].isdigit() else sys.maxsize


def group_memory(process: int) -> int:
    """Return how many bytes its control groups allow a process, or a large number."""
    values = [text.strip() for text in _read_groups(process, "memory", "memory.max")]
    return min((int(value) for value in values if value.isdigit()), default=UNLIMITED)


def group_cores(process: int) -> float:
    """Return how many cores its control groups allow a process, or a large number."""
    limits = [text.split() for text in _read_groups(process, "cpu", "cpu.max")]
    return min(
        (int(most) / int(period) for most, period in limits if most != "max"), default=UNLIMITED
    )


def _mounts() -> Iterator[tuple[Path, str]]:
    lines = procfs.read("self/mountinfo").splitlines()
    for line in lines:
        before, _, after = line.partition(" - ")
        # A space in the path is written as \040.
        path = re.sub(r"\\([0-7]{3})", lambda code: chr(int(code[1], 8)), before.split()[4])
        yield Path(path), after.split()[0]
    if not lines:
        with suppress(ImportError, OSError):
            import psutil

            yield from (
                (Path(each.mountpoint), each.fstype) for each in psutil.disk_partitions(all=True)
            )


def _read_groups(process: int, controller: str, file: str) -> list[str]:
    """Return a file of a process's control group, and of all above it."""
    paths = {}
    for line in procfs.read(f"{process}/cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        paths[controllers] = path.lstrip("/")
    found = []
    # Version 1 has a tree for each controller, and version 2 one for all.
    older = {"memory.max": "memory.limit_in_bytes"}.get(file, file)
    trees = [(GROUPS / controller, controller, older), (GROUPS, "", file)]
    for root, name, wanted in trees:
        if name not in paths:
            continue
        place = root / paths[name]
        # Within a container, the path may be that outside of it.
        above = [each for each in (place, *place.parents) if each.is_relative_to(root)]
        found += [(each / wanted).read_text() for each in above if (each / wanted).is_file()]
    return found
