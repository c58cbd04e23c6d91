"""A znode, and the rules for its path."""

from __future__ import annotations

import re
from typing import Final, TypeAlias

import msgspec

Acl: TypeAlias = tuple[tuple[int, str, str], ...]
"""Entries of permissions, scheme and id. Empty stands for all permissions of `world:anyone`."""

ROOT: Final = "/"
RESERVED: Final = "/zookeeper"
QUOTA: Final = "/zookeeper/quota"
CONFIG: Final = "/zookeeper/config"
BUILT_IN: Final = (ROOT, RESERVED, QUOTA, CONFIG)
"""Every tree has these, and nobody can delete them."""
CONTAINER: Final = -1
"""In the place of a TTL."""
ANY_VERSION: Final = -1
SEQUENCE_MAX: Final = 2**31 - 1
DATA_BYTES_MAX: Final = 1024 * 1024 - 1
"""ZooKeeper's default of `jute.maxbuffer`. At the gateway, it limits a whole request."""

_INVALID: Final = re.compile(
    "[\x00-\x1f\x7f-\x9f\ud800-\uf8ff\ufff0-\U0010ffff]|/\\.{0,2}(?:/|\\Z)"
).search


class Znode(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One node of the tree. The names are those of ZooKeeper's `Stat`; times are Unix ms."""

    data: bytes | None = b""
    acl: Acl = ()
    czxid: int = 0
    mzxid: int = 0
    ctime: int = 0
    mtime: int = 0
    version: int = 0
    aversion: int = 0
    owner: int = 0
    """The session of an ephemeral znode, else 0."""
    ttl: int = 0
    """The time to live in milliseconds, 0 for none, or `CONTAINER`."""
    pzxid: int = 0
    sequence: int = 0
    """How many children were ever created: the number of the next sequential one."""
    children: int = 0

    @property
    def cversion(self) -> int:
        """The number of times that a child was created or deleted."""
        return wrapped(2 * self.sequence - self.children)


def wrapped(number: int) -> int:
    """Return a number as Java's `int` has it."""
    return (number + 2**31) % 2**32 - 2**31


def is_valid(path: str) -> bool:
    """Return whether ZooKeeper accepts a path."""
    return path == ROOT or (path.startswith(ROOT) and _INVALID(path) is None)


def parent_of(path: str) -> str:
    """Return the parent of a path that has a slash."""
    return path[: path.rfind("/")] or ROOT


def child_of(path: str, name: str) -> str:
    """Return the path of a child."""
    return path + name if path == ROOT else f"{path}/{name}"


def ancestors_of(path: str) -> list[str]:
    """Return the paths above a valid one, from its parent to the root."""
    found = []
    while path != ROOT:
        path = parent_of(path)
        found.append(path)
    return found
