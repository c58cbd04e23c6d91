"""What a client and the functions in `sql/` send each other, as JSON.

Most requests and answers are the structs of `quorate.store` and `quorate.kv.commands`. The tags and
the order of all fields are part of the schema's format.
"""

from __future__ import annotations

from typing import Final, Literal, TypeAlias

import msgspec

from quorate.errors import Compacted, InvalidRequest, LeaseExists, QuorateError
from quorate.kv import refusals
from quorate.store.types import (
    CommitResult,
    DeleteResult,
    Enqueued,
    Event,
    KeyValue,
    LeaseStatus,
    Range,
    RangeResult,
)


class RenewLease(msgspec.Struct, array_like=True, frozen=True, tag=70):
    """Renew a lease. The answer is its ttl in milliseconds."""

    id: int


class ReadPage(msgspec.Struct, array_like=True, frozen=True, tag=71):
    """Read a range without counting the keys after the page."""

    query: Range


class ReadLease(msgspec.Struct, array_like=True, frozen=True, tag=72):
    """Read the status of a lease."""

    id: int


class ListLeases(msgspec.Struct, array_like=True, frozen=True, tag=73):
    """Read the ids of all leases."""


class ReadChanges(msgspec.Struct, array_like=True, frozen=True, tag=74):
    """Read the history from a revision, and a place within it, on.

    `bounds` are the starts and ends of the wanted ranges, in order. The last may have no end.
    """

    revision: int
    place: int
    bounds: tuple[bytes, ...]
    with_previous: bool


class Refusal(msgspec.Struct, array_like=True, frozen=True, tag=80):
    """A request that has changed nothing: the revision or lease it asked for, and the limit."""

    reason: Literal["future", "compacted", "lost", "no lease", "lease exists", "key exists", "wait"]
    asked: int
    bound: int


class Changes(msgspec.Struct, array_like=True, frozen=True, tag=81):
    """A part of the history, where the next part begins, and the state of the store."""

    events: tuple[Event, ...]
    next_revision: int
    next_place: int
    revision: int
    compacted: int
    pruned: int


class Leases(msgspec.Struct, array_like=True, frozen=True, tag=82):
    """The ids of all leases."""

    ids: tuple[int, ...]


class Era(msgspec.Struct, array_like=True, frozen=True, tag=83):
    """The channel of notifications, and for each era the last revision before it and its first."""

    channel: str
    gaps: tuple[tuple[int, int], ...]


Answer: TypeAlias = (
    int
    | KeyValue
    | RangeResult
    | DeleteResult
    | CommitResult
    | Enqueued
    | LeaseStatus
    | Refusal
    | Changes
    | Leases
    | Era
    | None
)


class Reply(msgspec.Struct, array_like=True, frozen=True):
    """The reply to a batch.

    - `done`: `answers` are those of the first requests, usually of all.
    - `stored`: the commands have run, and `stored_answers` returns their answers, or `missing`.
    - `new session`: nothing has run. The answer is the id of a session, which the caller needs.
    - `new era`: nothing has run. The answer is an `Era`, which the caller has to adopt.
    - `upkeep`: nothing was read. A `write_batch` has to come first.
    - `behind`: nothing has run, since this server lacks what the caller has seen.
    """

    status: Literal["done", "stored", "missing", "new session", "new era", "upkeep", "behind"]
    revision: int
    upkeep_in_ms: int
    answers: tuple[Answer, ...]


encode: Final = msgspec.json.Encoder().encode
decode_reply: Final = msgspec.json.Decoder(Reply).decode


def error_of(refusal: Refusal) -> QuorateError:
    """Return the error that the caller gets for a refusal."""
    asked, bound = refusal.asked, refusal.bound
    match refusal.reason:
        case "future":
            return refusals.error_of(refusals.future(asked, bound))
        case "compacted":
            return refusals.error_of(refusals.compacted(asked, bound))
        case "lost":
            return lost_history(asked, bound)
        case "lease exists":
            return LeaseExists(f"lease {asked:x} is alive")
        case "key exists":
            return InvalidRequest(
                f"the key that ends in {asked:016x} exists: somebody else wrote under the queue's "
                "prefix"
            )
        case _:
            return refusals.error_of(refusals.lease_not_found(asked).refusal)


def lost_history(revision: int, era: int) -> Compacted:
    """Return the error for a revision that the database does not have, though it has later ones."""
    return Compacted(
        f"revision {revision} is not in this database's history, which continues at {era}: a "
        "failover or a restore has lost it, so read the current state again",
        era,
    )
