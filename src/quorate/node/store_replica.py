"""A node's replica of the store: its log, its snapshots, its Raft member and its machine."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

import msgspec

from quorate.hosting.host import STORE_GROUP
from quorate.kv.change_log import ChangeLog
from quorate.kv.machine import KeyValueMachine
from quorate.node.context import NodeContext
from quorate.node.disk import data_directory
from quorate.node.disk.data_directory import SNAPSHOTS, WAL, restored
from quorate.node.disk.identity import (
    Identity,
    corrected_identity,
)
from quorate.node.disk.store_files import open_store_log
from quorate.node.members.peer_outbox import PeerOutbox
from quorate.node.store_machine import HostedMachine
from quorate.protocol.raft import Entry
from quorate.runtime.disk.snapshots import SnapshotStore
from quorate.runtime.disk.spill import WRITE_BYTES, Spill
from quorate.runtime.host import Journal, RaftGroup
from quorate.runtime.host.snapshots import GroupSnapshots
from quorate.runtime.wal import RecoveredGroup, Wal
from quorate.store.port import Limits

SWEEP_SECONDS: Final = 0.01
SWEPT_AT_ONCE: Final = 1_000
"""Freeing this many old versions takes a millisecond."""


class Recovered(NamedTuple):
    """What a node has found in its log at its start."""

    entries: Sequence[Entry]
    """Those of the store."""
    other_groups: dict[int, RecoveredGroup]
    damage: str


class StoreReplica:
    """The machine exists from the beginning, and the rest once `open` has returned."""

    identity: Identity
    wal: Wal
    journal: Journal
    group: RaftGroup
    snapshots: GroupSnapshots

    def __init__(self, context: NodeContext, limits: Limits) -> None:
        self._context = context
        self.limits = limits
        history_bytes = context.tuning.history_bytes
        self._spill = Spill(
            context.ports.files,
            f"{context.config.data_dir}/{data_directory.HISTORY}",
            on_unwritten=lambda error: context.throttled.warning(
                f"can't move old versions of keys to disk, so they stay in memory: {error}"
            ),
            on_lost=context.fail,
            write_bytes=min(WRITE_BYTES, history_bytes),
        )
        self.machine = KeyValueMachine(limits, partial(ChangeLog, self._spill.store, history_bytes))
        self.outbox = PeerOutbox()
        self._sweeping: asyncio.TimerHandle | None = None

    def open(
        self, identity: Identity, hosted: HostedMachine, on_disk_full: Callable[[], None]
    ) -> Recovered:
        """Read the log, and restore the machine. Raises StorageError and OSError."""
        context, ports = self._context, self._context.ports
        directory = f"{context.config.data_dir}/{SNAPSHOTS}/{STORE_GROUP}"
        files = SnapshotStore(ports.files, directory)
        self.wal, groups, damage = open_store_log(
            ports.files,
            f"{context.config.data_dir}/{WAL}",
            files,
            identity,
            segment_bytes=context.tuning.segment_bytes,
            salt=ports.randomness.bits(32),
        )
        self.journal = Journal(
            self.wal,
            context.log_thread,
            ports.clock,
            on_fatal=context.fail,
            on_disk_full=on_disk_full,
        )
        self._spill.is_short = lambda: self.journal.is_short
        if STORE_GROUP not in groups and not ports.files.list(directory):
            identity = corrected_identity(ports.files, context.config, identity)
        self.identity, own = identity, groups.pop(STORE_GROUP, None)
        self._restore(own, files, hosted)
        return Recovered(() if own is None else own.entries, groups, damage)

    def _restore(
        self, log: RecoveredGroup | None, files: SnapshotStore, hosted: HostedMachine
    ) -> None:
        context, ports, tuning = self._context, self._context.ports, self._context.tuning
        raft, applied = restored(
            self.identity,
            self.machine,
            log,
            files,
            self.wal,
            config=msgspec.structs.replace(tuning.raft, cache_bytes=tuning.log_bytes),
            at=ports.clock.monotonic(),
            jitter=partial(ports.randomness.uniform, 0.0, 1.0),
        )
        self.group = RaftGroup(
            STORE_GROUP,
            raft,
            hosted,
            journal=self.journal,
            mailbox=self.outbox,
            clock=ports.clock,
            applied_index=applied,
        )
        self.group.snapshots = self.snapshots = GroupSnapshots(
            self.group,
            files,
            journal=self.journal,
            background=context.bulk_thread,
            scope=context.scope,
            after_entries=context.config.snapshot_entries,
        )
        self.snapshots.history_bytes = lambda: self.machine.history.history_bytes
        self.group.steps_before = self.machine.steps_before
        self.group.on_fatal = context.fail

    def sweep(self) -> None:
        """Free the memory of compacted versions in slices, also while nobody writes."""
        if self._sweeping is None:
            self._sweep(0)

    def _sweep(self, limit: int = SWEPT_AT_ONCE) -> None:
        self._sweeping = None
        if self.machine.sweep(limit):
            self._sweeping = asyncio.get_running_loop().call_later(SWEEP_SECONDS, self._sweep)

    def stop(self) -> None:
        """Stop taking part and sweeping, as far as that has begun."""
        if hasattr(self, "group"):
            self.group.close()
        if self._sweeping is not None:
            self._sweeping.cancel()

    def close_files(self) -> None:
        """Close the log and the history. The node's threads must have ended."""
        if hasattr(self, "wal"):
            self.wal.close()
        self._spill.close()
