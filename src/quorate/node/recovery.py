"""Creates a new cluster from a backup, or from the disk of one node of a lost cluster.

Laws for a backup: members created from the same file with the same `peers` have the same state at
the same place in the log. The new cluster's id differs from the old one's, so clients can't confuse
them.

Laws for a node's disk: reading it writes nothing; an incomplete last entry is repaired in memory
only. All entries of the log are kept, since the lost nodes may have acknowledged them. The old
files are kept aside. The new cluster has a new id, so that no old member can rejoin with a
different history.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Mapping, Sequence

import msgspec

from quorate.errors import ConfigurationError, LogDamaged, StorageError
from quorate.kv.machine import KeyValueMachine
from quorate.node import data_directory
from quorate.node.config import NodeConfig
from quorate.node.data_directory import GROUP, MAPS_GROUP, SNAPSHOTS, WAL
from quorate.node.database_copies import Copies
from quorate.node.identity import FORMAT, Identity, first_identity, load_identity
from quorate.node.placement import REGISTER as RING
from quorate.protocol.placement import PlacedNode, decode_view, encode_view, first_view
from quorate.protocol.raft.membership import Member, bootstrap
from quorate.protocol.raft.messages import Entry, EntryKind, HardState
from quorate.runtime.backup_file import chunks_of, verify_file
from quorate.runtime.ports import File, Files, Ports, Randomness, Space
from quorate.runtime.snapshots import SnapshotMeta, SnapshotStore
from quorate.runtime.storage import settle
from quorate.runtime.wal import RecoveredGroup
from quorate.runtime.wal.recovery import WAY_OUT, recover
from quorate.sql.catalogue import REGISTER, Catalogue, Place, decode_catalogue, encode_catalogue
from quorate.sql.server.replica import Replica, newest_file
from quorate.store.port import Limits

IGNORED = frozenset(("lock", data_directory.BUILDING, "lost+found"))
"""What an empty directory may have: of an interrupted restore, or as the top of a new disk."""
ID_BITS = 62


class StoppedDatabase(msgspec.Struct, frozen=True):
    """A stopped node's copy of a database, and the log's entries for it."""

    name: str
    group: int
    directory: str
    entries: tuple[Entry, ...]


class StoppedNode(msgspec.Struct, frozen=True):
    """A stopped node's state after all entries of its log, committed or not."""

    identity: Identity
    machine: KeyValueMachine
    index: int
    term: int
    current_term: int
    """The latest term that the node has seen."""
    unconfirmed: int
    """The number of entries at the end of the log that the node didn't know to be committed."""
    maps: tuple[Entry, ...] = ()
    """The log's entries of maps that may not be in their table yet."""
    databases: tuple[StoppedDatabase, ...] = ()


def read_stopped_node(files: Files, directory: str) -> StoppedNode:
    """Read the data directory of a stopped node. The caller holds its lock.

    Raises ConfigurationError if it isn't one, LogDamaged, SnapshotDamaged, and StorageError if
    entries between snapshot and log are missing.
    """
    read_only = _ReadOnlyFiles(files)
    identity = load_identity(read_only, directory)
    if identity is None:
        raise ConfigurationError(f"{directory} is no data directory of a node: it has no identity")
    groups = _read_log(read_only, f"{directory}/{WAL}")
    log = groups.get(GROUP, RecoveredGroup(HardState(), [], (0, 0)))
    maps = groups.get(MAPS_GROUP)
    store = SnapshotStore(read_only, f"{directory}/{SNAPSHOTS}/{GROUP}")
    machine = KeyValueMachine(Limits())
    index = term = 0
    snapshot = store.latest()
    if snapshot is not None:
        machine.restore(store.read_chunks(snapshot))
        index, term = snapshot.index, snapshot.term
    entries = log.continuing(index, term)
    _check_whole(directory, store, log, index, entries)
    committed = max(index, log.hard_state.commit)
    for entry in entries:
        if entry.kind is EntryKind.NORMAL:
            machine.apply(entry.index, entry.data)
        index, term = entry.index, entry.term
    if not index:
        raise ConfigurationError(f"{directory} has no snapshot, and its log is empty")
    return StoppedNode(
        identity,
        machine,
        index,
        term,
        max(term, log.hard_state.term),
        max(index - committed, 0),
        () if maps is None else tuple(maps.entries),
        tuple(_databases(read_only, directory, identity.node_id, machine, groups)),
    )


