"""Recovers the groups of a lost cluster from the disks of its stopped nodes.

A group without a usable copy stays in the catalogue, on its former nodes. So its data is
unavailable, and does not read as empty.

A copy whose files are older than its log, or whose log is damaged, counts as unconfirmed.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import ClassVar, Generic, NamedTuple, TypeAlias, TypeVar

from quorate.errors import LogDamaged, SnapshotDamaged
from quorate.hosting.groups.catalogue import Catalogue, Place, decode_catalogue, encode_catalogue
from quorate.hosting.groups.copies import Copies
from quorate.hosting.groups.logs import LOG, USED, read_log
from quorate.hosting.groups.replica import Base, GroupKind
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
from quorate.runtime.wal import RecoveredGroup, Wal
from quorate.store.types import Put

Content = TypeVar("Content")
EntriesAfter: TypeAlias = Callable[[Base], Sequence[tuple[int, bytes]]]
"""Returns the index and the data of each entry that a copy's log has after its files."""


class Found(NamedTuple, Generic[Content]):
    """What a kind of data has read from the directory of a copy."""

    base: Base
    content: Content
    is_empty: bool
    """Whether no write has reached it, also with the entries of its log."""


class Copy(NamedTuple, Generic[Content]):
    """One node's copy of a group."""

    node: StoppedNode
    content: Content
    is_empty: bool
    last: tuple[int, int]
    """The term and the index of its last entry."""
    quorums: tuple[tuple[int, ...], ...]
    """The voters, as its log has them."""
    has_its_log: bool
    """If not, it is an older state, and may lack writes that its node has acknowledged."""


class Taken(NamedTuple):
    """A copy that the recovered node has got."""

    replaced: Sequence[str]
    """See `ServiceRecovery.replaced`."""
    gaps: Sequence[str] = ()
    """What is damaged in all copies, in sentences."""


class CopyFiles(ABC, Generic[Content]):
    """Reads and takes the copies of one kind of data, during one recovery. Its calls block."""

    writes: ClassVar[str] = "writes"
    """What messages call them."""

    def __init__(self, survivors: Survivors) -> None:
        self.survivors = survivors

    @abstractmethod
    def read(
        self, node: StoppedNode, directory: str, entries_after: EntriesAfter
    ) -> Found[Content] | None:
        """Return the copy in a directory, or None if there is none. Raises SnapshotDamaged."""

    @abstractmethod
    def take(self, name: str, copies: Sequence[Copy[Content]], relative: str) -> Taken | None:
        """Give the node the first copy, in the directory `relative`. None: that one is damaged.

        In a dry run it only judges. Raises DiskFull and StorageFailed.
        """

    @abstractmethod
    def title(self, name: str) -> str:
        """Return what messages call a group, or "" if nobody would miss it."""

    def puts(self) -> Sequence[Put]:
        """Return the changes to the store that the copies which were taken need."""
        return ()


def recover_groups[Content](
    survivors: Survivors, kind: GroupKind, files: CopyFiles[Content]
) -> ServiceRecovery:
    """Give the node the best copy of each group of a kind. Raises DiskFull and StorageFailed."""
    before, own = decode_catalogue(survivors.newest.register(kind.name)), survivors.own
    traces = (f"{own.directory}/{kind.name}{suffix}" for suffix in ("", USED))
    if before == Catalogue() and not any(map(own.ports.files.exists, traces)):
        return ServiceRecovery()
    recovery = _Recovery(survivors, kind, files)
    places = {name: recovery.recover(name, place) for name, place in sorted(before.places.items())}
    if kind.has_own_log:
        recovery.replace_log()
    catalogue = encode_catalogue(Catalogue(places, before.deleted))
    return ServiceRecovery(recovery.losses, {kind.name: catalogue}, files.puts(), recovery.replaced)


