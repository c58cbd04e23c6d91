"""Simulates a disk, with power cuts, torn writes, failed syncs, bit rot and full space.

A file's bytes and a directory's names each have two versions: the one that the program sees, and
the durable one. `sync` makes a file's bytes durable, `sync_directory` a directory's names. After
a power cut

- each sector of 512 bytes that was written since the last sync survives or not, in any order;
- changes of names survive up to some point, because journals keep their order;
- a changed file size survives or not, like a write;
- directories themselves always survive, and so does a move to another directory.

To plan faults, call `fail` (an operation raises), `lose_power` (the program stops between two
operations), `misdirect` (a write lands in the wrong place), `flip` and `cut` (bytes change or are
lost), or set `capacity` (the disk is full). `crash` asks a `Draw` what survives.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Iterator, Sequence
from random import Random
from typing import Final, NamedTuple

from quorate.runtime.ports import File, Space
from quorate.simulation.local_disk import LocalDisk
from quorate.simulation.sparse_bytes import SparseBytes

DISK_BYTES: Final = 1 << 40

SECTOR_BYTES = 512

Draw = Callable[[], bool]
"""Returns whether the next unsynced sector or change survives the crash."""


def random_draw(seed: int, likelihood: float = 0.5) -> Draw:
    """Return a draw that is true with a probability; the same seed gives the same answers."""
    generator = Random(seed)  # noqa: S311  it must repeat
    return lambda: generator.random() < likelihood


class PowerLost(BaseException):
    """Stops the program. It is not an Exception, so that no code handles it."""


class _Write(NamedTuple):
    offset: int
    data: bytes


class _Resize(NamedTuple):
    size: int


class _Inode:
    """A file's content: as the program sees it, as it is durable, and the changes between."""

    def __init__(self, path: str, durable: SparseBytes | None = None) -> None:
        self.path = path
        self.durable = SparseBytes() if durable is None else durable
        self.seen = self.durable.copy()
        self.unsynced: list[_Write | _Resize] = []
        self.allocated = 0
        """Space that it takes without content."""

    def write(self, offset: int, data: bytes, shift: int = 0) -> None:
        self.unsynced.append(_Write(max(0, offset + shift), data))
        self.seen.write(offset, data)

    def resize(self, size: int) -> None:
        self.unsynced.append(_Resize(size))
        self.seen.resize(size)

    def sync(self) -> None:
        for change in self.unsynced:
            if isinstance(change, _Write):
                self.durable.write(change.offset, change.data)
            else:
                self.durable.resize(change.size)
        self.unsynced.clear()

    def after_crash(self, survives: Draw) -> _Inode:
        content = self.durable.copy()
        for change in self.unsynced:
            if isinstance(change, _Resize):
                if survives():
                    content.resize(change.size)
                continue
            for offset, piece in _sectors(change):
                if survives():
                    content.write(offset, piece)
        after = _Inode(self.path, content)
        after.allocated = self.allocated
        return after


class _Directory:
    """A directory's names and their files. In a change, None removes a name."""

    def __init__(self, names: dict[str, _Inode] | None = None) -> None:
        self.seen = dict(names or {})
        self.durable = dict(names or {})
        self.unsynced: list[dict[str, _Inode | None]] = []

    def change(self, change: dict[str, _Inode | None]) -> None:
        self.unsynced.append(change)
        _rename(self.seen, change)

    def sync(self) -> None:
        for change in self.unsynced:
            _rename(self.durable, change)
        self.unsynced.clear()

    def after_crash(self, survives: Draw) -> dict[str, _Inode]:
        names = dict(self.durable)
        for change in self.unsynced:
            if not survives():
                break
            _rename(names, change)
        return names


class _Fault(NamedTuple):
    operation: str
    error_number: int
    path_part: str


class VirtualFile:
    """An open file on a simulated disk; the `File` port."""

    def __init__(self, files: VirtualFiles, inode: _Inode) -> None:
        self._files = files
        self._inode = inode
        self._closed = False

    def write(self, offset: int, data: bytes | memoryview) -> None:
        """Write all of `data` at `offset`; raises OSError."""
        written = bytes(data)
        try:
            self._use("write")
        except OSError:
            # Write all but the end: the worst that a failed write can leave.
            self._inode.write(offset, written[:-8])
            raise
        taken = self._files.space_for(max(0, offset + len(data) - self._inode.seen.size))
        room = self._inode.seen.size + taken - offset
        if room < len(data):
            # A full disk writes what still fits, and then fails.
            if room > 0:
                self._inode.write(offset, written[:room])
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), self._inode.path)
        self._inode.write(offset, written, self._files.take_shift(self._inode.path))
        # If power is lost during this write, the draw decides about each of its sectors.
        self._files.spend_power()

    def read(self, offset: int, size: int) -> bytes:
        """Read up to `size` bytes at `offset`."""
        assert not self._closed, f"{self._inode.path} is closed"
        self._files.meet_fault("read", self._inode.path)
        return self._inode.seen.read(offset, size)

    def size(self) -> int:
        """Return the size in bytes."""
        return self._inode.seen.size + self._inode.allocated

    def truncate(self, size: int) -> None:
        """Cut or extend (with zeros) to `size` bytes."""
        self._use("truncate")
        self._inode.resize(size)

    def sync(self) -> None:
        """Make all written data durable; raises OSError."""
        try:
            self._use("sync")
        except OSError:
            # As on Linux, the pages now count as clean: the next sync succeeds without them.
            self._inode.unsynced.clear()
            raise
        self._inode.sync()
        self._files.sync_count += 1

    def close(self) -> None:
        """Close without a sync."""
        self._closed = True

    def _use(self, operation: str) -> None:
        assert not self._closed, f"{self._inode.path} is closed"
        self._files.spend_power()
        self._files.meet_fault(operation, self._inode.path)


