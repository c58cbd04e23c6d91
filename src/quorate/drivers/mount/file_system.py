"""The names and metadata in a mounted directory, with the rules of POSIX.

Each change is one commit, made before its call returns. It is applied to the newest entry, so it
never writes old values back. Each lookup asks the cluster.

A call acts on the files and directories that its lookups have found. If another client has moved a
directory since, the call is made again at the new place. The kernel is also shown that place, which
`..` and `getcwd` need.
"""

from __future__ import annotations

import asyncio
import errno
import os
import stat
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

import msgspec

from quorate.drivers.mount.channel import Channel
from quorate.drivers.mount.directories import Directories, NameChange
from quorate.drivers.mount.inodes import Inode, Inodes
from quorate.drivers.mount.listings import Listings
from quorate.drivers.mount.metadata import (
    Change,
    Owner,
    Status,
    after_rename,
    error,
    new_posix,
    owner_below,
    posix_of,
    privileges_of,
    status_of,
    surely_may_open,
    with_posix,
    with_time,
)
from quorate.drivers.mount.open_files import LOSSES, REFUSALS, OpenFile, OpenFiles
from quorate.drivers.mount.outages import once
from quorate.drivers.mount.walks import Step, Walks
from quorate.errors import FileChanged, PathExists, PathMissing, PathNotDirectory, QuorateError
from quorate.files.client.editor import Access
from quorate.files.client.locating import locate
from quorate.files.client.tree import Found, Path, Stage, Tree, shown
from quorate.files.entries import (
    NAME_BYTES_MAX,
    PATH_BYTES_MAX,
    ROOT,
    Entry,
    Kind,
    encode_name,
    key_of,
)
from quorate.store.types import RangeResult


class DirectoryMoved(FileChanged):
    """A call has changed nothing, and can be made again: the new path is known now."""


