"""The calls of POSIX and Linux for files, and a process that makes them below a directory."""

# ruff: noqa: FBT001  a call has only positional arguments

from __future__ import annotations

import ctypes
import errno
import mmap
import os
import socket
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

LIBC = ctypes.CDLL(None, use_errno=True)
AT_FDCWD = -100
RENAME_NOREPLACE, RENAME_EXCHANGE = 1, 2
KEEP_SIZE, PUNCH_HOLE, ZERO_RANGE = 1, 2, 16
UTIME_NOW, UTIME_OMIT = (1 << 30) - 1, (1 << 30) - 2
AT_SYMLINK_NOFOLLOW = 0x100
OK = "ok"


class User(NamedTuple):
    id: int
    group: int
    other_groups: tuple[int, ...] = ()


ROOT = User(0, 0)
USERS = (ROOT, User(4001, 4000), User(4002, 4000), User(4003, 4003, (4000,)), User(4004, 4004))


class Call(NamedTuple):
    """A method of `Process`. Descriptors are named by slots, since their numbers differ."""

    name: str
    arguments: tuple[Any, ...]
    user: User = ROOT
    umask: int = 0

    def __str__(self) -> str:
        words = [oct(each) if isinstance(each, Octal) else repr(each) for each in self.arguments]
        return f"{self.name}({', '.join(each[:40] for each in words)}) as {self.user.id}"


class Octal(int):
    """A mode, or the flags of `open`."""


class Outcome(NamedTuple):
    error: str
    """The name of the error, or OK."""
    value: object = None


@contextmanager
def acting_as(user: User, umask: int) -> Iterator[None]:
    groups, before = os.getgroups(), os.umask(umask)
    os.setgroups(user.other_groups)
    os.setegid(user.group)
    os.seteuid(user.id)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(0)
        os.setgroups(groups)
        os.umask(before)


def _checked(result: int) -> None:
    if result:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def _times(nanoseconds: int) -> Any:
    """Return the argument of `utimensat`. Both times are the same, unless one is left out."""
    is_special = nanoseconds in (UTIME_NOW, UTIME_OMIT)
    written = (0, nanoseconds) if is_special else divmod(nanoseconds, 10**9)
    return (ctypes.c_long * 4)(*((0, UTIME_NOW) if is_special else written), *written)


