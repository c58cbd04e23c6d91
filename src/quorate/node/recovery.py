"""Creates a new cluster from a backup, or from the disks that are left of a lost cluster.

Invariants for a backup: members created from the same file with the same `peers` have the same
state at the same place in the log. The new cluster's id differs from the old one's, so clients
can't confuse them.

Invariants for a node's disk: reading it writes nothing; an incomplete last entry is repaired in
memory only. All entries of the log are kept, since the lost nodes may have acknowledged them. The
old files are kept aside. The new cluster has a new id, so that no old member can rejoin with a
different history. The disks of other survivors are never written. What no given disk has is named.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

import msgspec

from quorate.errors import ConfigurationError, LogDamaged, StorageError
from quorate.handover import copies
from quorate.hosting import recovery
from quorate.hosting.groups.logs import read_log
from quorate.hosting.host import STORE_GROUP
from quorate.hosting.placement import REGISTER as RING
from quorate.hosting.recovery import Damage, Loss, Survivors, has_every_write
from quorate.hosting.replication import REGISTER as COPIES
from quorate.kv.commands import (
    BATCH_FORMAT,
    Batch,
    Command,
    Refusal,
    SetSystem,
    encode_batch,
    internal_envelope,
)
from quorate.kv.machine import QUOTA, KeyValueMachine
from quorate.node.config import NodeConfig
from quorate.node.disk import data_directory
from quorate.node.disk.data_directory import SNAPSHOTS, WAL
from quorate.node.disk.identity import FORMAT, Identity, first_identity, load_identity
from quorate.node.disk.json_files import read_json, write_json
from quorate.node.leadership import RESTORED
from quorate.node.members.lineage import share_history
from quorate.node.services import SERVICES
from quorate.protocol.placement import PlacedNode, decode_view, encode_view, first_view
from quorate.protocol.raft.membership import Configuration, Member, bootstrap, decode_configuration
from quorate.protocol.raft.messages import Entry, EntryKind, HardState
from quorate.runtime.disk.backup_file import chunks_of, verify_file
from quorate.runtime.disk.read_only_files import ReadOnlyFiles
from quorate.runtime.disk.snapshots import SnapshotMeta, SnapshotStore
from quorate.runtime.ports import Files, Ports, Randomness
from quorate.runtime.real.ports import for_reading
from quorate.runtime.wal import RecoveredGroup
from quorate.runtime.wal.recovery import WAY_OUT
from quorate.runtime.wal.salvage import DAMAGED
from quorate.store import backup_keys
from quorate.store.health import STORE
from quorate.store.ownership import OWNERSHIP, ownership_in
from quorate.store.port import Limits
from quorate.store.types import Delete, Put

IGNORED = frozenset(("lock", data_directory.BUILDING, "lost+found"))
"""What an empty directory may have: of an interrupted restore, or as the top of a new disk."""
ID_BITS = 62
RESULT = "recovery.json"
"""The file in the data directory with the result of its last recovery."""
PUTS_AT_ONCE = 256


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
    logs: Mapping[int, RecoveredGroup]
    """The log's entries of all groups."""
    configuration: Configuration
    """The members, as its log has them."""


class Recovery(msgspec.Struct, frozen=True):
    """The result of a recovery, or of its dry run."""

    done: bool
    name: str
    log_of: str
    """The survivor with the best log of the store. The next five fields describe that."""
    term: int
    index: int
    revision: int
    keys: int
    unconfirmed_entries: int
    cluster_id: str
    kept: str
    """Where the replaced files are; empty in a dry run."""
    losses: tuple[Loss, ...]
    """Every acknowledged write that the new cluster lacks belongs to one of these."""


