"""What nodes send each other about shards, besides Raft's messages."""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from quorate.streams.topics import Partition


class AskRange(msgspec.Struct, array_like=True, frozen=True, tag=540):
    """Ask another member of a shard for the batches between two offsets."""

    group: int
    number: int
    partition: Partition
    offset: int
    end: int
    max_bytes: int = 0
    """How much it wants in one answer; 0: the usual amount."""


class RangeSent(msgspec.Struct, array_like=True, frozen=True, tag=541):
    """The first batches of a range. If `reached` is 0, the member does not have them."""

    group: int
    number: int
    reached: int = 0
    """The offset that the next request begins with. What is trimmed counts as a gap."""
    batches: bytes = b""
    purged: int = 0
    """The offset before which compaction may have removed tombstones there."""
    damaged_until: int = 0
    """If the member's copy is damaged at the offset: where that segment ends."""


class TopicDropped(msgspec.Struct, array_like=True, frozen=True, tag=542):
    """Tells the store's leader that a shard has forgotten a deleted topic."""

    shard: int
    topic_id: int


class SpaceLeft(msgspec.Struct, array_like=True, frozen=True, tag=543):
    """Says how many more bytes of messages the sender takes. It is repeated while these are few."""

    room: int


class Trimmed(msgspec.Struct, array_like=True, frozen=True, tag=544):
    """Tells a member whose disk is too full for entries where the partitions begin by now."""

    group: int
    starts: list[tuple[Partition, int]]


StreamMessage: TypeAlias = AskRange | RangeSent | TopicDropped | SpaceLeft | Trimmed
