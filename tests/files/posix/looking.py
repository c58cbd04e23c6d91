"""Describes all that is below a directory, so that two directories can be compared."""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tests.files.posix.calls import Process
from tests.files.posix.differences import Seen, blurred
from tests.files.posix.grammar import Node

CLOCK_REALTIME_COARSE = 5
"""The clock of a local disk's times. It ticks every few milliseconds."""
SET_TIMES_END = 10**18
"""Times that calls set are before this one."""

Description = dict[str, dict[str, Any]]


def next_tick() -> int:
    """Return a time after all that files have now, and before all that they get from now on."""
    now = time.time_ns() // 10**6 * 10**6 + 10**6
    while time.clock_gettime_ns(CLOCK_REALTIME_COARSE) < now:
        time.sleep(0.001)
    return now


def walk(root: Path, path: str = ".") -> Iterator[tuple[str, os.stat_result]]:
    status = (root / path).lstat()
    yield path, status
    if stat.S_ISDIR(status.st_mode):
        for each in sorted((root / path).iterdir()):
            yield from walk(root, str(each.relative_to(root)))


def nodes_in(root: Path) -> dict[str, Node]:
    return {
        path: Node(stat.S_IFMT(each.st_mode), each.st_size) for path, each in list(walk(root))[1:]
    }


def content_of(path: Path, mode: int) -> object:
    if stat.S_ISLNK(mode):
        return str(path.readlink())
    return path.read_bytes() if stat.S_ISREG(mode) else None


class Observer:
    """Looks at a directory again and again, and tells what has happened to the times."""

    def __init__(self, process: Process, mounts: int) -> None:
        self._process = process
        self._mounts = mounts
        self._before: dict[int, os.stat_result] = {}

    def look(self, since: int) -> Description:
        """Describe all names and open files. The calls since the last look began at `since`."""
        root, slots = self._process.root, self._process.slots
        named = dict(walk(root))
        found = named | {f"slot {slot}": os.fstat(each) for slot, each in slots.items()}
        first_names = {each.st_ino: name for name, each in reversed(found.items())}
        described = {
            name: self._fields(each, since) | {"same as": first_names[each.st_ino]}
            for name, each in found.items()
        }
        for name, each in named.items():
            path, keys = root / name, os.listxattr(root / name, follow_symlinks=False)
            described[name]["content"] = content_of(path, each.st_mode)
            described[name]["xattrs"] = {key: os.getxattr(path, key) for key in keys}
        self._before = {each.st_ino: each for each in found.values()}
        return described

    def _fields(self, status: os.stat_result, since: int) -> dict[str, Any]:
        fields = {
            "mode": stat.filemode(status.st_mode & ~stat.S_ISGID),
            "setgid": bool(status.st_mode & stat.S_ISGID),
            "owner": (status.st_uid, status.st_gid),
            "size": status.st_size,
            "blocks": status.st_blocks,
            "links": status.st_nlink,
            **{name: self._time(status, name, since) for name in ("atime", "mtime", "ctime")},
        }
        ignored = blurred(Seen(status.st_mode, self._mounts))
        return {name: value for name, value in fields.items() if name not in ignored}

    def _time(self, status: os.stat_result, name: str, since: int) -> int | str:
        value: int = getattr(status, f"st_{name}_ns")
        if value < SET_TIMES_END:
            return value
        if value == getattr(self._before.get(status.st_ino), f"st_{name}_ns", None):
            return "kept"
        return "now" if since <= value <= time.time_ns() else "moved, but not to now"


def unlike(mounted: Description, local: Description) -> list[str]:
    """Return all differences."""
    if mounted.keys() != local.keys():
        return [f"the mount has {sorted(mounted)}, the local directory {sorted(local)}"]
    return [
        f"{field} of {name}: {mounted[name].get(field)!r:.60} on the mount, {value!r:.60} locally"
        for name, fields in local.items()
        for field, value in fields.items()
        if mounted[name].get(field) != value
    ]
