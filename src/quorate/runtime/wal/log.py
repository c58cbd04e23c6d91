"""Writes the write-ahead log of all groups: each batch is one record and one sync.

Invariant: when `append` returns, the batch is durable. After a failed write or sync, every later
call raises `StorageFailed`: the content of the disk is unknown then, and another attempt would not
change that.

The methods block and are not thread-safe: only one call may run at a time. The caller must hold the
lock of the data directory.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

from quorate.errors import DiskFull, LogDamaged, StorageFailed
from quorate.protocol.raft.messages import Entry
from quorate.runtime.disk.disk_errors import OutOfResources, disk_errors, raise_if_passing
from quorate.runtime.ports import NO_SPACE, File, Files
from quorate.runtime.wal import batches, records
from quorate.runtime.wal.batches import GroupWrite
from quorate.runtime.wal.marks_file import Marks, MarksFile
from quorate.runtime.wal.records import RecordKind
from quorate.runtime.wal.recovery import Recovered, RecoveredGroup, damaged, recover
from quorate.runtime.wal.segment import Segment, SpareSegments, segment_path

DEFAULT_SEGMENT_BYTES = 16 * 1024 * 1024
FIRST_SEQUENCE = 1
BRIEF_BYTES = 256 * 1024
"""The write of a batch up to this size takes almost no time, without the sync."""
CHECKED_BYTES = 256 * 1024
"""How much a scrub reads at a time. Appends wait meanwhile."""
ENTRY_BYTES = 64
"""The maximum size of an entry in addition to its data."""
BATCH_BYTES = 1024
"""More than a batch takes in addition to its entries."""


class Wal:
    """An open log. Created by `Wal.open`."""

    def __init__(
        self, files: Files, directory: str, recovered: Recovered, spares: SpareSegments
    ) -> None:
        self._files = files
        self._directory = directory
        self._segments = recovered.segments
        self._current = recovered.segments[-1]
        self._marks = recovered.marks
        self._salt = recovered.salt
        self._chain = recovered.chain
        self._batch = self._synced_batch = recovered.batch
        self._spares = spares
        self._spares.next = recovered.spare
        self._sync_count = 0
        self._failure: BaseException | None = None
        self._closed = False
        self._marks_file = MarksFile(files, directory)
        self.spends_reserve = False
        """Whether any batch may use the reserve, but for its last quarter: for deletions."""

    @classmethod
    def open(
        cls,
        files: Files,
        directory: str,
        *,
        segment_bytes: int = DEFAULT_SEGMENT_BYTES,
        salt: int = 0,
    ) -> tuple[Wal, dict[int, RecoveredGroup]]:
        """Open the log in `directory`, create it if needed, and return it with its content.

        An incomplete last batch is removed, durably. `segment_bytes` is the size of new segments.
        `salt` (32 bits) is used for a new log. Clients must not know it, so that no value that they
        store can look like a record of the log.

        Raises LogDamaged if acknowledged batches are damaged or missing, DiskFull if there is no
        space for a new log, ConfigurationError if a newer release wrote it, and StorageFailed for
        other errors of the disk.
        """
        spares = SpareSegments(files, directory, segment_bytes)
        try:
            files.make_directory(directory)
            spares.open()
            recovered = recover(files, directory)
            if recovered is None:
                recovered = _create(files, directory, spares, salt)
        except OSError as error:
            spares.close()
            raise _storage_error(error, directory) from error
        wal = cls(files, directory, recovered, spares)
        try:
            spares.make_reserve()
        except OSError as error:
            # Without space, a node must still open its log, so that its data can be read.
            if error.errno not in NO_SPACE:
                wal.close()
                raise _storage_error(error, directory) from error
        wal.write_marks(syncs=True)
        return wal, recovered.groups

    @property
    def size_bytes(self) -> int:
        """The size of all segment files, including the spare ones."""
        return sum(segment.size for segment in self._segments) + self._spares.size_bytes

    @property
    def last_batch(self) -> int:
        """The number of the last durable batch, or 0 before the first."""
        return self._synced_batch

    @property
    def sync_count(self) -> int:
        """The number of batches synced since the log was opened."""
        return self._sync_count

    @property
    def prepared(self) -> bool:
        """Whether the next segment and the reserve are both ready."""
        return self._spares.ready

    @property
    def has_reserve(self) -> bool:
        """Whether the reserve is unused."""
        return self._spares.has_reserve

    @property
    def segment_bytes(self) -> int:
        """The size of the current segment."""
        return self._current.size

    @property
    def room(self) -> int:
        """How many bytes fit into the current segment, and into the next one if that is ready."""
        following = self._spares.next
        return self._current.room + (0 if following is None else following.size)

    @property
    def room_for_data(self) -> int:
        """How much of that room is open to entries of kind NORMAL while the disk is full."""
        if self._spares.has_reserve:
            return self.room
        return max(0, self._current.room - self._essential_bytes) if self.spends_reserve else 0

    @property
    def _essential_bytes(self) -> int:
        """How much of the reserve is only for batches without user data."""
        return self._current.size // 4

    @property
    def group_count(self) -> int:
        """How many groups have ever written to the log."""
        return len(self._marks.groups)

    @property
    def damage(self) -> str:
        """What was found damaged in a segment that the log still has, or ""."""
        return next((segment.damage for segment in list(self._segments) if segment.damage), "")

    def lacks_entries(self, group: int | None = None) -> bool:
        """Return whether a group, or any, has not got back what a damaged log has lost."""
        known = self._marks.groups
        marks = list(known.values()) if group is None else [known.get(group)]
        return any(each is not None and each.hard_state.floor is not None for each in marks)

    def last_index(self, group: int) -> int:
        """Return the index of a group's last entry, or of the snapshot that replaced it."""
        mark = self._marks.groups.get(group)
        return 0 if mark is None else mark.last

    def trim(self) -> None:
        """Give the space of old segments back to the disk. Raises StorageFailed."""
        self._refuse_when_unusable()
        self._prepare(self._spares.trim)

    def append(self, writes: Sequence[GroupWrite]) -> None:
        """Write and sync one batch, completely or not at all.

        Raises ValueError if a write would leave a gap in a group's log (nothing is written),
        DiskFull if there is no space (nothing is written, and the log stays usable), and
        StorageFailed if a write or the sync failed.

        While the disk is full, batches without an entry of kind NORMAL still succeed, as long as
        the reserve lasts.
        """
        if not writes:
            self._refuse_when_unusable()
            return
        self.write(writes)
        self._sync()

    def _sync(self) -> None:
        try:
            self._current.file.sync()
        except OSError as error:
            self.synced(error)
        else:
            self.synced(None)

    def is_brief(self, writes: Sequence[GroupWrite]) -> bool:
        """Return whether `write` takes almost no time for this batch."""
        size = BATCH_BYTES
        for write in writes:
            for entry in write.entries:
                size += len(entry.data) + ENTRY_BYTES
        return size <= min(BRIEF_BYTES, self._current.room) and self._spares.has_reserve

    def write(self, writes: Sequence[GroupWrite]) -> File:
        """Write one batch, and return the file whose sync makes it durable.

        Call `synced` with the result of the sync before the next batch. Raises the same errors as
        `append`.
        """
        self._refuse_when_unusable()
        self._marks.check(writes)
        body = batches.encode_batch(writes)
        segment = self._current
        opening = b""
        chain = self._chain
        size = records.record_bytes(body)
        if not self._spares.has_reserve and not self._may_spend(writes, segment.room - size):
            # The rest of the last segment is only for batches that may use the reserve.
            self._prepare(self._spares.make_reserve)
        if segment.room < size:
            opening, chain = self._opening(segment.sequence + 1)
            segment = self._next_segment(len(opening) + size, writes)
        record, chain = records.encode_record(
            RecordKind.BATCH, self._batch + 1, body, chain, self._salt
        )
        self._write(segment, opening + record if opening else record)
        if opening:
            self._spares.taken()
            self._segments.append(segment)
            self._current = segment
        self._chain = chain
        self._batch += 1
        self._marks.apply(writes, segment.sequence, segment.end - len(record))
        return segment.file

    def synced(self, error: BaseException | None) -> None:
        """Note the result of the last batch's sync. Raises StorageFailed if it failed."""
        if error is not None:
            raise self._failed(error) from error
        self._synced_batch = self._batch
        self._sync_count += 1

    def read(self, group: int, first: int, last: int) -> list[Entry]:
        """Return a group's entries from `first` to `last`. Raises StorageFailed.

        It returns none if some of them are deleted, or damaged: see `damage`.
        """
        self._refuse_when_unusable()
        entries: list[Entry] = []
        reader: _BatchReader | None = None
        while first <= last:
            place = self._marks.locate(group, first)
            if place is None:
                return []
            segment = self._segments[place.sequence - self._segments[0].sequence]
            if reader is None or reader.segment is not segment:
                reader = _BatchReader(segment, self._salt)
            body = reader.body_at(place.offset)
            if body is None:
                return []
            # Of two writes in one batch, the later one counts.
            own = [write for write in batches.decode_batch(body) if write.group == group]
            found = {entry.index: entry for write in own for entry in write.entries}
            entries += [found[index] for index in range(first, min(last, place.last) + 1)]
            first = place.last + 1
        return entries

    def release(self, group: int, below_index: int) -> None:
        """Note that a group needs no entry below this index, and delete unneeded segments.

        Raises ValueError if no snapshot covers the entries, and StorageFailed if a segment can't be
        deleted.
        """
        self._refuse_when_unusable()
        self._marks.release(group, below_index)
        self._delete_unneeded()

    def _delete_unneeded(self) -> None:
        try:
            # In order from the oldest, and each deletion is made durable before the next. After a
            # crash, a gap would look like damage.
            while len(self._segments) > 1 and not self._marks.needs(self._segments[0].sequence):
                segment = self._segments.pop(0)
                self._spares.retire(segment)
                self._marks.forget_segment(segment.sequence)
        except OSError as error:
            raise self._failed(error) from error

    def write_marks(self, *, syncs: bool = False) -> None:
        """Note beside the log how far it is durable. Call it while no batch waits for its sync."""
        if self._failure is None and not self._closed and self._synced_batch == self._batch:
            self._marks_file.write(Marks(self._salt, self._batch, self._marks.checkpoint()))
            if syncs:
                self._marks_file.sync()

    def require_files(self) -> None:
        """Raise StorageFailed if a segment was deleted. The open file would take writes in vain."""
        for segment in (self._segments[0], self._current, self._spares.next):
            if segment is not None and not self._files.exists(segment.path):
                self._failure = FileNotFoundError(segment.path)
                raise StorageFailed(
                    f"{segment.path} was deleted, or its disk is gone. No write would survive a "
                    "restart, so this node has to stop"
                )

    def check(self, sequence: int, offset: int) -> tuple[int, int] | None:
        """Verify some records from a place on, which is (0, 0) at first, and set `damage`.

        Return the next place, or None at the end. Raises StorageFailed.
        """
        self._refuse_when_unusable()
        segment = next((each for each in self._segments if each.sequence >= sequence), None)
        if segment is None:
            return None
        reader = _BatchReader(segment, self._salt)
        if segment.sequence != sequence or not offset:
            reader.check_preamble()
            offset = records.PREAMBLE_BYTES
        end = min(segment.end, offset + CHECKED_BYTES)
        while offset < end and (body := reader.body_at(offset)) is not None:
            offset += records.record_bytes(body)
        is_done = bool(segment.damage) or offset >= segment.end
        return (segment.sequence + 1, 0) if is_done else (segment.sequence, offset)

    def shed_damage(self) -> list[int]:
        """Delete the damaged segments if possible, and return the groups that prevent it.

        Raises DiskFull and StorageFailed.
        """
        self._refuse_when_unusable()
        if self._current.damage:
            self.write(())  # in a new segment
            self._sync()
        self._delete_unneeded()
        last = max((each.sequence for each in self._segments if each.damage), default=0)
        return self._marks.needing(last)

    def pinning(self) -> Mapping[int, int]:
        """Return how many segments each group's oldest needed entry protects from deletion.

        Segments are deleted in order, so a group protects all segments from the oldest one that it
        needs.
        """
        return self._marks.pinning(self._current.sequence)

    def prepare_next(self) -> bool:
        """Write a part of the zeros for the next segment and the reserve.

        One call writes and syncs at most 1 MiB, so that an append never waits long for the thread.
        Call it until it returns True: then both are ready. Raises DiskFull if there is no space,
        and StorageFailed for other errors.
        """
        self._refuse_when_unusable()
        return self._prepare(lambda: self._spares.prepare_slice(self._current.sequence + 1))

    def close(self) -> None:
        """Mark the end of the log, and close the files."""
        if self._closed:
            return
        if self._failure is None and self._synced_batch < self._batch:
            with suppress(StorageFailed):
                self._sync()
        self.write_marks(syncs=True)
        self._marks_file.close()
        self._closed = True
        self._spares.close()
        for segment in self._segments:
            segment.file.close()

    def _opening(self, sequence: int) -> tuple[bytes, int]:
        body = batches.encode_checkpoint(self._marks.checkpoint())
        return _opening(self._salt, sequence, self._chain, self._batch + 1, body)

    def _next_segment(self, size: int, writes: Sequence[GroupWrite]) -> Segment:
        """Return an unused segment with space for `size` bytes. Raises DiskFull."""
        sequence = self._current.sequence + 1
        try:
            return self._prepare(lambda: self._spares.take(sequence, size))
        except OutOfResources:
            raise  # the reserve would need a descriptor too
        except DiskFull:
            if not self._may_spend(writes, self._current.size - size):
                raise
        return self._prepare(lambda: self._spares.take_reserve(sequence, size))

    def _may_spend(self, writes: Sequence[GroupWrite], left: int) -> bool:
        """Return whether a batch may use the reserve, of which it would leave so many bytes."""
        is_spare = self.spends_reserve and left >= self._essential_bytes
        return is_spare or batches.is_essential(writes)

    def _prepare[Result](self, step: Callable[[], Result]) -> Result:
        """Run a step that reserves space. A full disk does no harm here: nothing uses it yet."""
        try:
            return step()
        except OSError as error:
            raise_if_passing(error, self._directory)
            if error.errno in NO_SPACE:
                raise _storage_error(error, self._directory) from error
            raise self._failed(error) from error

    def _write(self, segment: Segment, data: bytes) -> None:
        """Write `data` at the end of a segment."""
        start = segment.end
        try:
            segment.file.write(start, data)
        except OSError as error:
            if error.errno not in NO_SPACE:
                raise self._failed(error) from error
            # Segments already have their space on the disk, except on copy-on-write file systems.
            self._remove_partial(segment, start)
            raise _storage_error(error, segment.path) from error
        segment.end = start + len(data)

    def _remove_partial(self, segment: Segment, start: int) -> None:
        """Remove a refused batch that was partly written, so that it can't come back.

        This must be durable, because the next batch gets the same number, perhaps in the next
        segment.
        """
        try:
            segment.file.truncate(start)
            segment.file.sync()
        except OSError as error:
            raise self._failed(error) from error
        segment.size = start

    def _failed(self, error: BaseException) -> StorageFailed:
        """Refuse all later calls, and return the error to raise."""
        self._failure = error
        return StorageFailed(
            f"the log in {self._directory} could not be written: {error}. What is on the disk is "
            "unknown, so this node has to stop; check the disk before you start it again"
        )

    def _refuse_when_unusable(self) -> None:
        if self._failure is not None:
            raise StorageFailed(
                f"the log in {self._directory} failed before ({self._failure}): this node has "
                "to stop"
            )
        if self._closed:
            raise ValueError(f"the log in {self._directory} is closed")