class FileSystem:
    """The files below `root`. Names are changed through `names`, which may have another timeout."""

    def __init__(
        self, access: Access, names: Tree, root: Path, channel: Channel, delay: float
    ) -> None:
        self._owner = Owner(os.getuid(), os.getgid())
        self.is_shared = False
        """Whether other users of this machine are let in."""
        self._tree, self._router, self._names = access.tree, access.router, names
        self._channel = channel
        self.inodes = Inodes(root, Found(Entry(Kind.DIRECTORY, ROOT, self._tree.now_ms), 0))
        self.files = OpenFiles(access, self.inodes, channel, delay)
        self._directories = Directories(self._tree.store, self._on_event)
        self.listings = Listings(self._tree, self.inodes)
        self._walks = Walks(self.inodes)
        self._tracking: set[asyncio.Task[None]] = set()
        """One for each directory that has left its place, until the kernel knows the new one."""
        self._tracking_turn = asyncio.Lock()

    async def end(self) -> None:
        """Publish what programs still have open, and stop watching."""
        await self.files.end()
        for task in self._tracking:
            task.cancel()
        await self._directories.close()

    # Reading.

    def owner_of(self, inode: Inode) -> Owner:
        """Return who has an inode if no mounted directory has given it an owner."""
        above = inode.parent if self.is_shared and inode.found.entry.posix is None else None
        while above is not None:
            if above.found.entry.posix is not None:
                return owner_below(above.found.entry.posix)
            above = above.parent
        return self._owner

    def status(self, inode: Inode) -> Status:
        """Return what `stat` shows, as far as it is known."""
        file = self.files.of(inode)
        entry = inode.found.entry if file is None else file.show()
        status = status_of(entry, inode.number, self.owner_of(inode))
        if inode.is_directory:
            status = self._directories.shown(inode, status)
        return status._replace(links=0) if inode.is_removed else status

    def is_current(self, inode: Inode) -> bool:
        """Return whether `status` needs no `refresh`."""
        if inode.may_return and self.files.of(inode) is not None:
            return inode.fresh_seconds > 0
        is_followed = not inode.is_directory or self._directories.is_followed(inode)
        return inode.is_removed or (inode.fresh_seconds > 0 and is_followed)

    async def refresh(self, inode: Inode) -> None:
        """Read the entry of an inode again. If it is gone, the last one stays."""
        if (file := self.files.of(inode)) is not None:
            await self.files.update(file)
            await self.files.show_newer(file)
        elif await self._is_in_place(inode) and inode.is_directory:
            await self._directories.follow(inode)

    def lookup_at_once(self, parent: Inode, name: str, thread: int) -> Inode | None:
        """Return the inode of a directory that was read ahead, or None if `lookup` is needed."""
        steps = self._walks.take(thread, parent, name)
        if not steps:
            return None
        inode, found, tick = steps[0]
        if not inode.matches(found) or not self._directories.is_current(inode):
            self._walks.expect(thread, steps)
            return None
        _path_in(parent, name)
        inode.references += 1
        self.inodes.saw(inode, found, tick)
        inode.is_from_listing, parent.last_entered = False, name
        self._walks.expect(thread, steps[1:])
        return inode

    async def lookup(self, parent: Inode, name: str, thread: int) -> Inode:
        """Return the inode of a name. Raises PathMissing."""
        path, tick = _path_in(parent, name), self.inodes.tick
        steps, is_from_listing = self._walks.take(thread, parent, name), False
        found: Found | None
        if steps:
            _, found, tick = steps.pop(0)
        elif found := await self._listed(parent, name, thread):
            is_from_listing = True
        else:
            found, steps = await self._read_ahead(parent, path)
        inode = self.inodes.at(parent, name)
        if inode is not None and not inode.matches(found):
            if inode.is_directory:
                self._track_soon(inode, None)  # the kernel drops the name after this answer
            elif self.files.of(inode) is not None:
                self._channel.expire_status(inode.id)  # its readers now expect the rest
            inode.fresh_until, inode = 0.0, None
        if found is None:
            raise PathMissing(f"{shown(path)} does not exist")
        inode = inode or self.inodes.of(found) or self.inodes.add(found)
        inode.references += 1  # now, or the kernel could forget it meanwhile
        try:
            await self._take(inode, parent, name, found, tick)
        except BaseException:
            self.forget(inode, 1)
            raise
        inode.is_from_listing = is_from_listing
        if inode.is_directory:
            parent.last_entered = name
            self._walks.expect(thread, steps)
        return inode

    async def _listed(self, parent: Inode, name: str, thread: int) -> Found | None:
        found, inode = await self.listings.find(parent, name, thread), self.inodes.at(parent, name)
        if inode is not None and self.files.of(inode) is not None:
            return None  # `open` could not tell the file from one that has replaced it
        if found is not None and found.entry.kind is Kind.LINK:
            return None  # the kernel follows it, and no later call could check it
        return found

    async def _read_ahead(self, parent: Inode, path: Path) -> tuple[Found | None, list[Step]]:
        """Read a name, and with the same request the directories that are likely to follow."""
        stage, tick = self._tree.stage(), self.inodes.tick
        below = self._walks.likely(parent, path[-1])
        deepest = (*path, *(each.names[-1] for each in below))
        await stage.prepare([deepest])
        way = [] if parent.is_removed else await stage.find_each(deepest)
        above = len(path) - 1
        is_there = not above or (len(way) >= above and parent.matches(way[above - 1]))
        if not is_there or parent.is_removed or parent.path != path[:-1]:
            return await self._read_name(parent, path, stage), []
        steps = []
        for inode, entry in zip(below, way[len(path) :], strict=False):
            if not inode.is_directory or not inode.matches(entry):
                break
            steps.append(Step(inode, entry, tick))
        return way[above] if len(way) > above else None, steps

    async def _read_name(self, parent: Inode, path: Path, stage: Stage) -> Found | None:
        if parent.is_removed:
            return None
        if path[:-1] and not parent.matches(await _find(stage, path[:-1])):
            # The kernel does not retry the lookup of a mkdir. If the name is neither in the moved
            # directory nor at the old path, the answer is the same, and it retries the mkdir.
            moved = await self._tree.store.get(key_of(parent.identity, path[-1]))
            if moved is None and await _find(stage, path) is None:
                return None
        await self._entry_of(parent, stage)
        return await stage.find((*parent.path, path[-1]))

    async def _take(self, inode: Inode, parent: Inode, name: str, found: Found, tick: int) -> None:
        file = self.files.of(inode)
        if inode.changed_at <= tick:
            self.inodes.place(inode, parent, (name,))
            if file is not None:
                file.editor.path = inode.path
        self.inodes.saw(inode, found, tick)
        if file is not None:
            await self.files.show_newer(file)
        elif inode.is_directory:
            await self._directories.follow(inode)

    def forget(self, inode: Inode, references: int) -> None:
        """Count lookups that the kernel has forgotten."""
        if self.inodes.forget(inode, references):
            self._directories.forget(inode)

    async def verify(self, inode: Inode) -> None:
        """Read the entry of an inode again. Raises FileChanged if it has left its path."""
        try:
            await self._read_entry(inode)
        except PathMissing:
            if not inode.is_removed:
                raise

    async def _is_in_place(self, inode: Inode) -> bool:
        try:
            await self._read_entry(inode)
        except FileChanged, PathMissing:
            return False
        return True

    async def _read_entry(self, inode: Inode) -> None:
        stage, tick = self._tree.stage(), self.inodes.tick
        await stage.prepare([inode.path])
        found = await self._entry_of(inode, stage)
        if inode is self.inodes.root and found.entry.id != inode.found.entry.id:
            inode.found = found
        self.inodes.saw(inode, found, tick)

    async def _entry_of(self, inode: Inode, stage: Stage) -> Found:
        """Return the entry of an inode on a stage.

        Raises FileChanged if it has left its path, and PathMissing if it is known to be removed.
        """
        path = inode.path
        if not path:
            return inode.found  # the store has no entry for the directory with all others
        found = None if inode.is_removed else await _find(stage, path)
        if found is not None and inode.matches(found):
            return found
        if inode.is_removed or inode is self.inodes.root:
            raise PathMissing(f"{shown(path)} does not exist")
        if inode.path != path:  # this mount has renamed it meanwhile
            return await self._entry_of(inode, stage)
        self.listings.clear()  # the kernel's retry must get the newest
        if inode.is_directory and not stage.may_be_old:
            await self._follow_move(inode)
        raise FileChanged(f"{shown(path)} was moved, replaced or removed")

    async def _follow_move(self, directory: Inode) -> None:
        """Find a directory that has left its path. Raises DirectoryMoved or PathMissing.

        Returns only if its name came from a listing, and so may have been outdated before the call.
        """
        was_listed, directory.is_from_listing = directory.is_from_listing, False
        dropped = self._drop_name(directory)
        if await self._locate(directory):
            self._track_soon(directory, dropped)
            if not was_listed:
                raise DirectoryMoved(f"{shown(directory.path)} was moved")
        elif not was_listed:
            self.inodes.remove(directory)
            self._directories.forget(directory)
            raise PathMissing(f"{shown(directory.path)} does not exist")

    async def listing(self, directory: Inode, thread: int) -> dict[str, Found]:
        """Return what is in a directory."""
        listed = {} if directory.is_removed else await self.listings.read(directory, thread)
        self._directories.was_listed(directory)
        return listed

    def _drop_name(self, inode: Inode) -> asyncio.Future[None] | None:
        parent, name = inode.parent, inode.path[-1]
        if parent is None or self.inodes.at(parent, name) is not inode:
            return None
        return self._channel.drop_name(parent.id, encode_name(name))

    async def _locate(self, inode: Inode) -> bool:
        """Note where another client has moved something. Return whether it still exists."""
        path, parent, tree = inode.path, inode.parent, self._tree
        key = b"" if parent is None else key_of(parent.identity, path[-1])
        place = await locate(tree, self._router, inode.identity, path, key)
        if place is not None and inode.path == path != place[0] and inode.matches(place[1]):
            self.inodes.place(inode, None, place[0])
        return place is not None

    def _track_soon(self, directory: Inode, dropped: asyncio.Future[None] | None) -> None:
        """Show the kernel the new place of a directory: programs may be working in it."""
        old = directory.path

        async def track() -> None:
            if dropped is not None:
                await dropped  # first, or a call with the old path would go to the new place
            async with self._tracking_turn:
                with suppress(QuorateError):  # the next call in it tries again
                    await self._track(directory, old)

        task = asyncio.create_task(track())
        self._tracking.add(task)
        task.add_done_callback(self._tracking.discard)

    async def _track(self, directory: Inode, old: Path) -> None:
        if not directory.references or directory.is_removed or not await self._locate(directory):
            return
        root, path = self.inodes.root.path, directory.path
        is_looked_up = directory.parent is not None and path != old
        if not is_looked_up and path[: len(root)] == root:
            await self._channel.look_up(path[len(root) :])

    def _on_event(self, directory: Inode, change: NameChange) -> None:
        """Stop using what is cached of a name that has changed."""
        self.listings.changed(directory, change.name)
        if change.is_new:
            self._channel.expire_status(directory.id)
            if change.before is not None:
                self.files.left_name(change.before)
        inode = self.inodes.at(directory, change.name)
        if inode is None or not inode.is_directory or change.revision <= inode.found.revision:
            return
        inode.fresh_until = 0.0
        self._channel.expire_status(inode.id)
        if not inode.matches(change.found):
            self._track_soon(inode, self._drop_name(inode))

    # Changes of names.

    def _change_names(
        self, make: Callable[[Stage], Awaitable[None]], paths: Sequence[Path]
    ) -> Awaitable[int]:
        return once(self._names.change(make, paths))

    async def create(
        self, parent: Inode, name: str, entry: Entry, mode: int, caller: Owner
    ) -> Inode:
        """Create something like `entry`. Raises PathExists."""
        kind = entry.kind

        async def make(stage: Stage) -> None:
            nonlocal entry
            above = posix_of((await self._entry_of(parent, stage)).entry, self.owner_of(parent))
            posix = new_posix(kind, mode, caller, above)
            path = _path_in(parent, name)
            if await stage.find(path) is not None:
                raise PathExists(f"{shown(path)} already exists")
            entry = msgspec.structs.replace(entry, modified_ms=stage.now_ms, posix=posix)
            if kind is not Kind.DIRECTORY:
                await stage.put(path, entry, new=True)
                return
            await stage.make_directory(path, exist_ok=False)
            made = await stage.find(path)
            assert made is not None
            entry = msgspec.structs.replace(entry, id=made.entry.id)
            await stage.change(path, entry)

        revision = await self._change_names(make, [_path_in(parent, name)])
        found = Found(entry, revision)
        inode = self.inodes.of(found) or self.inodes.add(found)
        inode.references += 1
        self._name(inode, parent, name, found)
        if inode.is_directory and not self._directories.is_followed(inode):
            self._directories.begin(inode, RangeResult((), 0, revision))
        return inode

    async def create_or_find(
        self, parent: Inode, name: str, mode: int, caller: Owner, flags: int
    ) -> tuple[Inode, bool]:
        """Return the file for an `open` with O_CREAT, and whether it is new.

        Raises FileChanged if another client was faster, and the kernel has to judge what it has
        made. The kernel looks again only once, so that is left to it only when necessary.
        """
        while True:
            try:
                return await self.create(parent, name, Entry(Kind.FILE), mode, caller), True
            except PathExists:
                if flags & os.O_EXCL:
                    raise
            self.listings.changed(parent, name)
            with suppress(PathMissing):
                inode = await self.lookup(parent, name, 0)
                break
        entry, posix = inode.found.entry, posix_of(inode.found.entry, self.owner_of(inode))
        is_sticky = posix_of(parent.found.entry, self._owner).mode & stat.S_ISVTX
        is_guarded = is_sticky and posix.user != caller.user  # as by `fs.protected_regular`
        may_open = not caller.user or (
            surely_may_open(posix, caller, flags) and not privileges_of(entry)
        )
        if entry.kind is Kind.FILE and may_open and not is_guarded:
            return inode, False
        self.forget(inode, 1)
        if inode.is_directory:
            raise error(errno.EISDIR)
        raise FileChanged(f"another client has created {shown(inode.path)}")

    async def remove(self, parent: Inode, name: str, *, is_directory: bool) -> None:
        """Remove a file, a link, or an empty directory. What is open goes on."""
        removed: Found | None = None
        inode, is_kept = self.inodes.at(parent, name), False

        async def remove(stage: Stage) -> None:
            nonlocal removed, is_kept
            await self._entry_of(parent, stage)
            path = _path_in(parent, name)
            removed, is_kept = await stage.find(path), await stage.kept_seconds(path) > 0
            await (stage.remove_directory(path) if is_directory else stage.discard(path))

        if inode is not None:
            await self._publish_for_trash(inode)
        revision = await self._change_names(remove, [_path_in(parent, name)])
        self.listings.changed(parent, name)
        self._unname(inode, removed, is_kept=is_kept)
        self._directories.changed(parent, name, revision, is_directory=False)
        await self._show_newer(inode)

    async def _show_newer(self, inode: Inode | None) -> None:
        if inode is not None and (file := self.files.of(inode)) is not None:
            await self.files.show_newer(file)

    async def _publish_for_trash(self, inode: Inode) -> None:
        """Let the trash get all that was written. Without one, nobody could read these bytes."""
        file = self.files.of(inode)
        if file is not None and file.has_news and await self._tree.stage().kept_seconds(inode.path):
            with suppress(*REFUSALS, *LOSSES):  # a removal is how users make room
                await self.files.publish(file)

    async def rename(
        self, parent: Inode, name: str, new_parent: Inode, new_name: str, *, replace: bool
    ) -> None:
        """Give something another path. What is open goes on."""
        if parent is new_parent and name == new_name:
            # The kernel answers this itself, unless the name changed between its two lookups.
            if not replace:
                raise error(errno.EEXIST)
            return
        source, target = _path_in(parent, name), _path_in(new_parent, new_name)
        moved: Found | None = None
        replaced: Found | None = None
        inode, other = self.inodes.at(parent, name), self.inodes.at(new_parent, new_name)

        async def rename(stage: Stage) -> None:
            nonlocal moved, replaced, source, target
            await self._entry_of(parent, stage)
            await self._entry_of(new_parent, stage)
            source, target = _path_in(parent, name), _path_in(new_parent, new_name)
            replaced = await stage.find(target)
            await stage.rename(source, target, replace=replace)
            moved = await stage.find(target)
            if moved is not None and moved.entry.kind is not Kind.DIRECTORY:
                moved = moved._replace(entry=after_rename(moved.entry, stage.now_ms))
                await stage.change(target, moved.entry)

        # Programs replace a file by renaming a new one, and not all close that first.
        await self.files.publish_below(source)
        revision = await self._change_names(rename, [source, target])
        assert moved is not None
        found = Found(moved.entry, revision)
        self._unname(other, replaced, is_kept=False)
        self.listings.changed(new_parent, new_name)
        self.listings.changed(parent, name)
        self._directories.changed(parent, name, revision, is_directory=False)
        if inode is not None and inode.matches(found):
            self._name(inode, new_parent, new_name, found)
            self._directories.was_renamed(inode)
            if (file := self.files.of(inode)) is not None:
                file.editor.path = target
                await self.files.show_newer(file)
        if found.entry.kind is Kind.DIRECTORY:
            self.files.moved(source, target)
        await self._show_newer(other)

    def _name(self, inode: Inode, parent: Inode, name: str, found: Found) -> None:
        self.inodes.place(inode, parent, (name,))
        self.inodes.changed(inode, found)
        self._directories.changed(parent, name, found.revision, is_directory=inode.is_directory)

    def _unname(self, inode: Inode | None, removed: Found | None, *, is_kept: bool) -> None:
        if inode is not None and removed is not None and inode.matches(removed):
            self.inodes.saw(inode, removed, self.inodes.tick)  # others may have just appended
            self.inodes.remove(inode)
            self._directories.forget(inode)
            inode.is_unlinked, inode.is_in_trash = True, is_kept
            if inode.found.entry.posix is not None:
                touch = with_posix(self._owner, self._tree.now_ms)
                inode.found = inode.found._replace(entry=touch(inode.found.entry))

    # Changes of metadata and sizes.

    async def change(self, inode: Inode, change: Change, *, sets_time: bool = False) -> None:
        """Change metadata. That of a removed file only changes for those who have it open."""
        file = await self._restored_file(inode)
        while not inode.is_removed and inode.path:
            try:
                # Bytes that appeared later would bring their own time.
                if not (sets_time and file is not None and await self.files.publish(file, change)):
                    await self._commit(inode, change, sets_time=sets_time)
                break
            except PathMissing:
                if not inode.is_removed:
                    raise
            except FileChanged:
                if file is None and (inode.is_directory or inode.is_from_listing):
                    raise  # the name may have been outdated before the call
                await self._find_again(inode)
        else:
            inode.found = inode.found._replace(entry=change(inode.found.entry))
            if file is not None and sets_time:
                file.is_time_set = True
        if sets_time:
            self._directories.time_was_set(inode)
        if file is not None:
            await self.files.show_newer(file)

    async def _restored_file(self, inode: Inode) -> OpenFile | None:
        """Return the open file of an inode, which knows by then if it was restored."""
        if (file := self.files.of(inode)) is not None:
            await self.files.notice_restore(file)
        return file

    async def _find_again(self, inode: Inode) -> None:
        if (file := self.files.of(inode)) is not None:
            await self.files.update(file)
        elif not await self._locate(inode):
            # The call has found the file, so it counts as made just before its end.
            self.inodes.remove(inode)

    async def _commit(self, inode: Inode, change: Change, *, sets_time: bool) -> None:
        entry = inode.found.entry

        async def note(stage: Stage) -> None:
            nonlocal entry
            found = await self._entry_of(inode, stage)
            # A file keeps its version. A directory's reports which names are older than its time.
            version = 0 if sets_time and inode.is_directory else found.revision
            entry = msgspec.structs.replace(change(found.entry), written=version)
            await stage.change(inode.path, entry)

        revision = await self._change_names(note, [inode.path])
        self.inodes.changed(inode, Found(entry, entry.written or revision))

    async def open(self, inode: Inode, flags: int) -> int:
        """Open a file, and return a handle."""
        if inode.is_from_listing:
            await self.verify(inode)
            self._channel.expire_status(inode.id)
        elif not inode.fresh_seconds:  # there was no lookup, as with /proc/self/fd
            await self.refresh(inode)
        return await self.files.open(inode, flags)

    async def truncate(self, inode: Inode, size: int) -> None:
        """Let a file end after so many bytes, at once."""
        handle = await self.open(inode, os.O_WRONLY)
        try:
            await self.resize(self.files[handle].file, size)
        except FileChanged:
            pass  # as in `change`: the call counts as made just before the file's end
        finally:
            self.files.close(handle)

    async def resize(self, file: OpenFile, size: int, *, only_grows: bool = False) -> None:
        """Give an open file a size, at once. It gets a new time even if it has this size."""
        if not await self.files.resize(file, size, only_grows=only_grows):
            now = with_time(self.owner_of(file.inode), self._tree.now_ms, time.time_ns())
            await self.change(file.inode, now, sets_time=True)


async def _find(stage: Stage, path: Path) -> Found | None:
    try:
        return await stage.find(path)
    except PathNotDirectory:
        return None


def _path_in(directory: Inode, name: str) -> Path:
    """Return the path of a name. Raises OSError if other clients could not use it."""
    path = (*directory.path, name)
    if len(encode_name(name)) > NAME_BYTES_MAX or len("/".join(path)) > PATH_BYTES_MAX:
        raise error(errno.ENAMETOOLONG)
    return path
