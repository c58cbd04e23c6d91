"""Reads the write-ahead log at the start of a node, and repairs or refuses it.

Batch b+1 is written only after batch b was synced. So if the bytes at the position of batch b+1 are
not a valid batch, there are two cases:

- There is an intact header of batch b+2 or later, or the file of marks names b+1 or a later batch.
  Then b+1 was durable, and somebody may rely on it: `LogDamaged` is raised, and `salvage` goes on.
- Otherwise b+1 was being written when the node stopped. Nobody was told that it is durable, so it
  is removed.

So damage to the last batches goes unnoticed only if the node crashed before it marked them.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import msgspec

from quorate.errors import ConfigurationError, LogDamaged
from quorate.protocol.raft.messages import Entry, HardState
from quorate.runtime.ports import Files
from quorate.runtime.wal import batches, records
from quorate.runtime.wal.batches import GroupMark, GroupWrite
from quorate.runtime.wal.marks_file import NAME, Marks, read_marks
from quorate.runtime.wal.records import Header, Preamble, RecordKind
from quorate.runtime.wal.retention import SegmentRetention, measure
from quorate.runtime.wal.segment import SLICE_BYTES, Segment, segment_path, sequence_of, write_zeros

WAY_OUT = (
    "Starting from it could lose acknowledged writes. Replace this member: remove it from the "
    "cluster and add it again with an empty directory, so that the others restore it. If the "
    "others no longer have a quorum, see `quorate recover`. If there are no others, restore a "
    "backup."
)


@dataclass
class RecoveredGroup:
    """The content of the log for one group."""

    hard_state: HardState
    """Its commit index is never after the last entry."""
    entries: list[Entry]
    """Contiguous entries. They start at or before the snapshot's index + 1."""
    snapshot: tuple[int, int]
    """(index, term) of the newest snapshot that was noted in the log; (0, 0) is none."""

    @property
    def last(self) -> tuple[int, int]:
        """(index, term) of the last entry, or of the snapshot if that is later."""
        end = (self.entries[-1].index, self.entries[-1].term) if self.entries else (0, 0)
        return max(end, self.snapshot)

    def follows(self, index: int, term: int) -> bool:
        """Return whether the log goes on after a snapshot at (index, term), without a hole."""
        entries = self.continuing(index, term)
        return (entries[0].index if entries else self.snapshot[0] + 1) <= index + 1

    def continuing(self, index: int, term: int) -> list[Entry]:
        """Return the entries that follow a snapshot at (index, term).

        A received snapshot is written before it is noted in the log. After a crash in between, the
        log may have another leader's entries at this index and after it. These don't follow the
        snapshot. Once it is noted in the log, all entries after it are valid.
        """
        if self.snapshot[0] < index:
            at = next((entry for entry in self.entries if entry.index == index), None)
            if at is not None and at.term != term:
                return []
        return [entry for entry in self.entries if entry.index > index]


@dataclass
class Recovered:
    """A log that is ready for new batches."""

    segments: list[Segment]
    """In order. New batches go to the last one."""
    spare: Segment | None
    """A prepared segment after the last one."""
    marks: SegmentRetention
    groups: dict[int, RecoveredGroup]
    salt: int
    chain: int
    batch: int


class _Tail:
    """The entries of one group that were replayed so far, from index `first` on."""

    __slots__ = ("entries", "first")

    def __init__(self, first: int) -> None:
        self.first = first
        self.entries: list[Entry] = []

    def apply(self, write: GroupWrite, mark: GroupMark) -> None:
        """Apply a write to the entries. `mark` is the group's state before it."""
        effect = measure(write, mark.last, mark.snapshot[0])
        if effect.replaced or effect.kept < self.first:
            self.first = effect.kept + 1
            self.entries.clear()
        else:
            del self.entries[effect.kept + 1 - self.first :]
        self.entries.extend(write.entries)


