"""The events that a Raft node processes, and the `Output` that its host has to carry out.

Every event has its time in monotonic nanoseconds. The host must handle an output in this order:

1. `evicted` and `send` may be sent at once, in this order.
2. `persist` must be on disk before its own messages are sent and before `Persisted` is reported;
   the host keeps the order of tickets.
3. `committed` must be applied in order.
4. Proposals and reads are answered.
5. One timer is set to `deadline`.

Writes are identified by tickets: `Persisted(ticket)` names one write and no log index, so that a
late completion can't confirm an entry that has been replaced since.
"""

from __future__ import annotations

import enum
from typing import Final, TypeAlias

import msgspec

from quorate.protocol.raft.membership import Change
from quorate.protocol.raft.messages import (
    AppendRequest,
    Entry,
    HardState,
    Message,
    SnapshotIdentity,
)


class Receive(msgspec.Struct, frozen=True, gc=False):
    """A message arrived from another node."""

    at: int
    sender: int
    message: Message


class TimerFired(msgspec.Struct, frozen=True, gc=False):
    """The deadline of the last output has come."""

    at: int


class Propose(msgspec.Struct, frozen=True, gc=False):
    """The host wants to append `data` to the log; the answer has the same ticket."""

    at: int
    ticket: int
    data: bytes


class ProposeChange(msgspec.Struct, frozen=True, gc=False):
    """The host wants to change the members."""

    at: int
    ticket: int
    change: Change


class Read(msgspec.Struct, frozen=True, gc=False):
    """The host wants a linearizable read; `context` is unique per attempt."""

    at: int
    context: int


class Transfer(msgspec.Struct, frozen=True, gc=False):
    """Transfer the leadership to `target` (0: to the most advanced voter)."""

    at: int
    target: int


class Campaign(msgspec.Struct, frozen=True, gc=False):
    """Ask for votes now, if the group is new. No leader can be disturbed then."""

    at: int


class Persisted(msgspec.Struct, frozen=True, gc=False):
    """The write with this ticket is on disk."""

    at: int
    ticket: int


class Disconnected(msgspec.Struct, frozen=True, gc=False):
    """The connection to a node ended: messages may be lost, or the node may be down."""

    at: int
    node: int


class SnapshotTaken(msgspec.Struct, frozen=True, gc=False):
    """A snapshot of the state machine is on disk; entries before `keep_from` may be removed."""

    at: int
    snapshot: SnapshotIdentity
    keep_from: int
    spares_followers: bool = True
    """Whether entries stay that a live follower lacks. False: some of them can't be read."""


class SnapshotWanted(msgspec.Struct, frozen=True, gc=False):
    """A follower drops all entries, so that only the newest snapshot can bring it forward."""

    at: int
    node: int


class ChunkLoaded(msgspec.Struct, frozen=True, gc=False):
    """Part of a snapshot was read from disk, for `node`. Empty data: the file no longer exists."""

    at: int
    node: int
    snapshot: SnapshotIdentity
    offset: int
    data: bytes


class ChunkStored(msgspec.Struct, frozen=True, gc=False):
    """The first `offset` bytes of a snapshot from `sender` are stored."""

    at: int
    sender: int
    snapshot: SnapshotIdentity
    offset: int
    expected: int = -1
    """Where the chunk ends that has just arrived."""


class SnapshotInstalled(msgspec.Struct, frozen=True, gc=False):
    """A received snapshot is complete, verified, on disk and loaded into the state machine."""

    at: int
    sender: int
    snapshot: SnapshotIdentity


Event: TypeAlias = (
    Receive
    | TimerFired
    | Propose
    | ProposeChange
    | Read
    | Transfer
    | Campaign
    | Persisted
    | Disconnected
    | SnapshotTaken
    | SnapshotWanted
    | ChunkLoaded
    | ChunkStored
    | SnapshotInstalled
)


class Role(enum.Enum):
    """A node's role in its term."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


LEADER: Final = Role.LEADER
"""A constant, since every step needs it and looking up a member of an enum is slow."""


class Persist(msgspec.Struct, gc=False):
    """One write to disk, and the messages that may be sent only after its sync.

    The host first removes the entries at and after `truncate_from` (0: none), then adds `entries`.
    `snapshot` (index, term) replaces everything up to its index. Even without anything to write,
    the messages wait for all earlier tickets.
    """

    ticket: int
    hard_state: HardState | None
    truncate_from: int
    entries: list[Entry]
    snapshot: tuple[int, int] | None
    messages: list[tuple[int, Message]]


class Placed(msgspec.Struct, frozen=True, gc=False):
    """A proposal was appended to the log; its outcome is known when `index` is applied."""

    ticket: int
    index: int
    term: int


class RejectReason(enum.Enum):
    """Why a proposal was refused; nothing was changed."""

    NOT_LEADER = enum.auto()
    TRANSFERRING = enum.auto()
    OVERLOADED = enum.auto()
    NOT_READY = enum.auto()
    UNSAFE = enum.auto()


class Rejected(msgspec.Struct, frozen=True, gc=False):
    """A proposal was refused."""

    ticket: int
    reason: RejectReason
    message: str


class ReadReady(msgspec.Struct, frozen=True, gc=False):
    """The read may run once `index` is applied."""

    context: int
    index: int


class RoleChange(msgspec.Struct, frozen=True, gc=False):
    """The node's role, term or leader changed. `leader` is 0 if it is not known."""

    role: Role
    term: int
    leader: int


class SendEvicted(msgspec.Struct, frozen=True, gc=False):
    """Send `request` to `node`, with the entries up to `last_index` from the log on disk.

    They are committed, so they can't change. If they were deleted meanwhile, send nothing.
    """

    node: int
    request: AppendRequest
    last_index: int


class LoadChunk(msgspec.Struct, frozen=True, gc=False):
    """Read part of a snapshot file for `node` and report `ChunkLoaded`."""

    node: int
    snapshot: SnapshotIdentity
    offset: int
    size: int


class StoreChunk(msgspec.Struct, frozen=True, gc=False):
    """Write part of a received snapshot, and report `ChunkStored` with the stored size.

    When the file is complete: verify and sync it, load it into the state machine, and report
    `SnapshotInstalled`. Drop data that does not continue the stored part; the report then says
    where to go on.
    """

    sender: int
    snapshot: SnapshotIdentity
    offset: int
    data: bytes


class Output(msgspec.Struct, gc=False):
    """What the host has to do after one step, in the order that the module's docstring says."""

    evicted: tuple[SendEvicted, ...] = ()
    send: list[tuple[int, Message]] = []
    persist: Persist | None = None
    committed: list[Entry] = []
    placed: list[Placed] = []
    rejected: list[Rejected] = []
    reads: list[ReadReady] = []
    failed_reads: list[int] = []
    loads: list[LoadChunk] = []
    stores: list[StoreChunk] = []
    role: RoleChange | None = None
    configuration_changed: bool = False
    deadline: int = 0
