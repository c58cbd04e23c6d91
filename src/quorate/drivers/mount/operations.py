"""Decodes each request of the kernel, has it done, and encodes the reply."""

from __future__ import annotations

import errno
import fcntl
import itertools
import os
import stat
import time
from functools import partial
from typing import Final
from weakref import WeakSet

from quorate.drivers.mount import wire
from quorate.drivers.mount.channel import Channel, Request
from quorate.drivers.mount.file_system import FileSystem
from quorate.drivers.mount.growing_files import may_grow
from quorate.drivers.mount.inodes import Inode
from quorate.drivers.mount.locking import LockKind, Locks, Waiter, whole_file
from quorate.drivers.mount.metadata import (
    XATTR_BYTES,
    Change,
    Owner,
    error,
    format_of,
    new_node,
    number_of,
    privileges_of,
    with_posix,
    with_time,
    with_xattr,
    without_privileges,
    xattrs_of,
)
from quorate.drivers.mount.open_files import OpenFile
from quorate.drivers.mount.outages import persist
from quorate.drivers.mount.space import read_space
from quorate.errors import FileChanged
from quorate.files.client.editor import XATTRS, Access
from quorate.files.client.tree import Path, Tree
from quorate.files.entries import NAME_BYTES_MAX, TARGET, Entry, Kind, encode_name
from quorate.files.lock_ranges import RangeLock
from quorate.files.requests import PIECE_BYTES
from quorate.platforms import fuse

SPACE_SECONDS: Final = 5.0
"""How long the result of `statfs` is cached: the nodes have to count their files for it."""
BLOCK_BYTES: Final = 4096
"""The unit of `df`."""


