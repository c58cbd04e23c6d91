"""Segments: the files with a range of one partition.

`NUMBER.log` has batches, as readers get them. `NUMBER.index` has an entry for each block of
batches, with its checksum. The `Segment` has the checksum of the index. What lies in the files
beyond its sizes does not count, and is overwritten. All methods block, and may raise
OutOfResources.

Each checksum is stored one level above its bytes, so swapped files are detected too. A segment that
has lost only its index can be reindexed, unless compaction has left gaps in it.
"""

from __future__ import annotations

import struct
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from contextlib import closing
from typing import Final, NamedTuple

import google_crc32c
import msgspec

from quorate.codecs.kafka.batches import HEADER_BYTES, MAGIC, header_of, is_intact, place_of, split
from quorate.errors import FileDamaged
from quorate.runtime.disk.disk_errors import disk_errors, raise_if_passing
from quorate.runtime.ports import Files

BLOCK_BYTES: Final = 64 * 1024
SUFFIXES: Final = (".log", ".index")
_ENTRY: Final = struct.Struct("<qqqqI")


class Segment(msgspec.Struct, array_like=True, frozen=True):
    """The batches with the offsets from `base` to before `end`. Compaction leaves gaps."""

    number: int
    base: int
    end: int
    size: int = 0
    blocks: int = 0
    max_time: int = -1
    checksum: int = 0
    is_sealed: bool = False
    """Whether new batches go into another segment."""
    is_damaged: bool = False
    """Whether a read has failed. Its other blocks may still be read."""
    is_stale: bool = False
    """Whether it may have messages whose tombstones are gone. It must not be read."""

    @property
    def needs_repair(self) -> bool:
        """Whether it has to be fetched from another node."""
        return self.is_damaged or self.is_stale


class RangeDamaged(FileDamaged):
    """Messages can't be read, up to before the offset `end`."""

    def __init__(self, message: str, end: int = 0) -> None:
        super().__init__(message)
        self.end = end


class Block(NamedTuple):
    """An entry of the index."""

    end: int
    position: int
    size: int
    max_time: int
    checksum: int


