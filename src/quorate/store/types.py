"""The operations, results and events of the key-value store.

Operations and results are msgspec arrays with a number as their tag: the struct that a caller
builds is also the one that the log stores and every node decodes. Keys and values are bytes here;
the clients also accept text and encode it as UTF-8.

Revisions work as in etcd: the store starts at revision 1, every commit that changes something adds
1, and all keys that it changes get this revision.

Operations forbid unknown fields: a node that skipped a field it does not know would apply the same
log entry differently from a node that knows it.
"""

from __future__ import annotations

import enum
from typing import TypeAlias

import msgspec


class ReadConsistency(enum.IntEnum):
    """How fresh a read must be."""

    LINEARIZABLE = 0
    """The read sees every write that was acknowledged before it began."""
    STALE = 1
    """Any node answers from its own state, which may be old, without asking a quorum."""


class KeyValue(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=1):
    """One version of one key."""

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int = 0

    @property
    def revision(self) -> int:
        """The revision that wrote this version."""
        return self.mod_revision


class RangeOrder(enum.IntEnum):
    """The attribute by which a range is sorted."""

    KEY = 0
    VERSION = 1
    CREATE_REVISION = 2
    MOD_REVISION = 3
    VALUE = 4


class Direction(enum.IntEnum):
    """The direction in which a range is sorted."""

    ASCENDING = 0
    DESCENDING = 1


class Content(enum.IntEnum):
    """How much of each key a range returns."""

    FULL = 0
    KEYS = 1
    """Values are empty."""
    COUNT = 2
    """Only the number of keys is returned."""


class Get(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True, tag=10
):
    """Read one key, as it is now or (`revision` > 0) as it was."""

    key: bytes
    revision: int = 0


class Range(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True, tag=11
):
    """Read the keys in [start, end), as they are now or (`revision` > 0) as they were.

    An empty `end` means no upper bound. `limit` 0 means the store's page limit. The minimum and
    maximum revisions (0: none) filter the keys before the limit is applied.
    """

    start: bytes = b""
    end: bytes = b""
    limit: int = 0
    revision: int = 0
    order: RangeOrder = RangeOrder.KEY
    direction: Direction = Direction.ASCENDING
    content: Content = Content.FULL
    min_mod_revision: int = 0
    max_mod_revision: int = 0
    min_create_revision: int = 0
    max_create_revision: int = 0


class Put(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True, tag=12
):
    """Write one key, and attach it to `lease` (0: to none)."""

    key: bytes
    value: bytes
    lease: int = 0


class Delete(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True, tag=13
):
    """Delete one key."""

    key: bytes


class DeleteRange(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True, tag=14
):
    """Delete the keys in [start, end); an empty `end` means no upper bound."""

    start: bytes
    end: bytes


class CompareTarget(enum.IntEnum):
    """The attribute that a condition compares. For an absent key, all but the value are 0."""

    VALUE = 0
    VERSION = 1
    CREATE_REVISION = 2
    MOD_REVISION = 3
    LEASE = 4


class CompareOperator(enum.IntEnum):
    """The operator of a condition: the key's attribute is on the left, the operand on the right."""

    EQUAL = 0
    NOT_EQUAL = 1
    LESS = 2
    GREATER = 3


class Compare(msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True):
    """One condition of a commit.

    With `end`, the condition must hold for every key in [key, end) (empty: no upper bound). As in
    etcd, any comparison of an absent key's value is false.
    """

    key: bytes
    target: CompareTarget
    operator: CompareOperator
    operand: int | bytes
    end: bytes | None = None


class Commit(
    msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True, tag=15
):
    """Run `then` if every condition holds, else `otherwise`: atomically, at one revision."""

    when: tuple[Compare, ...] = ()
    then: tuple[Get | Range | Put | Delete | DeleteRange | Commit, ...] = ()
    otherwise: tuple[Get | Range | Put | Delete | DeleteRange | Commit, ...] = ()


Operation: TypeAlias = Get | Range | Put | Delete | DeleteRange | Commit


class RangeResult(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=20):
    """One page of a range.

    `count` is the number of keys in the whole range (after the filters). `more` is true if there
    are more keys than the limit. `revision` is the store's revision at the read: use it to read
    the next pages of the same state.
    """

    items: tuple[KeyValue, ...]
    count: int
    revision: int
    more: bool = False


class DeleteResult(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=21):
    """The number of deleted keys, and the store's revision afterwards."""

    deleted: int
    revision: int


class CommitResult(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=22):
    """The result of a commit: one result per operation, and the store's revision afterwards.

    `succeeded` is true if the conditions held, so that `then` ran. The result of a put is its
    revision, the result of a get is the `KeyValue` or None.
    """

    succeeded: bool
    revision: int
    results: tuple[int | KeyValue | RangeResult | DeleteResult | CommitResult | None, ...]


class Enqueued(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=23):
    """The key that `enqueue` created, and its position in the order of its prefix."""

    key: bytes
    order: int


class Grant(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=24):
    """A new lease: its id, and its real time to live in seconds."""

    id: int
    ttl: float


class LeaseStatus(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=25):
    """A lease: its granted ttl and its remaining time, both in seconds, and its keys in order."""

    id: int
    ttl: float
    remaining: float
    keys: tuple[bytes, ...] = ()


Result: TypeAlias = (
    int | KeyValue | RangeResult | DeleteResult | CommitResult | Enqueued | Grant | None
)


class EventKind(enum.IntEnum):
    """Whether a key was written or deleted."""

    PUT = 0
    DELETE = 1


class Event(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One change of one key.

    For a deletion, `kv` holds the key and the revision of the deletion, with an empty value and
    version 0. `previous` is the version before the change, if the watch asked for it.
    """

    kind: EventKind
    kv: KeyValue
    previous: KeyValue | None = None


class WatchDetail(enum.IntEnum):
    """How much the events of a watch contain."""

    EVENT = 0
    PREVIOUS = 1
    """Events also contain the version before the change."""


class WatchRequest(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Watch one key (`end` None) or the keys in [key, end) (empty `end`: no upper bound).

    `from_revision` 0 starts with the first change after the watch was created.
    """

    key: bytes
    end: bytes | None = None
    from_revision: int = 0
    detail: WatchDetail = WatchDetail.EVENT


class WatchBatch(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The events of one revision that match a watch, in the order in which they happened.

    A batch without events reports progress: everything up to and including `revision` has been
    delivered.
    """

    revision: int
    events: tuple[Event, ...] = ()


def prefix_end(prefix: bytes) -> bytes:
    """Return the end of the range of all keys with this prefix (empty: no upper bound)."""
    stripped = prefix.rstrip(b"\xff")
    if not stripped:
        return b""
    return stripped[:-1] + bytes((stripped[-1] + 1,))


def prefix_range(prefix: bytes) -> Range:
    """Return the range of all keys with this prefix."""
    return Range(start=prefix, end=prefix_end(prefix))


def to_bytes(text: str | bytes) -> bytes:
    """Encode text as UTF-8; bytes stay."""
    return text.encode() if isinstance(text, str) else text
