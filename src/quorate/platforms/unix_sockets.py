"""Unix sockets in a directory, however long its path is. All functions raise OSError."""

from __future__ import annotations

import os
import socket
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from quorate.platforms import procfs
from quorate.platforms.files import opened

ADDRESS_BYTES_MAX: Final = 103
"""What `sun_path` holds on macOS. Linux has room for four more."""
MODE: Final = 0o600
KEEP_SOCKET: Final[dict[str, Any]] = {"cleanup_socket": False}
"""Arguments for asyncio's servers. They would delete a socket by an address that is gone."""

_bound: Final[dict[Path, set[str]]] = {}
"""The addresses by which this process has listened at each path."""


def listen(path: Path, backlog: int) -> socket.socket:
    """Return a listening socket that only its owner can reach. It replaces an older one."""
    with _new_socket() as listener, _address_of(path) as address:
        path.unlink(missing_ok=True)
        _bound.setdefault(path, set()).add(address)
        listener.bind(address)
        path.chmod(MODE)  # nobody can connect before `listen`
        listener.listen(backlog)
        return listener


def connect(path: Path, seconds: float) -> socket.socket:
    """Return a connected socket with this timeout. With 0, it never blocks."""
    with _new_socket() as one, _address_of(path) as address:
        one.settimeout(seconds)
        one.connect(address)
        return one


def is_served(descriptor: int, path: Path) -> bool:
    """Return whether a socket is one that `listen` returned for a path, or that it accepted."""
    one = socket.socket(fileno=descriptor)
    try:
        return one.getsockname() in _bound.get(path, ())
    finally:
        one.detach()


@contextmanager
def _new_socket() -> Iterator[socket.socket]:
    """Give a new socket, and close it if the block fails."""
    if not hasattr(socket, "AF_UNIX"):
        raise OSError("this system has no Unix sockets")
    one = socket.socket(socket.AF_UNIX)
    try:
        yield one
    except BaseException:
        one.close()
        raise


@contextmanager
def _address_of(path: Path) -> Iterator[str]:
    """Give an address that leads to a path during the block."""
    if len(bytes(path)) <= ADDRESS_BYTES_MAX:
        yield str(path)
    elif procfs.exists():
        with opened(path.parent, os.O_RDONLY) as directory:
            yield f"{procfs.ROOT}/self/fd/{directory}/{path.name}"
    else:
        # Not in TMPDIR, which may be too long itself.
        with tempfile.TemporaryDirectory(prefix="quorate-", dir="/tmp") as short:
            link = Path(short, "to")
            link.symlink_to(path.parent.absolute())
            yield str(link / path.name)
