"""The bytes of files that programs have open.

They appear when a program closes the file, calls fsync or unlocks, and soon after the last write.
A new size appears within its call: later it would cut off what others have written meanwhile.
What others have changed in place is seen at the next open or lock, or earlier; then the kernel's
cached pages are dropped.

Invariant: the kernel learns a larger size only after it has dropped the page with the old end. It
fills that page with zeros, and programs read it without a lock, up to whatever the size is by then.
That can't stop a read that already has the page: see `growing_files.py`.
"""

from __future__ import annotations

import asyncio
import errno
import itertools
import logging
import os
import time
from collections.abc import Coroutine
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec

from quorate.drivers.mount.channel import Channel
from quorate.drivers.mount.inodes import Inode, Inodes
from quorate.drivers.mount.metadata import Change, after_write, changed_ms_of, error
from quorate.drivers.mount.outages import persist
from quorate.drivers.mount.read_ahead import ReadAhead
from quorate.drivers.mount.space import quota_room
from quorate.drivers.mount.write_back import WriteBack
from quorate.errors import (
    DirectoryQuotaExceeded,
    DiskFull,
    FileChanged,
    PermissionDenied,
    QuorateError,
    Refused,
    Unavailable,
)
from quorate.files.client.editor import Access, FileEditor
from quorate.files.client.in_doubt import HistoryGone
from quorate.files.client.locating import last_version
from quorate.files.client.locks import FencedTree
from quorate.files.client.tree import Found, Path, shown
from quorate.files.client.upload import PermitEnded
from quorate.files.entries import Entry, identity_of, key_of, top_in
from quorate.runtime.concurrency.stopping import stopping_after

RETRY_SECONDS: Final = 5.0
"""How long to wait before the changes of a file are sent again."""
WATCH_LAG_SECONDS: Final = 2.0
"""How long to wait for a watch's report of a removal that a read has noticed already."""
QUEUED_SECONDS: Final = 0.25
"""For so long after a commit got no answer, those of the same file fail at once. The kernel passes
on one fsync of a file at a time, and each would wait for the whole timeout."""
HELD_BYTES: Final = 256 * 1024 * 1024
"""How much of all files together may wait in memory for the nodes."""
COPIED_BYTES: Final = 256 * 1024 * 1024
"""A hard mount publishes a file after so many bytes, since it keeps them in `TMPDIR` until then."""
DIRTY_CHECK_BYTES: Final = 32 * 1024 * 1024
"""Check the amount of dirty data after this many written bytes."""
UNASKED_BYTES: Final = 8 * 1024 * 1024
"""By how much a file grows unpublished before its quota is read, and between two such reads."""
REFUSALS: Final = (Refused, DiskFull)
"""The errors by which the cluster answers that it does not take some bytes."""
LOSSES: Final = (PermitEnded, HistoryGone)
"""The errors after which no further try can publish the same bytes."""

logger: logging.Logger = logging.getLogger("quorate.mount")


