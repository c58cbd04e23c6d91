"""Watches on ZooKeeper: it reports only which path has changed, so the change itself is read.

One ZooKeeper watch covers everything under a directory. The changed paths are read in rounds, and
the changes are delivered in the order of their transactions. A change therefore waits while an
earlier one is not read yet. If a key changes several times at once, only the last change is
delivered. After a reconnect the whole range is read, and compared with what was known.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from itertools import groupby
from typing import Final, NamedTuple

from quorate.codecs.zookeeper import records
from quorate.codecs.zookeeper.records import Code, Notification, Operation, Stat
from quorate.engines.resumable_watch import ResumableWatch
from quorate.engines.validation import open_watch
from quorate.engines.zookeeper.connection import Request, refusal
from quorate.engines.zookeeper.session import Session
from quorate.engines.zookeeper.tree import (
    DIRECTORY,
    Found,
    Node,
    Paths,
    Tree,
    TreeSnapshot,
    common_directory,
    key_value,
    parent_of,
)
from quorate.errors import Compacted, QuorateError, Unavailable
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.store.types import Event, EventKind, KeyValue, WatchBatch, WatchRequest

RETRY_SECONDS: Final = 0.1


class _Change(NamedTuple):
    """An event to deliver, with its path, and the node's stat (None if it was deleted)."""

    path: str
    event: Event
    stat: Stat | None

    def note(self, known: dict[bytes, Stat]) -> None:
        """Apply the change to the known nodes."""
        if self.stat is None:
            known.pop(self.event.kv.key, None)
        else:
            known[self.event.kv.key] = self.stat


class FollowedRange:
    """The state of one watch: the nodes that it knows, and the changed paths to read."""

    def __init__(self, watch: ResumableWatch, directory: str, end: bytes) -> None:
        self.watch = watch
        self.directory = directory
        self.start = watch.request.key
        self.end = end
        self.known: dict[bytes, Stat] | None = None
        """The nodes as they were delivered; None before the watch has begun."""
        self.heard: dict[str, int] = {}
        """Changed paths to read, each with a transaction after which the change happened."""
        self.reread = True
        """Whether to read the whole range, because events may have been missed."""
        self.wake: asyncio.Event = asyncio.Event()

    def holds(self, key: bytes) -> bool:
        """Return True if a key is in the range."""
        return key >= self.start and (not self.end or key < self.end)

    def hear(self, path: str, after: int) -> None:
        """Record that a path has changed after a transaction."""
        self.heard.setdefault(path, after)
        self.wake.set()

    def restart(self) -> None:
        """Read the whole range again, because events may have been missed."""
        self.reread = True
        self.wake.set()


