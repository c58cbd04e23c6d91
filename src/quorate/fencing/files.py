"""Replaces a file atomically, unless the writer's fencing token is stale.

Next to the file `NAME` are `NAME.fence`, with the highest accepted token, and `NAME.fence.lock`,
which is empty and locked during a write. The token is stored and synced before the file is written:
after a crash in between, lower tokens are refused and the old file is unchanged.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from quorate.errors import ConfigurationError, StaleToken
from quorate.fencing.fence import check_names
from quorate.platforms import syncs
from quorate.platforms.file_locks import open_locked
from quorate.platforms.machine import file_system_of
from quorate.runtime.disk.private_files import open_private


def fenced_write(path: str | os.PathLike[str], data: bytes, token: int) -> None:
    """Atomically and durably replace a file with `data`, unless the token is stale.

    Blocks the thread while another process or thread writes this file with this function. Raises
    StaleToken if a higher token was accepted before, ConfigurationError if the file with the token
    is damaged or on NFS, and OSError for disk errors. Even then the file is complete, either the
    old or the new one.
    """
    target = Path(path).resolve()
    check_names(target.name, token)
    if file_system_of(target.parent) in ("nfs", "nfs4"):
        raise ConfigurationError(
            f"{target} is on NFS, where a paused writer can lose its lock and still write: use a "
            "local disk"
        )
    with _alone(target):
        fence = _beside(target, ".fence")
        highest = _highest(fence)
        if token < highest:
            raise StaleToken(str(target), token, highest)
        if token > highest:
            _replace(fence, _beside(target, ".fence.next"), b"%d\n" % token)
        _replace(target, _beside(target, ".fence.data"), data)


@contextmanager
def _alone(target: Path) -> Iterator[None]:
    """Lock the file, so that only one writer is active. The lock ends with its process."""
    descriptor = open_locked(_beside(target, ".fence.lock"), os.O_RDWR | os.O_CREAT, wait=True)
    try:
        yield
    finally:
        os.close(descriptor)


def _highest(fence: Path) -> int:
    try:
        text = fence.read_bytes()
    except FileNotFoundError:
        return 0
    if not text.strip().isdigit():
        raise ConfigurationError(
            f"the fence file {fence} must contain a token, not {text[:40]!r}: write into it the "
            "highest token that the file was written with"
        )
    return int(text)


def _replace(target: Path, fresh: Path, data: bytes) -> None:
    """Write and sync a new file, rename it to the target, and sync the directory.

    The new file can always have the same name, since only one writer is active.
    """
    with open_private(fresh) if target.exists() else fresh.open("wb") as file:
        if target.exists():
            fresh.chmod(target.stat().st_mode & 0o7777)
        file.write(data)
        file.flush()
        syncs.sync(file.fileno())
    fresh.replace(target)
    syncs.sync_path(target.parent)


def _beside(target: Path, ending: str) -> Path:
    return target.with_name(target.name + ending)
