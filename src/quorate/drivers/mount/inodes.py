"""The files and directories that the kernel knows.

Invariant: an inode stands for one file, whatever its path. A file that replaces it gets another,
and so does one that has lost its locks.
"""

from __future__ import annotations

import itertools
import time
from typing import Final

from quorate.drivers.mount.metadata import number_of
from quorate.files.client.tree import Found, Path
from quorate.files.entries import Kind, identity_of

ROOT_INODE: Final = 1
CACHE_SECONDS: Final = 1.0
"""How long the status of an inode is used without reading it again."""


class Inode:
    """A file, directory or link. `id` is the kernel's name for it."""

    def __init__(self, identifier: int, found: Found) -> None:
        self.id = identifier
        self.found = found
        """The newest entry that was seen."""
        self.identity = identity_of(*found)
        self.number = number_of(found)
        self.parent: Inode | None = None
        self.names: Path = ()
        """The path from `parent`; without one, the whole path."""
        self.references = 0
        """How many lookups the kernel has not forgotten."""
        self.fresh_until = 0.0
        self.changed_at = 0
        """The tick of the last change by this mount. Reads that began earlier are outdated."""
        self.is_from_listing = False
        """Whether the last lookup was answered without asking the cluster."""
        self.last_entered = ""
        """The name of the directory in it that was looked up last."""
        self.is_removed = False
        self.is_unlinked = False
        """Whether this mount has removed or replaced it. Then nobody expects writes to appear."""
        self.is_in_trash = False
        """Whether it can be restored after that. Then its writes have to appear again."""
        self.is_retired = False
        """Whether lookups give its file another inode, with pages of its own."""
        self.cached: object = None
        """Stands for the bytes that the kernel may have cached."""
        self.padded_ends: set[int] = set()
        """Where reads have met the end of the file. The kernel caches zeros behind these places."""
        self.least_size = self.most_size = found.entry.size
        """The kernel's size lies between these. It ignores a status that races with a change."""

    def note_offered_size(self, size: int) -> None:
        """Note a size that the kernel may take."""
        self.least_size, self.most_size = min(self.least_size, size), max(self.most_size, size)

    def note_reached_size(self, size: int) -> None:
        """Note a size that the kernel takes if its own is smaller."""
        self.least_size, self.most_size = max(self.least_size, size), max(self.most_size, size)

    def note_size(self, size: int) -> None:
        """Note a size that the kernel takes."""
        self.least_size = self.most_size = size

    @property
    def path(self) -> Path:
        """Where it was seen last."""
        path, above = self.names, self.parent
        while above is not None:
            path, above = above.names + path, above.parent
        return path

    @property
    def is_directory(self) -> bool:
        """Whether it is a directory."""
        return self.found.entry.kind is Kind.DIRECTORY

    @property
    def may_return(self) -> bool:
        """Whether it was removed, but the trash or S3's older versions may have it."""
        return self.is_removed and (self.is_in_trash or not self.is_unlinked)

    @property
    def fresh_seconds(self) -> float:
        """How much longer `found` may be used."""
        return max(0.0, self.fresh_until - time.monotonic())

    def is_in(self, directory: Inode) -> bool:
        """Return whether it was seen last in or below a directory."""
        above: Inode | None = self
        while above is not None and above is not directory:
            above = above.parent
        return above is not None

    def matches(self, found: Found | None) -> bool:
        """Return whether an entry is a version of this file. The root is what has its path."""
        if found is None or found.entry.kind is not self.found.entry.kind:
            return False
        return self.id == ROOT_INODE or identity_of(*found) == self.identity


class Inodes:
    """Finds inodes by the kernel's id, by their place, and by the identity of their file."""

    def __init__(self, path: Path, found: Found) -> None:
        self.root = Inode(ROOT_INODE, found)
        self.root.names = path
        self.tick = 0
        """Rises with each change by this mount."""
        self._ids = itertools.count(ROOT_INODE + 1)
        self._by_id = {ROOT_INODE: self.root}
        self._by_place: dict[tuple[Inode | None, Path], Inode] = {}
        self._by_identity: dict[bytes, Inode] = {}

    def __getitem__(self, identifier: int) -> Inode:
        return self._by_id[identifier]

    def at(self, parent: Inode, name: str) -> Inode | None:
        """Return the inode that was seen last under a name."""
        return self._by_place.get((parent, (name,)))

    def of(self, found: Found) -> Inode | None:
        """Return the inode with the identity of an entry."""
        inode = self._by_identity.get(identity_of(*found))
        return inode if inode is not None and inode.matches(found) else None

    def add(self, found: Found) -> Inode:
        """Return a new inode."""
        inode = Inode(next(self._ids), found)
        self._by_id[inode.id] = inode
        self._by_identity[inode.identity] = inode
        return inode

    def place(self, inode: Inode, parent: Inode | None, names: Path) -> None:
        """Note where an inode is."""
        if parent is not None and parent is not inode.parent and parent.is_in(inode):
            # Others have moved directories in a way that was not seen yet.
            names = parent.path + names
            parent = None
        self._unplace(inode)
        inode.parent, inode.names = parent, names
        if not inode.is_retired:
            self._by_place[parent, names] = inode

    def saw(self, inode: Inode, found: Found, tick: int) -> None:
        """Note what a read has returned that began at a tick."""
        if inode.changed_at <= tick and found.revision >= inode.found.revision:
            inode.found, inode.identity = found, identity_of(*found)
        inode.fresh_until = time.monotonic() + CACHE_SECONDS

    def changed(self, inode: Inode, found: Found) -> None:
        """Note what this mount has committed."""
        self.tick += 1
        inode.changed_at = self.tick
        self.saw(inode, found, self.tick)

    def remove(self, inode: Inode) -> None:
        """Note that no path leads to an inode any more."""
        inode.is_removed = True
        self._unlist(inode)

    def restore(self, inode: Inode, path: Path) -> None:
        """Note that a removed file has a path again."""
        inode.is_in_trash = inode.is_unlinked = inode.is_removed = False
        self.place(inode, None, path)
        if not inode.is_retired:
            self._by_identity.setdefault(inode.identity, inode)

    def retire(self, inode: Inode) -> None:
        """Leave an inode to the programs that have it open."""
        inode.is_retired = True
        self._unlist(inode)

    def forget(self, inode: Inode, references: int) -> bool:
        """Count lookups that the kernel has forgotten. Return whether none is left."""
        inode.references -= references
        if inode.references > 0 or inode is self.root:
            return False
        del self._by_id[inode.id]
        self._unlist(inode)
        return True

    def _unlist(self, inode: Inode) -> None:
        self._unplace(inode)
        if self._by_identity.get(inode.identity) is inode:
            del self._by_identity[inode.identity]

    def _unplace(self, inode: Inode) -> None:
        if self._by_place.get((inode.parent, inode.names)) is inode:
            del self._by_place[inode.parent, inode.names]
