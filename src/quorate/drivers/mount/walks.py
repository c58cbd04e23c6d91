"""Reads the directories of a path with one request, though the kernel looks them up one by one.

The lookup of a directory also reads those that were last entered below it. They answer only the
next lookups of the same thread, and only if each follows the one before at once: then they are
steps of the same call, which began before the read.
"""

from __future__ import annotations

import time
from typing import Final, NamedTuple

from quorate.drivers.mount.inodes import Inode, Inodes
from quorate.files.client.tree import Found

STEP_SECONDS: Final = 0.001
"""How soon the next lookup must come. Others need longer to change a name and report that."""
WALKS_MAX: Final = 256


class Step(NamedTuple):
    """A directory as it was read. `tick` is that of `Inodes` before."""

    inode: Inode
    found: Found
    tick: int


class Walks:
    """The paths that threads are in the middle of."""

    def __init__(self, inodes: Inodes) -> None:
        self._inodes = inodes
        self._walks: dict[int, tuple[float, list[Step]]] = {}

    def likely(self, parent: Inode, name: str) -> list[Inode]:
        """Return the directories that were entered last below a name, from the top."""
        below: list[Inode] = []
        inode = self._inodes.at(parent, name)
        while inode is not None and (inode := self._inodes.at(inode, inode.last_entered)):
            below.append(inode)
        return below

    def expect(self, thread: int, steps: list[Step]) -> None:
        """Note what a thread may look up next. Its last lookup is being answered now."""
        if len(self._walks) >= WALKS_MAX:
            self._walks.clear()
        if steps and thread:  # threads in other namespaces all have the number 0
            self._walks[thread] = time.monotonic() + STEP_SECONDS, steps

    def take(self, thread: int, parent: Inode, name: str) -> list[Step]:
        """Return the steps from this lookup on; none if the cluster has to be asked."""
        until, steps = self._walks.pop(thread, (0.0, []))
        is_next = time.monotonic() < until and steps[0].inode is self._inodes.at(parent, name)
        return steps if is_next else []
