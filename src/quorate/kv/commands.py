"""The commands that the log carries for the key-value store, and their outcomes.

One log entry holds one `Batch`: the writes that reached the leader in one turn of its event loop. A
client encodes its commands once. The leader wraps these bytes in an `Envelope` without decoding
them, and every node decodes them when it applies the entry.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence
from typing import Final, TypeAlias, get_args

import msgspec

from quorate.kv.passwords import Verifier
from quorate.store.accounts import Permission
from quorate.store.types import (
    Commit,
    CommitResult,
    Delete,
    DeleteRange,
    DeleteResult,
    Enqueued,
    Put,
)

BATCH_FORMAT: Final = 1
"""The version of this encoding. A node refuses entries of a newer one."""
SCOPED_BATCH_FORMAT: Final = 2
"""The same layout, but rights on top directories and transactions count in such an entry.

So the log itself says by which rules all nodes decide. Earlier releases stop at it.
"""
RULED_BATCH_FORMAT: Final = 3
"""The same again, and `bucket_rules` count too. `time_ms` has passed on a majority of nodes."""


class Enqueue(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True, tag=30
):
    """Create the key `<prefix><revision as 16 hex digits>`, which sorts after all earlier ones."""

    prefix: bytes
    value: bytes
    lease: int = 0


class GrantLease(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True, tag=31
):
    """Create a lease. The proposer chooses `id`: at least 1 and below 2**63."""

    id: int
    ttl_ms: int


class RevokeLease(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True, tag=32
):
    """End a lease at a client's request, and delete its keys."""

    id: int


class Compact(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True, tag=33
):
    """Delete the versions that were replaced at or before `revision`."""

    revision: int


class ExpireLeases(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True, tag=34
):
    """From the leader: end each lease (id, generation) if its generation is unchanged."""

    leases: tuple[tuple[int, int], ...]


class CheckpointLeases(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True, tag=35
):
    """From the leader: store the remaining time of leases (id, ms) for the next leader.

    Each checkpoint changes the lease's generation.
    """

    leases: tuple[tuple[int, int], ...]


class ExpireSessions(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True, tag=36
):
    """From the leader: delete each session (id, index of its last write) without newer writes."""

    sessions: tuple[tuple[int, int], ...]


class AlarmKind(enum.IntEnum):
    """The kinds of alarms, with etcd's numbers."""

    NO_SPACE = 1
    """Writes that add data are refused until it is disarmed."""
    CORRUPT = 2
    """All reads and writes are refused until it is disarmed."""


class Alarm(msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True):
    """An alarm that concerns one member."""

    member: int
    kind: AlarmKind


class RaiseAlarm(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True, tag=37
):
    """Raise an alarm. Does nothing if it is raised already."""

    alarm: Alarm


class DisarmAlarm(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True, tag=38
):
    """End an alarm. Does nothing if there is none."""

    alarm: Alarm


class RaiseRevision(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True, tag=39
):
    """Set the store's revision to at least `revision`.

    A migration uses it, so that revisions keep rising for its clients.
    """

    revision: int


class SetSystem(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True, tag=51
):
    """From a node: write an internal register, if it still has `expected_version`.

    A register that was never written has version 0. The outcome is the new version.
    """

    name: str
    expected_version: int
    value: bytes


# The commands that change users, roles and permissions.


class EnableAccounts(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True, tag=40
):
    """Require a login from every client. `secret` signs the tokens."""

    secret: bytes

    def __repr__(self) -> str:
        return "EnableAccounts()"


class DisableAccounts(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True, tag=41
):
    """Let every client do everything again, without a login."""


class AddUser(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True, tag=42
):
    """Add a user. Without a verifier, it has no password."""

    name: str
    verifier: Verifier | None


class DeleteUser(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True, tag=43
):
    """Delete a user."""

    name: str


class ChangePassword(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True, tag=44
):
    """Replace a user's password. Logins with the old one become invalid."""

    name: str
    verifier: Verifier


class GrantRole(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True, tag=45
):
    """Give a user a role."""

    user: str
    role: str


class RevokeRole(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True, tag=46
):
    """Take a role from a user."""

    user: str
    role: str


class AddRole(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True, tag=47
):
    """Add a role without permissions."""

    name: str


class DeleteRole(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True, tag=48
):
    """Delete a role, and take it from all users."""

    name: str


