"""Checks the disk of a data directory: its permissions, kind, free space and speed."""

from __future__ import annotations

import os
import pwd
import shutil
import stat
import statistics
import tempfile
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from quorate.doctor.finding import Finding, fine, problem, readable, warning
from quorate.hosting.host import STORE_GROUP
from quorate.node.disk.data_directory import SNAPSHOTS
from quorate.node.start_errors import directory_error
from quorate.platforms.machine import file_system_of
from quorate.platforms.syncs import sync_data

ABOUT: Final = "disk"
IN_MEMORY: Final = frozenset({"tmpfs", "ramfs"})
REMOTE: Final = frozenset(
    {"nfs", "nfs4", "cifs", "smb3", "smbfs", "9p", "ceph", "glusterfs", "lustre", "afs", "vboxsf"}
)
"""File systems of other machines. SQLite and LMDB map files into memory, which these don't support
well, and a sync may return before the data are on a disk."""
CONTAINERS_OWN: Final = frozenset({"overlay", "aufs"})
MADE_BY_MKFS: Final = "lost+found"
FREE_MIN_BYTES: Final = 200_000_000
SYNCS_MAX: Final = 50
SYNCS_SECONDS: Final = 0.5
SLOW_SECONDS: Final = 0.01
TOO_SLOW_SECONDS: Final = 0.1
"""A leader has to send a heartbeat in this time."""


def examine_disk(directory: str) -> list[Finding]:
    """Look at a data directory, or at the place where it would be created."""
    place = Path(directory).absolute()
    while not place.exists():
        place = place.parent
    if not place.is_dir():
        return [problem(ABOUT, f"{place} is not a directory", "choose another data directory")]
    return [
        *(_check_rights(place) if place == Path(directory).absolute() else ()),
        _check_kind(directory, place),
        _check_space(directory, place),
        _check_speed(place),
        *_check_snapshots(place),
    ]


def _check_rights(directory: Path) -> Iterator[Finding]:
    owner = directory.stat()
    # Root can open everything, but the node rarely runs as root.
    user = os.geteuid() or owner.st_uid
    foreign = [path for path in _files_in(directory) if path.lstat().st_uid != user]
    if foreign:
        name = _name_of(user)
        meaning = f"{foreign[0]} does not belong to {name}, so the node may be unable to open it"
        yield problem(ABOUT, meaning, f"chown -R {name} {directory}")
    if owner.st_mode & (stat.S_IROTH | stat.S_IXOTH):
        meaning = f"every user on this machine can read {directory}"
        yield warning(ABOUT, meaning, f"chmod 700 {directory}")


def _files_in(directory: Path) -> Iterator[Path]:
    """Iterate over the files that a node opens first, as far as this user may see them."""
    if os.access(directory, os.R_OK | os.X_OK):
        for path in directory.iterdir():
            if path.name == MADE_BY_MKFS:
                continue
            yield path
            if path.is_dir() and os.access(path, os.R_OK | os.X_OK):
                yield from path.iterdir()


def _name_of(user: int) -> str:
    try:
        return pwd.getpwuid(user).pw_name
    except KeyError:
        return str(user)


def _check_kind(directory: str, place: Path) -> Finding:
    kind = file_system_of(place)
    if kind in IN_MEMORY:
        return problem(
            ABOUT,
            f"{directory} is in memory ({kind}), and is lost when the machine restarts",
            "put it on a disk",
        )
    if kind in REMOTE or kind.startswith("fuse"):
        return problem(
            ABOUT,
            f"{directory} is on a network file system ({kind}), which may lose acknowledged writes",
            "put it on a local disk",
        )
    if kind in CONTAINERS_OWN:
        return warning(
            ABOUT,
            f"{directory} is in the container's own file system ({kind}), and is lost with the "
            "container",
            "mount a volume there",
        )
    return fine(ABOUT, f"{directory} is on a local file system ({kind or 'unknown'})")


def _check_space(directory: str, place: Path) -> Finding:
    free = shutil.disk_usage(place).free
    snapshot = max((path.stat().st_size for path in _snapshots_in(place)), default=0)
    advice = "free some space, or move it to a larger disk"
    if free < FREE_MIN_BYTES:
        meaning = f"{directory} has only {readable(free)} left: a node with a full disk takes no"
        return problem(ABOUT, f"{meaning} writes", advice)
    if free < FREE_MIN_BYTES + 2 * snapshot:
        meaning = f"{directory} has {readable(free)} left, which is little for a store of"
        return warning(ABOUT, f"{meaning} {readable(snapshot)}", advice)
    return fine(ABOUT, f"{readable(free)} are free")


def _check_speed(place: Path) -> Finding:
    """Measure how long a write takes to be durable. The file has no name, so nothing is left."""
    taken: list[float] = []
    try:
        with tempfile.TemporaryFile(dir=place) as file:
            while len(taken) < SYNCS_MAX and sum(taken) < SYNCS_SECONDS:
                start = time.perf_counter()
                os.write(file.fileno(), bytes(4096))
                sync_data(file.fileno())
                taken.append(time.perf_counter() - start)
    except OSError as error:
        refused = str(directory_error(str(place), error).strerror)
        meaning, _, advice = refused.partition(": ")
        return problem(ABOUT, meaning, advice)
    usual = statistics.median(taken)
    text = f"a sync takes {1000 * usual:.2g} ms"
    if usual < SLOW_SECONDS:
        return fine(ABOUT, text)
    advice = "use an SSD, and keep other write-heavy programs off it"
    if usual < TOO_SLOW_SECONDS:
        return warning(ABOUT, f"{text}, and every write waits for one", advice)
    return problem(ABOUT, f"{text}, so the cluster will keep losing its leader", advice)


def _check_snapshots(place: Path) -> Iterator[Finding]:
    written = max((path.stat().st_mtime for path in _snapshots_in(place)), default=0.0)
    if written:
        date = datetime.fromtimestamp(written, UTC).isoformat(" ", "minutes")
        yield fine(ABOUT, f"the node wrote its last snapshot of the store at {date}")


def _snapshots_in(directory: Path) -> list[Path]:
    try:
        return list((directory / SNAPSHOTS / str(STORE_GROUP)).glob("*.snap"))
    except OSError:
        return []
