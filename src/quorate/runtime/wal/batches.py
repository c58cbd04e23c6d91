"""What the records of the write-ahead log hold: the writes of groups, and checkpoints."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from quorate.protocol.raft.messages import Entry, EntryKind, HardState

LARGEST_BODY = 2**32 - 1


class GroupWrite(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One group's part of a batch. Truncation comes first, then the snapshot, then the entries.

    - `entries` are contiguous. They replace all older entries from the same index on. The first may
      be at most one past the end.
    - `truncate_from`: the entries from this index on are removed; 0 removes none.
    - `snapshot`: (index, term) of a durable snapshot. If it is past the end of the log, it replaces
      the whole log, and entries continue at its index plus one. Otherwise nothing is removed;
      `Wal.release` does that.
    """

    group: int
    hard_state: HardState | None = None
    entries: Sequence[Entry] = ()
    truncate_from: int = 0
    snapshot: tuple[int, int] | None = None


class GroupMark(msgspec.Struct, array_like=True, gc=False):
    """The state of one group that must outlive the deletion of old segments."""

    group: int
    hard_state: HardState = HardState()
    snapshot: tuple[int, int] = (0, 0)
    last: int = 0
    """The index of the last entry, or of the snapshot that replaced it."""
    low_water: int = 1
    """Entries below this index are not needed."""
    last_term: int = 0
    """At least the term of the last entry. 0 in checkpoints of earlier releases."""


_encoder = msgspec.msgpack.Encoder()
_batch_decoder = msgspec.msgpack.Decoder(list[GroupWrite])
_checkpoint_decoder = msgspec.msgpack.Decoder(list[GroupMark])


def encode_batch(writes: Sequence[GroupWrite]) -> bytes:
    """Encode the body of a batch. Raises ValueError if it is too large for a record."""
    body = _encoder.encode(writes)
    if len(body) > LARGEST_BODY:
        raise ValueError(f"a batch of {len(body)} bytes does not fit a record: split it")
    return body


def decode_batch(body: bytes) -> list[GroupWrite]:
    """Decode the body of a batch. Raises msgspec.DecodeError."""
    return _batch_decoder.decode(body)


def encode_checkpoint(marks: Sequence[GroupMark]) -> bytes:
    """Encode the body of a checkpoint."""
    return _encoder.encode(marks)


def decode_checkpoint(body: bytes) -> list[GroupMark]:
    """Decode the body of a checkpoint. Raises msgspec.DecodeError."""
    return _checkpoint_decoder.decode(body)


def behind_snapshot(
    waiting: Sequence[GroupWrite], group: int, index: int, last: int
) -> list[GroupWrite] | None:
    """Return what is left of writes once a snapshot at `index` is noted before them.

    `last` is the group's last index on disk. None if the order matters: a write replaces entries.
    """
    left = []
    for write in waiting:
        if write.group != group:
            left.append(write)
            continue
        if write.truncate_from or write.snapshot is not None:
            return None
        if write.entries and write.entries[0].index != last + 1:
            return None
        last += len(write.entries)
        later = [entry for entry in write.entries if entry.index > index]
        left.append(GroupWrite(group, write.hard_state, later))
    return left


def without_replaced(waiting: Sequence[GroupWrite], last: int) -> list[GroupWrite] | None:
    """Return a batch that ends with a snapshot, without the entries that this replaces anyway.

    `last` is the group's last index on disk. None if the snapshot is not past all its entries.
    """
    *earlier, final = waiting
    own = [write for write in earlier if write.group == final.group]
    last = max([last, *(write.entries[-1].index for write in own if write.entries)])
    if final.snapshot is None or final.snapshot[0] <= last:
        return None
    stripped = (
        msgspec.structs.replace(write, entries=()) if write.group == final.group else write
        for write in earlier
    )
    return [*stripped, final]


def is_essential(writes: Sequence[GroupWrite]) -> bool:
    """Return whether the cluster needs this batch, and it has no user data.

    Such a batch may use the reserve when the disk is full.
    """
    return all(entry.kind is not EntryKind.NORMAL for write in writes for entry in write.entries)