def _databases(
    files: Files,
    directory: str,
    node: int,
    machine: KeyValueMachine,
    groups: Mapping[int, RecoveredGroup],
) -> Iterator[StoppedDatabase]:
    """Find the databases of which this node has a copy."""
    _, encoded = machine.system(REGISTER) or (0, b"")
    copies = Copies(f"{directory}/{data_directory.DATABASES}", files)
    for name, place in (decode_catalogue(encoded) if encoded else Catalogue()).places.items():
        if node in place.nodes:
            home, log_number = copies.current(place.group)
            entries = groups[log_number].entries if log_number in groups else ()
            yield StoppedDatabase(name, place.group, home, tuple(entries))


def _read_log(files: Files, directory: str) -> Mapping[int, RecoveredGroup]:
    try:
        recovered = recover(files, directory)
    except LogDamaged as error:
        way_out = "Recover from another remaining node, or restore a backup."
        raise LogDamaged(str(error).replace(WAY_OUT, way_out)) from error
    if recovered is None:
        return {}
    for segment in recovered.segments:
        segment.file.close()
    if recovered.spare is not None:
        recovered.spare.file.close()
    return recovered.groups


def _check_whole(
    directory: str,
    store: SnapshotStore,
    log: RecoveredGroup,
    base: int,
    entries: Sequence[Entry],
) -> None:
    """Raise StorageError if entries are missing between the newest snapshot and the log."""
    if (entries and entries[0].index == base + 1) or (not entries and base >= log.snapshot[0]):
        return
    found = f"the snapshots {', '.join(store.damaged)} are damaged" if store.damaged else ""
    missing = entries[0].index - 1 if entries else log.snapshot[0]
    raise StorageError(
        f"{directory} lacks the entries {base + 1} to {missing}"
        f"{': ' + found if found else ''}. Recover from another node, or restore a backup"
    )


class _ReadOnlyFiles:
    """Files that are only read. Changes are ignored."""

    def __init__(self, files: Files) -> None:
        self._files = files

    def open(self, path: str) -> File:
        return _ReadOnlyFile(self._files.open(path))

    def exists(self, path: str) -> bool:
        return self._files.exists(path)

    def list(self, directory: str) -> Sequence[str]:
        return self._files.list(directory)

    def create(self, path: str) -> File:
        raise AssertionError(f"tried to create {path} on a disk that is only read")

    def space(self, path: str) -> Space:
        return self._files.space(path)

    def lock(self, path: str) -> Callable[[], None]:
        raise AssertionError(f"tried to lock {path} on a disk that is only read")

    def make_directory(self, path: str) -> None:
        """Do nothing."""

    def rename(self, source: str, target: str) -> None:
        """Do nothing."""

    def remove(self, path: str) -> None:
        """Do nothing."""

    def sync_directory(self, path: str) -> None:
        """Do nothing."""


class _ReadOnlyFile:
    """A file that is only read."""

    def __init__(self, file: File) -> None:
        self._file = file

    def read(self, offset: int, size: int) -> bytes:
        return self._file.read(offset, size)

    def size(self) -> int:
        return self._file.size()

    def close(self) -> None:
        self._file.close()

    def write(self, offset: int, data: bytes) -> None:
        """Do nothing."""

    def truncate(self, size: int) -> None:
        """Do nothing."""

    def sync(self) -> None:
        """Do nothing."""


def load_backup(path: str) -> tuple[SnapshotMeta, KeyValueMachine]:
    """Verify a backup's checksums. Return its metadata, and a machine with its state.

    Raises SnapshotDamaged, ConfigurationError.
    """
    meta = verify_file(path)
    machine = KeyValueMachine(Limits())
    machine.restore(chunks_of(path))
    return meta, machine


def restore(files: Files, randomness: Randomness, config: NodeConfig, path: str) -> Identity:
    """Create the data directory of the member in `config` from a backup.

    Raises ConfigurationError if the directory isn't empty, SnapshotDamaged, DiskFull and
    StorageFailed. After an error no node can start on the directory.
    """
    identity = first_identity(config)
    directory = config.data_dir
    _check_empty(files, directory)
    meta, machine = load_backup(path)
    lost = _skipped_revisions(machine)
    machine.reset_for_new_cluster(data_directory.REVISION_RAISE)
    files.make_directory(directory)
    unlock = data_directory.lock(files, directory)
    try:
        _check_empty(files, directory)
        identity = msgspec.structs.replace(
            identity, cluster_id=_new_cluster_id(config, meta), lost_revisions=(lost,)
        )
        data_directory.build(
            files,
            directory,
            identity,
            machine,
            data_directory.Base(meta.index, meta.term, meta.term),
            randomness,
        )
        data_directory.put_in_place(files, directory)
    finally:
        unlock()
    return identity


