"""The messages between coordinator and owners of a key, and the record that an owner stores.

`operation` is the coordinator's number for an operation; the answer has the same number.

The newest write wins. It is found by hybrid time: the wall clock in milliseconds, raised above
every time that the node has seen. A deletion is stored like any other write. Otherwise the deleted
value would come back from an owner that missed the deletion.
"""

from __future__ import annotations

from typing import Final, TypeAlias

import msgspec


class Store(msgspec.Struct, frozen=True, array_like=True, tag=110):
    """Store new records, except where the owner has a newer one."""

    operation: int
    epoch: int
    records: tuple[tuple[bytes, bytes], ...]


class Keep(msgspec.Struct, frozen=True, array_like=True, tag=113):
    """Store copies of another owner's records, except where the owner has a newer one."""

    operation: int
    epoch: int
    records: tuple[tuple[bytes, bytes], ...]


class Fetch(msgspec.Struct, frozen=True, array_like=True, tag=111):
    """Return your records of these keys."""

    operation: int
    epoch: int
    keys: tuple[bytes, ...]
    max_bytes: int = 0
    """Stop after the record that reaches this size; 0: never. Older nodes ignore it."""


class Scan(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=112):
    """Return up to `limit` keys with this prefix, starting after the key `after`."""

    operation: int
    epoch: int
    prefix: bytes
    after: bytes
    limit: int


class Stored(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=115):
    """All records are durable, except those for which the owner has a newer one."""

    operation: int
    overtaken: tuple[tuple[int, int], ...] = ()
    """The indexes of the records that were not stored, and the hybrid times of the newer ones."""


class Fetched(msgspec.Struct, frozen=True, array_like=True, tag=116):
    """The owner's durable record of each key, or of the first ones; None if it has none."""

    operation: int
    records: tuple[bytes | None, ...]


class Scanned(msgspec.Struct, frozen=True, array_like=True, tag=118):
    """The next keys in order, including deleted ones; `more` is true if the page was full."""

    operation: int
    keys: tuple[bytes, ...]
    more: bool


class OtherView(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=117):
    """The owner has another placement table; a quorum must not mix answers of two tables."""

    operation: int
    epoch: int


Request: TypeAlias = Store | Keep | Fetch | Scan
Answer: TypeAlias = Fetched | Scanned
Reply: TypeAlias = Stored | Answer | OtherView


# Records.

COUNT_BITS: Final = 16
"""The low bits of a hybrid time: a counter within one millisecond."""


class Draft(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A write that has no hybrid time yet. `value` None deletes the key."""

    key: bytes
    value: bytes | None
    expires_ms: int = 0
    """When the entry expires, in Unix milliseconds; 0: never."""
    idle_ms: int = 0
    """The entry expires if it is not read for this long, in milliseconds; 0: never."""


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False, tag=1):
    """The last write of a key. `time` is its hybrid time, taken from the clock of `node`."""

    time: int
    node: int
    value: bytes | None
    expires_ms: int = 0
    idle_ms: int = 0
    read_ms: int = 0
    """The approximate time of the last read; only for entries with `idle_ms`."""

    def is_live(self, now_ms: int) -> bool:
        """Return whether the entry has a value that has not expired."""
        if self.value is None or 0 < self.expires_ms <= now_ms:
            return False
        return not 0 < self.idle_ms <= now_ms - self.used_ms

    @property
    def used_ms(self) -> int:
        """The time of the last write or read, in Unix milliseconds."""
        return max(self.time >> COUNT_BITS, self.read_ms)


encode_record = msgspec.msgpack.Encoder().encode
decode_record = msgspec.msgpack.Decoder(Entry).decode


def hybrid_time(wall_ms: int) -> int:
    """Return the first hybrid time of a millisecond."""
    return wall_ms << COUNT_BITS


def newest(one: Entry, other: Entry) -> Entry:
    """Return the newer of two entries. All owners choose the same one, in whatever order they come.

    Times can be equal when a read has extended an entry, or when a machine was cloned.
    """
    if one.time != other.time:
        return one if one.time > other.time else other
    return max(one, other, key=_rank)


def _rank(entry: Entry) -> tuple[int, bool, bytes, int]:
    return entry.node, entry.value is None, entry.value or b"", entry.read_ms
