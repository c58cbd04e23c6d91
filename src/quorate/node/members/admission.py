"""Keeps a member from voting that lost its disk, or whose disk is an older copy.

Such a member has forgotten its votes and the entries that it acknowledged. If it voted again, the
cluster could elect a leader without them. So a node whose disk has nothing from its cluster first
asks the other members, each of which remembers on its own disk whose votes and acknowledgements it
has used.

Invariant: a node with an empty disk takes part when all other members answered that they never
relied on it. Two answers are enough earlier: a majority has empty disks (the cluster is new), or
the node has no vote. Even then it first hears every member that can be reached. If the cluster only
seemed new, `quorate.node.members.lineage` keeps the two histories apart.

An older copy of the disk, such as a restored backup, is noticed by the first heartbeat of a leader
that knows what the node has acknowledged.
"""

from __future__ import annotations

import enum
from collections.abc import Collection
from typing import Any, Final

from quorate.node.disk.json_files import read_json, write_json
from quorate.protocol.raft import Raft
from quorate.protocol.raft.messages import (
    AppendReply,
    AppendRequest,
    CampaignKind,
    Heartbeat,
    SnapshotChunk,
    VoteReply,
)
from quorate.runtime.ports import Files

FILE: Final = "relied-on.json"


class AdmissionInfo(enum.IntFlag):
    """What a member tells another one at the beginning of a connection, in `Welcome.features`."""

    TOLD = 1
    """Older releases report nothing."""
    EMPTY = 2
    """The member that tells this has an empty log."""
    NO_VOTE = 4
    """The other member has no vote, as far as this one knows."""
    RELIED_ON = 8
    """This member has used votes or acknowledgements of the other one."""
    PREPARES = 16
    """The release of this member knows prepared transactions of databases."""


def is_empty(raft: Raft) -> bool:
    """Return True if a node's disk has nothing from its cluster: no vote, and no entry."""
    return raft.term == 0 and raft.core.log.last_index == 0


def has_entries(raft: Raft) -> bool:
    """Return True if a node has entries of its cluster, or had some before its log was damaged."""
    return raft.core.log.last_index > 0 or raft.core.floor is not None


def lacks_acknowledged(message: Heartbeat, raft: Raft) -> bool:
    """Return True if the leader knows that this node had entries which its disk lacks now.

    The commit index of a heartbeat is never above what the receiver has acknowledged. A node that
    knows of a loss has begun a later term.
    """
    return message.term >= raft.term and message.commit > raft.core.log.last_index


class CountedVoters:
    """The members whose votes and acknowledgements this node has used. It is kept on disk."""

    def __init__(self, files: Files, directory: str) -> None:
        self._files = files
        self._path = f"{directory}/{FILE}"
        self._members: set[int] = read_json(files, self._path, set[int]) or set()

    def __bool__(self) -> bool:
        return bool(self._members)

    def __contains__(self, member: int) -> bool:
        return member in self._members

    @property
    def members(self) -> tuple[int, ...]:
        """Their ids."""
        return tuple(sorted(self._members))

    def note(self, member: int, message: Any) -> None:
        """Remember the sender of a message that the cluster relies on. Raises OSError.

        The sender has written something to its disk before such a message. Do this before the
        message is used.
        """
        if member in self._members or not _is_promise(message):
            return
        members = {*self._members, member}
        write_json(self._files, self._path, sorted(members))
        self._members = members


def _is_promise(message: Any) -> bool:
    if isinstance(message, VoteReply):
        return message.granted and message.kind is not CampaignKind.PRE_VOTE
    if isinstance(message, AppendReply):
        return message.match > 0
    # A leader has voted for itself.
    return isinstance(message, AppendRequest | Heartbeat | SnapshotChunk)


def known_of(member: int, raft: Raft, relied_on: CountedVoters) -> AdmissionInfo:
    """Return what this node tells another member about itself and that member."""
    configuration = raft.configuration
    known = AdmissionInfo.TOLD | AdmissionInfo.PREPARES
    if not has_entries(raft):
        known |= AdmissionInfo.EMPTY
    if not configuration.votes(member):
        known |= AdmissionInfo.NO_VOTE
    if member in relied_on:
        known |= AdmissionInfo.RELIED_ON
    return known


def versions_of(known: AdmissionInfo) -> dict[str, int]:
    """Return the versions of services for a release that does not announce them yet."""
    return {"databases": 1} if AdmissionInfo.PREPARES in known else {}


class Admission:
    """Collects the answers of the other members, for a node with an empty disk."""

    def __init__(self, others: Collection[int]) -> None:
        self._others = frozenset(others)
        self._answers: dict[int, AdmissionInfo] = {}
        self.has_met_entries = False
        """Set when a member with entries has connected, which may not have answered yet."""

    def heard(self, member: int, known: AdmissionInfo) -> None:
        """Note what a member knows."""
        self._answers[member] = known if known & AdmissionInfo.TOLD else AdmissionInfo.NO_VOTE

    @property
    def forgot(self) -> bool:
        """Whether this node took part before, so that it lost its data."""
        return any(known & AdmissionInfo.RELIED_ON for known in self._answers.values())

    @property
    def granted(self) -> bool:
        """Whether this node may take part."""
        answers = self._answers.values()
        if self.forgot or not answers:
            return False
        is_new = 2 * (len(answers) + 1) > len(self._others) + 1 and all(
            known & AdmissionInfo.EMPTY for known in answers
        )
        is_new &= not self.has_met_entries
        return is_new or not self.missing or all(known & AdmissionInfo.NO_VOTE for known in answers)

    @property
    def missing(self) -> list[int]:
        """The members that have not answered yet."""
        return sorted(self._others.difference(self._answers))
