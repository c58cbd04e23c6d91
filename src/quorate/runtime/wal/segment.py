"""The segment files of the log, and the spare ones that are prepared in advance.

Invariant: a segment is used only after each of its bytes was written once and synced, and its name
is durable. So an append never waits for the file system to allocate space. A new segment is full of
zeros. An old one is used again with its old content, and only its start is zeroed. So after its
last record, the log may find zeros, an incomplete write, or an old record, which has a much lower
batch number.
"""

from __future__ import annotations

import errno

from quorate.runtime.ports import File, Files
from quorate.runtime.wal.records import HEADER_BYTES, PREAMBLE_BYTES

PREFIX = "wal-"
SUFFIX = ".log"
RESERVE = "wal-reserve.log"
UNFINISHED = "wal-spare.tmp"
RETIRED = "wal-retired-"
RETIRED_MAX = 8
"""At most this many old segments are kept for reuse."""
OPENING_BYTES = 4096
"""The start of an old segment that is zeroed before its reuse."""
SLICE_BYTES = 1024 * 1024
SECTOR_BYTES = 4096
SMALLEST_SEGMENT = 256
"""Room for a preamble, a checkpoint of one group and a record. Tests use this size."""


def segment_path(directory: str, sequence: int) -> str:
    """Return the path of the segment with this sequence number."""
    return f"{directory}/{PREFIX}{sequence:016x}{SUFFIX}"


def sequence_of(name: str) -> int | None:
    """Return the sequence number in a file name, or None if it is not a segment's name."""
    digits = name[len(PREFIX) : -len(SUFFIX)]
    if len(digits) != 16 or not (name.startswith(PREFIX) and name.endswith(SUFFIX)):
        return None
    try:
        return int(digits, 16)
    except ValueError:
        return None


