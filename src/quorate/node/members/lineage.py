"""Keeps two histories apart that have the same cluster id.

The id follows from `peers`. So if a majority of the members starts with empty disks while the
others are down, it founds the cluster again, and can't know that. Raft would take the entries of
one history for those of the other, since their terms and indexes are the same.

So each empty disk gets a random id. A lineage is the set of disk ids that founded a history. Any
two founding majorities of one history share a disk, and later members adopt the lineage that they
find. Invariant: nodes whose lineages share no disk never get a connection. The node of the younger
history stops, and no data is changed.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

import msgspec

from quorate.errors import MembershipRefused
from quorate.node.disk.json_files import read_json, write_json
from quorate.node.members.admission import has_entries, is_empty
from quorate.protocol.raft import Raft
from quorate.runtime.ports import Files, Ports
from quorate.runtime.transport.handshake import Origin

FILE: Final = "lineage.json"
UNNAMED: Final = Origin(1, (1,), is_empty=False)
"""The origin of all disks without an id: those of a restore, and of releases without lineages."""
IDS_MAX: Final = 256
"""The most disks and peers that a lineage keeps. The first ones matter."""
_RANDOM_BITS: Final = 20


class _Saved(msgspec.Struct, frozen=True):
    disk: int
    founders: tuple[int, ...] = ()
    peers: tuple[int, ...] = ()
    """The nodes that were met in this history. They stay welcome if they are downgraded."""


class Lineage:
    """The lineage of a node. Creating it and `begin` sync a file, and raise OSError.

    `raft` is that of the store. `had_data` says whether other files show that the node took part
    before: if its log is gone, the disk then counts as a new one. Raises ConfigurationError if the
    file is damaged.
    """

    def __init__(self, ports: Ports, directory: str, raft: Raft, *, had_data: bool) -> None:
        self._files = ports.files
        self._path = f"{directory}/{FILE}"
        self._raft = raft
        self._met: dict[int, Origin] = {}
        """What the others have told before this node had a lineage."""
        saved = read_json(ports.files, self._path, _Saved)
        self._saved = saved or _Saved(UNNAMED.disk, UNNAMED.founders)
        is_new = is_empty(raft)
        if is_new and (saved is None or had_data):
            # The time only decides which of two histories stops, not whether one does.
            now_ms = max(ports.clock.wall() // 1_000_000, 1)
            self._save(_Saved(now_ms << _RANDOM_BITS | ports.randomness.bits(_RANDOM_BITS)))
        elif is_new:
            self._saved = _Saved(self._saved.disk)

    def origin(self) -> Origin:
        """Return what this node tells others in a handshake."""
        return Origin(self._saved.disk, self._saved.founders, not has_entries(self._raft))

    def meet(self, node: int, other: Origin) -> bool:
        """Note what another node has told. Return False if it belongs to another history."""
        founders = self._saved.founders
        if not founders:
            self._met[node] = other
        elif other.founders and set(founders).isdisjoint(other.founders):
            return False
        else:
            self._extend(other.founders, [node])
        return True

    def meet_older_release(self, node: int, *, founded: bool, is_empty: bool) -> bool:
        """Do what `meet` does, for a node that reports no origin.

        `founded` says whether it is one of the first members, `is_empty` whether its log is known
        to be empty. Only a first member with entries can have an older history.
        """
        if node in self._saved.peers:
            return True
        if self._saved.founders and (is_empty or not founded):
            self._extend(UNNAMED.founders)  # its lineage after its upgrade
        return self.meet(node, UNNAMED)

    def begin(self) -> bool:
        """Adopt the oldest lineage that was met, or found a new one.

        Return True if this node is no founder. The nodes that it has met can't know then which
        history it belongs to, so it has to connect to them again.
        """
        met, self._met = self._met, {}
        disk = self._saved.disk
        if lineages := [other for other in met.values() if other.founders]:
            self._extend(min(lineages, key=_rank).founders)
        else:
            self._extend([disk, *(other.disk for other in met.values())])
        for node, other in met.items():
            self.meet(node, other)
        return disk not in self._saved.founders

    def yields_to(self, other: Origin) -> bool:
        """Return whether this node has to stop in a conflict, and not the other one."""
        return _rank(self.origin()) > _rank(other)

    def _extend(self, founders: Iterable[int], peers: Iterable[int] = ()) -> None:
        before = self._saved
        after = _Saved(
            before.disk,
            tuple(sorted({*before.founders, *founders}))[:IDS_MAX],
            tuple(dict.fromkeys((*before.peers, *peers)))[:IDS_MAX],
        )
        if not before.founders:
            self._save(after)
        elif after != before:
            self._saved = after
            with suppress(OSError):  # a node with a full disk still needs its connections
                self._save(after)

    def _save(self, saved: _Saved) -> None:
        write_json(self._files, self._path, saved)
        self._saved = saved


def share_history(files: Files, directory: str, other: str) -> bool:
    """Return False if two data directories with one cluster id belong to different histories."""
    saved = (read_json(files, f"{each}/{FILE}", _Saved) for each in (directory, other))
    first, second = (UNNAMED.founders if each is None else each.founders for each in saved)
    return not set(first).isdisjoint(second)


def different_histories(name: str, other: str) -> str:
    """Return why a node refuses another one."""
    return (
        f"{name} and {other} have different histories under one cluster id, because a majority of "
        "the members started with empty disks: see the log of the one that has stopped"
    )


def second_history(name: str, other: str) -> MembershipRefused:
    """Return the error that stops the node of the younger history."""
    return MembershipRefused(
        f"{name} belongs to a second history of this cluster: members with empty disks started it "
        f"while {other}, which has the older data, was away. No data was changed. To continue "
        "with the older data, stop that node and run quorate recover there. To continue with the "
        f"newer data, stop that node, start {name} again, and replace that member"
    )


def _rank(origin: Origin) -> tuple[bool, int]:
    """Return what orders histories: those with entries come first, then the older ones."""
    return origin.is_empty, min(origin.founders)
