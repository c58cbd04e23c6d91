"""The records of transactional ids and of groups in the store."""

from __future__ import annotations

import enum
from typing import Final

import msgspec

from quorate.protocol.consumer_groups import GroupRecord
from quorate.store.health import CLOCK_SKEW_MS
from quorate.store.types import Delete, KeyValue, Operation, Put
from quorate.streams.coordinator.keys import TRANSACTIONS, UNFINISHED, key_of
from quorate.streams.offsets import Committed, encode_committed, offset_key, pending_prefix
from quorate.streams.topics import DAY_MS, Partition

EXPIRY_MS: Final = 7 * DAY_MS
"""An id that was not used for so long is forgotten, as in Kafka."""


class State(enum.Enum):
    """How far the latest transaction is."""

    NONE = "none"
    OPEN = "open"
    COMMITTING = "committing"
    ABORTING = "aborting"
    """In these two it is decided, and some partitions may lack their marker."""
    COMMITTED = "committed"
    ABORTED = "aborted"


ENDING: Final = (State.COMMITTING, State.ABORTING)


class PendingOffset(msgspec.Struct, array_like=True, frozen=True):
    """An offset that is about to be committed."""

    group: str
    topic: str
    index: int
    committed: Committed
    noted: int = -1
    """The store's revision when a transaction got it; -1 in the records of earlier releases."""
    earlier: tuple[Committed, ...] = ()
    """What other transactions were about to commit for the partition then."""

    @property
    def place(self) -> tuple[str, str, int]:
        """Its group, topic and partition."""
        return self.group, self.topic, self.index

    @property
    def key(self) -> bytes:
        """The key of the committed offset."""
        return offset_key(*self.place)

    def operation(self) -> Operation:
        """Return what commits it. A negative offset stands for none."""
        if self.committed.offset < 0:
            return Delete(self.key)
        return Put(self.key, encode_committed(self.committed))

    def replaces(self, current: KeyValue | None) -> bool:
        """Return whether it was sent later than the committed offset. The last one sent wins."""
        if current is None or not 0 <= self.noted < current.mod_revision:
            return True
        return current.value in map(encode_committed, self.earlier)


class Transaction(msgspec.Struct, frozen=True, omit_defaults=True):
    """The producer that owns a transactional id, and its latest transaction."""

    producer: int
    epoch: int
    timeout_ms: int
    changed_ms: int
    """When the transaction began or ended, in Unix time."""
    state: State = State.NONE
    serial: int = 0
    partitions: tuple[tuple[int, Partition], ...] = ()
    """Each with its shard."""
    offsets: tuple[PendingOffset, ...] = ()
    renewed_from: tuple[int, int] | None = None
    """The producer and epoch before this one, if their client may still ask for this one."""
    successor: int = -1
    """The id under which the producer goes on after this transaction, its epochs being used up."""
    began_ms: int = -1
    is_fenced: bool = False
    """Whether its timeout or an administrator has aborted it, and not its producer."""

    @property
    def is_unfinished(self) -> bool:
        """Whether the coordinator has to watch it."""
        return self.state is State.OPEN or self.state in ENDING

    @property
    def next_owner(self) -> tuple[int, int]:
        """The producer and the epoch of the next transaction."""
        return (self.producer, self.epoch) if self.successor < 0 else (self.successor, 0)

    def is_overdue(self, now_ms: int, stamp_ms: int) -> bool:
        """Return whether the transaction is open for longer than its timeout.

        One that began in the future, by a clock that was set back since, would block its readers.
        """
        is_future = self.changed_ms - stamp_ms > CLOCK_SKEW_MS
        return self.state is State.OPEN and (
            is_future or now_ms - self.changed_ms > self.timeout_ms
        )

    def is_expired(self, now_ms: int) -> bool:
        """Return whether the id can be forgotten."""
        return not self.is_unfinished and now_ms - self.changed_ms > EXPIRY_MS


encode_transaction: Final = msgspec.json.Encoder().encode
decode_transaction: Final = msgspec.json.Decoder(Transaction).decode
decode_pending: Final = msgspec.json.Decoder(list[tuple[str, int]]).decode
encode_group: Final = msgspec.msgpack.Encoder().encode
_decode_group: Final = msgspec.msgpack.Decoder(GroupRecord).decode


def group_record_in(found: KeyValue | None) -> GroupRecord:
    """Return a stored record. The group's users can write the key, so it may hold anything."""
    try:
        return _decode_group(found.value) if found else GroupRecord()
    except msgspec.DecodeError, ValueError:
        return GroupRecord()


def operations(name: str, before: Transaction | None, after: Transaction) -> list[Operation]:
    """Return the writes that replace a record, with the keys that index it."""
    unfinished = key_of(UNFINISHED, name)
    writes: list[Operation] = [Put(key_of(TRANSACTIONS, name), encode_transaction(after))]
    if after.is_unfinished != (before is not None and before.is_unfinished):
        writes.append(Put(unfinished, b"") if after.is_unfinished else Delete(unfinished))
    earlier = before.offsets if before else ()
    if earlier == after.offsets:
        return writes
    for group in dict.fromkeys(each.group for each in (*earlier, *after.offsets)):
        key = key_of(pending_prefix(group), name)
        places = [(each.topic, each.index) for each in after.offsets if each.group == group]
        writes.append(Put(key, encode_transaction(places)) if places else Delete(key))
    return writes