def _skipped_revisions(machine: KeyValueMachine) -> tuple[int, int]:
    """Return the first and the last revision that a new cluster with this state leaves out."""
    return machine.revision + 1, machine.revision + data_directory.REVISION_RAISE


def _new_cluster_id(config: NodeConfig, meta: SnapshotMeta) -> int:
    """Compute a restored cluster's id from the backup and the peers: the same on each member."""
    origin = f"{config.cluster_id}\0{meta.index}\0{meta.term}\0{meta.size}\0{meta.checksum}"
    digest = hashlib.sha256(origin.encode()).digest()
    return (int.from_bytes(digest[:8]) >> 1) | 1


def _check_empty(files: Files, directory: str) -> None:
    found = [name for name in files.list(directory) if name not in IGNORED]
    if found:
        raise ConfigurationError(
            f"{directory} is not empty, it holds {found[0]!r}: a restore creates a new member, "
            "so choose an empty directory"
        )


def check_name(found: StoppedNode, name: str, directory: str) -> None:
    """Raise ConfigurationError if the directory belongs to another node."""
    if found.identity.name != name:
        raise ConfigurationError(
            f"{directory} belongs to the node {found.identity.name!r}, not to {name!r}"
        )


def begin_new_cluster(
    ports: Ports, directory: str, found: StoppedNode, address: str
) -> tuple[Identity, str]:
    """Create a new cluster with this node as its only voter.

    Return the node's new identity, and the directory with the old files. The caller holds the
    directory's lock. Raises DiskFull, StorageFailed. After an error the directory is unchanged, or
    `data_directory.put_in_place` finishes the change.
    """
    files, randomness = ports.files, ports.randomness
    if found.maps:
        # The log is replaced and the table stays, so write the log's entries to the table.
        table = ports.tables(f"{directory}/{data_directory.MAPS}")
        settle(found.maps, table)
        table.close()
    old = found.identity
    catalogue = Catalogue(
        {
            database.name: Place(database.group, (old.node_id,), (old.node_id,))
            for database in found.databases
            if _settle_database(ports, database, old.cluster_id)
        }
    )
    identity = Identity(
        FORMAT,
        randomness.bits(ID_BITS) + 1,
        old.node_id,
        old.name,
        bootstrap([Member(old.node_id, old.name, address)]),
        lost_revisions=(*old.lost_revisions, _skipped_revisions(found.machine)),
    )
    registers = {REGISTER: encode_catalogue(catalogue), RING: _sole_owner(found)}
    found.machine.reset_for_new_cluster(data_directory.REVISION_RAISE, registers)
    data_directory.build(
        files,
        directory,
        identity,
        found.machine,
        data_directory.Base(found.index, found.term, found.current_term),
        randomness,
    )
    return identity, data_directory.put_in_place(files, directory)


def _sole_owner(found: StoppedNode) -> bytes:
    """Return the placement that gives all maps to this node, or b"" if the cluster had none.

    A first placement that is made after members were added would take them for owners of data
    that they never got.
    """
    version, encoded = found.machine.system(RING) or (0, b"")
    if not encoded:
        return b""
    view = first_view(
        [PlacedNode(found.identity.node_id)],
        epoch=version + data_directory.REVISION_RAISE,
        partitions=decode_view(encoded).partitions,
    )
    return encode_view(view)


def _settle_database(ports: Ports, database: StoppedDatabase, cluster: int) -> bool:
    """Write the log's entries to a database's file. Return whether there is one.

    The new cluster's node takes the file over when it opens it.
    """
    path = newest_file(ports.local.directory(database.directory))
    if path is None:
        return False
    replica = Replica(path, ports.local.sync, cluster)
    entries = [entry for entry in database.entries if entry.kind is EntryKind.NORMAL]
    replica.apply([(entry.index, entry.data) for entry in entries])
    replica.mark(replica.base)
    replica.close()
    return True