class _BatchReader:
    """Reads batches of one segment in their order, many small ones with one system call."""

    def __init__(self, segment: Segment, salt: int) -> None:
        self.segment = segment
        self._salt = salt
        self._image = b""
        self._start = 0

    def body_at(self, offset: int) -> bytes | None:
        """Return the body of a record, or None if it is damaged. Raises StorageFailed."""
        self._load(offset, records.HEADER_BYTES)
        header = records.read_header(self._image, offset - self._start, self._salt)
        if header is not None:
            self._load(offset, records.HEADER_BYTES + header.length)
            body = records.read_body(self._image, offset - self._start, header)
            if body is not None:
                return body
        self._note_damage(offset)
        return None

    def check_preamble(self) -> None:
        """Verify the start of the segment. Raises StorageFailed."""
        self._load(0, records.PREAMBLE_BYTES)
        if records.read_preamble(self._image) is None:
            self._note_damage(0)

    def _note_damage(self, offset: int) -> None:
        self.segment.damage = f"{self.segment.path} does not match its checksum at offset {offset}"

    def _load(self, offset: int, size: int) -> None:
        if not self._start <= offset <= self._start + len(self._image) - size:
            with disk_errors(self.segment.path):
                self._image = self.segment.read(offset, max(size, BRIEF_BYTES))
            self._start = offset