class Operations:
    """One method for each `Opcode`, with its name. They raise OSError and QuorateError."""

    def __init__(
        self, access: Access, names: Tree, root: Path, channel: Channel, delay: float
    ) -> None:
        self.system = FileSystem(access, names, root, channel, delay)
        self._access, self._channel = access, channel
        self._inodes = self.system.inodes
        self._files = self.system.files
        self._locks = Locks(access.tree.store, self._files, self._inodes)
        self.waiters: dict[int, Waiter] = {}
        """The requests that may wait for a lock."""
        self.maps_direct = False
        """Whether the kernel can map a file that bypasses its cache."""
        self._listings: dict[int, list[bytes]] = {}
        """The encoded names of open directories."""
        self._uncached: set[int] = set()
        """The handles that bypass the kernel's cache, whatever flags they get later."""
        self._written: WeakSet[OpenFile] = WeakSet()
        self._numbers = itertools.count(1)
        self._space, self._space_until = (0, 0), 0.0

    async def end(self) -> bool:
        """Publish what is still open, and give up the locks. Return False if bytes are lost."""
        waiting = [file for file in self._written if file.has_news]
        await self.system.end()
        is_complete = not any(file.has_news for file in waiting)
        await self._locks.end()
        return is_complete

    def at_once(self, request: Request) -> bytes | None:
        """Return the reply to a frequent request if that needs no waiting."""
        if request.opcode == wire.Opcode.LOOKUP:
            parent, names = self._inodes[request.inode], _names(request.body)
            found = self.system.lookup_at_once(parent, names[0], request.thread)
            return None if found is None else self._entry(found)
        if request.opcode == wire.Opcode.GETATTR:
            inode = self._inodes[request.inode]
            is_ready = self.system.is_current(inode) and not self._files.has_old_end(inode)
            is_ready = is_ready and not self._files.has_unseen_end(inode)
            return self._status(inode) if is_ready else None
        if request.opcode == wire.Opcode.GETXATTR:
            # The kernel asks for security.capability before each write.
            name = request.body[wire.TWO_WORDS.size :]
            if not name.startswith(XATTRS.encode()):
                raise error(errno.ENODATA if name.startswith(b"security.") else errno.ENOTSUP)
        return None

    async def statfs(self, _: Request) -> bytes:
        """Return what `df` shows."""
        if time.monotonic() >= self._space_until:
            self._space = await read_space(self._access, self._inodes.root.path)
            self._space_until = time.monotonic() + SPACE_SECONDS
        size, free = (each // BLOCK_BYTES for each in self._space)
        return wire.STATFS_OUT.pack(
            size, free, free, 0, 0, PIECE_BYTES, NAME_BYTES_MAX, BLOCK_BYTES
        )

    # Names.

    async def lookup(self, request: Request) -> bytes:
        """Return the inode of a name."""
        parent, (name,) = self._inodes[request.inode], _names(request.body)
        return await self._safe_entry(await self.system.lookup(parent, name, request.thread))

    async def mkdir(self, request: Request) -> bytes:
        """Create a directory."""
        mode, _ = wire.TWO_WORDS.unpack_from(request.body)
        (name,) = _names(request.body[wire.TWO_WORDS.size :])
        return self._entry(await self._create(request, name, Entry(Kind.DIRECTORY), mode))

    async def mknod(self, request: Request) -> bytes:
        """Create a file, a named pipe or a socket. The kernel itself runs the latter two."""
        mode, *_ = wire.FOUR_WORDS.unpack_from(request.body)
        (name,) = _names(request.body[wire.FOUR_WORDS.size :])
        return self._entry(await self._create(request, name, new_node(mode), mode))

    async def symlink(self, request: Request) -> bytes:
        """Create a symbolic link."""
        name, target = _names(request.body)
        link = Entry(Kind.LINK, attributes={TARGET: encode_name(target)})
        return self._entry(await self._create(request, name, link, 0o777))

    async def link(self, _: Request) -> bytes:
        """Refuse a hard link, with the error of all file systems that have none."""
        raise error(errno.EPERM)

    async def readlink(self, request: Request) -> bytes:
        """Return where a symbolic link leads."""
        return self._inodes[request.inode].found.entry.attributes.get(TARGET, b"")

    async def unlink(self, request: Request) -> None:
        """Remove a file."""
        (name,) = _names(request.body)
        await self.system.remove(self._inodes[request.inode], name, is_directory=False)

    async def rmdir(self, request: Request) -> None:
        """Remove an empty directory."""
        (name,) = _names(request.body)
        await self.system.remove(self._inodes[request.inode], name, is_directory=True)

    async def rename(self, request: Request) -> None:
        """Rename a file or directory."""
        (target,) = wire.NUMBER.unpack_from(request.body)
        await self._rename(request, target, request.body[wire.NUMBER.size :], replace=True)

    async def rename2(self, request: Request) -> None:
        """Rename with flags. Refuse all but RENAME_NOREPLACE."""
        target, flags = wire.RENAME2_IN.unpack_from(request.body)
        if flags & ~wire.RENAME_NO_REPLACE:
            raise error(errno.EINVAL)
        await self._rename(request, target, request.body[wire.RENAME2_IN.size :], replace=not flags)

    async def opendir(self, request: Request) -> bytes:
        """Open a directory."""
        await self.system.verify(self._inodes[request.inode])
        handle = next(self._numbers)
        self._listings[handle] = []
        return wire.OPEN_OUT.pack(handle, 0)

    async def readdir(self, request: Request) -> bytes:
        """Return the next names of a directory, as it was when the first were read."""
        handle, offset, size, _, _ = wire.TRANSFER_IN.unpack_from(request.body)
        if not offset or not self._listings[handle]:
            inode = self._inodes[request.inode]
            listed = await self.system.listing(inode, request.thread)
            names = [(".", inode.found), ("..", (inode.parent or inode).found), *listed.items()]
            self._listings[handle] = [
                wire.directory_entry(encode_name(name), number_of(each), format_of(each[0]), end)
                for end, (name, each) in enumerate(names, 1)
            ]
        entries, end = self._listings[handle], offset
        while end < len(entries) and (size := size - len(entries[end])) >= 0:
            end += 1
        return b"".join(entries[offset:end])

    async def releasedir(self, request: Request) -> None:
        """Forget an open directory."""
        del self._listings[wire.NUMBER.unpack_from(request.body)[0]]

    async def _create(self, request: Request, name: str, entry: Entry, mode: int) -> Inode:
        parent, caller = self._inodes[request.inode], Owner(request.user, request.group)
        return await self.system.create(parent, name, entry, mode, caller)

    async def _rename(self, request: Request, target: int, names: bytes, *, replace: bool) -> None:
        old, new = _names(names)
        parent, new_parent = self._inodes[request.inode], self._inodes[target]
        await self.system.rename(parent, old, new_parent, new, replace=replace)

    def _entry(self, inode: Inode) -> bytes:
        status = self.system.status(inode)
        inode.note_offered_size(status.size)
        return wire.entry_reply(inode.id, status, inode.fresh_seconds)

    async def _safe_entry(self, inode: Inode) -> bytes:
        """Return `_entry` of a file that may be open and have grown."""
        reply = self._entry(inode)
        try:
            await self._files.drop_old_end(inode)
        except BaseException:
            self.system.forget(inode, 1)
            raise
        return reply

    # Metadata.

    async def getattr(self, request: Request) -> bytes:
        """Return what `stat` shows."""
        inode = await self._current(request)
        if self._files.has_unseen_end(inode) and (file := self._files.of(inode)) is not None:
            # The kernel ignores a reply that dropped pages have overtaken. Its read would then
            # report the old end, and nobody tries again at the end of a removed file.
            await self._files.raise_size(file)
        return await self._safe_status(inode)

    async def setattr(self, request: Request) -> bytes:
        """Change the size, permissions, owner or time. That of the last read is not kept."""
        valid, handle, size, seconds, rest, *given = wire.SETATTR_IN.unpack_from(request.body)
        inode, now_ms = self._inodes[request.inode], self._now_ms
        owner = self.system.owner_of(inode)
        known = {"mode": wire.SET_MODE, "user": wire.SET_USER, "group": wire.SET_GROUP}
        given[0] = stat.S_IMODE(given[0])
        fields = {
            name: v for (name, bit), v in zip(known.items(), given, strict=True) if valid & bit
        }
        if valid & wire.SET_MTIME and not valid & wire.SET_SIZE:
            is_now = valid & wire.SET_MTIME_NOW
            written = time.time_ns() if is_now else seconds * wire.SECOND + rest
            if abs(written) >= 1 << 80:  # milliseconds are stored in 64 bits
                raise error(errno.EINVAL)
            change = with_time(owner, now_ms, written, **fields)
            await self.system.change(inode, change, sets_time=True)
        elif fields or not valid & wire.SET_SIZE:
            await self.system.change(inode, with_posix(owner, now_ms, **fields))
        # After the mode: with a size, the kernel takes away the setuid and setgid bits.
        if valid & wire.SET_SIZE and valid & wire.SET_BY_HANDLE:
            await persist(partial(self.system.resize, self._files.usable(handle).file, size))
        elif valid & wire.SET_SIZE:
            await persist(partial(self.system.truncate, inode, size))
        else:
            return await self._safe_status(inode)
        inode.note_size(size)
        return self._status(inode)

    async def getxattr(self, request: Request) -> bytes:
        """Return an extended attribute."""
        (name,) = _names(request.body[wire.TWO_WORDS.size :])
        value = xattrs_of((await self._current(request)).found.entry).get(name)
        if value is None:
            raise error(errno.ENODATA)
        return _fitted(request, value)

    async def listxattr(self, request: Request) -> bytes:
        """Return the names of all extended attributes."""
        names = xattrs_of((await self._current(request)).found.entry)
        return _fitted(request, b"".join(encode_name(name) + b"\0" for name in names))

    async def setxattr(self, request: Request) -> None:
        """Set an extended attribute."""
        size, flags = wire.TWO_WORDS.unpack_from(request.body)
        name, _, value = request.body[wire.TWO_WORDS.size :].partition(b"\0")
        if size > XATTR_BYTES:
            raise error(errno.E2BIG)
        await self._change_xattr(request, with_xattr(_xattr_name(name), value, flags))

    async def removexattr(self, request: Request) -> None:
        """Remove an extended attribute."""
        await self._change_xattr(request, with_xattr(_xattr_name(request.body[:-1]), None))

    async def _change_xattr(self, request: Request, change: Change) -> None:
        inode = self._inodes[request.inode]
        touch = with_posix(self.system.owner_of(inode), self._now_ms)
        await self.system.change(inode, lambda entry: touch(change(entry)))

    @property
    def _now_ms(self) -> int:
        return self._access.tree.now_ms

    async def _current(self, request: Request) -> Inode:
        inode = self._inodes[request.inode]
        if not self.system.is_current(inode):
            await self.system.refresh(inode)
        return inode

    def _status(self, inode: Inode) -> bytes:
        status = self.system.status(inode)
        inode.note_offered_size(status.size)
        return wire.status_reply(status, inode.fresh_seconds)

    async def _safe_status(self, inode: Inode) -> bytes:
        """Return `_status` of a file that may be open and have grown."""
        reply = self._status(inode)
        await self._files.drop_old_end(inode)
        return reply

    # Open files.

    async def create(self, request: Request) -> bytes:
        """Create and open a file."""
        flags, mode, _, _ = wire.FOUR_WORDS.unpack_from(request.body)
        (name,) = _names(request.body[wire.FOUR_WORDS.size :])
        parent, caller = self._inodes[request.inode], Owner(request.user, request.group)
        inode, is_new = await self.system.create_or_find(parent, name, mode, caller, flags)
        try:
            if flags & os.O_TRUNC and not is_new:
                await persist(partial(self.system.truncate, inode, 0))
            opened = await persist(partial(self._open, inode, flags))
        except BaseException:
            self.system.forget(inode, 1)
            raise
        return await self._safe_entry(inode) + opened

    async def open(self, request: Request) -> bytes:
        """Open a file. For O_TRUNC, the kernel sets its size afterwards."""
        flags, _ = wire.TWO_WORDS.unpack_from(request.body)
        inode = self._inodes[request.inode]
        # Else the lookup before this request has given the kernel the size.
        may_be_old = inode.is_from_listing or self._files.of(inode) is not None
        reply = await self._open(inode, flags)
        if may_be_old and (file := self._files.of(inode)) is not None:
            await self._files.renew_size(file)
        return reply

    async def _open(self, inode: Inode, flags: int) -> bytes:
        handle = await self.system.open(inode, flags)
        file = self._files[handle].file
        await self._files.renew_pages(file)
        reply = wire.OPEN_KEEP_CACHE
        if self._bypasses_cache(file, flags):
            reply |= wire.OPEN_DIRECT_IO
            self._uncached.add(handle)
        return wire.OPEN_OUT.pack(handle, reply)

    def _bypasses_cache(self, file: OpenFile, flags: int) -> bool:
        access = flags & os.O_ACCMODE
        if access != os.O_WRONLY and not self.maps_direct:
            return False  # `mmap` would fail
        if flags & os.O_APPEND:
            # The page cache would cut a write into parts, and others could append between them.
            return True
        is_log = file.has_appends or may_grow(file.editor.found.entry, self._now_ms)
        return access == os.O_RDONLY and is_log

    async def read(self, request: Request) -> bytes:
        """Return some bytes; fewer at the end of the file."""
        handle, offset, size, _, _ = wire.TRANSFER_IN.unpack_from(request.body)
        if handle in self._uncached and offset + size > self._files.usable(handle).file.editor.size:
            await self._current(request)  # the kernel asks for a newer size only in a cached read
            file = self._files[handle].file
            if file.is_end_unknown and file.inode.may_return and offset >= file.editor.size:
                raise FileChanged("the file was removed, and may have had more bytes by then")
        return await self._files.read(handle, offset, size)

    async def lseek(self, request: Request) -> bytes:
        """Return where the next hole or the next data begin. The kernel does all other seeks."""
        handle, offset, whence = wire.LSEEK_IN.unpack_from(request.body)
        return wire.NUMBER.pack(await self._files.seek(handle, offset, hole=whence == os.SEEK_HOLE))

    async def write(self, request: Request) -> bytes:
        """Write some bytes."""
        handle, offset, size, origin, flags = wire.TRANSFER_IN.unpack_from(request.body)
        file, data = (
            self._files.usable(handle).file,
            memoryview(request.body)[wire.TRANSFER_IN.size :],
        )
        # The kernel writes mapped memory with any handle, also with one that appends.
        is_mapped = bool(origin & wire.WRITE_FROM_CACHE)
        appends = bool(flags & os.O_APPEND) and not is_mapped
        if origin & wire.WRITE_DROPS_PRIVILEGES and privileges_of(file.inode.found.entry):
            # The kernel does this only for what passes its cache.
            change = without_privileges(self.system.owner_of(file.inode), self._now_ms)
            await self.system.change(file.inode, change)
            self._channel.expire_status(file.inode.id)
        self._written.add(file)
        size_before = file.editor.size
        await self._files.write(handle, data, offset, appends=appends, is_mapped=is_mapped)
        is_direct = bool(flags & fuse.DIRECT or handle in self._uncached) and not is_mapped
        if handle in self._uncached and not is_mapped:
            await self._files.drop_old_end(file.inode)  # the reply raises the kernel's size
        elif not is_direct and not is_mapped and not (appends and offset != size_before):
            file.note_cached_write(size_before)
        if (appends or is_direct) and flags & os.O_DSYNC:
            # The kernel is only sure to sync what passes its cache.
            await persist(partial(self._files.publish, file))
        return wire.TWO_WORDS.pack(size, 0)

    async def fallocate(self, request: Request) -> None:
        """Extend a file. Refuse all other modes."""
        handle, offset, size, mode = wire.FALLOCATE_IN.unpack_from(request.body)
        if mode:
            raise error(errno.EOPNOTSUPP)
        file = self._files.usable(handle).file
        await self.system.resize(file, offset + size, only_grows=True)
        file.inode.note_reached_size(offset + size)

    async def fsync(self, request: Request) -> None:
        """Publish a file, with its bytes on several disks."""
        (handle,) = wire.NUMBER.unpack_from(request.body)
        await self._files.flush(handle)

    async def flush(self, request: Request) -> None:
        """Publish a file that a process closes, and give up the `fcntl` locks of this process."""
        handle, _, owner = wire.CLOSE_IN.unpack_from(request.body)
        file, _, writes, _ = self._files[handle]
        try:
            if writes:
                await self._files.flush(handle)
        finally:
            await self._locks.unlock(file, whole_file(LockKind.FCNTL, owner), is_mapped=False)

    async def release(self, request: Request) -> None:
        """Forget an open file, and give up its locks."""
        handle, _, _ = wire.CLOSE_IN.unpack_from(request.body)
        file = self._files[handle].file
        self._uncached.discard(handle)
        await self._locks.close(file, handle)
        self._files.close(handle)
        if not file.users:
            await self._locks.forget(file)

    # Locks.

    async def getlk(self, request: Request) -> bytes:
        """Return a lock that is in the way of another."""
        handle, wanted, _, _ = _lock_in(request)
        found = await self._locks.test(self._files.usable(handle).file, wanted)
        if found is None:
            return wire.LOCK_OUT.pack(0, 0, fcntl.F_UNLCK, 0)
        lock, process = found
        kind = fcntl.F_WRLCK if lock.exclusive else fcntl.F_RDLCK
        return wire.LOCK_OUT.pack(lock.first, lock.last, kind, process)

    async def setlk(self, request: Request) -> None:
        """Lock or unlock. With an entry in `waiters`, wait for the lock."""
        handle, wanted, kind, process = _lock_in(request)
        file = self._files.usable(handle).file
        if kind == fcntl.F_UNLCK:
            await self._locks.unlock(file, wanted)
            return
        await self._locks.lock(file, wanted, (handle, process), self.waiters.get(request.unique))
        self.system.listings.clear()  # the last holder may have changed names, as of a journal

    setlkw = setlk


def _lock_in(request: Request) -> tuple[int, RangeLock, int, int]:
    """Return the handle, the lock, its type and the process."""
    handle, owner, first, last, kind, process, flags = wire.LOCK_IN.unpack_from(request.body)
    family = LockKind.FLOCK if flags & wire.LOCK_IS_FLOCK else LockKind.FCNTL
    lock = RangeLock(int(family), owner, first, last, kind == fcntl.F_WRLCK)
    return handle, lock, kind, process


def _names(body: bytes) -> list[str]:
    """Return the names in a request. Each ends with a zero byte."""
    return body.decode("utf-8", "surrogateescape").split("\0")[:-1]


def _xattr_name(name: bytes) -> str:
    try:
        return name.decode()
    except UnicodeDecodeError as trouble:
        raise error(errno.EILSEQ) from trouble


def _fitted(request: Request, value: bytes) -> bytes:
    """Return a value, or its size if the program asks for that."""
    room, _ = wire.TWO_WORDS.unpack_from(request.body)
    if room and len(value) > room:
        raise error(errno.ERANGE)
    return value if room else wire.TWO_WORDS.pack(len(value), 0)
