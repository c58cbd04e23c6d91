"""Makes a new log from the intact records of a damaged one, so that its node can start.

A damaged batch may have had entries and votes of any group. A later checkpoint, or the file of
marks, says where each group stood after it. Without one, nothing is salvaged.

A group that has lost entries keeps those that were committed before the damage. Its `HardState`
gets a floor, which is the position of the last entry that it may have acknowledged, and the next
term. Raft does the rest (`protocol/raft/healing.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, suppress
from typing import Final

import msgspec

from quorate.errors import LogDamaged
from quorate.protocol.raft.healing import after_loss
from quorate.protocol.raft.messages import Entry
from quorate.runtime.disk.disk_errors import disk_errors
from quorate.runtime.ports import Files
from quorate.runtime.wal import batches, records
from quorate.runtime.wal.batches import GroupMark, GroupWrite
from quorate.runtime.wal.log import Wal
from quorate.runtime.wal.marks_file import Marks, read_marks
from quorate.runtime.wal.records import Header, RecordKind
from quorate.runtime.wal.recovery import RecoveredGroup
from quorate.runtime.wal.segment import SLICE_BYTES, Segment, segment_path, sequence_of

NEW: Final = ".new"
DAMAGED: Final = ".damaged"
"""The suffix of the old log's directory. It stays until the node has all its entries again."""


class _Group:
    """What the intact records say of one group."""

    def __init__(self, group: int, *, after_gap: bool) -> None:
        self.mark = GroupMark(group)
        self.tail: list[Entry] = []
        """Entries without a hole. The log ends with them, unless it did otherwise in a gap."""
        self.is_proven = not after_gap
        """Whether no damaged batch can have changed the tail."""
        self.committed: list[Entry] = []
        """The longest known beginning of the log that nobody can replace."""
        self.seen: list[Entry] = []

    def gap(self) -> None:
        """Note that some batches are damaged."""
        if self.is_proven and self.tail and self.tail[0].index <= self.mark.snapshot[0] + 1:
            commit = self.mark.hard_state.commit
            self.committed = [entry for entry in self.tail if entry.index <= commit]
        self.is_proven = False

    def apply(self, write: GroupWrite) -> None:
        """Apply a write of an intact batch."""
        mark = self.mark
        if write.hard_state is not None:
            mark.hard_state = write.hard_state
        if write.truncate_from:
            self._cut(write.truncate_from)
            mark.last = min(mark.last, write.truncate_from - 1)
        if write.snapshot is not None and write.snapshot[0] > mark.snapshot[0]:
            mark.snapshot = write.snapshot
            if write.snapshot[0] > mark.last:
                self.tail = []
            if write.snapshot[0] >= mark.last:
                mark.last, mark.last_term = write.snapshot
        if write.entries:
            first, last = write.entries[0], write.entries[-1]
            self._cut(first.index)
            if not self._reaches(first.index - 1, first.term):
                self.tail = []
            self.tail += write.entries
            self.seen += write.entries
            self.is_proven = True
            mark.last, mark.last_term = last.index, last.term

    def adopt(self, mark: GroupMark) -> None:
        """Take over the group's state from a checkpoint."""
        if not self._reaches(mark.last, mark.last_term):
            self.tail = []
        self.mark, self.is_proven = mark, True

    def _cut(self, index: int) -> None:
        if self.tail:
            del self.tail[max(index - self.tail[0].index, 0) :]

    def _reaches(self, index: int, term: int) -> bool:
        """Return whether the tail is the true log up to `index`, which is followed by `term`."""
        if not self.tail or self.tail[-1].index != index:
            return False
        # Entries of one term come from one leader's log. Committed ones are in all later logs.
        is_committed = bool(self.committed) and self.committed[-1].index >= index
        return self.is_proven or is_committed or self.tail[-1].term == term

    def recovered(self) -> RecoveredGroup:
        """Return what the new log gets."""
        mark = self.mark
        state, base = mark.hard_state, mark.snapshot[0]
        if mark.last <= base or (self.tail and self.tail[0].index <= base + 1):
            return RecoveredGroup(state, _after(self.tail, base), mark.snapshot)
        floor = mark.last_term or state.term, mark.last
        if state.term:
            kept = _after(self.committed, base)
            return RecoveredGroup(after_loss(state, floor), kept, mark.snapshot)
        # Without terms it is not Raft's log: each entry has new values, and counts on its own.
        numbered = enumerate(_after(self.seen, base), base + 1)
        kept = [msgspec.structs.replace(entry, index=index) for index, entry in numbered]
        return RecoveredGroup(msgspec.structs.replace(state, floor=floor), kept, mark.snapshot)


