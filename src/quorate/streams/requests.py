"""What clients ask nodes about streams, and the answers."""

from __future__ import annotations

from typing import Final, TypeAlias

import msgspec

from quorate.kv.requests import RecoverGroup, encode
from quorate.streams.commands import ClientCommand, Code, Written
from quorate.streams.topics import (
    BATCH_BYTES_MAX,
    Partition,
    SettingsChange,
    TopicRecord,
    TopicSettings,
)

SERVICE: Final = "streams"
UPGRADE_VERSION: Final = 2
"""The command `Upgrade`, and the message `Trimmed`."""
SETTINGS_VERSION: Final = 3
"""The settings for which `needs_upgrade` holds, and version 2 of Kafka's transactions."""
VERSION: Final = SETTINGS_VERSION
WRITE_BYTES_MAX: Final = BATCH_BYTES_MAX + 1024 * 1024
"""The batches of one request. They become one entry."""
FETCH_BYTES_MAX: Final = 4 * 1024 * 1024
"""An answer stops growing at this size. Its last batch may go beyond."""
WAIT_SECONDS_MAX: Final = 5.0
"""A fetch waits no longer, so that a leader that was cut off is left."""
NO_TIME: Final = -1


class _Message(msgspec.Struct, array_like=True, frozen=True):
    id: int


class DescribeTopics(_Message, frozen=True, tag=500):
    """Ask any node for some topics, or with None for all that the user may use."""

    names: tuple[str, ...] | None = None


class CreateTopic(_Message, frozen=True, tag=501):
    """Ask the store's leader for a topic, unless it exists."""

    name: str
    partitions: int
    settings: TopicSettings
    token: int
    revision: int | None = None
    """That of a `TopicsDescribed` from before the first attempt. Older nodes ignore it."""


class AlterTopic(_Message, frozen=True, tag=502):
    """Ask the store's leader for more partitions (0: as many), or other settings."""

    name: str
    partitions: int
    settings: SettingsChange | None
    revision: int | None = None
    """As in `CreateTopic`."""


class DeleteTopic(_Message, frozen=True, tag=503):
    """Ask the store's leader to delete a topic, unless its name belongs to a later one."""

    name: str
    topic_id: int


class Write(_Message, frozen=True, tag=504):
    """Ask a shard's leader to apply commands, in order."""

    shard: int
    commands: tuple[ClientCommand, ...]


class Read(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Where to read in one partition."""

    partition: Partition
    offset: int
    max_bytes: int = 1024 * 1024


class Fetch(_Message, frozen=True, tag=505):
    """Ask a shard's leader for batches. It waits up to `wait` seconds for `min_bytes`.

    The first partition that has any gives at least one batch, however small the limits are.
    """

    shard: int
    reads: tuple[Read, ...]
    wait: float = 0.0
    min_bytes: int = 1
    max_bytes: int = FETCH_BYTES_MAX
    committed: bool = True
    """Whether it stops at open transactions, and leaves out the batches of aborted ones."""


class Inspect(_Message, frozen=True, tag=506):
    """Ask a shard's leader for the state of partitions, each with a time to find or `NO_TIME`."""

    shard: int
    partitions: tuple[tuple[Partition, int], ...]
    wants_producers: bool = False
    age_ms: int = 0
    """If it is set, `found` is the first batch that was appended within so long a time."""


class RecoverShard(RecoverGroup, frozen=True, tag=507):
    """Ask any node to bring a shard back from its best copy. Its `name` is its number."""


class Fetched(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What one partition gives."""

    code: Code = Code.OK
    start: int = 0
    end: int = 0
    stable: int = 0
    """The first offset of the oldest open transaction, or else `end`."""
    batches: bytes = b""
    """Whole batches. The first may begin before the offset. An empty one stands for a gap."""
    message: str = ""
    damaged_until: int = 0
    """If no node has an intact copy at the offset: where reading can go on."""


class ProducerInfo(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What a partition knows of a producer."""

    id: int
    epoch: int
    last_sequence: int
    seen_ms: int
    open_since: int
    """The first offset of its open transaction, or -1."""


class PartitionInfo(msgspec.Struct, array_like=True, frozen=True):
    """The state of one partition."""

    code: Code = Code.OK
    start: int = 0
    end: int = 0
    stable: int = 0
    size_bytes: int = 0
    found: tuple[int, int] | None = None
    """The offset and the time of the first message that is not older than the time."""
    transactions: tuple[tuple[int, int, int], ...] = ()
    """The producer, epoch and serial of each open transaction."""
    onces: tuple[bytes, ...] = ()
    cursors: dict[str, bytes] = {}
    message: str = ""
    producers: tuple[ProducerInfo, ...] = ()
    """Only if the request wants them."""


class TopicsDescribed(_Message, frozen=True, tag=520):
    """The topics that exist, by name. It also answers the changes of a topic."""

    topics: tuple[TopicRecord, ...] = ()
    denied: tuple[str, ...] = ()
    """Those of the names that the user may neither read nor write."""
    revision: int | None = None
    """That of the store. None from older nodes."""
    is_stale: bool = False
    """A change was not made, because the topic may have changed after the request's revision."""


class WriteDone(_Message, frozen=True, tag=521):
    """The outcome of each command."""

    outcomes: list[Written]


class FetchDone(_Message, frozen=True, tag=522):
    """What each read gives."""

    partitions: list[Fetched]


def encode_fetched(answer: FetchDone) -> tuple[bytes, memoryview, bytes]:
    """Return the encoded answer for one partition in three parts, without copying its batches."""
    (fetched,) = answer.partitions
    empty = encode(FetchDone(answer.id, [msgspec.structs.replace(fetched, batches=b"")]))
    end = encode(fetched.message) + encode(fetched.damaged_until)
    # Empty batches are two bytes. A longer length takes five (bin 32 of MessagePack).
    head = empty[: -len(end) - 2] + b"\xc6" + len(fetched.batches).to_bytes(4)
    return head, memoryview(fetched.batches), end


class Inspected(_Message, frozen=True, tag=523):
    """The state of each partition."""

    partitions: list[PartitionInfo]
    in_sync: tuple[int, ...] = ()
    """The nodes whose copies keep up with the leader's, which is the first."""


TopicRequest: TypeAlias = CreateTopic | AlterTopic | DeleteTopic
ShardRequest: TypeAlias = Write | Fetch | Inspect
StreamRequest: TypeAlias = DescribeTopics | TopicRequest | ShardRequest | RecoverShard
StreamAnswer: TypeAlias = TopicsDescribed | WriteDone | FetchDone | Inspected
