"""Topics: their names, settings and limits, and their records in the store."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec
from msgspec.structs import asdict, replace

from quorate.errors import InvalidRequest, LimitExceeded

ROOT: Final = b"quorate.streams/"
"""The keys that only nodes write."""
TOPICS: Final = ROOT + b"topics/"
DELETED: Final = ROOT + b"deleted/"
"""`SHARD/ID` names a deleted topic, until that shard has dropped its partitions."""

KAFKA_TOPIC_ID: Final = 0
"""The id of all topics in a Kafka, as the offsets of their groups have it."""

UNLIMITED: Final = -1
DAY_MS: Final = 24 * 3600 * 1000
BATCH_BYTES: Final = 1024 * 1024 + 12
"""Kafka's default, for which its clients are set up."""
LARGE_BATCH_BYTES: Final = 4 * 1024 * 1024
"""The most that nodes of earlier releases take."""
BATCH_BYTES_MAX: Final = 24 * 1024 * 1024
AS_SENT: Final = -1
TOPIC_PARTITIONS_MAX: Final = 1_000
PARTITIONS_MAX: Final = 10_000
"""Of all topics together."""
LABELS_BYTES_MAX: Final = 4096
NAME_CHARACTERS_MAX: Final = 249
_NAME: Final = re.compile(rf"[A-Za-z0-9._-]{{1,{NAME_CHARACTERS_MAX}}}")


class TopicSettings(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a topic keeps, and what it takes."""

    keep_ms: int = UNLIMITED
    """Messages are deleted when they are older, by the time at which they were appended."""
    keep_bytes: int = UNLIMITED
    """The oldest messages of a partition are deleted while the rest has so many bytes."""
    compact: bool = False
    """Whether a message is deleted once a later one has its key."""
    tombstone_ms: int = DAY_MS
    """How long compaction keeps a message without a value."""
    batch_bytes: int = BATCH_BYTES
    """The limit of a batch, and so of a message."""
    labels: dict[str, str] = {}
    """Settings of Kafka's clients that change nothing here, to show them again."""
    compression: int = AS_SENT
    """The number of the compression that all batches get."""
    stamps_time: bool = False
    """Whether a message has the time of its append instead of its producer's."""
    time_before_ms: int = UNLIMITED
    time_after_ms: int = UNLIMITED
    """How far the producer's time may be before and after the leader's clock."""
    compact_after_ms: int = 0
    """Compaction leaves younger messages alone, by the time at which they were appended."""
    compact_within_ms: int = UNLIMITED
    """Compaction begins when a message is so old, however little there is to gain."""

    @property
    def needs_upgrade(self) -> bool:
        """Whether it promises something that nodes of earlier releases don't keep."""
        kept = self.keep_ms, self.keep_bytes, self.compact, self.tombstone_ms
        return self != TopicSettings(*kept, min(self.batch_bytes, LARGE_BATCH_BYTES), self.labels)


class SettingsChange(msgspec.Struct, frozen=True):
    """The settings that a client has read, and those that it wants instead."""

    before: TopicSettings
    after: TopicSettings

    def applied_to(self, current: TopicSettings) -> TopicSettings:
        """Return settings with only the differences, so that concurrent changes of others stay."""
        before, after = asdict(self.before), asdict(self.after)
        changed = {name: value for name, value in after.items() if value != before[name]}
        old, new = self.before.labels, self.after.labels
        labels = {name: e for name, e in current.labels.items() if name in new or name not in old}
        labels |= {name: each for name, each in new.items() if old.get(name) != each}
        return replace(current, **changed | {"labels": labels})


class Partition(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Names one partition. A topic that is deleted and created again has another id."""

    topic: str
    topic_id: int
    index: int

    def __str__(self) -> str:
        return f"partition {self.index} of the topic {self.topic!r}"


class TopicRecord(msgspec.Struct, frozen=True):
    """A topic, as the store has it."""

    name: str
    id: int
    shards: tuple[int, ...]
    """The shard of each partition."""
    settings: TopicSettings = TopicSettings()
    token: int = 0
    """The random number of the request that created it, so that a retry knows its own work."""

    def partition(self, index: int) -> Partition:
        """Return the name of one of its partitions."""
        return Partition(self.name, self.id, index)


encode_topic: Final = msgspec.json.Encoder().encode
decode_topic: Final = msgspec.json.Decoder(TopicRecord).decode


def check_name(name: str) -> None:
    """Raise InvalidRequest unless Kafka allows this name for a topic."""
    if not _NAME.fullmatch(name) or name in (".", ".."):
        raise InvalidRequest(
            f"invalid topic name {name[:300]!r}: use up to 249 ASCII letters, digits, '.', '_', '-'"
        )


def check_settings(settings: TopicSettings) -> None:
    """Raise InvalidRequest or LimitExceeded for settings that a topic can't have."""
    if min(settings.keep_ms, settings.keep_bytes) < UNLIMITED or settings.tombstone_ms < 0:
        raise InvalidRequest("a topic's retention time and size can't be negative")
    if not 0 <= settings.batch_bytes <= BATCH_BYTES_MAX:
        raise LimitExceeded(
            f"the batch size is {settings.batch_bytes} bytes, but the limit is {BATCH_BYTES_MAX}"
        )
    if UNLIMITED < settings.compact_within_ms < settings.compact_after_ms:
        raise InvalidRequest("the minimum compaction lag can't exceed the maximum")
    if len(encode_topic(settings.labels)) > LABELS_BYTES_MAX:
        raise LimitExceeded(f"the settings of a topic take more than {LABELS_BYTES_MAX} bytes")


def check_partitions(wanted: int, present: int, total: int) -> None:
    """Raise unless a topic with `present` partitions, of `total` in all, may have `wanted`."""
    if wanted < max(present, 1):
        least = f"the topic has {present} partitions, and that number can't be reduced"
        raise InvalidRequest(least if present else "a topic needs at least one partition")
    if wanted > TOPIC_PARTITIONS_MAX:
        raise LimitExceeded(
            f"the topic would have {wanted} partitions, but the limit is {TOPIC_PARTITIONS_MAX}"
        )
    if wanted > present and total - present + wanted > PARTITIONS_MAX:
        raise LimitExceeded(f"all topics together can have at most {PARTITIONS_MAX} partitions")


def spread(count: int, shards: Sequence[int], taken: Iterable[int]) -> tuple[int, ...]:
    """Return the shards for new partitions: in turn, from the one that has the fewest."""
    load = Counter(taken)
    order = sorted(shards, key=lambda shard: (load[shard], shard))
    return tuple(order[at % len(order)] for at in range(count))


def no_topic(name: str) -> InvalidRequest:
    """Return the error for a topic that does not exist."""
    return InvalidRequest(f"there is no topic {name!r}")
