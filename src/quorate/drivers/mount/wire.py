"""The requests and replies of FUSE 7.31, as `linux/fuse.h` defines them."""

from __future__ import annotations

import enum
from struct import Struct
from typing import Final

from quorate.drivers.mount.metadata import Status
from quorate.files.requests import PIECE_BYTES

VERSION: Final = (7, 31)
SECOND: Final = 1_000_000_000


class Opcode(enum.IntEnum):
    """The requests that are served. The kernel emulates or refuses the others."""

    LOOKUP = 1
    FORGET = 2
    GETATTR = 3
    SETATTR = 4
    READLINK = 5
    SYMLINK = 6
    MKNOD = 8
    MKDIR = 9
    UNLINK = 10
    RMDIR = 11
    RENAME = 12
    LINK = 13
    OPEN = 14
    READ = 15
    WRITE = 16
    STATFS = 17
    RELEASE = 18
    FSYNC = 20
    SETXATTR = 21
    GETXATTR = 22
    LISTXATTR = 23
    REMOVEXATTR = 24
    FLUSH = 25
    INIT = 26
    OPENDIR = 27
    READDIR = 28
    RELEASEDIR = 29
    GETLK = 31
    SETLK = 32
    SETLKW = 33
    CREATE = 35
    INTERRUPT = 36
    BATCH_FORGET = 42
    FALLOCATE = 43
    RENAME2 = 45
    LSEEK = 46


# What the kernel is asked for at the start.
ASYNC_READ: Final = 1 << 0
POSIX_LOCKS: Final = 1 << 1
BIG_WRITES: Final = 1 << 5
FLOCK_LOCKS: Final = 1 << 10
ASYNC_DIO: Final = 1 << 15
PARALLEL_DIROPS: Final = 1 << 18
MAX_PAGES: Final = 1 << 22
MORE_FLAGS: Final = 1 << 30
DIRECT_IO_MMAP: Final = 1 << 4
"""Among the further flags, since Linux 6.6."""

# The fields that SETATTR sets.
SET_MODE: Final = 1 << 0
SET_USER: Final = 1 << 1
SET_GROUP: Final = 1 << 2
SET_SIZE: Final = 1 << 3
SET_MTIME: Final = 1 << 5
SET_BY_HANDLE: Final = 1 << 6
SET_MTIME_NOW: Final = 1 << 8

# Flags of single requests and replies.
OPEN_DIRECT_IO: Final = 1 << 0
OPEN_KEEP_CACHE: Final = 1 << 1
WRITE_FROM_CACHE: Final = 1 << 0
WRITE_DROPS_PRIVILEGES: Final = 1 << 2
RENAME_NO_REPLACE: Final = 1 << 0
LOCK_IS_FLOCK: Final = 1 << 0

NUMBER: Final = Struct("=Q")
TWO_WORDS: Final = Struct("=II")
FOUR_WORDS: Final = Struct("=IIII")
FORGET_ONE: Final = Struct("=QQ")
INIT_OUT: Final = Struct("=IIIIHHIIH2xI28x")
SETATTR_IN: Final = Struct("=I4xQQ16xq12xI4xI4xII4x")
"""Valid fields, handle, size, seconds and nanoseconds of mtime, mode, user, group."""
RENAME2_IN: Final = Struct("=QI4x")
OPEN_OUT: Final = Struct("=QI4x")
TRANSFER_IN: Final = Struct("=QQII8xI4x")
"""Of READ, READDIR and WRITE: handle, offset, size, flags of the request, flags of the file."""
CLOSE_IN: Final = Struct("=Q4xIQ")
"""Of FLUSH and RELEASE: handle, flags, lock owner."""
FALLOCATE_IN: Final = Struct("=QQQI4x")
LSEEK_IN: Final = Struct("=QqI4x")
LOCK_IN: Final = Struct("=QQQQIII4x")
"""Handle, owner, first and last byte, type, process, flags."""
LOCK_OUT: Final = Struct("=QQII")
STATFS_OUT: Final = Struct("=QQQQQIII28x")
_ATTRIBUTES: Final = Struct("=QQQqqqIIIIIII4xI4x")
_ENTRY_OUT: Final = Struct("=Q8xQQII")
_ATTRIBUTES_OUT: Final = Struct("=QI4x")
_DIRECTORY_ENTRY: Final = Struct("=QQII")


def entry_reply(inode: int, status: Status, seconds: float) -> bytes:
    """Return the reply to a lookup. The kernel caches the status for so long, and never the name.

    It would answer some calls from a cached name alone, though another mount has removed that.
    """
    valid, valid_rest = divmod(int(seconds * SECOND), SECOND)
    return _ENTRY_OUT.pack(inode, 0, valid, 0, valid_rest) + _attributes(status)


def status_reply(status: Status, seconds: float) -> bytes:
    """Return the reply to GETATTR and SETATTR."""
    return _ATTRIBUTES_OUT.pack(*divmod(int(seconds * SECOND), SECOND)) + _attributes(status)


def directory_entry(name: bytes, number: int, mode: int, following: int) -> bytes:
    """Return one name of a listing. `following` is the offset of the next one."""
    head = _DIRECTORY_ENTRY.pack(number, following, len(name), mode >> 12)
    return head + name + bytes(-len(name) % 8)


def _attributes(status: Status) -> bytes:
    written, written_rest = divmod(status.written_ns, SECOND)
    changed, changed_rest = divmod(status.changed_ns, SECOND)
    return _ATTRIBUTES.pack(
        *(status.number, status.size, status.blocks),
        *(written, written, changed, written_rest, written_rest, changed_rest),
        *(status.mode, status.links, status.user, status.group, PIECE_BYTES // 8),
    )