def read_stopped_node(files: Files, directory: str) -> StoppedNode:
    """Read the data directory of a stopped node. The caller holds its lock.

    Raises ConfigurationError if it isn't one, LogDamaged, SnapshotDamaged, and StorageError if
    entries between snapshot and log are missing.
    """
    read_only = ReadOnlyFiles(files)
    identity = load_identity(read_only, directory)
    if identity is None:
        raise ConfigurationError(
            f"{directory} is not a node's data directory: it has no identity file"
        )
    groups = _read_log(read_only, directory)
    log = groups.get(STORE_GROUP, RecoveredGroup(HardState(), [], (0, 0)))
    store = SnapshotStore(read_only, f"{directory}/{SNAPSHOTS}/{STORE_GROUP}")
    machine = KeyValueMachine(Limits())
    index = term = 0
    configuration = identity.configuration
    snapshot = store.latest()
    if snapshot is not None:
        machine.restore(store.read_chunks(snapshot))
        index, term = snapshot.index, snapshot.term
        configuration = decode_configuration(snapshot.configuration)
    entries = log.continuing(index, term)
    _check_whole(directory, store, log, index, entries)
    committed = max(index, log.hard_state.commit)
    for entry in entries:
        if entry.kind is EntryKind.NORMAL:
            machine.apply(entry.index, entry.data)
        elif entry.kind is EntryKind.CONFIGURATION:
            configuration = decode_configuration(entry.data)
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
        groups,
        configuration,
    )


def _read_log(files: Files, directory: str) -> Mapping[int, RecoveredGroup]:
    try:
        return read_log(files, directory)
    except LogDamaged as error:
        way_out = "Recover from another remaining node, or restore a backup."
        raise LogDamaged(str(error).replace(WAY_OUT, way_out)) from error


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
        f"{directory} is missing the entries {base + 1} to "
        f"{missing}{': ' + found if found else ''}. Recover from another node, or restore a backup"
    )


def load_backup(path: str, passphrase: bytes | None = None) -> tuple[SnapshotMeta, KeyValueMachine]:
    """Verify a backup's checksums. Return its metadata, and a machine with its state.

    Raises SnapshotDamaged, ConfigurationError.
    """
    meta = verify_file(path, passphrase)
    machine = KeyValueMachine(Limits())
    machine.restore(chunks_of(path, passphrase))
    return meta, machine


def restore(
    files: Files,
    randomness: Randomness,
    config: NodeConfig,
    path: str,
    passphrase: bytes | None = None,
) -> Identity:
    """Create the data directory of the member in `config` from a backup.

    Raises ConfigurationError if the directory isn't empty, SnapshotDamaged, DiskFull and
    StorageFailed. After an error no node can start on the directory.
    """
    identity = first_identity(config)
    directory = config.data_dir
    _check_empty(files, directory)
    meta, machine = load_backup(path, passphrase)
    lost = _skipped_revisions(machine)
    cluster_id = _new_cluster_id(config, meta)
    registers = {RESTORED: b"%d" % machine.time_ms} if machine.time_ms else {}
    changes = _changes_for_copy(machine, meta, cluster_id)
    # It lacks most kinds of data, so its backups must not push out those of the old cluster.
    without = (backup_keys.SERIES, backup_keys.LAST)
    machine.reset_for_new_cluster(
        data_directory.REVISION_RAISE, registers, without, changes=changes, added=[*registers]
    )
    files.make_directory(directory)
    unlock = data_directory.lock(files, directory)
    try:
        _check_empty(files, directory)
        identity = msgspec.structs.replace(identity, cluster_id=cluster_id, lost_revisions=(lost,))
        data_directory.begin_build(files, directory)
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


def _changes_for_copy(
    machine: KeyValueMachine, meta: SnapshotMeta, cluster_id: int
) -> list[Put | Delete]:
    """Return what makes a restored store a copy. It is the same for all members."""
    keys, members = machine.history.live, decode_configuration(meta.configuration).members
    original = "quorate://" + ",".join(each.address for each in members)
    identifier = f"{cluster_id % 2**copies.ID_BITS:012x}"
    parent = ownership_in(keys.get(OWNERSHIP))
    return copies.changes_for_copy(keys, parent, identifier, [original], is_recorded=False)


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