class _Salvage:
    """Reads the intact records in order."""

    def __init__(self, marks: Marks | None) -> None:
        self.groups: dict[int, _Group] = {}
        self.batch = 0
        """The state is that after this batch."""
        self.is_known = True
        """Whether a checkpoint has followed the last gap."""
        self._marks = marks

    def record(self, header: Header, body: bytes | None) -> None:
        """Take the next record. Any intact header proves that the batch before was durable."""
        if header.batch <= self.batch:
            return  # of an earlier use of this file
        self.skip_to(header.batch - 1)
        if body is None:
            return
        if header.kind == RecordKind.CHECKPOINT:
            self._adopt(batches.decode_checkpoint(body))
            return
        for write in batches.decode_batch(body):
            self._group(write.group).apply(write)
        self.batch = header.batch

    def skip_to(self, batch: int) -> None:
        """Go on after a batch. Those up to it that were not read are damaged."""
        marks = self._marks
        if marks is not None and self.batch <= marks.batch <= batch:
            self._marks = None
            self.skip_to(marks.batch)
            self._adopt(marks.groups)
        if batch > self.batch:
            self.batch, self.is_known = batch, False
            for each in self.groups.values():
                each.gap()

    def _adopt(self, marks: list[GroupMark]) -> None:
        for mark in marks:
            self._group(mark.group).adopt(mark)
        self.is_known = True

    def _group(self, group: int) -> _Group:
        if group not in self.groups:
            self.groups[group] = _Group(group, after_gap=not self.is_known)
        return self.groups[group]


def salvage(files: Files, directory: str, damage: LogDamaged) -> dict[int, RecoveredGroup]:
    """Return what is left of a damaged log, and change nothing.

    Raises `damage` if it is unknown which votes and entries are lost, and StorageFailed.
    """
    marks = read_marks(files, directory)
    with disk_errors(directory):
        images = _image_reader(files, directory)
        salts = [each.salt for each in map(records.read_preamble, images()) if each is not None]
        salts += [marks.salt] * 2 if marks else []
        if not salts or not any(map(sequence_of, files.list(directory))):
            raise damage
        salt = max(salts, key=salts.count)
        marks = marks if marks is not None and marks.salt == salt else None
        found = _Salvage(marks)
        try:
            for image in images():
                for header, body in records.scan(image, salt):
                    found.record(header, body)
        except msgspec.DecodeError:
            raise damage from None
    found.skip_to(max(found.batch, marks.batch if marks else 0))
    if not found.is_known or not found.batch:
        raise damage
    return {number: group.recovered() for number, group in found.groups.items()}


def _image_reader(files: Files, directory: str) -> Callable[[], Iterator[bytes]]:
    sequences = sorted(filter(None, map(sequence_of, files.list(directory))))

    def images() -> Iterator[bytes]:
        for sequence in sequences:
            path = segment_path(directory, sequence)
            with closing(files.open(path)) as file:
                yield Segment(path, sequence, file).image()

    return images


def _after(entries: list[Entry], index: int) -> list[Entry]:
    return [entry for entry in entries if entry.index > index]


def replace_log(
    files: Files,
    directory: str,
    groups: Mapping[int, RecoveredGroup],
    segment_bytes: int,
    salt: int,
) -> None:
    """Write a new log with these groups, and move the old one aside. It must be closed.

    Raises DiskFull and StorageFailed. After a crash, call `finish_replacing`.
    """
    with disk_errors(directory):
        for suffix in (NEW, DAMAGED):
            files.remove_tree(directory + suffix)
        try:
            wal, _ = Wal.open(files, directory + NEW, segment_bytes=segment_bytes, salt=salt)
            with closing(wal):
                for batch in _batches_of(groups):
                    wal.append(batch)
        except BaseException:
            with suppress(OSError):
                files.remove_tree(directory + NEW)
            raise
        files.rename(directory, directory + DAMAGED)
        finish_replacing(files, directory)


def finish_replacing(files: Files, directory: str) -> None:
    """Give a new log its name, if the old one was moved aside already. Raises OSError."""
    if not files.exists(directory) and all(files.exists(directory + e) for e in (NEW, DAMAGED)):
        parent = directory.rpartition("/")[0]
        files.sync_directory(parent)
        files.rename(directory + NEW, directory)
        files.sync_directory(parent)


def _batches_of(groups: Mapping[int, RecoveredGroup]) -> Iterator[list[GroupWrite]]:
    batch, size = [], 0
    for number, group in groups.items():
        batch.append(GroupWrite(number, group.hard_state, snapshot=group.snapshot))
        for entry in _after(group.entries, group.snapshot[0]):
            batch.append(GroupWrite(number, entries=(entry,)))
            size += len(entry.data) + records.HEADER_BYTES
            if size >= SLICE_BYTES:
                yield batch
                batch, size = [], 0
    yield batch
