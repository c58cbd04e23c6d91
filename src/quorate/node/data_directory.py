"""The layout of a data directory. Builds a new one from a saved state, and starts a node from one.

A new directory is built for a restore or recovery. Law: the files that a node reads are complete
and synced. They are built in a subdirectory and then moved into place one by one. If that was
interrupted, `Node` refuses the directory until `put_in_place` has finished. Older files are not
deleted, but moved to `before-recovery-N`. All functions block, and the caller holds the directory's
lock.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable
from typing import Any, Final

import msgspec

from quorate.errors import ConfigurationError, StorageError
from quorate.kv.machine import KeyValueMachine
from quorate.node.identity import FILE, Identity, save_identity
from quorate.protocol.raft import Raft, RaftConfig, SnapshotIdentity
from quorate.protocol.raft.membership import decode_configuration, encode_configuration
from quorate.protocol.raft.messages import HardState
from quorate.runtime.ports import Files, Randomness
from quorate.runtime.snapshots import SnapshotMeta, SnapshotStore
from quorate.runtime.wal import GroupWrite, RecoveredGroup, Wal

GROUP: Final = 1
"""The group of the key-value store."""
MAPS_GROUP: Final = 2
"""The group of the maps in the log."""
WAL: Final = "wal"
SNAPSHOTS: Final = "snapshots"
MAPS: Final = "maps"
DATABASES: Final = "databases"
FILES: Final = "files"
HISTORY: Final = "history.tmp"
"""The name of a file with old versions, for the moment until it is open."""
PIECES: Final = (WAL, SNAPSHOTS, FILE)
"""What a new directory replaces."""
BUILDING: Final = "building"
BUILT: Final = "built"
OLDER: Final = "older"
"""In `BUILT`: the replaced pieces, until all are replaced."""
ASIDE: Final = "before-recovery"
REVISION_RAISE: Final = 1_000_000_000
"""How far a new cluster raises the revision, so that its fencing tokens are above all tokens that
the old cluster may have issued since."""


class Base(msgspec.Struct, frozen=True):
    """Where a new cluster's log starts. It must be the same on all members.

    `index` and `term` are those of the last entry that the state includes. `current_term` is at
    least `term`: elections continue from there.
    """

    index: int
    term: int
    current_term: int


def lock(files: Files, directory: str) -> Callable[[], None]:
    """Lock a data directory for this process. Return a function that unlocks it.

    Raises ConfigurationError if another process holds the lock.
    """
    try:
        return files.lock(f"{directory}/lock")
    except (FileNotFoundError, NotADirectoryError) as error:
        raise ConfigurationError(f"there is no directory {directory}") from error
    except BlockingIOError as error:
        raise ConfigurationError(
            f"another process uses {directory}: stop it, or choose another --data-dir"
        ) from error


def build(
    files: Files,
    directory: str,
    identity: Identity,
    machine: KeyValueMachine,
    base: Base,
    randomness: Randomness,
) -> None:
    """Build the files of a new cluster's member, with the machine's state, in a subdirectory.

    Raises DiskFull, StorageFailed.
    """
    place = f"{directory}/{BUILDING}"
    if files.exists(place):
        shutil.rmtree(place)
    files.make_directory(place)
    configuration = encode_configuration(identity.configuration)
    store = SnapshotStore(files, f"{place}/{SNAPSHOTS}/{GROUP}")
    writer = store.begin(SnapshotMeta(GROUP, base.index, base.term, configuration))
    for chunk in machine.capture():
        writer.write(chunk)
    writer.commit()
    wal, _ = Wal.open(files, f"{place}/{WAL}", salt=randomness.bits(32))
    try:
        state = HardState(term=base.current_term, commit=base.index)
        wal.append([GroupWrite(GROUP, state, snapshot=(base.index, base.term))])
    finally:
        wal.close()
    save_identity(files, place, identity)
    files.sync_directory(place)
    files.rename(place, f"{directory}/{BUILT}")
    files.sync_directory(directory)


def put_in_place(files: Files, directory: str) -> str:
    """Move the built files into place. Return the directory of the replaced ones, "" if none.

    If an earlier call was interrupted, this one continues it.
    """
    built = f"{directory}/{BUILT}"
    older = f"{built}/{OLDER}"
    for piece in PIECES:
        if not files.exists(f"{built}/{piece}"):
            continue
        if files.exists(f"{directory}/{piece}"):
            files.make_directory(older)
            _move(files, piece, directory, older)
        _move(files, piece, built, directory)
    aside = ""
    if files.exists(older):
        number = 1
        while files.exists(aside := f"{directory}/{ASIDE}-{number}"):
            number += 1
        files.rename(older, aside)
        files.sync_directory(directory)
    shutil.rmtree(built)
    files.sync_directory(directory)
    return aside


def is_built(files: Files, directory: str) -> bool:
    """Return True if `put_in_place` has to be called, or was interrupted."""
    return files.exists(f"{directory}/{BUILT}")


def is_unfinished(files: Files, directory: str) -> bool:
    """Return True if a restore or recovery was interrupted, so that no node may start."""
    begun = files.exists(f"{directory}/{BUILDING}") and not files.exists(f"{directory}/{FILE}")
    return begun or is_built(files, directory)


def _move(files: Files, piece: str, source: str, target: str) -> None:
    files.rename(f"{source}/{piece}", f"{target}/{piece}")
    files.sync_directory(target)
    files.sync_directory(source)


def restored(  # noqa: PLR0913  the disk's three parts, and Raft's arguments
    who: Identity,
    machine: KeyValueMachine,
    recovered: RecoveredGroup | None,
    store: SnapshotStore,
    wal: Wal,
    *,
    config: RaftConfig,
    at: int,
    jitter: Callable[[], float],
) -> tuple[Raft, int]:
    """Restore the machine from the newest snapshot, and create Raft from that and the log.

    Return Raft, and the index of the machine's last entry. Raises StorageError if a snapshot is
    damaged.
    """
    snapshot = store.latest()
    if store.damaged:
        raise StorageError(
            f"the snapshots {', '.join(store.damaged)} are damaged: remove this member and "
            "add it again, so that it gets the state from the others"
        )
    base, identity, configuration = (0, 0), None, who.configuration
    machine.replay_until(recovered.entries[-1].index if recovered and recovered.entries else 0)
    if snapshot is not None:
        if recovered is None:
            raise StorageError(
                "there are snapshots but no log, which had the votes and newer entries: "
                "remove this member and add it again"
            )
        machine.restore(store.read_chunks(snapshot))
        base = (snapshot.index, snapshot.term)
        identity = SnapshotIdentity(
            snapshot.index,
            snapshot.term,
            snapshot.size,
            snapshot.checksum,
            snapshot.configuration,
        )
        configuration = decode_configuration(snapshot.configuration)
    raft, note = raft_from(
        recovered,
        base,
        GROUP,
        node=who.node_id,
        at=at,
        jitter=jitter,
        config=config,
        configuration=configuration,
        snapshot=identity,
    )
    if note is not None:
        wal.append([note])
    return raft, base[0]


def raft_from(
    recovered: RecoveredGroup | None, base: tuple[int, int], group: int, **options: Any
) -> tuple[Raft, GroupWrite | None]:
    """Create Raft from the entries in the log after `base`, which the state machine has reached.

    `options` are those of `Raft`. Also returns what the log has to note before new entries, if
    anything. Raises StorageError if entries are missing.
    """
    recovered = recovered or RecoveredGroup(HardState(), [], (0, 0))
    entries = recovered.continuing(*base)
    begin = entries[0].index if entries else recovered.snapshot[0] + 1
    if begin > base[0] + 1:
        raise StorageError(
            f"the log begins at entry {begin}, and the snapshot of the entries before it is gone: "
            "remove this member and add it again, so that it gets them from the others"
        )
    note = None
    if recovered.snapshot[0] < base[0]:
        # The node stopped before it noted the snapshot in the log. New entries need that note.
        log_end = recovered.entries[-1].index if recovered.entries else 0
        cut = base[0] + 1 if not entries and log_end > base[0] else 0
        note = GroupWrite(group, truncate_from=cut, snapshot=base)
    raft = Raft(hard_state=recovered.hard_state, base=base, entries=entries, **options)
    return raft, note
