"""What the mount needs from Linux beside the FUSE protocol itself."""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from quorate.platforms import procfs

DEVICE: Final = "/dev/fuse"
DIRECT: Final[int] = getattr(os, "O_DIRECT", 0)
"""The flag of `open` that bypasses the cache. Its value depends on the processor."""
ATTRIBUTE_CREATE: Final = 1
ATTRIBUTE_REPLACE: Final = 2
"""The flags of setxattr(2)."""
_STATE: Final = 0
_FLAGS: Final = 6
_EXIT_STATUS: Final = 49
"""The indexes of three fields in `/proc/PID/stat`, after the name."""
_EXITING: Final = 4
"""The flag of a thread that has begun to end."""


def has_pending_signal(thread: int, numbers: Iterable[int]) -> bool:
    """Return whether a thread has one of some signals to handle. Raises OSError."""
    lines = Path(f"{procfs.ROOT}/{thread}/status").read_bytes().splitlines()
    fields = dict(line.partition(b":")[::2] for line in lines)
    own, shared, blocked = (int(fields[name], 16) for name in (b"SigPnd", b"ShdPnd", b"SigBlk"))
    return any((own | shared) & ~blocked & 1 << number - 1 for number in numbers)


def has_died(thread: int) -> bool:
    """Return whether a thread has ended, or a signal is ending it. Raises OSError."""
    fields = Path(f"{procfs.ROOT}/{thread}/stat").read_bytes().rpartition(b")")[2].split()
    is_exiting = bool(int(fields[_FLAGS]) & _EXITING)
    return fields[_STATE] == b"Z" or (is_exiting and os.WIFSIGNALED(int(fields[_EXIT_STATUS])))


def set_read_ahead(directory: str | os.PathLike[str], size: int) -> None:
    """Let the kernel read so many bytes ahead in a mount. Does nothing unless this is root."""
    # A line has the numbers of the mount and its parent, the device, the root, the directory.
    fields = [line.split() for line in procfs.read("self/mountinfo").splitlines()]
    devices = [each[2] for each in fields if each[4] == os.fspath(directory)]
    with suppress(OSError, IndexError):
        Path(f"/sys/class/bdi/{devices[-1]}/read_ahead_kb").write_text(str(size // 1024))
