"""Recovers the databases of a lost cluster, each from its best copy.

The best copy is the one that Raft would elect: it has every committed entry that any other has. A
database without an intact copy stays in the catalogue, on its former nodes. So it is unavailable,
and does not read as empty.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

import apsw
import msgspec

from quorate.hosting.groups.catalogue import Catalogue, Place, decode_catalogue, encode_catalogue
from quorate.hosting.groups.copies import Copies
from quorate.hosting.groups.replica import GroupKind
from quorate.hosting.recovery import (
    Damage,
    Loss,
    ServiceRecovery,
    StoppedNode,
    Survivors,
    has_every_write,
)
from quorate.protocol.raft import Entry, EntryKind
from quorate.protocol.raft.membership import decode_configuration
from quorate.runtime.private_files import make_private_directory
from quorate.sql.plain_file import find_damage
from quorate.sql.server.checksums import SUMS, has_checksums, lacks_checksums, seal
from quorate.sql.server.replica import (
    BASE,
    NAME_DIGITS,
    SUFFIX,
    CopyDiffers,
    Replica,
    Sync,
    explained,
    read_base,
    read_parts,
    write_parts,
)
from quorate.sql.server.spool import SPOOL


class Copy(NamedTuple):
    """One node's copy of a database."""

    node: StoppedNode
    path: str
    entries: Sequence[Entry]
    """The log after the file's base."""
    last: tuple[int, int]
    """The term and the index of its last entry."""
    quorums: tuple[tuple[int, ...], ...]
    """The voters, as its log has them."""
    is_empty: bool
    """Whether no write has reached it."""


def recover_databases(survivors: Survivors, kind: GroupKind) -> ServiceRecovery:
    """Give the node the best copy of each database. Raises DiskFull and StorageFailed."""
    before = decode_catalogue(survivors.newest.register(kind.name))
    own = survivors.own
    numbers = [
        Copies(f"{each.directory}/{kind.name}", each.ports.files) for each in survivors.nodes
    ]
    places, replaced = {}, []
    losses: list[Loss] = []
    for name, place in sorted(before.places.items()):
        relative = numbers[0].current(place.group)[0].removeprefix(f"{own.directory}/")
        found = [
            copy
            for node, each in zip(survivors.nodes, numbers, strict=True)
            for copy in _copy_in(node, *each.current(place.group))
        ]
        if place.start:  # it began with a file, which an empty copy has missed
            found = [copy for copy in found if not copy.is_empty]
        found.sort(key=lambda copy: copy.last, reverse=True)
        if found and found[0].is_empty and not _has_every_write(found, found[0].quorums):
            found = []  # these founders were away when it got its first rows
        damaged = []
        while found and not _take(survivors, found[0], relative):
            damaged.append(found.pop(0).node.name)
        if not found or found[0].node is not own:
            replaced.append(relative)
        alone = (own.node_id,)
        former = tuple(node for node in place.nodes if node != own.node_id)
        founders, nodes = (alone, alone) if found else ((), former)
        places[name] = Place(place.group, founders, nodes, place.copies)
        losses += _losses(survivors, kind, name, place, found, damaged)
    catalogue = encode_catalogue(Catalogue(places, before.deleted))
    return ServiceRecovery(losses, {kind.name: catalogue}, replaced=replaced)


def _losses(
    survivors: Survivors,
    kind: GroupKind,
    name: str,
    place: Place,
    found: Sequence[Copy],
    damaged: Sequence[str],
) -> Iterator[Loss]:
    if not found:
        text = f"the database {name!r} has no usable copy"
        if damaged:
            text += f" (damaged on {', '.join(sorted(damaged))})"
        yield Loss(kind.name, name, Damage.MISSING, text, survivors.absent(place.nodes), 1.0)
        return
    quorums = (place.nodes, *found[0].quorums)
    if not _has_every_write(found, quorums):
        members = survivors.absent(node for voters in quorums for node in voters)
        text = f"the database {name!r} may lack its latest writes"
        yield Loss(kind.name, name, Damage.UNCONFIRMED, text, members)


def _has_every_write(found: Sequence[Copy], quorums: Sequence[Sequence[int]]) -> bool:
    present = [copy.node.node_id for copy in found]
    return all(has_every_write(voters, present) for voters in quorums)


def _copy_in(node: StoppedNode, directory: str, log_number: int) -> Iterator[Copy]:
    """Yield the copy in a directory, unless there is none, or it still waited for its data."""
    local = Path(node.ports.local.directory(directory))
    path = max(map(str, local.glob("[0-9a-f]" * NAME_DIGITS + SUFFIX)), default="")
    try:
        base = read_base(path) if path else None
    except msgspec.DecodeError:
        return
    if base is None:
        return
    log = node.logs.get(log_number)
    entries = log.continuing(base.index, base.term) if log else []
    if entries and entries[0].index != base.index + 1:
        entries = []  # the file is an older state, which is better than none
    changes = [each.data for each in entries if each.kind is EntryKind.CONFIGURATION]
    if configuration := changes[-1] if changes else base.configuration:
        last = (entries[-1].term, entries[-1].index) if entries else (base.term, base.index)
        is_empty = not base.index and all(each.kind is not EntryKind.NORMAL for each in entries)
        yield Copy(node, path, entries, last, decode_configuration(configuration).quorums, is_empty)


def _take(survivors: Survivors, copy: Copy, relative: str) -> bool:
    """Make a copy the node's own, with all entries of its log. Return False if it is damaged."""
    if lacks_checksums(copy.path):
        return False
    cluster, local = survivors.own.cluster_id, survivors.ports.local
    if not survivors.staging:
        with TemporaryDirectory(prefix="quorate-recover-") as scratch:
            return _catch_up(copy, _duplicate(copy, Path(scratch), _no_sync), _no_sync, cluster)
    path, directory = copy.path, f"{survivors.staging}/{relative}"
    if copy.node is not survivors.own:
        staged = Path(local.directory(directory))
        survivors.ports.files.make_directory(directory)
        make_private_directory(staged)
        path = _duplicate(copy, staged, local.sync)
        local.sync(str(staged.parent))
    is_intact = _catch_up(copy, path, local.sync, cluster)
    if not is_intact:
        survivors.ports.files.remove_tree(directory)
    return is_intact


def _duplicate(copy: Copy, directory: Path, sync: Sync) -> str:
    """Return the path of a duplicate. SQLite would write beside the file, even to read it."""
    path = str(directory / Path(copy.path).name)
    for suffix in ("", "-wal", BASE, SPOOL, *[SUMS] * has_checksums(copy.path)):
        if Path(copy.path + suffix).exists():
            write_parts(path + suffix, read_parts(copy.path + suffix), sync)
    if has_checksums(copy.path):
        seal(path, sync)
    return path


def _no_sync(_: str) -> None:
    """Do nothing: the files of a dry run need not last."""


def _catch_up(copy: Copy, path: str, sync: Sync, cluster: int) -> bool:
    """Apply a copy's log to the file `path`. Return False if the file is damaged."""
    try:
        if find_damage(path, indexes=True):
            return False
    except apsw.Error as error:
        # Another error may pass, and is no reason to give a copy up.
        raise explained(error, path) from error
    with suppress(CopyDiffers), closing(Replica(path, sync, cluster)) as file:
        file.apply([(e.index, e.data) for e in copy.entries if e.kind is EntryKind.NORMAL])
        if file.index >= file.base.reached:
            file.mark(file.base)
            return True
    return False