class OpenFile:
    """One file, however many programs have it open."""

    def __init__(self, inode: Inode, access: Access) -> None:
        self.inode = inode
        self.tree = FencedTree(access.tree)
        self.editor = FileEditor(access._replace(tree=self.tree), inode.path, inode.found)
        self.is_lost = False
        """Whether the lease of its locks has ended. It has to be opened again."""
        self.handles: set[int] = set()
        """One for each time that it is open."""
        self.writers = 0
        """How many of them are for writing."""
        self.authors: set[int] = set()
        """The handles that may have written the unpublished bytes."""
        self.is_cut_in_vain = False
        """Whether its only change is a new size, which came after another client had removed it."""
        self.is_end_unknown = False
        """Whether its removal was noticed too late to find its last version."""
        self.has_left = asyncio.Event()
        """Set when a watch reports that it has left the name under which it was last found."""
        self.is_time_shown = False
        """Whether programs may have seen the times of the last write. Then these must stay."""
        self.is_time_set = False
        """Whether a time was set after the last write, and no name was left to publish both."""
        self.committing = asyncio.Lock()
        """Keeps writes and commits in the order of their calls."""
        self.sizing = asyncio.Lock()
        """Held while the kernel is told the size. No lock is granted meanwhile."""
        self.merges = 0
        """The editor's count before the unpublished bytes."""
        self.has_appends = False
        """Whether unpublished bytes will move if another client appends first."""
        self.written_bytes = 0
        """How much was written since the last publish."""
        self.allowed_growth = UNASKED_BYTES
        """Beyond this, the quota has to be read again."""
        self.write_back: WriteBack | None = None
        """The schedule of the unpublished bytes."""
        self.timer: asyncio.Task[None] | None = None
        self.is_overdue = False
        """Whether a publish has failed that no writer was waiting for."""
        self.failure: QuorateError | None = None
        """Why the last commit of the unpublished bytes has failed."""
        self.unanswered_until = 0.0
        self.dropped: QuorateError | OSError | None = None
        """Why written bytes were given up, until the first fsync or close has reported it."""
        self.untold: dict[int, QuorateError | OSError] = {}
        """The same for each handle that was open by then, until its own fsync or close."""

    @property
    def users(self) -> int:
        """How many times it is open."""
        return len(self.handles)

    def note_drop(self, trouble: QuorateError | OSError) -> None:
        """Let the next fsync or close of each handle say why bytes were given up, as Linux does."""
        self.dropped, self.untold = trouble, dict.fromkeys(self.handles, trouble)

    @property
    def is_due(self) -> bool:
        """Whether it is time to publish without a call."""
        return self.write_back is not None and self.write_back.due <= time.monotonic()

    def forget_writes(self) -> None:
        """Note that no written bytes are waiting any more."""
        self.has_appends = self.is_overdue = False
        self.failure, self.authors = None, set()
        self.write_back, self.merges = None, self.editor.merges
        self.written_bytes, self.allowed_growth = 0, UNASKED_BYTES

    def growth(self, start: int = 0, size: int = 0) -> int:
        """Return how much room its unpublished bytes need in a quota, also with one more write."""
        longer = max(self.editor.size, start + size) - self.editor.found.entry.size
        return max(0, min(longer, self.written_bytes + size))  # holes fill no disk

    @property
    def has_news(self) -> bool:
        """Whether there are bytes to publish."""
        return self.editor.is_changed and not self.inode.is_unlinked and not self.is_cut_in_vain

    @property
    def is_abandoned(self) -> bool:
        """Whether its unpublished bytes were refused, and all who wrote them have closed it."""
        is_refused = self.has_news and isinstance(self.failure, REFUSALS)
        return is_refused and self.authors.isdisjoint(self.handles)

    @property
    def outgrown_ends(self) -> set[int]:
        """The places behind which the kernel may have cached zeros, though there are bytes now."""
        return {end for end in self.inode.padded_ends if end < self.editor.size}

    def note_cached_write(self, size_before: int) -> None:
        """Note a write that the kernel has also put into its pages."""
        ends = self.inode.padded_ends
        if size_before in ends:
            ends.remove(size_before)
            ends.add(self.editor.size)

    def note_change(self) -> None:
        """Note that a program has changed the bytes."""
        self.is_cut_in_vain = self.is_time_shown = self.is_time_set = False

    def show(self) -> Entry:
        """Return the entry for `stat`, with the size and times of the unpublished bytes."""
        entry = self.inode.found.entry
        if not self.editor.is_changed:
            # The inode may know a newer version than reads get. The kernel would fill the gap.
            read = self.editor.found.entry
            return msgspec.structs.replace(entry, extents=read.extents, layout=read.layout)
        self.is_time_shown = True
        if not self.is_time_set:
            entry = after_write(entry, self.editor.written_ms, changed_ms_of(entry))
        return msgspec.structs.replace(entry, extents=(), layout=self.editor.shown().layout)

    def timed(self, entry: Entry) -> Entry:
        """Give an entry that is published now the time of its last write, as a local disk does."""
        editor, now_ms = self.editor, entry.modified_ms
        before = editor.found.entry
        if not editor.is_changed:
            return entry
        is_overtaken = editor.merges != self.merges and before.modified_ms >= editor.written_ms
        if is_overtaken:  # new bytes must not turn back the time that another writer has left
            return entry
        # Backups go by the time of the last change, and one that ran since has not seen the bytes.
        changed_ms = changed_ms_of(before) if self.is_time_shown else now_ms
        return after_write(entry, editor.written_ms, changed_ms)


