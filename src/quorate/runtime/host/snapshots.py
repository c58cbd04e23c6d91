"""Takes, sends and receives the snapshots of one Raft group.

Taking a snapshot never stops writes: the state machine returns its state in parts, which a
background thread writes to disk. The log keeps some entries before the snapshot, so that a follower
that was away for a short time needs no snapshot. If the disk is full, the snapshot is taken later,
and the node goes on.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

from quorate.errors import DiskFull, QuorateError, SnapshotDamaged, StorageError
from quorate.protocol.raft import Entry, SnapshotIdentity
from quorate.protocol.raft.log import OBJECT_BYTES
from quorate.protocol.raft.membership import encode_configuration
from quorate.protocol.raft.snapshots import sends_snapshot
from quorate.protocol.raft.step import (
    ChunkLoaded,
    ChunkStored,
    LoadChunk,
    Output,
    SnapshotInstalled,
    SnapshotTaken,
    StoreChunk,
)
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.disk.disk_errors import OutOfResources, lacks_resources
from quorate.runtime.disk.snapshots import SnapshotMeta, SnapshotReceiver, SnapshotStore
from quorate.runtime.host.journal import Journal
from quorate.runtime.host.raft_group import NANOSECONDS, RaftGroup
from quorate.runtime.monitoring.throttled_log import ThrottledLog
from quorate.runtime.ports import Background

SNAPSHOT_AFTER_BYTES = 16 * 1024 * 1024
"""A snapshot is taken when the log has grown by this much, or by the last snapshot's size if more.
A large history delays it, too. Until then the next start has to repeat the log."""
SNAPSHOT_AFTER_BYTES_MAX = 256 * 1024 * 1024
"""The upper limit for large states, because the next start must read the whole log."""
SNAPSHOT_AFTER_ENTRIES = 500_000
CATCH_UP_ENTRIES = 5_000
CATCH_UP_BYTES = 16 * 1024 * 1024
DISK_FULL_RETRY_SECONDS = 5.0
PAUSE = 4
"""After each part of a snapshot, the event loop is free for this many times as long as it took."""
RECEIVE_RETRY_SECONDS = 1.0
"""How long a follower with a full disk pauses. It is short, since the cluster may need it."""

logger = logging.getLogger("quorate.node")


class GroupSnapshots:
    """The snapshots of one group."""

    def __init__(
        self,
        group: RaftGroup,
        store: SnapshotStore,
        *,
        journal: Journal,
        background: Background,
        scope: TaskScope,
        after_entries: int = SNAPSHOT_AFTER_ENTRIES,
    ) -> None:
        self._group = group
        self._store = store
        self._journal = journal
        self._background = background
        self._scope = scope
        self._after_entries = after_entries
        self._due_index = 0
        """Before this index, the number of entries is no reason for a snapshot."""
        self._catch_up = min(CATCH_UP_ENTRIES, after_entries)
        self._keeps_start = True
        self._keeps_tail = True
        """Whether the next snapshot leaves some entries for slow followers."""
        self._taking = False
        self._has_failed = False
        """Whether it is `_taking` only for the pause after a snapshot that has failed."""
        self._was_restored = False
        """Whether segments and snapshots from before a received one may be left."""
        self._grown_bytes = 0
        self._receiver: SnapshotReceiver | None = None
        self._receiving: SnapshotIdentity | None = None
        self._arrived: deque[StoreChunk] = deque()
        self._busy = False
        """Whether a received chunk is being stored, or the snapshot that it completes installed."""
        self._log = ThrottledLog(logger)
        self.history_bytes: Callable[[], int] = lambda: 0
        """Returns how much of the state are old versions, which a snapshot has to contain."""
        self.on_damage: Callable[[str], None] = lambda _: None
        """Called with what is damaged, and with "" when a new snapshot has replaced it."""
        self._is_damaged = False
        self._sent: SnapshotIdentity | None = None
        """The snapshot whose end was sent last. Who asks for it again may have found it damaged."""
        journal.on_pinned[group.log_number] = self._free_segments
        journal.on_short[group.log_number] = self._shorten_log
        journal.takes_snapshots.add(group.log_number)

    def absorb(self, output: Output) -> None:
        """Load and store the snapshot chunks that a Raft step requested."""
        for load in output.loads:
            self._scope.spawn(self._load(load), name="snapshot-load")
        for store in output.stores:
            if not self._busy:
                self._busy = True
                self._arrived.append(store)
                self._scope.spawn(self._receive(), name="snapshot-receive")
            elif store.data and len(self._arrived) < self._group.raft.core.config.window_messages:
                self._arrived.append(store)

    def applied(self, entry: Entry) -> None:
        """Take a snapshot if the log has grown enough since the last one.

        Large states are written less often, since each snapshot writes the whole state.
        """
        self._grown_bytes += len(entry.data) + OBJECT_BYTES
        may_be_due = entry.index >= self._due_index or self._grown_bytes >= SNAPSHOT_AFTER_BYTES
        if may_be_due and not self._taking and self._is_due(entry.index):
            self._begin_snapshot()

    def drop_log_start(self) -> None:
        """Begin a snapshot that replaces the first entry of the log, however short that is."""
        self._keeps_start = False
        if not self._taking and self._group.applied_index:
            self._begin_snapshot()

    async def scrub(self, paced: Callable[[Awaitable[Any]], Awaitable[Any]]) -> None:
        """Verify all snapshots. `paced` awaits the reading of each chunk."""
        try:
            known = await self._background.run(self._store.intact)
        except OutOfResources:
            return  # the next scrub does it
        current = self._group.raft.core.snapshot
        own = [_meta(self._group.number, current)] if current else []
        for meta in dict.fromkeys((*own, *known)):
            await self._verify(meta, paced)

    def remove_damaged(self) -> None:
        """Delete the damaged snapshots that the node has started without. It blocks."""
        if self._store.damaged:
            self.on_damage(f"the snapshot {self._store.damaged[0]} is damaged")
            self._store.remove_damaged()
            self.on_damage("")

    def replace_damaged(self, what: str) -> None:
        """Take a new snapshot, because the files of the last one are damaged."""
        self.on_damage(what)
        if not self._is_damaged:
            self._is_damaged = True
            self._scope.spawn(self._take_again(), name="snapshot-heal")

    async def _take_again(self) -> None:
        while self._is_damaged:
            if self._taking:
                await asyncio.sleep(RECEIVE_RETRY_SECONDS)
            else:
                self._taking = True
                self._is_damaged = not await self._take()
        self.on_damage("")

    async def _verify(
        self, meta: SnapshotMeta, paced: Callable[[Awaitable[Any]], Awaitable[Any]]
    ) -> None:
        chunks = self._store.read_chunks(meta)
        try:
            while await paced(self._background.run(next, chunks, None)) is not None:
                pass
        except SnapshotDamaged:
            self.replace_damaged(f"the snapshot at entry {meta.index} is damaged")
        except StorageError as error:
            self._note_unreadable(meta, error)

    def _note_unreadable(self, meta: SnapshotMeta, error: Exception) -> None:
        # Older ones are deleted all the time.
        if identity_of(meta) == self._group.raft.core.snapshot and not lacks_resources(error):
            self.replace_damaged(f"the snapshot at entry {meta.index} can't be read: {error}")

    def _begin_snapshot(self) -> None:
        self._taking = True
        self._scope.spawn(self._take(), name="snapshot-take")

    def _free_segments(self) -> None:
        """Let the log delete old segments, which it keeps only because this group writes little."""
        if self._taking:
            return
        log = self._group.raft.core.log
        if self._group.applied_index < log.evicted_index:
            return  # a snapshot could not replace the evicted entries yet
        if not self._journal.keeps_tail:
            # Appending the entries again would take more space.
            if log.first_index <= self._group.applied_index or self._was_restored:
                self._begin_snapshot()
        elif self._grown_bytes > CATCH_UP_BYTES or log.evicted_index > log.base_index:
            self._begin_snapshot()
        else:
            self._append_again()

    def _append_again(self) -> None:
        """Move the entries, none of which is evicted, to the newest segment."""
        log = self._group.raft.core.log
        if entries := log.between(log.first_index, log.last_index):
            self._journal.append_again(self._group.log_number, entries)
        elif log.base_index:
            # After a restart, the log on disk may still have entries before the snapshot.
            self._journal.replace(self._group.log_number, log.base_index, log.base_term)

    def _shorten_log(self, budget: int) -> None:
        """Free old segments, if that takes at most `budget` bytes on the disk."""
        core, applied = self._group.raft.core, self._group.applied_index
        if self._has_failed:
            self._append_if_room()
        # A follower that is receiving a snapshot would have to start again.
        if self._taking or sends_snapshot(core) or applied < core.log.evicted_index:
            return
        if core.log.first_index <= applied and self._snapshot_cost() <= budget:
            # The tails of many groups would otherwise be appended again and again.
            self._keeps_tail = False
            self._begin_snapshot()
        elif self._journal.keeps_tail and self._grown_bytes <= min(budget, CATCH_UP_BYTES):
            self._free_segments()
        else:
            self._append_if_room()

    def _append_if_room(self) -> None:
        """On a full disk, free old segments without a snapshot, if the entries are few.

        They go into space that the log already has, so this works with 0 bytes free.
        """
        log, room = self._group.raft.core.log, self._journal.spare_room
        is_few = log.tail_of(log.last_index, room) <= log.first_index
        if self._journal.is_short and room and is_few and log.evicted_index == log.base_index:
            self._append_again()

    def _snapshot_cost(self) -> int:
        """Return about how many more bytes of the disk the next snapshot takes."""
        last = self._group.raft.core.snapshot
        return self._grown_bytes + (last.size if last else 0)

    def _is_due(self, index: int) -> bool:
        """Return whether the log up to `index` has grown enough for a new snapshot.

        A new snapshot makes a follower that is receiving the last one start again, and it might
        never catch up. So in this case, the log may grow by the size of a snapshot more. A follower
        that is slower than that would not catch up with the writes anyway.
        """
        core = self._group.raft.core
        since, size = (core.snapshot.index, core.snapshot.size) if core.snapshot else (0, 0)
        self._due_index = since + self._after_entries
        worth = min(size, SNAPSHOT_AFTER_BYTES_MAX)
        grown = self._grown_bytes >= SNAPSHOT_AFTER_BYTES and self._grown_bytes >= worth
        if grown:
            # While the history has all that the log has, a snapshot would only copy it.
            grown = self._grown_bytes >= min(self.history_bytes(), SNAPSHOT_AFTER_BYTES_MAX)
        if not grown and index < self._due_index:
            return False
        return self._grown_bytes >= worth + size or not sends_snapshot(core)

    async def take(self) -> SnapshotMeta:
        """Take a snapshot now and return its metadata."""
        self._grown_bytes = 0
        meta = self._position()
        chunks = self._group.machine.capture()
        written = await self._write(meta, chunks)
        await self._compact(written)
        await self._background.run(self._store.prune)
        return written

    def _position(self) -> SnapshotMeta:
        """Return the metadata of a snapshot of the current state."""
        group = self._group
        index = group.applied_index
        configuration = max(
            (each for each in group.raft.core.configurations if each[0] <= index),
            key=lambda each: each[0],
        )[1]
        return SnapshotMeta(
            group=group.number,
            index=index,
            term=group.applied_term,
            configuration=encode_configuration(configuration),
            size=0,
            checksum=0,
        )

    async def _compact(self, taken: SnapshotMeta) -> None:
        """Remove the log's entries that a snapshot replaces, but some for slow followers."""
        group, log = self._group, self._group.raft.core.log
        # The last entry stays however large it is, so that a watch can still report it.
        tail = min(log.tail_of(taken.index, CATCH_UP_BYTES), taken.index)
        keep_from = max(taken.index + 1 - self._catch_up, tail, self._first_kept())
        if not self._keeps_start:
            keep_from = max(keep_from, 2)
        if not (self._journal.keeps_tail and self._keeps_tail):
            keep_from = taken.index + 1
        self._keeps_tail = True
        is_readable = not self._journal.damage
        group.step(SnapshotTaken(group.now, identity_of(taken), keep_from, is_readable))
        await self._journal.mark(group.log_number, taken.index, taken.term)
        await self._journal.release(group.log_number, group.raft.core.log.first_index)

    def _first_kept(self) -> int:
        """Return the first entry that may stay: one that can be appended again from memory."""
        return self._group.raft.core.log.evicted_index + 1

    async def _take(self) -> bool:
        try:
            await self.take()
        except (DiskFull, SnapshotDamaged) as error:
            self._log.error(f"can't take a snapshot, and will try again: {error}")
            self._has_failed = True
            await asyncio.sleep(DISK_FULL_RETRY_SECONDS)
            return False
        finally:
            self._taking = self._has_failed = False
        self._was_restored = False
        return True

    async def _write(self, meta: SnapshotMeta, chunks: Iterator[bytes]) -> SnapshotMeta:
        writer = await self._background.run(self._store.begin, meta)
        try:
            began = self._group.now
            for chunk in chunks:
                took = self._group.now - began
                await self._background.run(writer.write, chunk)
                if took:
                    await asyncio.sleep(took * PAUSE * NANOSECONDS)
                began = self._group.now
        except BaseException:
            await self._background.run(writer.abort)
            raise
        return await self._background.run(writer.commit)

    async def _load(self, load: LoadChunk) -> None:
        meta = _meta(self._group.number, load.snapshot)
        if not load.offset and load.snapshot == self._sent:
            self._sent = None
            await self._verify(meta, lambda reading: reading)
        if load.offset + load.size == meta.size:
            self._sent = load.snapshot
        try:
            data = await self._background.run(self._store.read_raw, meta, load.offset, load.size)
        except (QuorateError, OSError) as error:
            self._note_unreadable(meta, error)
            data = b""
        group = self._group
        group.step(ChunkLoaded(group.now, load.node, load.snapshot, load.offset, data))

    async def _receive(self) -> None:
        try:
            while self._arrived:
                store = self._arrived.popleft()
                if store.snapshot.index > self._group.raft.core.commit:
                    await self._store_chunk(store)
        except DiskFull as error:
            # No answer, so that the leader sends the chunk again. The received part is kept.
            self._log.error(f"can't store the leader's snapshot, and will try again: {error}")
            await asyncio.sleep(RECEIVE_RETRY_SECONDS)
        finally:
            self._arrived.clear()
            self._busy = False

    async def _store_chunk(self, store: StoreChunk) -> None:
        group = self._group
        meta = _meta(group.number, store.snapshot)
        receiver = self._receiver
        if receiver is None or self._receiving != store.snapshot:
            receiver = await self._background.run(self._store.receive, meta)
            self._receiver, self._receiving = receiver, store.snapshot
        if store.data and store.offset == receiver.offset:
            await self._background.run(receiver.write, store.offset, store.data)
        held, expected = receiver.offset, store.offset + len(store.data)
        if held < store.snapshot.size:
            group.step(ChunkStored(group.now, store.sender, store.snapshot, held, expected))
            return
        self._receiver = self._receiving = None
        try:
            await self._background.run(receiver.commit)
            await self._restore(meta)
        except SnapshotDamaged:
            await self._background.run(receiver.abort)
            group.step(ChunkStored(group.now, store.sender, store.snapshot, 0, expected))
            return
        group.step(SnapshotInstalled(group.now, store.sender, store.snapshot))
        group.announce()  # no entry may follow for a long time

    async def _restore(self, meta: SnapshotMeta) -> None:
        """Load a received snapshot, unless the state is newer. Raises SnapshotDamaged."""
        chunks = await self._background.run(lambda: list(self._store.read_chunks(meta)))
        steps = self._group.machine.restore(chunks)
        while meta.index > self._group.applied_index:
            if next(steps, "done"):
                self._restored(meta)
                return
            await asyncio.sleep(0)

    def _restored(self, meta: SnapshotMeta) -> None:
        """Note that the state is that of a received snapshot."""
        self._group.applied_index = meta.index
        self._group.applied_term = meta.term
        self._was_restored = True
        self._grown_bytes = 0


def identity_of(meta: SnapshotMeta) -> SnapshotIdentity:
    """Return the identity that Raft knows a snapshot by."""
    return SnapshotIdentity(meta.index, meta.term, meta.size, meta.checksum, meta.configuration)


def _meta(group: int, identity: SnapshotIdentity) -> SnapshotMeta:
    return SnapshotMeta(
        group=group,
        index=identity.index,
        term=identity.term,
        configuration=identity.configuration,
        size=identity.size,
        checksum=identity.checksum,
    )
