"""The times and link counts of directories, which follow from the names in them.

The store keeps neither: all writers in a directory would conflict at its entry. So a directory is
read once, and then watched. After a time without a watch, only what has changed is read.
Without a watch, a move is noticed at the next call, and the time of a directory with more than
`COUNTED_MAX` names only follows their number.
"""

from __future__ import annotations

import asyncio
import time
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec

from quorate.drivers.mount.inodes import CACHE_SECONDS, Inode
from quorate.drivers.mount.metadata import Owner, Status, status_of, written_ns
from quorate.errors import QuorateError
from quorate.files.client.tree import HIDDEN, Found, found_in
from quorate.files.entries import Kind, content_of, identity_of, name_in
from quorate.store import KeyValue, Range, Store
from quorate.store.types import Event, EventKind, RangeResult, WatchDetail, WatchRequest

COUNTED_MAX: Final = 10_000
"""A directory with more names has one link, which tells programs that the number is unknown."""
WATCHED_MAX: Final = 256
"""How many directories are watched. The least recently used one catches up when it is needed."""
FORGOTTEN_MAX: Final = 10_000
"""How many directories keep their times after the kernel has forgotten them."""
FIRST_PAGE: Final = 1_000
"""How many names are read before it is known that there are few enough to count them."""


class NameChange(NamedTuple):
    """What a watch has reported."""

    name: str
    revision: int
    found: Found | None
    is_new: bool
    """Whether the name was added, replaced or removed."""
    before: Found | None


def _may_be_renamed(before: KeyValue, now: KeyValue) -> bool:
    """Return whether another file may have been given a name between two of its versions."""
    found = found_in(now)
    is_rewritten = not found.entry.id and now.version == before.version + 1  # a rename gives an id
    return not is_rewritten and identity_of(*found) != identity_of(*found_in(before))


class Summary:
    """What is known about the names in one directory."""

    def __init__(self, inode: Inode) -> None:
        self.id = inode.found.entry.id
        self.subdirectories: set[str] | None = set()
        """None if there are too many names."""
        self.own: dict[str, int] = {}
        """The revisions of changes by this mount that the watch has not reported yet."""
        self.changed_ns = self.changed_revision = 0
        """The last change of a name."""
        self.set_revision = inode.found.revision
        """When the time in the directory's entry was set."""
        self.renamed_ns = 0
        """When this mount has renamed the directory itself."""
        self.seen = inode.found
        self.watched_revision = 0
        """Up to where `count` is right."""
        self.asked_until = 0.0
        """Until when the watch alone is trusted."""
        self.count = -1
        """The number of names; -1 before they were read."""

    def touch(self, revision: int) -> None:
        """Note a change of a name."""
        if revision > self.changed_revision:
            self.changed_ns = max(time.time_ns(), self.changed_ns + 1)
            self.changed_revision = revision

    def enter(self, name: str, *, is_directory: bool) -> None:
        """Note whether a name is that of a directory now."""
        if self.subdirectories is not None:
            (self.subdirectories.add if is_directory else self.subdirectories.discard)(name)

    def read(self, page: RangeResult) -> None:
        """Begin with a listing, or catch up with one after a time without a watch."""
        listed = [(item, found_in(item).entry) for item in page.items]
        inner = {name_in(item.key) for item, entry in listed if entry.kind is Kind.DIRECTORY}
        self.subdirectories, self.own = None if page.more else inner, {}
        known = max(self.set_revision, self.changed_revision)
        added = [(item, entry) for item, entry in listed if item.create_revision > known]
        if self.count >= 0 and (added or self.count != page.count):
            self.touch(page.revision)
        elif added:
            # The best guess of when a name was added. Nothing tells of removed ones.
            newest = max(status_of(each, 0, Owner(0, 0)).changed_ns for _, each in added)
            self.changed_ns = max(min(newest, time.time_ns()), written_ns(self.seen.entry) + 1)
            self.changed_revision = max(item.create_revision for item, _ in added)
        self.count, self.watched_revision = page.count, page.revision

    def catch_up(self, changed: RangeResult) -> bool:
        """Take the names that were written since the watch ended. False: a listing is needed.

        `changed.count` is the number of all names.
        """
        added = [each for each in changed.items if each.create_revision > self.watched_revision]
        has_lost = changed.count != self.count + len(added)
        if (changed.more or has_lost) and self.subdirectories:
            return False  # nothing tells which names have gone
        if changed.more and changed.count <= COUNTED_MAX:
            return False
        if self.subdirectories is None and changed.count <= COUNTED_MAX:
            return False
        for item in changed.items:
            self.enter(name_in(item.key), is_directory=found_in(item).entry.kind is Kind.DIRECTORY)
        if changed.count > COUNTED_MAX:
            self.subdirectories = None
        self.touch(max((each.create_revision for each in added), default=0))
        self.touch(changed.revision if has_lost else 0)
        self.count, self.watched_revision, self.own = changed.count, changed.revision, {}
        return True