class _Replay:
    """Reads the records in order, and collects the state that they describe."""

    def __init__(self) -> None:
        self.marks = SegmentRetention()
        self.tails: dict[int, _Tail] = {}
        self.salt = 0
        self.chain = 0
        self.batch = 0
        self.last_record = 0
        """The offset of the last batch in the current segment."""

    def begin(self, segment: Segment, image: bytes) -> None:
        """Read the start of the oldest segment. Raises LogDamaged if it is not intact.

        A crash can't damage it: a new log gets its name only when its start is durable, and older
        segments are deleted only after a synced batch in the next one.
        """
        preamble = _read_preamble(segment, image)
        if preamble is None:
            raise damaged(segment.path, 0, "the opening of the oldest segment is damaged")
        self.salt = preamble.salt
        self.chain = preamble.chain
        offset = records.PREAMBLE_BYTES
        header = records.read_header(image, offset, self.salt)
        if header is None or header.kind != RecordKind.CHECKPOINT:
            raise damaged(segment.path, offset, "the checkpoint of the oldest segment is damaged")
        self.batch = header.batch - 1
        marks = self._open(segment, image)
        if marks is None:
            raise damaged(segment.path, offset, "the checkpoint of the oldest segment is damaged")
        self.marks = SegmentRetention(marks)
        # The entries before the checkpoint are in deleted segments.
        self.tails = {mark.group: _Tail(mark.last + 1) for mark in marks}

    def go_on(self, segment: Segment, image: bytes) -> bool:
        """Continue with the next segment. Return False if its start is not intact."""
        marks = self._open(segment, image)
        if marks is None:
            return False
        known = self.marks.groups
        for mark in marks:
            mine = known.get(mark.group)
            if mine is None or _identity(mine) != _identity(mark):
                raise damaged(segment.path, 0, "the checkpoint contradicts the log before it")
            mine.low_water = max(mine.low_water, mark.low_water)
        if len(marks) != len(known):
            raise damaged(segment.path, 0, "the checkpoint contradicts the log before it")
        return True

    def _open(self, segment: Segment, image: bytes) -> list[GroupMark] | None:
        """Read preamble and checkpoint. Return the marks, or None if they are not intact."""
        preamble = _read_preamble(segment, image)
        if preamble is None:
            return None
        if (preamble.salt, preamble.sequence) != (self.salt, segment.sequence):
            raise damaged(segment.path, 0, "the segment belongs to another log or another place")
        offset = records.PREAMBLE_BYTES
        header = records.read_header(image, offset, self.salt)
        if header is None or header.batch != self.batch + 1:
            return None
        body = records.read_body(image, offset, header)
        if body is None:
            return None
        if preamble.chain != self.chain:
            raise damaged(segment.path, 0, "the segment does not continue the one before it")
        marks = self._decode_checkpoint(segment, offset, header, body)
        self.chain = header.chain
        self.last_record = 0
        segment.end = offset + records.record_bytes(body)
        return marks

    def _decode_checkpoint(
        self, segment: Segment, offset: int, header: Header, body: bytes
    ) -> list[GroupMark]:
        if header.kind != RecordKind.CHECKPOINT or not header.follows(self.chain):
            raise damaged(segment.path, offset, "the checkpoint does not follow its preamble")
        try:
            return batches.decode_checkpoint(body)
        except msgspec.DecodeError as error:
            raise damaged(segment.path, offset, f"the checkpoint is invalid: {error}") from None

    def read_batches(self, segment: Segment, image: bytes) -> None:
        """Apply the batches of a segment, up to the first bytes that are not a valid batch."""
        opening = segment.end
        while (header := records.read_header(image, segment.end, self.salt)) is not None:
            if header.batch != self.batch + 1:
                return
            body = records.read_body(image, segment.end, header)
            if body is None:
                return
            self._apply(segment, header, body)
            if segment.end != opening:
                self.last_record = segment.end
            segment.end += records.record_bytes(body)

    def _apply(self, segment: Segment, header: Header, body: bytes) -> None:
        offset = segment.end
        if header.kind != RecordKind.BATCH or not header.follows(self.chain):
            raise damaged(segment.path, offset, "the record does not follow the one before it")
        try:
            for write in batches.decode_batch(body):
                mark = self.marks.groups.get(write.group)
                tail = self.tails.setdefault(write.group, _Tail(1))
                tail.apply(write, mark if mark is not None else GroupMark(write.group))
                self.marks.apply((write,), segment.sequence, offset)
        except (msgspec.DecodeError, ValueError) as error:
            raise damaged(segment.path, offset, f"the batch is invalid: {error}") from None
        self.chain = header.chain
        self.batch = header.batch

    def groups(self, oldest: Segment) -> dict[int, RecoveredGroup]:
        """Return the recovered groups. Raises LogDamaged if needed entries are missing."""
        recovered = {}
        for group, tail in sorted(self.tails.items()):
            mark = self.marks.groups[group]
            if tail.first > mark.snapshot[0] + 1:
                raise damaged(
                    oldest.path,
                    0,
                    f"entries {mark.snapshot[0] + 1} to {tail.first - 1} of group {group} are "
                    "missing: segments before this one were removed",
                )
            mark.low_water = max(mark.low_water, tail.first)
            state = mark.hard_state
            if state.commit > mark.last:
                state = msgspec.structs.replace(state, commit=mark.last)
            entries = tail.entries[mark.low_water - tail.first :]
            mark.last_term = mark.last_term or (entries[-1].term if entries else mark.snapshot[1])
            recovered[group] = RecoveredGroup(state, entries, mark.snapshot)
        return recovered


def recover(files: Files, directory: str) -> Recovered | None:
    """Read the log in `directory`, and remove an incomplete last batch. None if there is no log.

    Raises LogDamaged, ConfigurationError (newer format) and OSError.
    """
    segments = _open_segments(files, directory)
    if not segments:
        return None
    try:
        replay = _Replay()
        used = _replay_segments(replay, segments)
        _refuse_marked(replay, segments[used - 1], read_marks(files, directory))
        groups = replay.groups(segments[0])
        _repair(segments[used - 1], segments[used:], replay)
        spare = _keep_one(files, directory, segments[used:])
    except BaseException:
        for segment in segments:
            segment.file.close()
        raise
    return Recovered(
        segments=segments[:used],
        spare=spare,
        marks=replay.marks,
        groups=groups,
        salt=replay.salt,
        chain=replay.chain,
        batch=replay.batch,
    )