class GrantPermission(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True, tag=49
):
    """Give a role a permission. It replaces the role's permission for the same range."""

    role: str
    permission: Permission


class RevokePermission(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True, tag=50
):
    """Take away a role's permission for exactly this range."""

    role: str
    start: bytes
    end: bytes | None = None


AccountCommand: TypeAlias = (
    EnableAccounts
    | DisableAccounts
    | AddUser
    | DeleteUser
    | ChangePassword
    | GrantRole
    | RevokeRole
    | AddRole
    | DeleteRole
    | GrantPermission
    | RevokePermission
)

ACCOUNT_COMMANDS: Final[tuple[type, ...]] = get_args(AccountCommand)
"""Only root may run these."""


Command: TypeAlias = (
    Put
    | Delete
    | DeleteRange
    | Commit
    | Enqueue
    | GrantLease
    | RevokeLease
    | Compact
    | ExpireLeases
    | CheckpointLeases
    | ExpireSessions
    | RaiseAlarm
    | DisarmAlarm
    | RaiseRevision
    | SetSystem
    | AccountCommand
)


LEADER_COMMANDS: Final = (ExpireLeases, CheckpointLeases, ExpireSessions, SetSystem)
"""Only nodes may put these into the log, never clients."""


class RefusalCode(enum.IntEnum):
    """Why a command was refused. The client raises the error of the same name."""

    INVALID_REQUEST = 1
    LIMIT_EXCEEDED = 2
    COMPACTED = 3
    FUTURE_REVISION = 4
    LEASE_NOT_FOUND = 5
    LEASE_EXISTS = 6
    QUOTA_EXCEEDED = 7
    SESSION_EXPIRED = 8
    """The session or this write's place in its window is gone: the write may have happened
    before."""
    MEMBERSHIP_REFUSED = 9
    UNAUTHENTICATED = 10
    NOT_LEADER = 11
    UNAVAILABLE = 12
    STORAGE = 13
    OUTCOME_UNKNOWN = 14
    PERMISSION_DENIED = 15
    ACCOUNT_REFUSED = 16
    """`detail` is the `AccountFault`."""
    ALARMED = 17
    STATEMENT_FAILED = 18
    """`detail` is SQLite's extended result code."""


class Refusal(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=50):
    """The outcome of a refused command, which changed nothing.

    `detail` is the number that belongs to the error, if any.
    """

    code: RefusalCode
    message: str
    detail: int = 0


class OutcomeForgotten(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=51):
    """The outcome of a retried write whose full result was too large to keep.

    The write happened at `revision`.
    """

    revision: int


Outcome: TypeAlias = (
    int | DeleteResult | CommitResult | Enqueued | Refusal | OutcomeForgotten | None
)
"""A put returns its revision. Commands for leases and sessions return None."""


class Envelope(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The writes that one client sent in one turn, as the leader received them.

    `principal` is the user, or empty if a node itself writes.

    `session` is 0 for writes without a session, which are applied without a check for retry.
    `birth` is the commit index that the client was notified when it connected. An unknown session
    is created only if its birth is above the horizon of the session table. So a write that was
    delayed for minutes can't revive an expired session.

    `sequence` numbers the envelopes of a session from 1. The client needs no more outcomes up to
    `acked_upto`. `body` is the msgpack array of commands.
    """

    principal: str
    auth_revision: int
    session: int
    birth: int
    sequence: int
    acked_upto: int
    body: bytes


class Batch(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One log entry. `time_ms` is for information only, except in `RULED_BATCH_FORMAT`."""

    format: int
    time_ms: int
    envelopes: tuple[Envelope, ...]


encode_batch = msgspec.msgpack.Encoder().encode
decode_batch = msgspec.msgpack.Decoder(Batch).decode
encode_commands = msgspec.msgpack.Encoder().encode
decode_commands = msgspec.msgpack.Decoder(list[Command]).decode
encode_outcomes = msgspec.msgpack.Encoder().encode
decode_outcomes = msgspec.msgpack.Decoder(list[Outcome]).decode


def internal_envelope(commands: Sequence[Command]) -> Envelope:
    """Wrap commands that the node itself proposes. They need no user and no session."""
    return Envelope("", 0, 0, 0, 0, 0, encode_commands(commands))