class Directories:
    """Follows directories, and passes changes that may be news to `on_change`."""

    def __init__(self, store: Store, on_change: Callable[[Inode, NameChange], None]) -> None:
        self._store = store
        self._on_change = on_change
        self._summaries: dict[Inode, Summary] = {}
        self._watches: OrderedDict[Inode, asyncio.Task[None]] = OrderedDict()
        self._forgotten: OrderedDict[bytes, Summary] = OrderedDict()
        """By the directory's id. A listing alone can't tell when its names have changed."""

    def is_followed(self, inode: Inode) -> bool:
        """Return whether `shown` is up to date."""
        return inode in self._watches and self._summaries[inode].id == inode.found.entry.id

    def is_current(self, inode: Inode) -> bool:
        """Return whether `follow` has nothing to do."""
        if not self.is_followed(inode):
            return False
        summary = self._summaries[inode]
        return summary.subdirectories is None or time.monotonic() < summary.asked_until

    async def follow(self, inode: Inode) -> None:
        """Read a directory and watch it. If that was done, only ask for names that are new."""
        summary = self._summaries.get(inode)
        if summary is None or summary.id != inode.found.entry.id:
            await self._read(inode)
        elif inode not in self._watches:
            await self._catch_up(inode, summary)
        elif not self.is_current(inode):
            # The watch may be a moment late, and programs look for what others have just written.
            known = max(summary.set_revision, summary.changed_revision)
            names = content_of(summary.id, HIDDEN, COUNTED_MAX)
            newer = msgspec.structs.replace(names, min_create_revision=known + 1)
            for item in (await self._store.range(newer)).items:
                summary.touch(item.create_revision)
            summary.asked_until = time.monotonic() + CACHE_SECONDS

    def was_listed(self, inode: Inode) -> None:
        """Note that a program has read the names: the next `stat` has to tell if they are old."""
        inode.fresh_until = 0.0
        if (summary := self._summaries.get(inode)) is not None:
            summary.asked_until = 0.0

    async def _read(self, inode: Inode) -> None:
        directory = inode.found.entry.id
        page = await self._store.range(content_of(directory, HIDDEN, FIRST_PAGE))
        if page.more and page.count <= COUNTED_MAX:
            page = await self._store.range(content_of(directory, HIDDEN, COUNTED_MAX))
        summary = self._forgotten.get(directory) or self._summaries.get(inode)
        if summary is not None and summary.id == directory:
            await self._note_replaced(summary, page)
        if not self.is_followed(inode) and not inode.is_removed:
            self.begin(inode, page)

    async def _catch_up(self, inode: Inode, summary: Summary) -> None:
        since = summary.watched_revision
        changed = await self._written_since(summary)
        if changed is not None:
            await self._note_replaced(summary, changed)
        is_same = self._summaries.get(inode) is summary and summary.watched_revision == since
        if not is_same or inode in self._watches:
            return  # another call was faster
        if changed is not None and summary.catch_up(changed):
            self._start_watch(inode, summary)
        else:
            await self._read(inode)

    async def _note_replaced(self, summary: Summary, page: RangeResult) -> None:
        """Note names that got another file while there was no watch, as by a rename over them."""
        since = summary.watched_revision
        written = [each for each in page.items if each.create_revision <= since < each.mod_revision]
        if not written:
            return
        before = {}
        with suppress(QuorateError):  # without the history, an edit counts as a replacement too
            earlier = Range(written[0].key, written[-1].key + b"\0", revision=since)
            before = {each.key: each for each in (await self._store.range(earlier)).items}
        for each in written:
            if each.key not in before or _may_be_renamed(before[each.key], each):
                summary.touch(each.mod_revision)

    async def _written_since(self, summary: Summary) -> RangeResult | None:
        """Return what `Summary.catch_up` takes, or None if a write came between the two reads."""
        first = content_of(summary.id, HIDDEN, 1)
        if summary.subdirectories is None:
            # To find the changed ones among so many names, the store would visit them all.
            counted = await self._store.range(first)
            return RangeResult((), counted.count, counted.revision)
        names = content_of(summary.id, HIDDEN, FIRST_PAGE)
        newer = msgspec.structs.replace(names, min_mod_revision=summary.watched_revision + 1)
        # A range with a filter counts only the keys that pass it. The two reads share a request.
        counted, changed = await asyncio.gather(self._store.range(first), self._store.range(newer))
        if counted.revision != changed.revision:
            return None
        return msgspec.structs.replace(changed, count=counted.count)

    def begin(self, inode: Inode, page: RangeResult) -> None:
        """Watch a directory from a listing on."""
        summary = self._summaries.get(inode)
        if summary is None or summary.id != inode.found.entry.id:
            self.forget(inode)
            summary = self._forgotten.pop(inode.found.entry.id, None)
            if summary is None or summary.seen.revision != inode.found.revision:
                summary = Summary(inode)
            self._summaries[inode] = summary
        summary.read(page)
        self._start_watch(inode, summary)

    def _start_watch(self, inode: Inode, summary: Summary) -> None:
        summary.asked_until = time.monotonic() + CACHE_SECONDS
        watching = self._watch(inode, summary, summary.watched_revision)
        self._watches[inode] = asyncio.create_task(watching)
        if len(self._watches) > WATCHED_MAX:
            self._watches.popitem(last=False)[1].cancel()

    def shown(self, inode: Inode, status: Status) -> Status:
        """Return the status of a directory's entry with what follows from its names."""
        summary = self._summaries.get(inode)
        if summary is None:
            return status
        if inode in self._watches:
            self._watches.move_to_end(inode)
        (before, revision), summary.seen = summary.seen, inode.found
        # A chmod keeps the revision, and a rename all else.
        if revision != inode.found.revision and before.posix != inode.found.entry.posix:
            summary.set_revision = max(summary.set_revision, inode.found.revision)
        is_set = summary.set_revision >= summary.changed_revision
        return status._replace(
            links=1 if summary.subdirectories is None else 2 + len(summary.subdirectories),
            written_ns=status.written_ns if is_set else summary.changed_ns,
            changed_ns=max(status.changed_ns, summary.changed_ns, summary.renamed_ns),
        )

    def time_was_set(self, inode: Inode) -> None:
        """Note that this mount has set the time of a directory, maybe to the same as before."""
        if (summary := self._summaries.get(inode)) is not None:
            summary.set_revision = max(inode.found.revision, summary.changed_revision)

    def was_renamed(self, inode: Inode) -> None:
        """Note that this mount has renamed something. A directory's entry keeps no time of that."""
        if (summary := self._summaries.get(inode)) is not None:
            summary.renamed_ns = time.time_ns()

    def changed(self, inode: Inode, name: str, revision: int, *, is_directory: bool) -> None:
        """Note that this mount has added, replaced or removed a name."""
        if (summary := self._summaries.get(inode)) is not None:
            summary.touch(revision)
            summary.enter(name, is_directory=is_directory)
            if inode in self._watches and revision > summary.watched_revision:
                summary.own[name] = revision

    def forget(self, inode: Inode) -> None:
        """Stop following a directory."""
        if (summary := self._summaries.pop(inode, None)) is not None:
            summary.subdirectories, summary.own = None, {}
            self._forgotten[summary.id] = summary
            if len(self._forgotten) > FORGOTTEN_MAX:
                self._forgotten.popitem(last=False)
        if (watch := self._watches.pop(inode, None)) is not None:
            watch.cancel()

    async def close(self) -> None:
        """End all watches."""
        watches = list(self._watches.values())
        for inode in list(self._watches):
            self.forget(inode)
        await asyncio.gather(*watches, return_exceptions=True)

    async def _watch(self, inode: Inode, summary: Summary, revision: int) -> None:
        names = content_of(summary.id, HIDDEN)
        request = WatchRequest(names.start, names.end, revision + 1, WatchDetail.PREVIOUS)
        watch = self._store.watch(request)
        try:
            with suppress(QuorateError):
                async for batch in watch:
                    for event in batch.events:
                        self._apply(inode, summary, event)
            # Not all users may watch all that they can list. Then it is read again, now and then.
            await asyncio.sleep(CACHE_SECONDS)
        finally:
            if self._watches.get(inode) is asyncio.current_task():
                del self._watches[inode]
            with suppress(QuorateError):
                await watch.close()

    def _apply(self, inode: Inode, summary: Summary, event: Event) -> None:
        name, revision = name_in(event.kv.key), event.kv.mod_revision
        now = None if event.kind is EventKind.DELETE else found_in(event.kv)
        before = None if event.previous is None else found_in(event.previous)
        summary.watched_revision = revision
        summary.count += (now is not None) - (before is not None)
        own = summary.own.get(name, 0)
        if own <= revision:
            summary.own.pop(name, None)
        if own >= revision:
            return
        summary.enter(name, is_directory=now is not None and now.entry.kind is Kind.DIRECTORY)
        is_new = now is None or before is None or identity_of(*now) != identity_of(*before)
        if is_new:
            summary.touch(revision)
        self._on_change(inode, NameChange(name, revision, now, is_new, before))
