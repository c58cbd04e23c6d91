"""The layout of a data directory. Builds a new one from a saved state, and starts a node from one.

A new directory is built for a restore or recovery. Invariant: the files that a node reads are
complete and synced. They are built in a subdirectory and then moved into place one by one. If that
was interrupted, `Node` refuses the directory until `put_in_place` has finished. Older files are not
deleted, but moved to `before-recovery-N`. All functions block, and the caller holds the directory's
lock.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from quorate.errors import ConfigurationError
from quorate.hosting.host import STORE_GROUP
from quorate.hosting.log_care import LogGoneError
from quorate.kv.machine import KeyValueMachine
from quorate.node.disk.identity import FILE, Identity, save_identity
from quorate.node.disk.json_files import COPY, read_json, write_json
from quorate.protocol.raft import Raft, RaftConfig, SnapshotIdentity
from quorate.protocol.raft.membership import decode_configuration, encode_configuration
from quorate.protocol.raft.messages import HardState
from quorate.runtime.disk.snapshots import SnapshotMeta, SnapshotStore
from quorate.runtime.host.restart import raft_from
from quorate.runtime.ports import Files, Randomness
from quorate.runtime.wal import GroupWrite, RecoveredGroup, Wal

WAL: Final = "wal"
SNAPSHOTS: Final = "snapshots"
HISTORY: Final = "history.tmp"
"""The name of a file with old versions, for the moment until it is open."""
PIECES: Final = (WAL, SNAPSHOTS, FILE + COPY, FILE)
"""What a new directory replaces."""
BUILDING: Final = "building"
BUILT: Final = "built"
OLDER: Final = "older"
"""In `BUILT`: the replaced pieces, until all are replaced."""
RETIRED: Final = "retired.json"
"""In `BUILT`: further paths that move to `OLDER`. It is removed once they have."""
ADDED: Final = "added.json"
"""In `BUILT`: those of them that have a successor there."""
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
        raise ConfigurationError(f"directory {directory} does not exist") from error
    except BlockingIOError as error:
        raise ConfigurationError(
            f"another process is using {directory}: stop it, or choose another --data-dir"
        ) from error


def begin_build(files: Files, directory: str) -> str:
    """Return an empty subdirectory for the files of a new cluster's member."""
    place = f"{directory}/{BUILDING}"
    files.remove_tree(place)
    files.make_directory(place)
    return place


def note_replaced(files: Files, directory: str, paths: Sequence[str]) -> None:
    """Note before `build` what `put_in_place` has to replace or to move aside, besides `PIECES`."""
    place = f"{directory}/{BUILDING}"
    write_json(files, f"{place}/{RETIRED}", paths, copied=False)
    added = [path for path in paths if files.exists(f"{place}/{path}")]
    write_json(files, f"{place}/{ADDED}", added, copied=False)


def build(
    files: Files,
    directory: str,
    identity: Identity,
    machine: KeyValueMachine,
    base: Base,
    randomness: Randomness,
) -> None:
    """Build the files of a new cluster's member, with the machine's state, after `begin_build`.

    Raises DiskFull, StorageFailed.
    """
    place = f"{directory}/{BUILDING}"
    configuration = encode_configuration(identity.configuration)
    store = SnapshotStore(files, f"{place}/{SNAPSHOTS}/{STORE_GROUP}")
    writer = store.begin(SnapshotMeta(STORE_GROUP, base.index, base.term, configuration))
    for chunk in machine.capture():
        writer.write(chunk)
    writer.commit()
    wal, _ = Wal.open(files, f"{place}/{WAL}", salt=randomness.bits(32))
    try:
        state = HardState(term=base.current_term, commit=base.index)
        wal.append([GroupWrite(STORE_GROUP, state, snapshot=(base.index, base.term))])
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
    for listing, source, target in ((RETIRED, directory, older), (ADDED, built, directory)):
        for path in read_json(files, f"{built}/{listing}", list[str]) or ():
            if files.exists(f"{source}/{path}"):
                _move(files, path, source, target)
        files.remove(f"{built}/{listing}")
        files.sync_directory(built)
    for piece in PIECES:
        if not files.exists(f"{built}/{piece}"):
            continue
        if files.exists(f"{directory}/{piece}"):
            _move(files, piece, directory, older)
        _move(files, piece, built, directory)
    aside = ""
    if files.exists(older):
        number = 1
        while files.exists(aside := f"{directory}/{ASIDE}-{number}"):
            number += 1
        files.rename(older, aside)
        files.sync_directory(directory)
    files.remove_tree(built)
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
    before, after = f"{source}/{piece}", f"{target}/{piece}"
    files.make_directory(after.rpartition("/")[0])
    files.rename(before, after)
    files.sync_directory(after.rpartition("/")[0])
    files.sync_directory(before.rpartition("/")[0])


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

    Return Raft, and the index of the machine's last entry. Raises StorageError if the log is
    gone.
    """
    snapshot = store.latest()
    base, identity, configuration = (0, 0), None, who.configuration
    machine.replay_until(recovered.entries[-1].index if recovered and recovered.entries else 0)
    if snapshot is not None:
        if recovered is None:
            raise LogGoneError(
                "there are snapshots, but the log with the votes and newer entries is missing: "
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
        STORE_GROUP,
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
