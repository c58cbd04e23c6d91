"""Opens the log and the snapshots of the store at a node's start, also if they are damaged."""

from __future__ import annotations

from quorate.errors import SnapshotDamaged, StorageError
from quorate.hosting.host import STORE_GROUP
from quorate.hosting.log_care import Groups, open_log
from quorate.node.disk.identity import Identity
from quorate.protocol.raft import EntryKind
from quorate.protocol.raft.healing import after_loss
from quorate.protocol.raft.membership import decode_configuration
from quorate.runtime.disk.snapshots import SnapshotStore
from quorate.runtime.ports import Files
from quorate.runtime.wal import RecoveredGroup, Wal
from quorate.runtime.wal.recovery import WAY_OUT


def open_store_log(
    files: Files,
    directory: str,
    snapshots: SnapshotStore,
    identity: Identity,
    *,
    segment_bytes: int,
    salt: int,
) -> tuple[Wal, Groups, str]:
    """Do what `open_log` does. Without the snapshot that they follow, the store's entries go."""
    snapshot = snapshots.latest()

    def amend(groups: Groups) -> StorageError | None:
        log = groups.get(STORE_GROUP)
        base = (snapshot.index, snapshot.term) if snapshot else (0, 0)
        if log is None or log.follows(*base):
            return None
        index, term = log.last
        groups[STORE_GROUP] = RecoveredGroup(after_loss(log.hard_state, (term, index)), [], (0, 0))
        gone = f"of the entries up to {log.snapshot[0]} is gone"
        what = f"{snapshots.damaged[0]} is damaged" if snapshots.damaged else gone
        return SnapshotDamaged(f"the snapshot {what}. {WAY_OUT}")

    def is_alone(groups: Groups) -> bool:
        entries = groups[STORE_GROUP].entries if STORE_GROUP in groups else ()
        encoded = [snapshot.configuration] if snapshot else []
        encoded += [each.data for each in entries if each.kind is EntryKind.CONFIGURATION]
        configuration = decode_configuration(encoded[-1]) if encoded else identity.configuration
        return len(configuration.members) == 1

    return open_log(
        files, directory, segment_bytes=segment_bytes, salt=salt, is_alone=is_alone, amend=amend
    )
