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
from quorate.protocol.raft import SnapshotIdentity
from quorate.protocol.raft.snapshots import sends_snapshot
from quorate.protocol.raft.step import ChunkLoaded, LoadChunk, SnapshotTaken
from quorate.runtime.disk.snapshots import SnapshotMeta, SnapshotStore
from quorate.runtime.host import RaftGroup
from quorate.runtime.host.snapshots import DISK_FULL_RETRY_SECONDS, GroupSnapshots, identity_of

NOT_MADE: Final = 0
"""The checksum of a snapshot that is a promise."""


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
                self._log.error(f"a member is waiting for a snapshot: {error}")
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