class Watches:
    """All watches of one client, over its session."""

    def __init__(
        self, session: Session, tree: Tree, paths: Paths, scope: TaskScope, timeout: float
    ) -> None:
        self._session = session
        self._tree = tree
        self._paths = paths
        self._scope = scope
        self._timeout = timeout
        self._open: dict[ResumableWatch, tuple[FollowedRange, asyncio.Task[None]]] = {}
        self._suspended: dict[ResumableWatch, FollowedRange] = {}
        self._registering = asyncio.Lock()
        """Servers have one watch per directory and client: adding and removing must not overlap."""

    def watch(self, request: WatchRequest) -> ResumableWatch:
        """Open a watch."""
        return open_watch(self, request)

    def open(self, watch: ResumableWatch) -> None:
        """Follow a range. A suspended watch continues from what it knew."""
        followed = self._suspended.pop(watch, None)
        if followed is None:
            request = watch.request
            end = request.key + b"\x00" if request.end is None else request.end
            directory = (
                self._paths.of(request.key)
                if request.end is None
                else common_directory(self._paths, request.key, end)
            )
            followed = FollowedRange(watch, directory, end)
        followed.reread = True
        task = self._scope.spawn(self._follow(followed), name="zookeeper-watch")
        self._open[watch] = followed, task

    def suspend(self, watch: ResumableWatch) -> None:
        """Stop following a range because the watch's reader is far behind."""
        found = self._open.pop(watch, None)
        if found is not None:
            followed, task = found
            self._suspended[watch] = followed
            self._leave(followed, task)

    def remove(self, watch: ResumableWatch) -> None:
        """Close a watch for good."""
        self._suspended.pop(watch, None)
        found = self._open.pop(watch, None)
        if found is not None:
            self._leave(*found)

    def all(self) -> list[ResumableWatch]:
        """Return the open watches."""
        return [*self._open, *self._suspended]

    def hear(self, notification: Notification, zxid: int) -> None:
        """Handle a server's notification that a path has changed after a transaction."""
        key = self._paths.key(notification.path)
        if key is None:
            return
        for followed, _ in self._open.values():
            if followed.holds(key):
                followed.hear(notification.path, zxid)

    def reconnected(self) -> None:
        """Restart all watches: the servers lost them with the old connection."""
        for followed, _ in self._open.values():
            followed.restart()

    def _leave(self, followed: FollowedRange, task: asyncio.Task[None]) -> None:
        task.cancel()
        if not self._session.ended:
            self._scope.spawn(self._forget(followed.directory), name="zookeeper-unwatch")

    async def _forget(self, directory: str) -> None:
        """Remove the watch of a directory, unless another range needs it by now."""
        request = Request(Operation.REMOVE_WATCHES, records.remove_watches(directory))
        async with self._registering:
            if directory in [each.directory for each, _ in self._open.values()]:
                return
            try:
                await self._session.ask([request], self._timeout)
            except Unavailable:
                # Watches end with their connection.
                return

    async def _follow(self, followed: FollowedRange) -> None:
        """Deliver changes until the watch is closed."""
        watch = followed.watch
        try:
            while True:
                try:
                    if followed.reread:
                        await self._begin(followed)
                    await self._round(followed)
                except Unavailable:
                    followed.reread = True
                    await asyncio.sleep(RETRY_SECONDS)
                    continue
                if not followed.heard and not followed.reread:
                    followed.wake.clear()
                    await followed.wake.wait()
        except QuorateError as error:
            self._open.pop(watch, None)
            watch.fail(error)

    async def _begin(self, followed: FollowedRange) -> None:
        """Add a watch on the server, then read the whole range."""
        followed.reread = False
        followed.heard.clear()
        watching = Request(Operation.ADD_WATCH, records.add_watch(followed.directory))
        async with self._registering:
            (reply,) = await self._session.ask([watching], self._timeout)
        if reply.code != Code.OK:
            raise refusal(reply.code)
        snapshot = await self._tree.snapshot(followed.start, followed.end, Operation.EXISTS)
        # The snapshot includes the changes reported so far.
        for path in [path for path, after in followed.heard.items() if after < snapshot.revision]:
            followed.heard[path] = snapshot.revision
        if followed.known is None:
            _check_begin(followed.watch.request.from_revision, snapshot)
            followed.known = {node.key: node.stat for node in snapshot.nodes}
            followed.watch.register(snapshot.revision + 1)
            return
        seen = {node.key: node.stat for node in snapshot.nodes}
        for key in {**followed.known, **seen}:
            if followed.known.get(key) != seen.get(key):
                followed.heard.setdefault(self._paths.of(key), followed.watch.seen)

    async def _round(self, followed: FollowedRange) -> None:
        """Read the changed paths, and deliver the changes whose order is certain."""
        if not followed.heard:
            return
        assert followed.known is not None
        paths = list(followed.heard)
        followed.heard.clear()
        asked = [*paths, *map(parent_of, paths)]
        looked, revision = await self._tree.read_nodes(asked, Operation.EXISTS)
        directories = dict(zip(asked[len(paths) :], looked[len(paths) :], strict=True))
        changes: list[_Change] = []
        for path, found in zip(paths, looked, strict=False):
            directory = directories[parent_of(path)]
            changed_at = directory.stat.children_modified if directory else revision
            changes += self._changes(followed.known, path, found, changed_at)
        # Notifications come in the order of transactions, and a stable sort keeps it.
        changes.sort(key=lambda change: change.event.kv.mod_revision)
        # Changes reported only now happened after these transactions: deliver none beyond them.
        self._hand_out(followed, changes, min(followed.heard.values(), default=None))

    def _changes(
        self, known: Mapping[bytes, Stat], path: str, found: Found | None, gone_at: int
    ) -> list[_Change]:
        """Return the changes at a path since it was last delivered."""
        key = self._paths.key(path)
        assert key is not None
        before = known.get(key)
        now = None if found is None or found.data == DIRECTORY else found
        changes: list[_Change] = []
        if before is not None and (now is None or now.stat.created != before.created):
            at = now.stat.created if now is not None else gone_at
            event = Event(EventKind.DELETE, KeyValue(key, b"", 0, at, 0))
            changes.append(_Change(path, event, None))
        if now is not None and (before is None or now.stat.modified > before.modified):
            event = Event(EventKind.PUT, key_value(Node(key, *now)))
            changes.append(_Change(path, event, now.stat))
        return changes

    def _hand_out(self, followed: FollowedRange, changes: list[_Change], limit: int | None) -> None:
        """Deliver the changes up to a revision, those of one revision together."""
        assert followed.known is not None
        wanted = followed.watch.request.from_revision
        for revision, together in groupby(changes, key=lambda change: change.event.kv.mod_revision):
            batch = list(together)
            if limit is not None and revision > limit:
                for change in batch:
                    followed.hear(change.path, limit)
                continue
            for change in batch:
                change.note(followed.known)
            if revision >= wanted:
                at = max(revision, followed.watch.seen + 1)
                followed.watch.deliver(WatchBatch(at, tuple(each.event for each in batch)))


def _check_begin(wanted: int, snapshot: TreeSnapshot) -> None:
    """Raise Compacted if anything has changed since the revision from which to watch."""
    if wanted and snapshot.newest >= wanted:
        raise Compacted(
            f"zookeeper keeps no history, and something has changed since revision {wanted - 1}: "
            "read the state again and watch from there",
            snapshot.revision,
        )
