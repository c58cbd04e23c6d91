"""The commands in a shard's log, and their outcomes. All may be sent again, unless they say so."""

from __future__ import annotations

import enum
from typing import Final, TypeAlias

import msgspec

from quorate.streams.topics import Partition


class Code(enum.IntEnum):
    """What happened to one partition of a request. Those from 0 on are Kafka's error codes."""

    OK = 0
    OUT_OF_RANGE = 1
    CORRUPT = 2
    UNKNOWN_PARTITION = 3
    IN_DOUBT = 7
    """A retry was rejected, but an earlier attempt may take effect. Only clients set it."""
    TOO_LARGE = 10
    INVALID_TIMESTAMP = 32
    OUT_OF_SEQUENCE = 45
    FENCED = 47
    NO_TRANSACTION = 48
    OTHER_TRANSACTION = 51
    STORAGE = 56
    """The disk is full, or no node has an intact copy of these messages."""
    UNKNOWN_COMPRESSION = 76
    INVALID_RECORD = 87
    CURSOR_MOVED = -2
    STALE = -3
    """The leader's state of the store was too old. Clients never see it."""


class Written(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The outcome of a command."""

    code: Code = Code.OK
    offset: int = -1
    """That of the batch's first message, also for a repetition; -1 if that is not known."""
    start: int = 0
    """The partition's first offset."""
    message: str = ""
    time_ms: int = -1
    """The time that the messages have got, in a topic that stamps them."""


def after_doubt(outcome: Written) -> Written:
    """Return the outcome of an append or a trim whose earlier attempt had no answer."""
    if outcome.code not in _OF_THE_MOMENT:
        return outcome
    message = f"an earlier attempt may succeed; the last one failed with: {outcome.message}"
    return Written(Code.IN_DOUBT, message=message)


_OF_THE_MOMENT: Final = (
    Code.OUT_OF_RANGE,
    Code.UNKNOWN_PARTITION,
    Code.TOO_LARGE,
    Code.INVALID_TIMESTAMP,
    Code.STORAGE,
    Code.INVALID_RECORD,
)
"""Rejections that another copy of the request may escape, since the topic or the time changes."""


class Cursor(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A writer's position in its source. A partition keeps it, and moves it with the batch."""

    name: str
    before: bytes
    """Empty at first. With any other position, the outcome is CURSOR_MOVED."""
    after: bytes


class _Command(msgspec.Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    partition: Partition


class Append(_Command, frozen=True, tag=1):
    """Append one batch. A repetition is noticed by its producer's sequence, `once`, or `cursor`."""

    batch: bytes
    """It may be empty if there is a cursor."""
    once: bytes = b""
    """A key of the store. The batch is appended once while that exists, and never afterwards."""
    cursor: Cursor | None = None
    revision: int = 0
    """The revision at which the leader has seen the key `once`. It sets this itself."""
    is_oldest: bool = False
    """Whether no earlier batch of its producer is missing, so that any sequence may be the first.

    Kafka's producers go on counting when a topic is deleted and created again.
    """


class Begin(_Command, frozen=True, tag=2):
    """Let a partition take the batches of a transaction of Kafka's protocol."""

    producer: int
    epoch: int
    serial: int
    """It rises with each transaction of the producer, so that late commands do no harm."""


class End(_Command, frozen=True, tag=3):
    """Commit or abort the producer's transactions up to `serial`. A higher epoch fences it."""

    producer: int
    epoch: int
    serial: int
    commits: bool


class Trim(_Command, frozen=True, tag=4):
    """Delete the messages before an offset; with -1, all."""

    offset: int


class Load(_Command, frozen=True, tag=5):
    """Append batches of a backup under their own offsets. Those before the end are skipped."""

    batches: bytes
    onces: tuple[bytes, ...] = ()
    cursors: dict[str, bytes] = {}
    revision: int = 0
    """As that of `Append`. The keys `onces` must exist by then, or they are forgotten."""


class Drop(msgspec.Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=6):
    """Forget a deleted topic. Only the leader proposes it."""

    topic_id: int


class Forget(msgspec.Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=7):
    """Forget the keys `once` that the store lacked at a revision. Only the leader proposes it."""

    keys: tuple[bytes, ...]
    revision: int


class Upgrade(msgspec.Struct, array_like=True, frozen=True, forbid_unknown_fields=True, tag=8):
    """Count producers by topic from now on. The leader proposes it once all nodes know it."""


ClientCommand: TypeAlias = Append | Begin | End | Trim | Load
Command: TypeAlias = ClientCommand | Drop | Forget | Upgrade


class Entry(msgspec.Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """An entry of a shard's log."""

    time_ms: int
    commands: list[Command]


encode_entry: Final = msgspec.msgpack.Encoder().encode
decode_entry: Final = msgspec.msgpack.Decoder(Entry).decode


def size_of(command: Command) -> int:
    """Return how many bytes of messages a command has."""
    if isinstance(command, Append):
        return len(command.batch)
    return len(command.batches) if isinstance(command, Load) else 0
