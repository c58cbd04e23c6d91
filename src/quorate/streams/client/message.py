"""`Message`: what a consumer gets, and `Assignment`: its progress in one partition."""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any, Final, Generic
from weakref import ReferenceType

import msgspec

from quorate.codecs.kafka.batches import Headers
from quorate.errors import InvalidRequest
from quorate.recipes.leases import SharedLease
from quorate.store.compare import create_revision, value
from quorate.store.types import Compare, Put
from quorate.streams.client.topic_ids import encode_offset, lowest_value
from quorate.streams.client.values import Value
from quorate.streams.offsets import offset_key, owners_prefix
from quorate.streams.topics import Partition

EPOCH: Final = datetime.fromtimestamp(0, UTC)
_UNREAD: Final = object()


class Ownership(msgspec.Struct, frozen=True):
    """A group's member owns a partition while its key has this create revision."""

    group: str
    token: int
    lease: ReferenceType[SharedLease]
    """Weak: it leads to the whole client, and the garbage collector can't see through messages."""

    @property
    def is_proven(self) -> bool:
        """Whether the member's lease certainly lasts."""
        lease = self.lease()
        return lease is not None and lease.proven


class Assignment:
    """One partition of one consumer. `done` <= `delivered` <= `fetched`."""

    def __init__(
        self,
        partition: Partition,
        shard: int,
        offset: int,
        decode: Callable[[bytes], Any],
        owner: Ownership | None = None,
    ) -> None:
        self.partition = partition
        self.shard = shard
        self.decode = decode
        self.owner = owner
        self.committed = offset
        self.done: int = offset
        self.delivered: int = offset
        self.fetched: int = offset
        self.batches: deque[bytes] = deque()
        self.stop: int | None = None
        """Where the partition ended when it was first read."""
        self.may_skip = False
        """Whether it shall begin at the first message, whichever that is by then."""
        self.is_leaving = False
        self.is_busy = False
        """Whether the program may be working on its messages. It is handed over afterwards."""
        self.is_concurrent = False
        self.is_left_out = False
        """Whether its shard is being asked without it, because its batches are not taken."""
        self.awaited: list[int] = []
        """The offsets that transactions have set out to commit, in order."""

    @property
    def is_active(self) -> bool:
        """Whether its messages may be given to the program."""
        return not self.is_leaving and (self.owner is None or self.owner.is_proven)

    @property
    def is_leased(self) -> bool:
        """Whether no other member can have taken it over, also while it is leaving."""
        return self.owner is not None and self.owner.is_proven

    def rewind(self, offset: int) -> None:
        """Go on at an offset."""
        self.done = self.delivered = self.fetched = offset
        self.batches.clear()

    def is_owned(self) -> Compare:
        """Return the condition that the consumer has not been expelled."""
        assert self.owner is not None
        prefix = owners_prefix(self.owner.group, self.partition.topic)
        return create_revision(prefix + b"%d" % self.partition.index) == self.owner.token

    def commit_of(self, offset: int) -> Put:
        """Return the write that sets the group's offset."""
        assert self.owner is not None
        key = offset_key(self.owner.group, self.partition.topic, self.partition.index)
        return Put(key, encode_offset(offset, self.partition.topic_id))

    def is_before(self, offset: int) -> Compare:
        """Return the condition that the group's offset is lower."""
        return value(self.commit_of(offset).key) < lowest_value(offset, self.partition.topic_id)

    def consume(self, first: int, last: int) -> tuple[list[Compare], Put]:
        """Return what a transaction requires and writes to consume these offsets exactly once.

        The consumer delivers them again unless that is committed. Raises InvalidRequest.
        """
        if self.owner is None:
            raise InvalidRequest(
                "a transaction can only consume messages of a group: use consume(group=...)"
            )
        if self.is_concurrent:
            raise InvalidRequest(
                "work() completes messages out of order, so a transaction can't consume them: use "
                "consume() or batches()"
            )
        self.expect(last + 1)
        conditions = [self.is_owned(), self.is_before(first + 1), *self.leaves_no_gap(first)]
        return conditions, self.commit_of(last + 1)

    def expect(self, offset: int) -> None:
        """Let the messages before an offset come again, unless a transaction commits it."""
        place = bisect_right(self.awaited, offset - 1)
        if self.awaited[place : place + 1] != [offset]:
            self.awaited.insert(place, offset)

    def leaves_no_gap(self, first: int) -> list[Compare]:
        """Return the condition that the transactions for earlier messages were committed."""
        earlier = bisect_right(self.awaited, first)
        if not earlier:
            return []
        last = self.awaited[earlier - 1] - 1
        above = lowest_value(last, self.partition.topic_id) + b"~"  # metadata follows a space
        return [value(self.commit_of(last).key) > above]


class Message(msgspec.Struct, Generic[Value], eq=False, gc=False):
    """A message of a topic."""

    offset: int
    """Its position in its partition. Compaction and Kafka transactions leave gaps."""
    time_ms: int
    """The timestamp that its producer set, in Unix milliseconds."""
    key: bytes | None
    data: bytes | None
    """The bytes of the value; None in a tombstone."""
    headers: Headers
    """Pairs of a name and bytes. Names may repeat; `dict(message.headers)` keeps the last value."""
    assignment: Assignment
    _value: Any = _UNREAD

    @property
    def value(self) -> Value:
        """The value, or None in a tombstone. Raises InvalidRequest if it is of another type."""
        if self.assignment.decode is bytes:
            return self.data  # type: ignore[return-value]  # a cast would be another call
        if self._value is _UNREAD:
            try:
                self._value = None if self.data is None else self.assignment.decode(self.data)
            except (ValueError, RecursionError) as error:
                raise InvalidRequest(
                    f"the message at offset {self.offset} of {self.assignment.partition} does not "
                    f"match the topic's type: {error}"
                ) from error
        found: Value = self._value
        return found

    def _forget_value(self) -> None:
        """Decode the value again when it is next read."""
        self._value = _UNREAD

    @property
    def topic(self) -> str:
        """The name of its topic."""
        return self.assignment.partition.topic

    @property
    def partition(self) -> int:
        """The number of its partition."""
        return self.assignment.partition.index

    @property
    def time(self) -> datetime:
        """`time_ms`, in UTC. Raises InvalidRequest if no datetime can hold it."""
        try:
            return EPOCH + timedelta(milliseconds=self.time_ms)
        except OverflowError:
            raise InvalidRequest(f"the time of {self!r} is {self.time_ms}: use time_ms") from None

    @property
    def token(self) -> int:
        """A fencing token that increases with each owner of the partition; 0 without a group."""
        return self.assignment.owner.token if self.assignment.owner else 0

    def __repr__(self) -> str:
        place = f"{self.topic}/{self.partition}@{self.offset}"
        return f"Message({place}, key={self.key!r:.80}, data={self.data!r:.80})"