def _create(files: Files, directory: str, spares: SpareSegments, salt: int) -> Recovered:
    """Create a log with one segment, completely or not at all."""
    if spares.has_reserve:
        # The reserve is created after the first segment, so there must have been one.
        path = segment_path(directory, FIRST_SEQUENCE)
        raise damaged(path, 0, "all segments are missing, though the reserve is here")
    opening, chain = _opening(salt, FIRST_SEQUENCE, 0, 1, batches.encode_checkpoint(()))
    spares.create_first(FIRST_SEQUENCE, opening)
    recovered = recover(files, directory)
    if recovered is None or recovered.chain != chain:
        raise LogDamaged(f"the log just made in {directory} cannot be read back: check the disk")
    return recovered


def _opening(
    salt: int, sequence: int, chain: int, batch: int, checkpoint: bytes
) -> tuple[bytes, int]:
    """Encode the start of a segment. Return its bytes, and the value of the chain after it."""
    preamble = records.encode_preamble(salt, sequence, chain)
    record, chain = records.encode_record(RecordKind.CHECKPOINT, batch, checkpoint, chain, salt)
    return preamble + record, chain


def _storage_error(error: OSError, path: str) -> DiskFull | StorageFailed:
    """Return our error for an error of the disk."""
    if error.errno in NO_SPACE:
        return DiskFull(
            f"no space left for the log at {path}: nothing was lost; free space on its disk"
        )
    return StorageFailed(
        f"the log at {path} could not be opened or written: {error}; check the disk, and at the "
        "files' owner"
    )
