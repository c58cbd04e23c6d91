"""The history of a run: operations, changes, watches, locks and leases, for the checkers.

Invariant: records are only added. Times are in nanoseconds of the simulation's true time, which no
simulated process can see.
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from typing import Any

import msgspec

from quorate.store.types import KeyValue


class Violation(msgspec.Struct, frozen=True):
    """A broken guarantee: the checker that found it, the time, and a description."""

    checker: str
    at: int
    text: str


class Outcome(enum.Enum):
    """What the caller of an operation was notified."""

    OK = "ok"
    FAILED = "failed"
    """It did not happen."""
    UNKNOWN = "unknown"
    """It happened once, at any time since the call, or not at all."""


class OperationKind(enum.Enum):
    """The kinds of operations on one key."""

    PUT = "put"
    GET = "get"
    DELETE = "delete"
    SWAP = "swap"
    """A put on the condition that the key has an expected mod revision (0: it is absent)."""


class Operation(msgspec.Struct):
    """One operation on one key. `returned` is -1 until it ends."""

    client: str
    kind: OperationKind
    key: bytes
    value: bytes
    """The written value, which is unique in the run."""
    expected: int
    """For SWAP: the expected mod revision."""
    called: int
    returned: int = -1
    outcome: Outcome = Outcome.UNKNOWN
    revision: int = 0
    """Of a write: its revision. Of a GET: the key's mod revision, 0 if it is absent."""
    found: bytes = b""
    """Of a GET: the value."""
    succeeded: bool = False
    """Of a SWAP: whether the condition held. Of a DELETE: whether the key existed."""


class Change(msgspec.Struct, frozen=True, gc=False):
    """One change of a key, and the time at which the first node applied it."""

    revision: int
    at: int
    kv: KeyValue


class SeenEvent(msgspec.Struct, frozen=True, gc=False):
    """One event that a watch delivered."""

    revision: int
    key: bytes
    value: bytes
    deleted: bool
    previous: KeyValue | None


class WatchLog(msgspec.Struct):
    """All events of one watch. `previous` says whether it asked for the previous values too."""

    name: str
    start: int
    """The first revision that it must deliver; 0 if unknown, since it began at "now"."""
    prefix: bytes
    previous: bool
    events: list[SeenEvent] = []
    reached: int = 0
    """The last revision that it said to have delivered completely."""
    compacted: bool = False
    """Whether it ended because its history was compacted."""


class HoldLog(msgspec.Struct):
    """One hold of a lock, with the times at which its client used the protected resource."""

    client: str
    lock: str
    token: int
    key: bytes
    """The holder's key in the cluster."""
    accesses: list[int]


class LeaseLog(msgspec.Struct):
    """One lease, as its client saw it."""

    lease: int
    key: bytes
    ttl_ns: int
    proven_from: int
    """When the last successful renewal, or the grant, was sent."""
    key_put: int = 0
    """The revision at which the key was attached."""
    revoked: bool = False
    """Whether a client has tried to revoke it."""
    tried_until: int = 0
    """When the last renewal ended, successful or not."""
    renewals: list[tuple[int, str]] = []
    """When each successful renewal was sent, and by which client."""


class RunHistory:
    """The records of a run. The first violation halts it."""

    def __init__(self, now: Callable[[], int], halt: Callable[[], None] = lambda: None) -> None:
        self._now = now
        self._halt = halt
        self.operations: list[Operation] = []
        self.changes: list[Change] = []
        self.watches: list[WatchLog] = []
        self.holds: list[HoldLog] = []
        self.leases: list[LeaseLog] = []
        self.lost_partitions: list[int] = []
        """Partitions of maps whose data is lost, since the operator removed most owners at once."""
        self.violations: list[Violation] = []
        self._logs: dict[type, list[Any]] = {}

    def logs[Log](self, kind: type[Log]) -> list[Log]:
        """Return the list of all records of a type that a mix defines for its own workloads."""
        return self._logs.setdefault(kind, [])

    def violation(self, checker: str, text: str) -> None:
        """Record a violation and halt the run."""
        self.violations.append(Violation(checker, self._now(), text))
        self._halt()