class Handle(NamedTuple):
    """One time that a program has a file open."""

    file: OpenFile
    ahead: ReadAhead
    writes: bool
    may_map: bool
    """Whether it is open to read and write, as a mapping that changes the file needs."""


class OpenFiles:
    """All open files of a mount. Each is published `delay` seconds after a write; with 0, never."""

    def __init__(self, access: Access, inodes: Inodes, channel: Channel, delay: float) -> None:
        self._delay = delay
        self._access = access
        self._inodes = inodes
        self._channel = channel
        self._files: dict[Inode, OpenFile] = {}
        self._handles: dict[int, Handle] = {}
        self._numbers = itertools.count(1)
        self._tasks: set[asyncio.Task[None]] = set()
        """Event loops don't keep their tasks alive."""
        self._unchecked_bytes = 0

    def __getitem__(self, handle: int) -> Handle:
        return self._handles[handle]

    def of(self, inode: Inode) -> OpenFile | None:
        """Return the open file of an inode, if there is one."""
        return self._files.get(inode)

    def check(self, file: OpenFile) -> None:
        """Raise EIO if a file has lost its locks. Its unpublished bytes are dropped."""
        tenure = file.tree.tenure
        if tenure is not None and tenure.is_lost and not file.is_lost:
            logger.error("the locks on %s were lost: open it again", shown(file.editor.path))
            file.is_lost = True
            # Mappings of one inode share their pages, which the kernel writes with any handle.
            self._inodes.retire(file.inode)
            if self._files.get(file.inode) is file:
                del self._files[file.inode]
            self._start(self.discard(file))
        if file.is_lost:
            raise error(errno.EIO)

    def usable(self, handle: int) -> Handle:
        """Return a handle. Raises EIO if its file has lost its locks."""
        found = self._handles[handle]
        self.check(found.file)
        return found

    async def open(self, inode: Inode, flags: int) -> int:
        """Open the version that an inode has, and return a handle. `renew_pages` has to follow.

        Raises ESTALE if the inode has lost its locks: then the kernel looks the name up again.
        """
        if inode in self._files:
            with suppress(OSError):
                self.check(self._files[inode])
        if inode.is_retired:
            raise error(errno.ESTALE)
        file = self._files.get(inode)
        if file is None:
            file = self._files[inode] = OpenFile(inode, self._access)
        if inode.cached is None:
            inode.cached = _bytes_of(file.editor.found.entry)
        handle = next(self._numbers)
        file.handles.add(handle)
        if file.dropped is not None:
            file.untold[handle] = file.dropped
        writes = flags & os.O_ACCMODE != os.O_RDONLY
        may_map = flags & os.O_ACCMODE == os.O_RDWR
        file.writers += writes
        self._handles[handle] = Handle(file, ReadAhead(file.editor), writes, may_map)
        try:
            if _bytes_of(inode.found.entry) != _bytes_of(file.editor.found.entry):
                await self._commit_for_reader(file)  # only that puts own changes on top of others
                await self._follow(file)
        except BaseException:
            self.close(handle)
            raise
        return handle

    async def read(self, handle: int, start: int, size: int) -> bytes:
        """Return some bytes; fewer at the end of the file."""
        file, ahead, *_ = self.usable(handle)
        if file.has_appends and not (file.is_overdue and isinstance(file.failure, REFUSALS)):
            try:
                await self._commit(file)  # only that gives them their place
            except REFUSALS:
                file.is_overdue = True  # this error is for those who have written
            self._renew_pages_soon(file)
        if file.editor.is_expired:
            raise PermitEnded(f"the changes of {shown(file.editor.path)} are lost: write it again")
        if start + size > file.editor.size:
            file.inode.padded_ends.add(file.editor.size)  # now: it may grow during the read
            file.inode.note_offered_size(file.editor.size)
        return await ahead.read(start, size)

    async def seek(self, handle: int, start: int, *, hole: bool) -> int:
        """Return the first place from `start` on that is in a hole, or is not. Raises ENXIO."""
        file = self.usable(handle).file
        if any(self._handles[each].may_map for each in file.handles):
            await self.drop_pages(file)  # or a copy would skip what was stored into a mapped hole
        size = file.editor.size
        place = await file.editor.next_edge(start, hole=hole) if 0 <= start < size else None
        if place is None or (place >= size and not hole):
            raise error(errno.ENXIO)
        return place

    async def _commit_for_reader(self, file: OpenFile) -> None:
        """Publish if that is possible. An error is for those who have written."""
        try:
            await self._commit(file)
        except QuorateError:
            file.is_overdue = True

    async def write(
        self, handle: int, data: memoryview, start: int, *, appends: bool, is_mapped: bool
    ) -> None:
        """Write some bytes, and wait until there is space for more.

        Raises the error that keeps earlier ones from appearing, unless these are of mapped memory.
        """
        file = self._handles[handle].file
        is_copy_full = self._access.keeps_copies and file.written_bytes >= COPIED_BYTES
        if (file.is_overdue or is_copy_full) and not is_mapped:
            await self.publish(file)
        async with file.committing:
            if not is_mapped:
                await self._need_room(file, file.editor.size if appends else start, len(data))
            end = await file.editor.write(data, None if appends else start)
            file.inode.note_reached_size(start + len(data))
            file.written_bytes += len(data)
            file.note_change()
            file.authors.add(handle)
            if is_mapped:  # the kernel writes mapped memory with any handle
                file.authors.update(each for each in file.handles if self._handles[each].may_map)
            file.has_appends |= appends
            self._schedule(file, len(data))
        if end != start + len(data):
            self._drop_pages_soon(file)  # the kernel had an old size
        self._unchecked_bytes += len(data)
        if self._unchecked_bytes >= DIRTY_CHECK_BYTES:
            self._unchecked_bytes = 0
            await persist(self._make_room)

    async def _need_room(self, file: OpenFile, start: int, size: int) -> None:
        """Raise DirectoryQuotaExceeded if a write would not fit.

        Commits count exactly, but a stream gets none until it pauses, and a removed file never.
        """
        if file.written_bytes + size <= file.allowed_growth:
            return  # the usual case, without adding up the size of the entry
        growth, path = file.growth(start, size), file.editor.path
        if growth <= max(file.allowed_growth, file.growth()):
            return
        room = await quota_room(self._access, path)
        if room is None:
            file.allowed_growth = growth + UNASKED_BYTES
            return
        others = [each for each in self._files.values() if each.written_bytes and each is not file]
        room -= sum(each.growth() for each in others if top_in(each.editor.path) == top_in(path))
        if growth > room:
            raise DirectoryQuotaExceeded(f"writing more to {shown(path)} would exceed the quota")
        file.allowed_growth = min(room, growth + UNASKED_BYTES)

    async def _make_room(self) -> None:
        editors = [each.editor for each in self._files.values() if each.editor.held_bytes]
        if sum(editor.held_bytes for editor in editors) > HELD_BYTES:
            await asyncio.gather(*(editor.send() for editor in editors))

    def _schedule(self, file: OpenFile, size: int) -> None:
        if not self._delay:
            return
        now = time.monotonic()
        file.write_back = file.write_back or WriteBack(self._delay, now)
        file.write_back.wrote(size, now)
        if file.timer is None or file.timer.done():
            file.timer = self._start(self._write_back(file))

    async def _write_back(self, file: OpenFile) -> None:
        """Publish an open file whenever that is due, until no bytes are waiting."""
        while file.users and file.has_news and file.write_back is not None:
            await asyncio.sleep(file.write_back.due - time.monotonic())
            try:
                async with file.committing:  # a slow write is no pause
                    if file.is_due:
                        await self._commit_in_turn(file)
                        self._renew_pages_soon(file)
            except (FileChanged, OSError, *LOSSES):
                file.is_overdue = True
                return
            except QuorateError:
                file.is_overdue = True
                await asyncio.sleep(RETRY_SECONDS)

    async def resize(self, file: OpenFile, size: int, *, only_grows: bool = False) -> bool:
        """Give the newest version a size now. After an error, it never gets it later.

        Returns False if it had this size.
        Raises FileChanged if another client has removed or replaced the file.
        """
        editor = file.editor
        change = editor.extend if only_grows else editor.truncate
        async with file.committing:
            try:
                await self._commit_in_turn(file)
            except REFUSALS:
                if only_grows or size >= editor.size:  # else the rest may fit
                    raise
            if await self._has_size(file, size, or_more=only_grows):
                self._renew_pages_soon(file)
                return False
            has_bytes = file.has_news
            await change(size)
            file.note_change()
            try:
                await persist(partial(self._commit_in_turn, file))
            except FileChanged:
                file.is_cut_in_vain = not has_bytes
                raise  # it has no newer versions, and programs here go on with the new size
            except QuorateError as trouble:
                if has_bytes:
                    file.note_drop(trouble)
                await self.discard(file)
                raise
        self._renew_pages_soon(file)
        return True

    async def _has_size(self, file: OpenFile, size: int, *, or_more: bool) -> bool:
        """Return whether the newest version is known to have a size."""
        editor, tick = file.editor, self._inodes.tick

        def fits() -> bool:
            return editor.size >= size if or_more else editor.size == size

        if editor.is_changed or not fits():
            return editor.is_changed and or_more and fits()
        if not file.inode.is_unlinked and (found := await editor.locate()) is not None:
            self._inodes.saw(file.inode, found, tick)
            await editor.refresh(found)
        return fits()

    async def publish_below(self, path: Path) -> None:
        """Publish the open files at and below a path, but for those that others have removed."""
        for file in list(self._files.values()):
            if file.has_news and file.inode.path[: len(path)] == path:
                with suppress(FileChanged):
                    await self.publish(file)

    async def publish(self, file: OpenFile, change: Change | None = None) -> bool:
        """Let the written bytes appear, with a change of metadata. Return whether there were any.

        Raises FileChanged if another client has removed or replaced the file.
        """
        published = await self._commit(file, change)
        self._renew_pages_soon(file)
        return published

    async def flush(self, handle: int) -> None:
        """Publish, and wait until the kernel shows the bytes of others that this has merged."""
        file = self._handles[handle].file
        await persist(partial(self._commit, file))
        await self.renew_pages(file)
        if (trouble := file.untold.pop(handle, None)) is not None:
            file.dropped = None
            raise trouble

    async def renew_pages(self, file: OpenFile) -> None:
        """Wait until the kernel has no pages of another version."""
        if file.inode.cached != _bytes_of(file.editor.found.entry):
            await self.drop_pages(file)

    def _renew_pages_soon(self, file: OpenFile) -> None:
        if file.inode.cached != _bytes_of(file.editor.found.entry):
            self._drop_pages_soon(file)

    async def _commit(self, file: OpenFile, change: Change | None = None) -> bool:
        async with file.committing:
            return await self._commit_in_turn(file, change)

    async def _commit_in_turn(self, file: OpenFile, change: Change | None = None) -> bool:
        editor, inode = file.editor, file.inode

        def adjust(entry: Entry) -> Entry:
            return file.timed(entry) if change is None else change(file.timed(entry))

        self.check(file)
        if inode.is_in_trash or editor.is_changed:
            await self.notice_restore(file)
        if not file.has_news:
            return False
        if time.monotonic() < file.unanswered_until:
            raise Unavailable(f"the cluster has not accepted the changes to {shown(editor.path)}")
        merges, was_cached = editor.merges, inode.cached == _bytes_of(editor.found.entry)
        try:
            await editor.publish_as(adjust)
        except QuorateError as trouble:
            self.check(file)
            if isinstance(trouble, FileChanged) and inode.is_unlinked:
                return False  # it was removed while the bytes were on their way
            file.failure = trouble
            if not isinstance(trouble, (*REFUSALS, *LOSSES)):
                file.unanswered_until = time.monotonic() + QUEUED_SECONDS
            raise
        file.forget_writes()
        self._inodes.changed(inode, editor.found)
        if was_cached and merges == editor.merges:
            inode.cached = _bytes_of(editor.found.entry)
        return True

    async def notice_restore(self, file: OpenFile) -> None:
        """Let a removed file have a name again if it was restored, whoever has removed it."""
        inode, tick = file.inode, self._inodes.tick
        if not inode.may_return:
            return
        found = await file.editor.locate()
        if found is not None and inode.may_return:
            self._inodes.restore(inode, file.editor.path)
            if file.is_cut_in_vain:  # its caller got an error, so it must not get this size now
                file.is_cut_in_vain = False
                await self.discard(file)
        self._inodes.saw(inode, found or inode.found, tick)

    async def update(self, file: OpenFile) -> None:
        """Read the newest entry of a file, wherever it is now."""
        inode, tick = file.inode, self._inodes.tick
        if inode.is_removed:
            await self.notice_restore(file)
            return
        found = await file.editor.locate()
        if found is None:
            last = await self._last_version(file)
            if not inode.is_removed:
                file.is_end_unknown = last is None
                self._inodes.saw(inode, last or inode.found, tick)
                self._inodes.remove(inode)
            return
        if found.revision > inode.found.revision or inode.path != file.editor.path:
            file.has_left.clear()
        if inode.changed_at <= tick and inode.path != file.editor.path:
            self._inodes.place(inode, None, file.editor.path)
        self._inodes.saw(inode, found, tick)

    async def _last_version(self, file: OpenFile) -> Found | None:
        """Return what a file was when another client removed it; None if that is forgotten."""
        inode, store = file.inode, self._access.tree.store
        above = inode.parent
        key = file.editor.key if above is None else key_of(above.found.entry.id, inode.names[-1])
        if not key or not store.capabilities.past_revisions:
            return inode.found
        try:
            async with asyncio.timeout(self._access.router.timeout):
                return await last_version(store, key, inode.found)
        except TimeoutError as trouble:
            raise Unavailable(f"no answer about the end of {shown(inode.path)}") from trouble
        except PermissionDenied:
            # The right to a key ends with its directory. Then only a running watch can tell.
            async with stopping_after(WATCH_LAG_SECONDS):
                await file.has_left.wait()
            return inode.found if file.has_left.is_set() else None

    def left_name(self, last: Found) -> None:
        """Follow an open file that had this version when it was renamed, replaced or removed.

        That can't wait for the next read: the cluster keeps removed bytes for only a minute.
        """

        async def follow(file: OpenFile) -> None:
            with suppress(QuorateError):  # the next read tries again
                if file.users and not file.inode.is_removed:
                    await self.update(file)
                if file.users:
                    await self.show_newer(file)

        identity = identity_of(*last)
        for inode, file in self._files.items():
            if inode.identity == identity:
                if last.revision > inode.found.revision:
                    self._inodes.saw(inode, last, self._inodes.tick)
                inode.fresh_until = 0.0
                file.has_left.set()
                self._start(follow(file))

    async def show_newer(self, file: OpenFile) -> None:
        """Go on with the version that the inode has, unless bytes are waiting to appear."""
        if await self._follow(file):
            self._drop_pages_soon(file)

    async def _follow(self, file: OpenFile) -> bool:
        """Let the editor have the inode's version. Return whether that has other bytes."""
        found, before = file.inode.found, file.editor.found
        is_newer = found.revision > before.revision or (
            found.revision == before.revision and found.entry.extents != before.entry.extents
        )
        if file.editor.is_changed or file.committing.locked() or not is_newer:
            return False
        async with file.committing:
            await file.editor.refresh(found)
        return _bytes_of(found.entry) != _bytes_of(before.entry)

    async def synchronize(self, file: OpenFile) -> None:
        """Let programs see the newest bytes and status from now on."""
        await self.update(file)
        if _bytes_of(file.inode.found.entry) != _bytes_of(file.editor.found.entry):
            await self._commit(file)
        await self._follow(file)
        await self.renew_pages(file)
        await self.renew_size(file)
        # Also with the same bytes: programs ask `fstat` whether their lock file was removed.
        self._channel.expire_status(file.inode.id)

    async def renew_size(self, file: OpenFile) -> None:
        """Wait until the kernel has the size. Appends and `sendfile` use it without asking.

        Not for a request during which the kernel locks a page, the file or its directory.
        """
        inode, editor, root = file.inode, file.editor, self._inodes.root.path
        with suppress(QuorateError):  # a lookup needs no bytes
            await self.raise_size(file)
        size, changes = editor.size, editor.changes
        if inode.least_size == size == inode.most_size:
            return
        if inode.is_removed or inode.path[: len(root)] != root:
            return
        with suppress(TimeoutError):  # on a hard mount, no signal would end this wait
            async with asyncio.timeout(self._access.router.timeout):
                await self._channel.look_up(inode.path[len(root) :])
            if changes == editor.changes:
                inode.note_size(size)

    async def raise_size(self, file: OpenFile) -> None:
        """Let the kernel have at least the file's size, unless the file changes meanwhile."""
        inode, editor = file.inode, file.editor
        async with file.sizing:
            if inode.least_size >= editor.size:
                return
            await self.drop_pages(file)  # a mapping may have changed the last byte
            size, changes = editor.size, editor.changes
            last = await editor.read(size - 1, size) if size else b""
            if not last or changes != editor.changes:
                return
            old_end = min({size - 1, *file.outgrown_ends})
            inode.padded_ends.add(size)
            await self._channel.extend(inode.id, size, last, old_end)
            if changes == editor.changes:
                inode.note_reached_size(size)
            else:
                inode.note_offered_size(size)

    def has_unseen_end(self, inode: Inode) -> bool:
        """Return whether a removed file may be longer than the kernel knows."""
        file = self._files.get(inode)
        return file is not None and inode.is_removed and inode.least_size < file.editor.size

    async def drop_pages(self, file: OpenFile) -> None:
        """Let the kernel write back and forget what it has cached of a file."""
        shown_now = () if file.is_lost else _bytes_of(file.editor.found.entry)
        outgrown = file.outgrown_ends
        await self._channel.drop_pages(file.inode.id)
        file.inode.cached = shown_now
        file.inode.padded_ends -= outgrown

    def has_old_end(self, inode: Inode) -> bool:
        """Return whether `drop_old_end` has something to do."""
        file = self._files.get(inode)
        return file is not None and bool(file.outgrown_ends)

    async def drop_old_end(self, inode: Inode) -> None:
        """Wait until the kernel may learn the size that a file has at the time of this call.

        Not for a request during which the kernel locks a page, or stops writing pages back.
        """
        file = self._files.get(inode)
        if file is not None and (outgrown := file.outgrown_ends):
            await self._channel.drop_pages(inode.id, min(outgrown))
            inode.padded_ends -= outgrown

    def _drop_pages_soon(self, file: OpenFile) -> None:
        # The kernel may not be able to do it before the current call is answered.
        file.inode.cached = ()
        self._channel.expire_status(file.inode.id)
        self._start(self.drop_pages(file))

    def moved(self, source: Path, target: Path) -> None:
        """Note that this mount has renamed a directory."""
        for file in self._files.values():
            if file.editor.path[: len(source)] == source:
                file.editor.path = target + file.editor.path[len(source) :]

    def close(self, handle: int) -> None:
        """Note that a program has closed a file."""
        file, _, writes, _ = self._handles.pop(handle)
        file.handles.remove(handle)
        file.untold.pop(handle, None)
        file.writers -= writes
        if not file.writers:
            file.dropped = None  # the next writer has lost nothing
        if file.editor.is_changed and not file.writers and (writes or not file.users):
            # Mapped memory is written even after the file was closed.
            self._start(self._publish_closed(file))
        elif not file.users:
            self._drop(file)
        elif file.is_abandoned:
            self._start(self._discard_abandoned(file))

    async def _discard_abandoned(self, file: OpenFile) -> None:
        async with file.committing:
            await self._give_up_abandoned(file)

    async def _give_up_abandoned(self, file: OpenFile) -> None:
        """Forget bytes that `close` has refused: their writer may write them again, or others."""
        if file.is_abandoned:
            logger.warning(
                "unsaved changes to %s were lost: %s", shown(file.editor.path), file.failure
            )
            await self.discard(file)  # those who still have it open have lost nothing

    def _drop(self, file: OpenFile) -> None:
        if self._files.get(file.inode) is file:
            del self._files[file.inode]
        if file.timer is not None:
            file.timer.cancel()
        file.editor.release()

    async def _publish_closed(self, file: OpenFile) -> None:
        """Publish what the last writer has left, or give it up if it is refused."""
        while not file.writers and file.editor.is_changed:
            try:
                async with file.committing:
                    await self._settle(file)
            except LOSSES:
                continue  # the next round gives them up, unless a new writer has to be told
            except REFUSALS as trouble:
                if not file.writers:
                    await self.give_up(file, trouble)
            except OSError as trouble:
                if not file.users:
                    await self.give_up(file, trouble)
            except QuorateError:
                await asyncio.sleep(RETRY_SECONDS)  # the cluster may come back
                continue
            if file.users:
                return
        if not file.users:
            self._drop(file)

    async def _settle(self, file: OpenFile) -> None:
        if isinstance(file.failure, LOSSES):
            await self.give_up(file, file.failure)
            return
        await self._give_up_abandoned(file)
        await self._commit_in_turn(file)
        if (file.inode.is_unlinked or file.is_cut_in_vain) and not file.users:
            await self.discard(file)

    async def give_up(self, file: OpenFile, trouble: QuorateError | OSError) -> None:
        """Forget the changes that have not appeared, and let the next fsync or close say why."""
        if file.editor.is_changed:
            logger.warning("unsaved changes to %s were lost: %s", shown(file.editor.path), trouble)
            if file.writers:
                file.note_drop(trouble)
        await self.discard(file)

    async def discard(self, file: OpenFile) -> None:
        """Forget the changes that have not appeared."""
        if file.is_lost:
            self._drop_pages_soon(file)  # giving up may wait for the cluster
        await file.editor.give_up()
        file.forget_writes()
        self._drop_pages_soon(file)

    async def end(self) -> None:
        """Let the changes of all files appear, since nobody can close them any more."""
        files = list(self._files.values())
        results = await asyncio.gather(*map(self._commit_last, files), return_exceptions=True)
        for file, result in zip(files, results, strict=True):
            if isinstance(result, BaseException):
                logger.error("unsaved changes to %s were lost: %s", shown(file.editor.path), result)
        for task in self._tasks:
            task.cancel()

    async def _commit_last(self, file: OpenFile) -> None:
        async with file.committing:
            file.unanswered_until = 0.0  # there is no later try
            await self._commit_in_turn(file)

    def _start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task


def _bytes_of(entry: Entry) -> object:
    """Return what is equal for two entries only if their bytes are."""
    return [extent.id for extent in entry.extents], entry.layout
