"""The snapshots of a group whose replica has files of its own.

A snapshot is only a promise until a member needs it: then the replica is exported. Every new member
needs one, since after a recovery the files have data that no entry of the log has.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from functools import partial
from typing import Any, Final

import msgspec

from quorate.errors import DiskFull, SnapshotDamaged
from quorate.hosting.groups.replica import Base, Replica
from quorate.protocol.raft import Entry, SnapshotIdentity
from quorate.protocol.raft.snapshots import sends_snapshot
from quorate.protocol.raft.step import ChunkLoaded, LoadChunk, SnapshotTaken
from quorate.runtime.disk.snapshots import SnapshotMeta, SnapshotStore
from quorate.runtime.host import RaftGroup
from quorate.runtime.host.snapshots import (
    CATCH_UP_BYTES,
    DISK_FULL_RETRY_SECONDS,
    GroupSnapshots,
    identity_of,
)

NOT_MADE: Final = 0
"""The checksum of a snapshot that is a promise."""
CHECKPOINT_BYTES_MIN: Final = 256 * 1024
"""Less of the log is not worth a checkpoint that only frees memory."""


def promise_of(base: Base, size: int) -> SnapshotIdentity:
    """Return the snapshot that a replica's files stand for."""
    # Raft loads no chunk of an empty snapshot, so nothing would be exported.
    return SnapshotIdentity(base.index, base.term, max(size, 1), NOT_MADE, base.configuration)


class ReplicaSnapshots(GroupSnapshots):
    """Lets the log go that a replica's files replace, and exports them when a member needs it."""

    def __init__(
        self, group: RaftGroup, replica: Replica, store: SnapshotStore, **options: Any
    ) -> None:
        super().__init__(group, store, **options)
        self._replica = replica
        self._exports = False

    def evict(self) -> None:
        """Evict the entries that the files have, and begin a checkpoint for the others."""
        self._evict_covered()
        log, applied = self._group.raft.core.log, self._group.applied_index
        if self._taking or self._busy or not log.evicted_index < applied <= log.last_index:
            return
        if log.size_of(log.evicted_index + 1, applied, 0) >= CHECKPOINT_BYTES_MIN:
            self._taking = True
            self._scope.spawn(self._checkpoint_and_evict(), name="checkpoint")

    async def _checkpoint_and_evict(self) -> None:
        """Unlike a snapshot, this leaves the log as long as it is, for watches and followers."""
        try:
            await self._replica.checkpoint(_base_of(self._position()))
            self._evict_covered()
        except DiskFull, SnapshotDamaged:
            await asyncio.sleep(DISK_FULL_RETRY_SECONDS)
        finally:
            self._taking = False

    def _evict_covered(self) -> None:
        core = self._group.raft.core
        core.log.evict(min(self._replica.base.index, core.delivered, core.durable), 0)

    def _first_kept(self) -> int:
        """Return 0: the tail stays, also where it is evicted, since watches read it."""
        return 0

    def _free_segments(self) -> None:
        log = self._group.raft.core.log
        is_tail = self._journal.keeps_tail and self._grown_bytes <= CATCH_UP_BYTES
        if self._taking or not is_tail or log.evicted_index == log.base_index:
            super()._free_segments()
            return
        first, last = log.first_index, log.evicted_index

        def append_again(evicted: list[Entry]) -> None:
            is_same = log is self._group.raft.core.log and not self._scope.is_closed
            if not is_same or (log.first_index, log.evicted_index) != (first, last):
                return  # the journal asks again
            if evicted:
                rest = log.between(last + 1, log.last_index)
                self._journal.append_again(self._group.log_number, evicted + rest)
            elif not self._taking:
                self._keeps_tail = False
                self._begin_snapshot()

        self._journal.read(self._group.log_number, first, last, append_again)

    async def take(self) -> SnapshotMeta:
        """Make the files durable up to the last entry, as a snapshot that is a promise."""
        self._grown_bytes = 0
        meta = self._position()
        size = await self._replica.checkpoint(_base_of(meta))
        promise = msgspec.structs.replace(meta, size=size, checksum=NOT_MADE)
        await self._compact(promise)
        core = self._group.raft.core
        # An export may have overtaken this one. Without its file, no member could ever join.
        is_promise = core.snapshot is None or core.snapshot.checksum == NOT_MADE
        # Raft knows of a received file only after the replica has installed it.
        is_in_use = self._exports or self._busy or sends_snapshot(core)
        if is_promise and not is_in_use:
            await self._background.run(self._store.clear)
        return promise

    def _snapshot_cost(self) -> int:
        """Return 0: a checkpoint only moves into the replica's files what has to go there."""
        return 0

    async def _load(self, load: LoadChunk) -> None:
        if load.snapshot.checksum != NOT_MADE:
            await super()._load(load)
            return
        if not self._exports:
            self._exports = True
            try:
                await self._export()
            except (DiskFull, SnapshotDamaged) as error:
                self._log.error(
                    f"can't make the snapshot that a member needs, and will try again: {error}"
                )
                await asyncio.sleep(DISK_FULL_RETRY_SECONDS)
            finally:
                self._exports = False
        # Without data, Raft checks again what the member needs, and finds the real snapshot.
        group = self._group
        group.step(ChunkLoaded(group.now, load.node, load.snapshot, load.offset, b""))

    async def _export(self) -> None:
        """Write a real snapshot. It may have entries after its index, which are skipped later."""
        written = await self._replica.export(partial(self._write_parts, self._position()))
        group = self._group
        first = group.raft.core.log.first_index
        group.step(SnapshotTaken(group.now, identity_of(written), first))

    def _write_parts(self, meta: SnapshotMeta, parts: Iterable[bytes]) -> SnapshotMeta:
        writer = self._store.begin(meta)
        for part in parts:
            writer.write(part)
        return writer.commit()

    async def _restore(self, meta: SnapshotMeta) -> None:
        if meta.index > self._group.applied_index:
            await self._replica.install(_base_of(meta), self._store.read_chunks(meta))
            self._restored(meta)


def _base_of(meta: SnapshotMeta) -> Base:
    return Base(meta.index, meta.term, meta.configuration)
