"""The messages between Raft nodes, and the records that they store on disk.

Every message is a msgspec array with a number as its tag: the struct is the wire format. Messages
are sent inside a frame that names the sender and the group. Terms and indexes count from 1;
0 means "none".

`round` is the leader's counter of quorum rounds. A reply with the same round confirms that the
leader was still leading when its message arrived. A linearizable read needs this (thesis 6.4), and
any kind of message can carry it.
"""

from __future__ import annotations

import enum
from typing import TypeAlias

import msgspec


class EntryKind(enum.IntEnum):
    """What the bytes of an entry contain."""

    NORMAL = 0
    """A batch of commands for the state machine."""
    EMPTY = 1
    """Nothing: a new leader needs an entry of its own term to commit (thesis 3.6.2)."""
    CONFIGURATION = 2
    """An encoded `Configuration`, which takes effect as soon as it is appended."""


class Entry(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One entry of the log."""

    term: int
    index: int
    kind: EntryKind
    data: bytes


class HardState(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The node's term and vote, which must be on disk before any message that depends on them.

    `commit` only makes a restart faster; it may be too low.
    """

    term: int = 0
    vote: int = 0
    commit: int = 0
    floor: tuple[int, int] | None = None
    """Term and index of the last entry that a damaged disk has lost, until the log has it again."""


class SnapshotIdentity(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Identifies a snapshot file: equal identities mean equal bytes, so a transfer can resume.

    `size` is in bytes; `configuration` is encoded.
    """

    index: int
    term: int
    size: int
    checksum: int
    configuration: bytes


class CampaignKind(enum.IntEnum):
    """Why a node asks for votes."""

    PRE_VOTE = 0
    """A test whether the node could win, which changes no term or vote (thesis 9.6)."""
    ELECTION = 1
    TRANSFER = 2
    """An election that the old leader asked for: nodes vote even if they still hear it."""


class VoteRequest(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=1):
    """RequestVote. In a pre-vote, `term` is the term of the election that would follow."""

    term: int
    kind: CampaignKind
    last_index: int
    last_term: int


class VoteReply(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=2):
    """The answer. `term` is the voter's, but the request's if a pre-vote is granted."""

    term: int
    kind: CampaignKind
    granted: bool


class AppendRequest(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=3):
    """AppendEntries: new entries for a follower, and the entry that must come before them."""

    term: int
    previous_index: int
    previous_term: int
    commit: int
    round: int
    entries: tuple[Entry, ...]


class AppendReply(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=4):
    """The follower has everything up to `match` on disk, equal to the leader's log."""

    term: int
    match: int
    round: int


class AppendRejected(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=5):
    """The follower's entry at `previous_index` is missing or has another term.

    `hint_index` is the largest index at which the logs may agree, and `hint_term` its term in the
    follower's log. So the leader can skip a whole term per round trip.
    """

    term: int
    previous_index: int
    hint_index: int
    hint_term: int
    round: int


class Heartbeat(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=6):
    """The leader is alive. `commit` never exceeds what the receiver is known to have."""

    term: int
    commit: int
    round: int


class HeartbeatReply(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=7):
    """The answer to a heartbeat."""

    term: int
    round: int


class SnapshotChunk(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=8):
    """Part of a snapshot file. Without data, it asks how much the follower has by now."""

    term: int
    snapshot: SnapshotIdentity
    offset: int
    data: bytes


class SnapshotReply(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=9):
    """The follower has stored `offset` bytes of the snapshot at `index`."""

    term: int
    index: int
    offset: int
    expected: int = -1
    """Where the chunk that it answers ends. If that is further, an earlier one was lost. Older
    releases don't tell."""


class TimeoutNow(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=10):
    """Start an election at once: the leader transfers its leadership (thesis 3.10)."""

    term: int


class ReadIndexRequest(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=11):
    """A follower asks the leader for a read index; `context` is unique per attempt."""

    term: int
    context: int


class ReadIndexReply(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=12):
    """The read may run once `index` is applied; 0: ask again."""

    term: int
    context: int
    index: int


class CommitAdvanced(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=13):
    """The leader has committed up to `commit`, which the receiver has. Needs no answer."""

    term: int
    commit: int


class Quiesce(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=14):
    """There is no work: no heartbeats follow. `commit` is the end of the log."""

    term: int
    commit: int


Message: TypeAlias = (
    VoteRequest
    | VoteReply
    | AppendRequest
    | AppendReply
    | AppendRejected
    | Heartbeat
    | HeartbeatReply
    | SnapshotChunk
    | SnapshotReply
    | TimeoutNow
    | ReadIndexRequest
    | ReadIndexReply
    | CommitAdvanced
    | Quiesce
)
