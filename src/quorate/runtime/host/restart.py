"""Creates a group's Raft member from what the log had at the node's start."""

from __future__ import annotations

from typing import Any

from quorate.errors import StorageError
from quorate.protocol.raft import Raft
from quorate.protocol.raft.messages import HardState
from quorate.runtime.wal import GroupWrite, RecoveredGroup


def raft_from(
    recovered: RecoveredGroup | None, base: tuple[int, int], group: int, **options: Any
) -> tuple[Raft, GroupWrite | None]:
    """Create Raft from the entries in the log after `base`, which the state machine has reached.

    `options` are those of `Raft`. Also returns what the log has to note before new entries, if
    anything. Raises StorageError if entries are missing.
    """
    recovered = recovered or RecoveredGroup(HardState(), [], (0, 0))
    entries = recovered.continuing(*base)
    if not recovered.follows(*base):
        raise StorageError(f"the snapshot of the entries up to {recovered.snapshot[0]} is gone")
    note = None
    if recovered.snapshot[0] < base[0]:
        # The node stopped before it noted the snapshot in the log. New entries need that note.
        log_end = recovered.entries[-1].index if recovered.entries else 0
        cut = base[0] + 1 if not entries and log_end > base[0] else 0
        note = GroupWrite(group, truncate_from=cut, snapshot=base)
    raft = Raft(hard_state=recovered.hard_state, base=base, entries=entries, **options)
    return raft, note