def recover_cluster(  # noqa: PLR0913  the options of the command
    ports: Ports,
    directory: str,
    *,
    name: str,
    address: str,
    also_from: Sequence[str] = (),
    disks: Sequence[str] = (),
    dry_run: bool = False,
) -> Recovery:
    """Make the stopped node in `directory` the only member of a new cluster.

    It gets what it lacks from the data directories `also_from`, which are only read. `disks` are
    further disks of any of these nodes. After an interruption, call it again. Raises
    ConfigurationError for a directory that is in use or does not fit, StorageError and OSError.
    """
    files, reading = ports.files, for_reading(ports)
    with ExitStack() as locks:
        locks.callback(data_directory.lock(files, directory))
        if data_directory.is_built(files, directory):
            if dry_run:
                raise ConfigurationError(
                    f"a recovery of {directory} was interrupted: finish it with --force-new-cluster"
                )
            return _finish(files, directory)
        own = read_stopped_node(reading.files, directory)
        if own.identity.name != name:
            raise ConfigurationError(
                f"{directory} belongs to the node {own.identity.name!r}, not to {name!r}"
            )
        found = [(directory, own)]
        for other in also_from:
            if Path(other).resolve() == Path(directory).resolve():
                raise ConfigurationError(f"--also-from {other} is the node's own directory")
            if files.exists(f"{other}/lock"):
                locks.callback(_lock_other(reading.files, other))
            found.append((other, _read_other(reading.files, other, directory, own.identity)))
        _check_disks(reading, found, disks)
        result = _salvage(ports, found, disks, "" if dry_run else address)
        return result if dry_run else _finish(files, directory)


def disk_directories(ports: Ports, directory: str, name: str, disks: Sequence[str]) -> list[str]:
    """Return where a recovery may write outside of the node's data directory."""
    if not ports.files.exists(f"{directory}/{WAL}") and not data_directory.is_built(
        ports.files, directory
    ):
        return []
    return [e for kind in SERVICES for e in kind.disk_directories(ports, directory, name, disks)]


def _lock_other(files: Files, other: str) -> Callable[[], None]:
    try:
        return files.lock(f"{other}/lock")
    except BlockingIOError as error:
        raise ConfigurationError(f"another process is using {other}: stop it first") from error


def _read_other(files: Files, other: str, directory: str, own: Identity) -> StoppedNode:
    if data_directory.is_unfinished(files, other):
        raise ConfigurationError(f"a restore or recovery of {other} was interrupted")
    identity = load_identity(files, other)
    if identity is not None and identity.cluster_id != own.cluster_id:
        again = f", which a recovery made (see its {RESULT})"
        raise ConfigurationError(
            f"{other} belongs to another cluster, {identity.cluster_id:x}: {directory} belongs to "
            f"{own.cluster_id:x}{again if files.exists(f'{directory}/{RESULT}') else ''}"
        )
    found = read_stopped_node(files, other)
    if not share_history(files, directory, other):
        raise ConfigurationError(
            f"{other} belongs to another history of the cluster than {directory}: a majority of "
            "the members started with empty disks. Give only directories of one history"
        )
    return found


def _check_disks(
    ports: Ports, found: Sequence[tuple[str, StoppedNode]], disks: Sequence[str]
) -> None:
    used = (disk_directories(ports, path, each.identity.name, disks) for path, each in found)
    parents = {Path(directory).parent.resolve() for each in used for directory in each}
    for disk in disks:
        if Path(disk).resolve() not in parents:
            names = ", ".join(each.identity.name for _, each in found)
            raise ConfigurationError(f"{disk} is not a file disk of {names}: is it mounted?")


def _finish(files: Files, directory: str) -> Recovery:
    kept = data_directory.put_in_place(files, directory)
    result = read_json(files, f"{directory}/{RESULT}", Recovery)
    if result is None:  # a restore or an earlier release has built the files
        found = read_stopped_node(files, directory)
        result = _result(found.identity, found, ())
    return msgspec.structs.replace(result, done=True, kept=kept or directory)