class VirtualFiles:
    """A simulated disk; the `Files` port."""

    def __init__(self) -> None:
        self.capacity: int | None = None
        """The size of the disk in bytes; None is unlimited."""
        self.local = LocalDisk()
        self.sync_count = 0
        self.operations = 0
        """How many points have passed at which `lose_power` can stop the program."""
        self._directories: dict[str, _Directory] = {}
        self._faults: list[_Fault] = []
        self._shifts: list[tuple[str, int]] = []
        self._power: int | None = None
        self._locks: set[str] = set()

    def open(self, path: str) -> File:
        """Open a file for reading and writing; raises FileNotFoundError."""
        inode = self._find(path)
        if inode is None:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
        return VirtualFile(self, inode)

    def create(self, path: str) -> File:
        """Create or empty a file and open it."""
        self._change("create", path)
        inode = self._find(path)
        if inode is None:
            directory, name = _split(path)
            inode = _Inode(path)
            self._directories[directory].change({name: inode})
        else:
            inode.resize(0)
        return VirtualFile(self, inode)

    def exists(self, path: str) -> bool:
        """Report whether the path names a file or directory."""
        return path in self._directories or self._find(path) is not None

    def list(self, directory: str) -> Sequence[str]:
        """Return the sorted names in a directory."""
        found = self._directories.get(directory)
        if found is None:
            return []
        inner = (name for above, name in map(_split, self._directories) if above == directory)
        return sorted((*found.seen, *inner))

    def make_directory(self, path: str) -> None:
        """Create a directory with its parents."""
        while path and path not in self._directories:
            self._directories[path] = _Directory()
            path, _ = _split(path)

    def rename(self, source: str, target: str) -> None:
        """Replace `target` by `source` atomically."""
        self._change("rename", source)
        if source in self._directories:
            for path in self._below(source):
                self._directories[target + path.removeprefix(source)] = self._directories.pop(path)
            self.local.rename(source, target)
            return
        inode = self._find(source)
        if inode is None:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), source)
        directory, old = _split(source)
        target_directory, new = _split(target)
        if directory == target_directory:
            self._directories[directory].change({old: None, new: inode})
        else:
            self._directories[directory].change({old: None})
            self._directories[target_directory].change({new: inode})
            for path in (directory, target_directory):
                self._directories[path].sync()
        inode.path = target

    def remove(self, path: str) -> None:
        """Remove a file, if it exists."""
        self._change("remove", path)
        if self._find(path) is not None:
            directory, name = _split(path)
            self._directories[directory].change({name: None})

    def remove_tree(self, path: str) -> None:
        """Remove a directory with all in it, if it exists."""
        self._change("remove", path)
        for each in self._below(path):
            del self._directories[each]
        self.local.remove_tree(path)

    def sync_directory(self, path: str) -> None:
        """Make the names in a directory durable."""
        self._change("sync_directory", path)
        self._directories[path].sync()

    def space(self, path: str) -> Space:
        """Return how much space there is: without a capacity, the disk never fills."""
        assert path
        if self.capacity is None:
            return Space(DISK_BYTES, DISK_BYTES)
        return Space(self.capacity, max(0, self.capacity - self.used))

    def allocate(self, path: str, size: int) -> None:
        """Let a file take so much space, without content; raises OSError."""
        self.create(path).close()
        inode = self._must_find(path)
        inode.allocated = 0
        if self.space_for(size) < size:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), path)
        inode.allocated = size

    def mount_point(self, path: str) -> str:
        """Return the root: there is one file system."""
        assert path
        return "/"

    def lock(self, path: str) -> Callable[[], None]:
        """Take an exclusive lock; raises BlockingIOError if somebody holds it."""
        if path in self._locks:
            raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN), path)
        self._locks.add(path)
        return lambda: self._locks.discard(path)

    def fail(self, operation: str, error_number: int, path_part: str = "") -> None:
        """Let the next operation of this kind fail, on a path that contains `path_part`.

        After a failed sync the program still sees its writes, but they are not durable, and the
        next sync succeeds without them, as on Linux.
        """
        self._faults.append(_Fault(operation, error_number, path_part))

    def misdirect(self, path_part: str, shift: int) -> None:
        """Let the next write to a path that contains `path_part` land `shift` bytes away.

        Until the next crash, the program still reads what it wrote.
        """
        self._shifts.append((path_part, shift))

    def take_shift(self, path: str) -> int:
        """Return the shift that was planned for this write, else 0."""
        for planned in self._shifts:
            if planned[0] in path:
                self._shifts.remove(planned)
                return planned[1]
        return 0

    def lose_power(self, operations: int) -> None:
        """Raise PowerLost after this number of further points."""
        self._power = operations

    def calm(self) -> None:
        """Remove all planned faults and the size limit."""
        self.capacity = None
        self._faults.clear()
        self._shifts.clear()

    def revive(self) -> None:
        """Prepare the disk for the next process: release all locks."""
        self._locks.clear()
        self._power = None
        self.local.take_over(lambda: True)

    def crash(self, survives: Draw) -> VirtualFiles:
        """Return the disk after a power cut, without faults, limits or locks."""
        after = VirtualFiles()
        inodes: dict[int, _Inode] = {}
        for path, directory in sorted(self._directories.items()):
            names = {}
            for name, inode in sorted(directory.after_crash(survives).items()):
                if id(inode) not in inodes:
                    inodes[id(inode)] = inode.after_crash(survives)
                names[name] = inodes[id(inode)]
            after._directories[path] = _Directory(names)
        self.local.take_over(survives)
        after.local = self.local
        return after

    def copy(self) -> VirtualFiles:
        """Return a copy of the disk as the program sees it, with everything durable."""
        after = VirtualFiles()
        for path, directory in self._directories.items():
            names = {
                name: _Inode(inode.path, inode.seen.copy())
                for name, inode in directory.seen.items()
            }
            after._directories[path] = _Directory(names)
        return after

    def copy_from(self, other: VirtualFiles, source: str, target: str) -> None:
        """Copy a directory of another disk to this one, durably."""
        self.make_directory(target)
        for path, directory in other.copy()._directories.items():  # noqa: SLF001  the same class
            if f"{path}/".startswith(f"{source}/"):
                self._directories[target + path.removeprefix(source)] = directory
        self.local.copy_from(other.local, source, target)

    def flip(self, path: str, bit: int) -> None:
        """Flip one bit of a file, durably."""
        inode = self._must_find(path)
        for content in (inode.seen, inode.durable):
            # An end that is not synced is not on the disk yet.
            if byte := content.read(bit // 8, 1):
                content.write(bit // 8, bytes([byte[0] ^ 1 << bit % 8]))

    def cut(self, path: str, size: int) -> None:
        """Shorten a file, durably."""
        inode = self._must_find(path)
        for content in (inode.seen, inode.durable):
            content.resize(min(size, content.size))

    def content(self, path: str) -> bytes:
        """Return a file's content as the program sees it."""
        seen = self._must_find(path).seen
        return seen.read(0, seen.size)

    def paths(self) -> Sequence[str]:
        """Return the paths of all files."""
        return sorted(
            f"{at}/{name}" for at, found in self._directories.items() for name in found.seen
        )

    @property
    def used(self) -> int:
        """The total size of all files in bytes."""
        return sum(
            inode.seen.size + inode.allocated
            for directory in self._directories.values()
            for inode in directory.seen.values()
        )

    def space_for(self, growth: int) -> int:
        """Return how many of `growth` bytes still fit."""
        if self.capacity is None:
            return growth
        return min(growth, max(0, self.capacity - self.used))

    def spend_power(self) -> None:
        """Pass a point at which power can be lost; raises PowerLost."""
        self.operations += 1
        if self._power is not None:
            if self._power == 0:
                raise PowerLost
            self._power -= 1

    def meet_fault(self, operation: str, path: str) -> None:
        """Raise the OSError that was planned for this operation, if any."""
        for fault in self._faults:
            if fault.operation == operation and fault.path_part in path:
                self._faults.remove(fault)
                raise OSError(fault.error_number, os.strerror(fault.error_number), path)

    def _change(self, operation: str, path: str) -> None:
        self.spend_power()
        self.meet_fault(operation, path)

    def _below(self, path: str) -> Sequence[str]:
        """Return a directory and all directories in it."""
        return [each for each in self._directories if f"{each}/".startswith(f"{path}/")]

    def _find(self, path: str) -> _Inode | None:
        directory, name = _split(path)
        found = self._directories.get(directory)
        return found.seen.get(name) if found is not None else None

    def _must_find(self, path: str) -> _Inode:
        inode = self._find(path)
        assert inode is not None, f"no file {path}"
        return inode


def _split(path: str) -> tuple[str, str]:
    directory, _, name = path.rpartition("/")
    return directory, name


def _sectors(write: _Write) -> Iterator[tuple[int, bytes]]:
    """Split a write at the file's sector boundaries."""
    offset, data = write
    done = 0
    while done < len(data):
        count = SECTOR_BYTES - (offset + done) % SECTOR_BYTES
        yield offset + done, data[done : done + count]
        done += count


def _rename(names: dict[str, _Inode], change: dict[str, _Inode | None]) -> None:
    for name, inode in change.items():
        if inode is None:
            names.pop(name, None)
        else:
            names[name] = inode
