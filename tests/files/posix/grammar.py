"""Draws calls with any flags, modes and users, whether the mount offers them or not."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Mapping, Sequence
from random import Random
from typing import NamedTuple

from tests.files.posix.calls import (
    KEEP_SIZE,
    PUNCH_HOLE,
    RENAME_EXCHANGE,
    RENAME_NOREPLACE,
    ROOT,
    USERS,
    UTIME_NOW,
    UTIME_OMIT,
    ZERO_RANGE,
    Call,
    Octal,
)

NAMES = ("a", "b", "c", "d")
OPEN_FLAGS = {
    os.O_CREAT: 0.5,
    os.O_TRUNC: 0.25,
    os.O_APPEND: 0.3,
    os.O_EXCL: 0.08,
    os.O_SYNC: 0.05,
    os.O_NOFOLLOW: 0.05,
    os.O_NOATIME: 0.02,
    os.O_DIRECTORY: 0.03,
    os.O_PATH: 0.02,
    os.O_TMPFILE: 0.02,
}
"""How likely each is."""
NODES = (stat.S_IFREG, stat.S_IFIFO, stat.S_IFIFO, stat.S_IFSOCK, stat.S_IFCHR, stat.S_IFBLK)
XATTRS = ("user.a", "user.a", "user.b", "trusted.a")
BY_PATH = (
    *("mkdir", "mkdir", "mkdir", "rmdir", "rmdir", "unlink", "rename", "rename", "link"),
    *("symlink", "readlink", "mknod", "bind", "listdir", "access"),
)
BY_PATH_OR_SLOT = (
    *("stat", "chmod", "chmod", "chmod", "chown", "utimens", "utimens", "truncate", "truncate"),
    *("setxattr", "getxattr", "removexattr"),
)
BY_SLOT = (*["write"] * 8, "read", "read", "write_mapped", "lseek", "fallocate", "fsync")


FREE = 0
NEEDS = {
    **dict.fromkeys(("mkdir", "symlink", "mknod", "bind"), FREE),
    **dict.fromkeys(("rmdir", "listdir"), stat.S_IFDIR),
    "readlink": stat.S_IFLNK,
    "open": stat.S_IFREG,
}
"""The kind of file that a call is made for."""


class Node(NamedTuple):
    """What is at a path."""

    kind: int
    size: int = 0


class Grammar:
    """`nodes` has the paths that exist. `aim` is how often a call gets one that suits it."""

    def __init__(self, chance: Random, nodes: Mapping[str, Node], aim: float) -> None:
        self._chance = chance
        self._nodes = nodes
        self._aim = aim
        self.subject = self._any_path()
        """The path that most calls get, so that they meet each other's effects."""

    def call(self, name: str, place: str | int | None = None) -> Call:
        """Draw the arguments and the user of a call."""
        chance = self._chance
        if name in NEEDS and chance.random() < self._aim:
            self.subject = self._path_with(NEEDS[name])
        arguments = self._arguments(self._path() if place is None else place)[name]()
        user = ROOT if chance.random() < 0.55 else chance.choice(USERS[1:])
        return Call(name, arguments, user, chance.choice((0, 0, 0o022, 0o077)))

    def by_path(self) -> Call:
        return self.call(self._chance.choice((*BY_PATH, *BY_PATH_OR_SLOT)))

    def by_slot(self, slot: int) -> Call:
        return self.call(self._chance.choice((*BY_SLOT, *BY_PATH_OR_SLOT)), slot)

    def _arguments(self, at: str | int) -> dict[str, Callable[[], tuple[object, ...]]]:
        chance, pick = self._chance, self._chance.choice
        follows, start = chance.random() < 0.7, pick((None, None, self._size()))
        times = (UTIME_NOW, UTIME_OMIT, *(chance.randrange(-(10**17), 10**18) for _ in range(3)))
        modes = (0, 0, 0, KEEP_SIZE, KEEP_SIZE | PUNCH_HOLE, ZERO_RANGE)
        renames = (0, 0, 0, 0, RENAME_NOREPLACE, RENAME_EXCHANGE)
        return {
            **dict.fromkeys(("rmdir", "unlink", "readlink", "bind", "listdir"), lambda: (at,)),
            **dict.fromkeys(("close", "fsync"), lambda: (at,)),
            **dict.fromkeys(("mkdir", "chmod"), lambda: (at, self._mode())),
            **dict.fromkeys(("getxattr", "removexattr"), lambda: (at, pick(XATTRS))),
            "rename": lambda: (*chance.sample([at, self._any_path()], 2), pick(renames)),
            "link": lambda: (at, self._any_path()),
            "symlink": lambda: (self._any_path(), at),
            "mknod": lambda: (at, Octal(pick(NODES) | self._mode())),
            "stat": lambda: (at, follows),
            "access": lambda: (at, chance.randrange(8)),
            "chown": lambda: (at, pick((-1, pick(USERS).id)), pick((-1, 4000, 4004)), follows),
            "utimens": lambda: (at, pick(times), follows),
            "truncate": lambda: (at, self._size()),
            "setxattr": lambda: (at, pick(XATTRS), chance.randbytes(3), pick((0, 0, 1, 2))),
            "open": lambda: (at, self._path(), self._flags(), self._mode()),
            "read": lambda: (at, self._size(), start),
            "write": lambda: (at, chance.randbytes(pick((0, 1, 10, 10, 5_000))), start),
            "write_mapped": lambda: (at, chance.randrange(256)),
            "lseek": lambda: (at, self._size(), pick((os.SEEK_SET, os.SEEK_CUR, os.SEEK_END))),
            "fallocate": lambda: (at, pick(modes), self._size(), pick((0, 1, 5_000))),
        }

    def _path(self) -> str:
        path = self.subject if self._chance.random() < 0.8 else self._any_path()
        odd = ("/", "/.", "/../a", "/" + "n" * 1_100)
        return path + self._chance.choice(odd) if self._chance.random() < 0.05 else path

    def _path_with(self, kind: int) -> str:
        free = [path for path in (self._new_path() for _ in range(10)) if path not in self._nodes]
        used = sorted(path for path, node in self._nodes.items() if node.kind == kind)
        return self._chance.choice(used or free or [self.subject])

    def _any_path(self) -> str:
        if self._chance.random() < self._aim / 3:
            files = sorted(path for path, node in self._nodes.items() if node.kind == stat.S_IFREG)
            return self._chance.choice(files or NAMES)
        if self._nodes and self._chance.random() < 0.6:
            return self._chance.choice(sorted(self._nodes))
        return self._new_path()

    def _new_path(self) -> str:
        """Return a path in a directory, or now and then in something else."""
        is_any = self._chance.random() < 0.15
        above: Sequence[str] = [
            f"{path}/"
            for path, node in sorted(self._nodes.items())
            if (is_any or node.kind == stat.S_IFDIR) and path.count("/") < 2
        ]
        return self._chance.choice(["", *above]) + self._chance.choice(NAMES)

    def _size(self) -> int:
        now = self._nodes.get(self.subject, Node(FREE)).size
        return self._chance.choice((0, now, now, now + 1, self._chance.randrange(10_000)))

    def _mode(self) -> Octal:
        chance = self._chance
        rights = chance.choice((0o777, 0o777, 0o775, 0o666, chance.randrange(0o1000)))
        return Octal(rights | chance.choice((0, chance.randrange(8))) << 9)

    def _flags(self) -> Octal:
        more = sum(flag for flag, odds in OPEN_FLAGS.items() if self._chance.random() < odds)
        return Octal(more | self._chance.choice((os.O_RDONLY, os.O_WRONLY, os.O_RDWR, os.O_RDWR)))