def _salvage(
    ports: Ports, found: Sequence[tuple[str, StoppedNode]], disks: Sequence[str], address: str
) -> Recovery:
    """Let the services recover, and build the first node anew. Without an address, only report."""
    files, reading = ports.files, for_reading(ports)
    directory, own = found[0]
    old = own.identity
    nodes = [
        recovery.StoppedNode(
            e.identity.node_id, old.cluster_id, e.identity.name, path, reading, e.machine, e.logs
        )
        for path, e in found
    ]
    # The log that Raft would elect has every committed entry that any of the others has.
    place = max(range(len(found)), key=lambda at: (found[at][1].term, found[at][1].index))
    best = found[place][1]
    known = (*old.configuration.members, *best.configuration.members)
    names = {each.id: each.name for each in known}
    staging = data_directory.begin_build(files, directory) if address else ""
    survivors = Survivors(nodes[0], nodes[1:], nodes[place], names, disks, ports, staging)
    parts = [each.recover(survivors) for each in SERVICES]
    losses = [*_store_losses(survivors, best), *(loss for each in parts for loss in each.losses)]
    losses += _unhealed(nodes)
    if not address:
        return _result(old, best, losses)
    identity = Identity(
        FORMAT,
        ports.randomness.bits(ID_BITS) + 1,
        old.node_id,
        old.name,
        bootstrap([Member(old.node_id, old.name, address)]),
        lost_revisions=(*old.lost_revisions, _skipped_revisions(best.machine)),
    )
    registers = {RING: _sole_owner(best, old.node_id), COPIES: survivors.newest.register(COPIES)}
    registers |= {name: value for each in parts for name, value in each.registers.items()}
    index = _write(best, [put for each in parts for put in each.puts])
    best.machine.reset_for_new_cluster(data_directory.REVISION_RAISE, registers)
    result = _result(identity, best, losses)
    done = msgspec.structs.replace(result, done=True)
    write_json(files, f"{staging}/{RESULT}", done, copied=False)
    replaced = [RESULT, *(path for each in parts for path in each.replaced)]
    data_directory.note_replaced(files, directory, replaced)
    base = data_directory.Base(index, best.term, max(each.current_term for _, each in found))
    data_directory.build(files, directory, identity, best.machine, base, ports.randomness)
    return result


def _store_losses(survivors: Survivors, best: StoppedNode) -> list[Loss]:
    present, quorums = [each.node_id for each in survivors.nodes], best.configuration.quorums
    if all(has_every_write(voters, present) for voters in quorums):
        return []
    text = "the store may be missing its latest writes: keys, accounts, new databases and new files"
    members = survivors.absent(node for voters in quorums for node in voters)
    return [Loss(STORE, "", Damage.UNCONFIRMED, text, members)]


def _unhealed(nodes: Sequence[recovery.StoppedNode]) -> list[Loss]:
    """Return what may be missing because a survivor's log was damaged, and is not whole again."""
    names = tuple(
        node.name
        for node in nodes
        if any(each.hard_state.floor for each in node.logs.values())
        or any(
            node.ports.files.exists(f"{node.directory}/{each.name}/{WAL}{DAMAGED}")
            for each in SERVICES
        )
    )
    text = f"any data may be missing the writes that the damaged log of {', '.join(names)} has lost"
    return [Loss(STORE, "", Damage.UNCONFIRMED, text, names)] if names else []


def _write(found: StoppedNode, puts: Sequence[Put]) -> int:
    """Apply changes as further entries of the log, and return the index of the last one."""
    machine, index = found.machine, found.index
    if not puts:
        return index
    # A full store must be recovered too. The new cluster sets its quota anew.
    version, _ = machine.system(QUOTA) or (0, b"")
    commands: list[Command] = [SetSystem(QUOTA, version, b"%d" % (1 << ID_BITS)), *puts]
    for start in range(0, len(commands), PUTS_AT_ONCE):
        index += 1
        envelope = internal_envelope(commands[start : start + PUTS_AT_ONCE])
        ((_, outcomes),) = machine.apply(index, encode_batch(Batch(BATCH_FORMAT, 0, (envelope,))))
        if refusal := next((each for each in outcomes if isinstance(each, Refusal)), None):
            raise StorageError(f"the store refuses a change of the recovery: {refusal.message}")
    return index


def _result(identity: Identity, best: StoppedNode, losses: Sequence[Loss]) -> Recovery:
    return Recovery(
        done=False,
        name=identity.name,
        log_of=best.identity.name,
        term=best.term,
        index=best.index,
        revision=best.machine.revision,
        keys=len(best.machine.history.live),
        unconfirmed_entries=best.unconfirmed,
        cluster_id=f"{identity.cluster_id:x}",
        kept="",
        losses=tuple(losses),
    )


def _sole_owner(found: StoppedNode, node: int) -> bytes:
    """Return the placement that gives all maps to this node, or b"" if the cluster had none.

    A first placement that is made after members were added would take them for owners of data
    that they never got.
    """
    version, encoded = found.machine.system(RING) or (0, b"")
    if not encoded:
        return b""
    view = first_view(
        [PlacedNode(node)],
        epoch=version + data_directory.REVISION_RAISE,
        partitions=decode_view(encoded).partitions,
        replicas=decode_view(encoded).replicas,
    )
    return encode_view(view)