class _Recovery(Generic[Content]):
    """Collects the losses and the replaced paths of one kind."""

    def __init__(self, survivors: Survivors, kind: GroupKind, files: CopyFiles[Content]) -> None:
        self.losses: list[Loss] = []
        self.replaced: list[str] = []
        self._survivors = survivors
        self._kind = kind
        self._files = files
        self._nodes = [
            (node, Copies(f"{node.directory}/{kind.name}", node.ports.files), _log_of(node, kind))
            for node in survivors.nodes
        ]

    def recover(self, name: str, place: Place) -> Place:
        """Take the best copy of a group that is not damaged, and return its new place."""
        own = self._survivors.own
        relative = self._nodes[0][1].current(place.group)[0].removeprefix(f"{own.directory}/")
        damaged: list[str] = []
        copies = sorted(self._copies(place, damaged), key=lambda copy: copy.last, reverse=True)
        while copies:
            if copies[0].is_empty and not _is_whole(place, copies):
                break  # these founders were away when it got its first writes
            if (taken := self._files.take(name, copies, relative)) is not None:
                self.replaced += taken.replaced
                self._note_losses(name, place, copies, taken)
                return Place(place.group, (own.node_id,), (own.node_id,), place.copies)
            damaged.append(copies.pop(0).node.name)
        self.replaced.append(relative)
        if title := self._files.title(name):
            text = f"{title} has no usable copy"
            text += f" (damaged on {', '.join(sorted(damaged))})" if damaged else ""
            absent = self._absent(place, copies)
            self.losses.append(Loss(self._kind.name, name, Damage.MISSING, text, absent, 1.0))
        former = tuple(node for node in place.nodes if node != own.node_id)
        return Place(place.group, (), former, place.copies)

    def replace_log(self) -> None:
        """Give a kind that has its own log an empty one."""
        survivors, relative = self._survivors, f"{self._kind.name}/{LOG}"
        self.replaced.append(relative)
        if survivors.staging:
            directory, salt = f"{survivors.staging}/{relative}", survivors.ports.randomness.bits(32)
            Wal.open(survivors.ports.files, directory, salt=salt)[0].close()

    def _note_losses(
        self, name: str, place: Place, copies: Sequence[Copy[Content]], taken: Taken
    ) -> None:
        loss = partial(Loss, self._kind.name, name, members=self._absent(place, copies))
        self.losses += [loss(Damage.INCOMPLETE, text) for text in taken.gaps]
        if not _is_whole(place, copies) and (title := self._files.title(name)):
            text = f"{title} may lack its latest {self._files.writes}"
            self.losses.append(loss(Damage.UNCONFIRMED, text))

    def _absent(self, place: Place, copies: Sequence[Copy[Content]]) -> tuple[str, ...]:
        return self._survivors.absent(node for each in _quorums(place, copies) for node in each)

    def _copies(self, place: Place, damaged: list[str]) -> Iterator[Copy[Content]]:
        """Yield the copies of a group. The names of nodes with a damaged one go to `damaged`."""
        for node, directories, logs in self._nodes:
            directory, log_number = directories.current(place.group)
            log = logs.get(log_number) if logs else None
            try:
                found = self._files.read(node, directory, partial(_data_after, log))
            except SnapshotDamaged:
                damaged.append(node.name)
                continue
            if found is None or found.base.index < place.start:
                continue  # it lacks the files with which the group began
            base, entries = found.base, _entries_after(log, found.base)
            changes = [each.data for each in entries or () if each.kind is EntryKind.CONFIGURATION]
            configuration = changes[-1] if changes else base.configuration
            if configuration or not found.is_empty:  # else it still waited for its data
                last = (entries[-1].term, entries[-1].index) if entries else (base.term, base.index)
                quorums = decode_configuration(configuration).quorums if configuration else ()
                has_its_log = logs is not None and entries is not None
                yield Copy(node, found.content, found.is_empty, last, quorums, has_its_log)


def _log_of(node: StoppedNode, kind: GroupKind) -> Mapping[int, RecoveredGroup] | None:
    """Return a node's log of a kind, or None if it is damaged."""
    if not kind.has_own_log:
        return node.logs
    with suppress(LogDamaged):
        return read_log(node.ports.files, f"{node.directory}/{kind.name}")
    return None


def _entries_after(log: RecoveredGroup | None, base: Base) -> Sequence[Entry] | None:
    """Return the entries that go on from a copy's files, or None if there is a gap before them."""
    if log is None:
        return ()
    return log.continuing(base.index, base.term) if log.follows(base.index, base.term) else None


def _data_after(log: RecoveredGroup | None, base: Base) -> Sequence[tuple[int, bytes]]:
    entries = _entries_after(log, base) or ()
    return [(each.index, each.data) for each in entries if each.kind is EntryKind.NORMAL]


def _quorums[Content](place: Place, copies: Sequence[Copy[Content]]) -> Sequence[Sequence[int]]:
    return place.nodes, *(copies[0].quorums if copies else ())


def _is_whole[Content](place: Place, copies: Sequence[Copy[Content]]) -> bool:
    """Return whether the first copy is certain to have every write that was acknowledged."""
    present = [copy.node.node_id for copy in copies if copy.has_its_log]
    return all(has_every_write(voters, present) for voters in _quorums(place, copies))