class SegmentFiles:
    """The segments in a directory."""

    def __init__(self, files: Files, directory: str) -> None:
        self._files = files
        self._directory = directory

    def paths(self, number: int) -> list[str]:
        """Return the paths of a segment's files."""
        return [f"{self._directory}/{number}{suffix}" for suffix in SUFFIXES]

    def numbers(self) -> dict[int, bool]:
        """Return the segments that have a file, and whether each has both."""
        found: dict[int, bool] = {}
        for name in self._files.list(self._directory):
            number, dot, suffix = name.partition(".")
            if number.isdigit() and dot + suffix in SUFFIXES:
                found[int(number)] = int(number) in found
        return found

    def is_whole(self, segment: Segment) -> bool:
        """Return whether its files are long enough. Raises OSError."""
        least = segment.size, segment.blocks * _ENTRY.size
        for path, size in zip(self.paths(segment.number), least, strict=True):
            with closing(self._files.open(path)) as file:
                if file.size() < size:
                    return False
        return True

    def remove(self, numbers: Sequence[int]) -> None:
        """Delete segments. Raises StorageFailed."""
        with disk_errors(self._directory):
            for number in numbers:
                for path in self.paths(number):
                    self._files.remove(path)

    def append(self, segment: Segment, batches: Sequence[bytes], end: int) -> Segment:
        """Add batches, sync the files, and return the segment. Raises DiskFull, StorageFailed."""
        log_path, index_path = self.paths(segment.number)
        begin = self._files.open if segment.blocks else self._files.create
        entries, size, highest = [], segment.size, segment.max_time
        with disk_errors(log_path), closing(begin(log_path)) as log:
            for data, block_end, max_time in _blocks(batches):
                entries.append(_ENTRY.pack(*_entry(size, data, block_end, max_time)))
                log.write(size, data)
                size, highest = size + len(data), max(highest, max_time)
            with closing(begin(index_path)) as index:
                index.write(segment.blocks * _ENTRY.size, b"".join(entries))
                log.sync()
                index.sync()
        blocks = segment.blocks + len(entries)
        checksum = google_crc32c.extend(segment.checksum, b"".join(entries))
        return Segment(segment.number, segment.base, end, size, blocks, highest, checksum)

    def read(self, segment: Segment, offset: int, max_bytes: int) -> tuple[bytes, int]:
        """Return whole blocks from `offset` on, and the offset after them. Raises FileDamaged."""
        parts: list[bytes] = []
        reached, size = segment.end, 0
        try:
            with closing(self._files.open(self.paths(segment.number)[0])) as log:
                for block in self._index(segment, offset):
                    # A large block is mostly one batch, which is of no use unless all of it fits.
                    needed = block.size if block.size >= 2 * BLOCK_BYTES else 1
                    if parts and size + needed > max_bytes:
                        return b"".join(parts), reached
                    data = log.read(block.position, block.size)
                    if google_crc32c.value(data) != block.checksum:
                        if parts:
                            return b"".join(parts), reached
                        if len(data) < block.size:
                            raise self._damage(segment, "it is truncated")
                        raise self._damage(segment, "a checksum is wrong", block.end)
                    # The first block may begin far before the offset.
                    size += len(data) if parts or len(data) >= 2 * BLOCK_BYTES else 0
                    parts.append(data)
                    reached = block.end
        except OSError as error:
            raise_if_passing(error, self._directory)
            raise self._damage(segment, error) from error
        return b"".join(parts), segment.end

    def skip_older(self, segment: Segment, offset: int, time: int) -> int:
        """Return an offset up to which all messages are older than `time`. Raises FileDamaged."""
        for block in self._index(segment, offset):
            if block.max_time >= time:
                return offset
            offset = block.end
        return segment.end

    def has_only_lost_its_index(self, segment: Segment) -> bool:
        """Return whether the index is damaged. One that fits the batches is another segment's."""
        try:
            index = self._read_index(segment)
            if len(index) < segment.blocks * _ENTRY.size:
                return True
            if google_crc32c.value(index) == segment.checksum:
                return False
            position = 0
            with closing(self._files.open(self.paths(segment.number)[0])) as log:
                for block in map(Block._make, _ENTRY.iter_unpack(index)):
                    if block.position != position or not 0 < block.size <= segment.size - position:
                        return True
                    batches = split(log.read(position, block.size))
                    if [_entry(position, *each) for each in _blocks(batches)] != [block]:
                        return True
                    position += block.size
        except ValueError:
            return True
        except OSError as error:
            raise_if_passing(error, self._directory)
        return False

    def read_without_index(
        self, segment: Segment, position: int, offset: int, max_bytes: int
    ) -> tuple[list[bytes], int]:
        """Return batches from one at `position` on, and the offset after them. Raises FileDamaged.

        A batch's own checksum leaves out its offset, so that must follow without a gap.
        """
        batches: list[bytes] = []
        stop = min(position + max_bytes, segment.size)
        try:
            with closing(self._files.open(self.paths(segment.number)[0])) as log:
                while position < stop:
                    start = log.read(position, HEADER_BYTES)
                    header, (size, end, _) = header_of(start), place_of(start, 0)
                    fits = HEADER_BYTES <= size <= segment.size - position
                    unchecked = header.base_offset, header.leader_epoch, header.magic
                    batch = log.read(position, size) if fits else b""
                    if unchecked != (offset, 0, MAGIC) or not is_intact(batch):
                        raise self._damage(segment, f"it has no intact batch at {offset}")
                    batches.append(batch)
                    position, offset = position + size, end
        except ValueError as error:
            raise self._damage(segment, error) from error
        except OSError as error:
            raise_if_passing(error, self._directory)
            raise self._damage(segment, error) from error
        return batches, offset

    def _read_index(self, segment: Segment) -> bytes:
        """Return the entries, or b"" if they can't be read."""
        path = self.paths(segment.number)[1]
        try:
            with closing(self._files.open(path)) as file:
                return file.read(0, segment.blocks * _ENTRY.size)
        except OSError as error:
            raise_if_passing(error, path)
            return b""

    def _index(self, segment: Segment, offset: int) -> Iterator[Block]:
        """Yield the blocks from the one that has `offset`."""
        index = self._read_index(segment)
        if google_crc32c.value(index) != segment.checksum:
            path = self.paths(segment.number)[1]
            raise RangeDamaged(f"{path} is damaged, or gone", segment.end)

        def block(at: int) -> Block:
            return Block(*_ENTRY.unpack_from(index, at * _ENTRY.size))

        first = bisect_right(range(segment.blocks), offset, key=lambda at: block(at).end)
        return map(block, range(first, segment.blocks))

    def _damage(self, segment: Segment, reason: object, end: int = 0) -> RangeDamaged:
        path = self.paths(segment.number)[0]
        return RangeDamaged(f"{path} is damaged: {reason}", end or segment.end)


def _entry(position: int, data: bytes, end: int, max_time: int) -> Block:
    return Block(end, position, len(data), max_time, google_crc32c.value(data))


def _blocks(batches: Sequence[bytes]) -> Iterator[tuple[bytes, int, int]]:
    """Yield the bytes, the end and the highest time of each block."""
    first, size, highest = 0, 0, -1
    for at, batch in enumerate(batches, 1):
        _, end, max_time = place_of(batch, 0)
        size, highest = size + len(batch), max(highest, max_time)
        if size >= BLOCK_BYTES or at == len(batches):
            yield b"".join(batches[first:at]), end, highest
            first, size, highest = at, 0, -1