class Segment:
    """One open segment file. Its records end at `end`."""

    __slots__ = ("damage", "end", "file", "path", "sequence", "size")

    def __init__(self, path: str, sequence: int, file: File) -> None:
        self.path = path
        self.sequence = sequence
        self.file = file
        self.size = file.size()
        self.end = 0
        self.damage = ""
        """What was found damaged since the log was opened. Such a segment takes no more records."""

    @property
    def room(self) -> int:
        """The number of free bytes."""
        return 0 if self.damage else self.size - self.end

    def image(self) -> bytes:
        """Read the whole segment."""
        return self.read(0, self.size)

    def read(self, offset: int, size: int) -> bytes:
        """Read some bytes. A sector that can't be read gives zeros, which fail a checksum."""
        try:
            return self.file.read(offset, size)
        except OSError as error:
            if error.errno != errno.EIO:
                raise
        if size <= SECTOR_BYTES:
            return bytes(size)
        return self.read(offset, size // 2) + self.read(offset + size // 2, size - size // 2)

    def grow(self, size: int) -> None:
        """Write zeros up to `size`, and sync. After an OSError, the segment keeps its old size."""
        try:
            write_zeros(self.file, self.size, size)
            self.file.sync()
        except OSError:
            self.file.truncate(self.size)
            raise
        self.size = max(self.size, size)


def write_zeros(file: File, start: int, end: int) -> None:
    """Write zeros from `start` to `end`, in parts. Raises OSError."""
    zeros = bytes(min(SLICE_BYTES, max(0, end - start)))
    while start < end:
        count = min(len(zeros), end - start)
        file.write(start, zeros[:count])
        start += count


class SpareSegments:
    """Prepares the next segment and a reserve.

    The reserve is used only if the disk is full, and only by batches without user data, or
    while nothing but deletions come. Every method may raise the disk's OSError. After ENOSPC, the
    spare segments are unchanged.
    """

    def __init__(self, files: Files, directory: str, segment_bytes: int) -> None:
        if segment_bytes < SMALLEST_SEGMENT:
            raise ValueError(f"a segment takes at least {SMALLEST_SEGMENT} bytes")
        self._files = files
        self._directory = directory
        self._segment_bytes = segment_bytes
        self._reserve_path = f"{directory}/{RESERVE}"
        self._unfinished_path = f"{directory}/{UNFINISHED}"
        self._unfinished: File | None = None
        self._filled = 0
        self._retired: list[str] = []
        self.next: Segment | None = None
        self.has_reserve = False

    @property
    def ready(self) -> bool:
        """Whether the next segment and the reserve are both ready."""
        return self.has_reserve and self.next is not None

    @property
    def count(self) -> int:
        """The number of finished spare segments."""
        return (self.next is not None) + self.has_reserve

    @property
    def size_bytes(self) -> int:
        """The size of all spare files."""
        reserve = self._segment_bytes if self.has_reserve else 0
        retired = len(self._retired) * self._segment_bytes
        return self._filled + reserve + retired + (self.next.size if self.next is not None else 0)

    def open(self) -> None:
        """Find the spare segments of an earlier process, and delete unfinished ones."""
        self.has_reserve = self._files.exists(self._reserve_path)
        self._files.remove(self._unfinished_path)
        self._retired = [
            f"{self._directory}/{name}"
            for name in self._files.list(self._directory)
            if name.startswith(RETIRED)
        ]

    def create_first(self, sequence: int, opening: bytes) -> None:
        """Create the first segment of a new log, completely or not at all."""
        self._fill(self._segment_bytes)
        assert self._unfinished is not None, "a filled segment is open"
        self._unfinished.write(0, opening)
        self._unfinished.sync()
        self._finish(segment_path(self._directory, sequence)).close()

    def prepare_slice(self, sequence: int) -> bool:
        """Do a part of the work for the reserve, then for the next segment.

        Return True if both are ready.
        """
        if not self.has_reserve:
            self._make_reserve(SLICE_BYTES)
        elif self.next is None:
            self._make_next(sequence, SLICE_BYTES)
        return self.ready

    def make_reserve(self) -> None:
        """Create the reserve, if there is none."""
        if not self.has_reserve:
            self._make_reserve(self._segment_bytes)

    def take(self, sequence: int, size: int) -> Segment:
        """Return the next segment with at least `size` bytes. Create it now if needed.

        It stays the next segment until `taken` is called.
        """
        if self.next is None:
            self._make_next(sequence, self._segment_bytes)
        assert self.next is not None, "a whole segment was filled"
        if self.next.size < size:
            self.next.grow(max(size, self._segment_bytes))
        return self.next

    def take_reserve(self, sequence: int, size: int) -> Segment:
        """Use the reserve as the next segment. Raises ENOSPC if there is none."""
        if not self.has_reserve or self.next is not None:
            raise OSError(errno.ENOSPC, "no reserve segment is left", self._reserve_path)
        path = segment_path(self._directory, sequence)
        self._files.rename(self._reserve_path, path)
        self._files.sync_directory(self._directory)
        self.has_reserve = False
        self.next = Segment(path, sequence, self._files.open(path))
        return self.take(sequence, size)

    def taken(self) -> None:
        """Note that the log now uses the next segment."""
        self.next = None

    def retire(self, segment: Segment) -> None:
        """Remove a segment from the log, durably, and keep the file for reuse if possible."""
        segment.file.close()
        is_reusable = segment.size == self._segment_bytes and not segment.damage
        if is_reusable and len(self._retired) < RETIRED_MAX:
            path = f"{self._directory}/{RETIRED}{segment.sequence:016x}{SUFFIX}"
            self._files.rename(segment.path, path)
            self._retired.append(path)
        else:
            self._files.remove(segment.path)
        self._files.sync_directory(self._directory)

    def trim(self) -> None:
        """Delete the old segments that wait for their reuse, but one for a missing reserve."""
        while len(self._retired) > (not self.has_reserve):
            self._files.remove(self._retired.pop())

    def close(self) -> None:
        """Close the open files."""
        if self.next is not None:
            self.next.file.close()
            self.next = None
        if self._unfinished is not None:
            self._unfinished.close()
            self._unfinished = None

    def _fill(self, count: int) -> bool:
        """Write and sync `count` more zeros in the unfinished file. Return True if it is full."""
        try:
            if self._unfinished is None:
                self._unfinished = self._files.create(self._unfinished_path)
                self._filled = 0
            end = min(self._segment_bytes, self._filled + count)
            write_zeros(self._unfinished, self._filled, end)
            self._unfinished.sync()
        except OSError:
            # Free the space, since other files on the full disk need it more.
            self._discard_unfinished()
            raise
        self._filled = end
        return end == self._segment_bytes

    def _discard_unfinished(self) -> None:
        if self._unfinished is not None:
            self._unfinished.close()
            self._unfinished = None
        self._filled = 0
        self._files.remove(self._unfinished_path)

    def _make_reserve(self, count: int) -> None:
        """Create the reserve, or prepare `count` bytes of it."""
        file = self._recycle(self._reserve_path)
        if file is None and self._fill(count):
            file = self._finish(self._reserve_path)
        if file is not None:
            file.close()
            self.has_reserve = True

    def _make_next(self, sequence: int, count: int) -> None:
        """Create the next segment, or prepare `count` bytes of it."""
        path = segment_path(self._directory, sequence)
        file = self._recycle(path)
        if file is None and self._fill(count):
            file = self._finish(path)
        if file is not None:
            self.next = Segment(path, sequence, file)

    def _recycle(self, path: str) -> File | None:
        """Rename an old segment and return it open, or None if there is none."""
        while self._retired:
            file = self._files.open(self._retired[0])
            try:
                if file.size() != self._segment_bytes:  # of a run with another size
                    file.close()
                    self._files.remove(self._retired.pop(0))
                    continue
                write_zeros(file, 0, min(OPENING_BYTES, self._segment_bytes))
                file.sync()
                self._files.rename(self._retired[0], path)
                del self._retired[0]
                self._files.sync_directory(self._directory)
            except OSError:
                file.close()
                raise
            return file
        return None

    def _finish(self, path: str) -> File:
        """Give the unfinished file its name, durably, and return it open."""
        assert self._unfinished is not None, "only a filled segment is finished"
        file, self._unfinished = self._unfinished, None
        self._filled = 0
        try:
            self._files.rename(self._unfinished_path, path)
            self._files.sync_directory(self._directory)
        except OSError:
            file.close()
            raise
        return file


assert PREAMBLE_BYTES + 2 * HEADER_BYTES < SMALLEST_SEGMENT