def _open_segments(files: Files, directory: str) -> list[Segment]:
    """Open all segments. Raises LogDamaged if one in the middle is missing."""
    found = (sequence_of(name) for name in files.list(directory))
    sequences = sorted(sequence for sequence in found if sequence is not None)
    if sequences:
        for expected, sequence in enumerate(sequences, sequences[0]):
            if sequence != expected:
                raise damaged(segment_path(directory, expected), 0, "this segment is missing")
    segments = []
    for sequence in sequences:
        path = segment_path(directory, sequence)
        segments.append(Segment(path, sequence, files.open(path)))
    return segments


def _replay_segments(replay: _Replay, segments: Sequence[Segment]) -> int:
    """Replay all intact batches, and return the number of segments in use.

    Raises LogDamaged if a later batch follows a damaged one.
    """
    image = segments[0].image()
    replay.begin(segments[0], image)
    replay.read_batches(segments[0], image)
    used = 1
    for segment in segments[1:]:
        following = segment.image()
        if not replay.go_on(segment, following):
            break
        image = following
        replay.read_batches(segment, image)
        used += 1
    last = segments[used - 1]
    _refuse_later(replay, last, last, image)
    for segment in segments[used:]:
        _refuse_later(replay, last, segment, segment.image())
    return used


def _refuse_later(replay: _Replay, last: Segment, segment: Segment, image: bytes) -> None:
    """Raise LogDamaged if `segment` has a batch after the damaged one."""
    start = last.end if segment is last else 0
    offset = records.find_later(image, start, replay.salt, replay.batch + 1)
    if offset is not None:
        raise damaged(
            last.path,
            last.end,
            f"batch {replay.batch + 1} is damaged or missing, because a later batch is at offset "
            f"{offset} of {segment.path}",
        )


def _refuse_marked(replay: _Replay, last: Segment, marks: Marks | None) -> None:
    """Raise LogDamaged if the log ends before a batch that was durable."""
    if marks is not None and marks.salt == replay.salt and marks.batch > replay.batch:
        what = f"batch {replay.batch + 1} is damaged or missing, though it was synced"
        what += (
            f" (to discard the writes up to batch {marks.batch}, delete the file {NAME} beside it)"
        )
        raise damaged(last.path, last.end, what)


def _repair(last: Segment, behind: Sequence[Segment], replay: _Replay) -> None:
    """Write zeros after the last intact batch, and make this batch durable again.

    After a failed sync and a restart, the bytes may be only in the page cache, marked as clean.
    Writing them again marks them as changed, so that the next sync really writes them.
    """
    _zero_behind(last, last.end)
    rest = last.file.read(replay.last_record, last.end - replay.last_record)
    last.file.write(replay.last_record, rest)
    last.file.sync()
    for segment in behind:
        if _zero_behind(segment, 0):
            segment.file.sync()


def _zero_behind(segment: Segment, start: int) -> int:
    """Write zeros from `start` on where there are none, and return how many parts needed it."""
    written = 0
    zeros = bytes(min(SLICE_BYTES, max(0, segment.size - start)))
    for offset in range(start, segment.size, SLICE_BYTES):
        piece = segment.read(offset, SLICE_BYTES)
        # Most parts are all zeros, and a comparison is a hundred times faster than `rstrip`.
        if not zeros.startswith(piece):
            write_zeros(segment.file, offset, offset + len(piece.rstrip(b"\0")))
            written += 1
    return written


def _keep_one(files: Files, directory: str, behind: Sequence[Segment]) -> Segment | None:
    """Keep the first unused segment as the next one, and delete the others."""
    for segment in reversed(behind[1:]):
        segment.file.close()
        files.remove(segment.path)
        files.sync_directory(directory)
    return behind[0] if behind else None


def _read_preamble(segment: Segment, image: bytes) -> Preamble | None:
    preamble = records.read_preamble(image)
    if preamble is not None and preamble.format > records.FORMAT:
        raise ConfigurationError(
            f"{segment.path} has log format {preamble.format}, this release reads up to "
            f"{records.FORMAT}: start the release that wrote it, or a later one"
        )
    return preamble


def _identity(mark: GroupMark) -> tuple[HardState, tuple[int, int], int]:
    """Return the part of a mark that a replay must reproduce."""
    return mark.hard_state, mark.snapshot, mark.last


def damaged(path: str, offset: int, what: str) -> LogDamaged:
    """Return an error that names the place, what is wrong there, and what to do."""
    return LogDamaged(f"{path}, offset {offset}: {what}. {WAY_OUT}")