class Process:
    """Makes calls with paths below `root`, and keeps the descriptors."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.slots: dict[int, int] = {}

    def run(self, call: Call) -> Outcome:
        try:
            with acting_as(call.user, call.umask):
                return Outcome(OK, getattr(self, call.name)(*call.arguments))
        except OSError as error:
            return Outcome(errno.errorcode[error.errno or 0])

    def _path(self, path: str) -> str:
        return f"{self.root}/{path}"  # pathlib would drop a slash at the end

    def _at(self, place: str | int) -> Any:
        """Return a path, or the descriptor in a slot."""
        if isinstance(place, str):
            return self._path(place)
        if place not in self.slots:
            raise OSError(errno.EBADF, "the slot is empty")
        return self.slots[place]

    # Names.

    def mkdir(self, path: str, mode: int) -> None:
        os.mkdir(self._path(path), mode)  # noqa: PTH102  each call is made as it is

    def rmdir(self, path: str) -> None:
        os.rmdir(self._path(path))  # noqa: PTH106  the call under test

    def unlink(self, path: str) -> None:
        os.unlink(self._path(path))  # noqa: PTH108  the call under test

    def rename(self, source: str, target: str, flags: int) -> None:
        old, new = self._path(source).encode(), self._path(target).encode()
        _checked(LIBC.renameat2(AT_FDCWD, old, AT_FDCWD, new, flags))

    def link(self, source: str, target: str) -> None:
        os.link(self._path(source), self._path(target), follow_symlinks=False)

    def symlink(self, target: str, path: str) -> None:
        os.symlink(target, self._path(path))  # noqa: PTH211  the call under test

    def readlink(self, path: str) -> str:
        return os.readlink(self._path(path))  # noqa: PTH115  the call under test

    def mknod(self, path: str, mode: int) -> None:
        # Linux reserves this major number for local use, so no driver has it.
        os.mknod(self._path(path), mode, os.makedev(60, 0))

    def bind(self, path: str) -> None:
        if len(path) > 50:
            raise OSError(errno.ENAMETOOLONG, "the address of a socket is short")
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(self._path(path))

    def listdir(self, path: str) -> list[tuple[str, bool, bool]]:
        with os.scandir(self._path(path)) as entries:
            return sorted(
                (each.name, each.is_dir(follow_symlinks=False), each.is_symlink())
                for each in entries
            )

    # Metadata, by a path or a slot.

    def stat(self, place: str | int, follows: bool) -> int:
        follows |= isinstance(place, int)
        return stat.S_IFMT(os.stat(self._at(place), follow_symlinks=follows).st_mode)  # noqa: PTH116  the system call is compared

    def access(self, path: str, mode: int) -> bool:
        return os.access(self._path(path), mode, effective_ids=True)

    def chmod(self, place: str | int, mode: int) -> None:
        os.chmod(self._at(place), mode)  # noqa: PTH101  the call under test

    def chown(self, place: str | int, user: int, group: int, follows: bool) -> None:
        os.chown(self._at(place), user, group, follow_symlinks=follows or isinstance(place, int))

    def utimens(self, place: str | int, nanoseconds: int, follows: bool) -> None:
        if isinstance(place, int):
            _checked(LIBC.futimens(self._at(place), _times(nanoseconds)))
        else:
            path, flags = self._path(place).encode(), 0 if follows else AT_SYMLINK_NOFOLLOW
            _checked(LIBC.utimensat(AT_FDCWD, path, _times(nanoseconds), flags))

    def truncate(self, place: str | int, size: int) -> None:
        os.truncate(self._at(place), size)

    def setxattr(self, place: str | int, name: str, value: bytes, flags: int) -> None:
        os.setxattr(self._at(place), name, value, flags)

    def getxattr(self, place: str | int, name: str) -> bytes:
        return os.getxattr(self._at(place), name)

    def removexattr(self, place: str | int, name: str) -> None:
        os.removexattr(self._at(place), name)

    # Open files.

    def open(self, slot: int, path: str, flags: int, mode: int) -> None:
        # Without O_NONBLOCK, a named pipe would wait for its other end.
        self.slots[slot] = os.open(self._path(path), flags | os.O_NONBLOCK, mode)

    def close(self, slot: int) -> None:
        descriptor = self._at(slot)
        del self.slots[slot]
        os.close(descriptor)

    def read(self, slot: int, size: int, start: int | None) -> bytes:
        file = self._at(slot)
        return os.read(file, size) if start is None else os.pread(file, size, start)

    def write(self, slot: int, data: bytes, start: int | None) -> int:
        file = self._at(slot)
        return os.write(file, data) if start is None else os.pwrite(file, data, start)

    def write_mapped(self, slot: int, value: int) -> None:
        status = os.fstat(self._at(slot))
        if stat.S_ISREG(status.st_mode) and status.st_size:
            with mmap.mmap(self._at(slot), 0) as mapped:
                mapped[-1] = value
                mapped.flush()

    def lseek(self, slot: int, offset: int, whence: int) -> int | None:
        is_directory = stat.S_ISDIR(os.fstat(self._at(slot)).st_mode)
        return None if is_directory else os.lseek(self._at(slot), offset, whence)

    def fallocate(self, slot: int, flags: int, start: int, size: int) -> None:
        _checked(LIBC.fallocate(self._at(slot), flags, ctypes.c_long(start), ctypes.c_long(size)))

    def fsync(self, slot: int) -> None:
        os.fsync(self._at(slot))

    def mode_of(self, place: str | int) -> int:
        """Return the mode of a file, or 0 if there is none."""
        try:
            return os.stat(self._at(place)).st_mode  # noqa: PTH116  it may be a descriptor
        except OSError:
            return 0

    def close_all(self) -> None:
        for slot in list(self.slots):
            self.run(Call("close", (slot,)))
