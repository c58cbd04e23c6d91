"""Keeps the chunks of files on one node.

A table has a row for each chunk, with its checksums. Chunks of one block are in the table too, so
that a million small files need no million files here; larger ones have a file each. Invariant: a
row is written after the bytes that it promises are on disk. Until then the chunk's file has a
temporary name. A start deletes only such files, which no client was notified about. Other files
without a row stay: the table may be a new one, after a restore.
"""

from __future__ import annotations

import abc
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from itertools import product
from typing import Final, NamedTuple

import msgspec

from quorate.errors import DiskFull, StorageError, StorageFailed
from quorate.files.checksums import are_right
from quorate.files.entries import BLOCK_BYTES
from quorate.files.requests import PIECE_BYTES
from quorate.platforms.memory import machine_memory
from quorate.runtime.disk.disk_errors import disk_errors, raise_if_passing
from quorate.runtime.disk.free_space import chunk_headroom, is_getting_short
from quorate.runtime.ports import File, Files, Space, Table
from quorate.store.types import prefix_end

ID_BYTES: Final = 12
"""The length of a file's id."""
FOLDERS: Final = 256
"""How many directories share the chunks: some file systems are slow with very many in one."""
PAGE: Final = 1_000
DATA_PAGE: Final = 100
PART: Final = "ff-"
"""A temporary name has this in the place of the dash. Earlier releases can parse such a name."""
_NAME: Final = re.compile(r"([0-9a-f]{24})(ff)?-([0-9]{1,9})")
ROWS: Final = b"r"
"""Keys of rows begin with it. The data of small chunks is apart, so that rows are quick to read."""
DATA: Final = b"d"
NOTES: Final = b"n"
SHRINK_SHARE: Final = 16
"""While space is only getting short, a copy of the table must free this share of the headroom."""
SHRINK_BYTES_MAX: Final = 256 * 1024 * 1024
"""A table with more data is not copied: all new chunks would wait for that."""
_NUMBER_BYTES: Final = 4
CHUNKS_MAX: Final = (1 << 8 * _NUMBER_BYTES) - 1
_SUM_BYTES: Final = 4


class Claim(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Why a chunk must stay that no name has yet.

    Either a client writes it, who can publish it only as long as a permit exists. Or it is a copy
    for a file whose entry will list this node, unless that entry is changed before.
    """

    permit: int
    birth: int
    """A revision of the store at which the permit existed, or that of the entry."""
    entry: bytes = b""
    """The key of the entry."""


class Row(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What a node knows of a chunk that is on its disk."""

    size: int
    claim: Claim
    sums: bytes
    data: bytes | None = None
    """The whole chunk, if it is small. The table has it under a key of its own, and b"" here."""


class Stored(NamedTuple):
    """A chunk that is on disk."""

    file: bytes
    chunk: int
    size: int
    claim: Claim


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Row).decode


def has_space(space: Space) -> bool:
    """Return whether a disk takes another piece of a chunk. A tiny one need not take so much."""
    return space.free - chunk_headroom(space) >= min(PIECE_BYTES, chunk_headroom(space))


class ChunkStore(abc.ABC):
    """The chunks of one node. All methods block."""

    def __init__(self, table: Table) -> None:
        self._table = table
        self._damaged: set[bytes] = set()
        """The keys of the chunks that have to be copied from another node."""
        self.used_bytes = 0
        """The size of all chunks that the table lists."""
        self._chunk_count = 0

    @property
    def is_writable(self) -> bool:
        """False if all disks for chunks have failed. This does not block."""
        return True

    def rescan(self) -> None:  # noqa: B027  only disks lose chunks
        """Find out which chunks the working disks have."""

    def shrink(self) -> None:  # noqa: B027  only disks need it
        """Give the space of deleted small chunks back, if the disk needs it."""

    def close_gaps(self) -> None:
        """After a salvage, delete the small chunks that have lost their row or their bytes.

        The store says which chunks this node should have, so the repair fetches what is gone.
        """
        table, start = self._table, DATA
        if not table.gaps:
            return
        small = (key for key, row in self._rows() if row.data is not None)
        halves = [key for key in small if table.get(_data_key(key)) is None]
        while found := table.scan(start, prefix_end(DATA), DATA_PAGE):
            halves += [key for key, _ in found if table.get(ROWS + key[len(DATA) :]) is None]
            start = found[-1][0] + b"\0"
        table.write([(key, None) for key in halves])
        table.close_gaps()

    def check(self, start: bytes) -> bytes | None:
        """Verify a piece of the table. Return the next `start` after b"", or None at the end."""
        return self._table.check(start)

    def note(self, name: bytes) -> bytes | None:
        """Return a note of this node, or None."""
        return self._table.get(NOTES + name)

    def set_note(self, name: bytes, value: bytes) -> None:
        """Save a note of this node. Raises DiskFull and StorageFailed."""
        self._table.write([(NOTES + name, value)])

    @abc.abstractmethod
    def write(self, file: bytes, chunk: int, offset: int, data: bytes | memoryview) -> None:
        """Write a piece of a chunk that has several. Raises DiskFull and StorageFailed."""

    @abc.abstractmethod
    def finish(self, file: bytes, chunk: int) -> None:
        """Make the pieces of a chunk durable. Raises DiskFull and StorageFailed."""

    @abc.abstractmethod
    def forget(self, file: bytes, chunk: int) -> None:
        """Delete the pieces of a chunk that were written since its last `add`."""

    @abc.abstractmethod
    def _delete(self, file: bytes, chunk: int) -> None:
        """Delete the bytes of a chunk that is not in its row."""

    @abc.abstractmethod
    def _read(self, file: bytes, chunk: int, offset: int, size: int) -> bytes:
        """Read some bytes of a chunk that is not in its row."""

    def add(self, rows: Sequence[tuple[bytes, int, Row]]) -> None:
        """Note chunks whose bytes are on disk. Raises DiskFull and StorageFailed."""
        changes: list[tuple[bytes, bytes | None]] = []
        added: dict[bytes, int] = {}
        for file, chunk, row in rows:
            key, noted = _key(file, chunk), row
            if self._table.get(key) is None:
                added[key] = row.size
            if row.data is not None:
                changes.append((_data_key(key), row.data))
                noted = msgspec.structs.replace(row, data=b"")
            changes.append((key, _encode(noted)))
        self._table.write(changes)
        self.used_bytes += sum(added.values())
        self._chunk_count += len(added)
        self._damaged.difference_update([_key(file, chunk) for file, chunk, _ in rows])

    def read_small(self, file: bytes, chunk: int) -> tuple[bytes, bytes] | None:
        """Return a whole chunk and its checksum if the table has both, else None."""
        key = _key(file, chunk)
        encoded = self._table.get(key)
        if encoded is None or (row := _decode(encoded)).data is None:
            return None
        data = self._table.get(_data_key(key))
        return None if data is None else (data[: row.size], row.sums)

    def read(self, file: bytes, chunk: int, offset: int, size: int) -> tuple[bytes, bytes] | None:
        """Return some blocks and their checksums, or None if this node does not have the chunk.

        Raises StorageFailed if the disk can't read them.
        """
        key = _key(file, chunk)
        encoded = self._table.get(key)
        if encoded is None:
            return None
        row = _decode(encoded)
        if offset >= row.size:
            return b"", b""
        end = min(offset + size, row.size)
        first, last = offset // BLOCK_BYTES, -(-end // BLOCK_BYTES)
        sums = row.sums[first * _SUM_BYTES : last * _SUM_BYTES]
        if row.data is not None:
            data = self._table.get(_data_key(key))
            if data is None:
                raise StorageFailed(f"the table lacks the bytes of {_name_of(key)}")
            return data[offset:end], sums
        return self._read(file, chunk, offset, end - offset), sums

    def has(self, file: bytes, chunk: int) -> bool:
        """Return whether this node has a chunk."""
        key = _key(file, chunk)
        return key not in self._damaged and self._table.get(key) is not None

    def has_any(self, file: bytes) -> bool:
        """Return whether the table lists a chunk of a file."""
        return bool(self._table.scan(_key(file, 0), _key(file, CHUNKS_MAX), 1))

    def mark_damaged(self, file: bytes, chunk: int) -> None:
        """Count a chunk as missing until a good copy replaces it.

        Its bytes stay, since they may be the last copy, and the error may pass.
        """
        self._damaged.add(_key(file, chunk))

    def mark_intact(self, file: bytes, chunk: int) -> None:
        """Count a chunk again that was read without an error after all."""
        self._damaged.discard(_key(file, chunk))

    def is_damaged(self, file: bytes, chunk: int) -> bool:
        """Return whether a chunk was found damaged. This does not block."""
        return _key(file, chunk) in self._damaged

    def damaged(self) -> list[tuple[bytes, int]]:
        """Return the chunks that were found damaged, in order."""
        return [(_file_in(key), _number_in(key)) for key in sorted(self._damaged.copy())]

    def drop(self, files: Iterable[bytes]) -> None:
        """Delete all chunks of some files."""
        found: list[tuple[bytes, bytes]] = []
        for file in files:
            found += self._table.scan(_key(file, 0), _key(file, CHUNKS_MAX), CHUNKS_MAX)
        if found:
            self._remove(found)

    def _remove(self, rows: Sequence[tuple[bytes, bytes]]) -> None:
        """Delete chunks, given their rows and the keys of these."""
        large = [key for key, encoded in rows if _decode(encoded).data is None]
        small = {key for key, _ in rows}.difference(large)
        gone = [*(key for key, _ in rows), *map(_data_key, small)]
        # The files first: one without a row would stay for ever.
        for key in large:
            self._delete(_file_in(key), _number_in(key))
        self._table.write([(key, None) for key in gone])
        self._damaged.difference_update(gone)
        self.used_bytes -= sum(_decode(encoded).size for _, encoded in rows)
        self._chunk_count -= len(rows)

    def totals(self) -> tuple[int, int]:
        """Return the size and the number of the chunks that are on disk."""
        return self.used_bytes, self._chunk_count

    def stored(self, after: tuple[bytes, int] | None = None) -> Iterator[Stored]:
        """Return all chunks that are on disk, in order, or those after one."""
        for key, row in self._rows(_key(*after) + b"\0" if after else ROWS):
            yield Stored(_file_in(key), _number_in(key), row.size, row.claim)

    def _rows(self, start: bytes = ROWS) -> Iterator[tuple[bytes, Row]]:
        end = prefix_end(ROWS)
        while found := self._table.scan(start, end, PAGE):
            for key, encoded in found:
                yield key, _decode(encoded)
            start = found[-1][0] + b"\0"

    @abc.abstractmethod
    def space(self) -> Space:
        """Return how much space there is for chunks, all in all and now."""

    @property
    def size_bytes(self) -> int:
        """The disk space of the table."""
        return self._table.size_bytes

    def close(self) -> None:
        """Close the table."""
        self._table.close()


class DiskChunks(ChunkStore):
    """Chunks in one or several directories, each usually on a disk of its own.

    New chunks go to the first `count` directories, wherever most room is. Others are only emptied.
    The table is on the disk of the last one. Those in `failed` are not touched.
    """

    def __init__(
        self,
        files: Files,
        table: Table,
        directories: Sequence[str],
        count: int = 1,
        failed: frozenset[str] = frozenset(),
    ) -> None:
        super().__init__(table)
        self._files = files
        self._all = directories
        self._count = count
        self.is_full = False
        """Whether the last chunk found no space."""
        self.failed = failed
        """The directories whose disks have failed. Call `rescan` after changing it."""
        self._open: dict[tuple[bytes, int], tuple[str, File]] = {}
        """The chunks that are being written, with their paths."""
        self._finished: dict[tuple[bytes, int], str] = {}
        """The paths of the chunks that are on disk, and wait for their rows."""
        self.unknown: Counter[str] = Counter()
        """How many chunks without a row each directory had at the start."""
        self._absent: set[bytes] = set()
        """The chunks of a disk that is not there. Others give them to this node, but it forgets
        none: if the disk only was not mounted, all is there again when it is back."""
        self.close_gaps()
        self._take_stock(self._scan)

    @property
    def _directories(self) -> list[str]:
        return [each for each in self._all if each not in self.failed]

    @property
    def _used(self) -> list[str]:
        return [each for each in self._all[: self._count] if each not in self.failed]

    @property
    def is_writable(self) -> bool:
        """False if all disks for chunks have failed. This does not block."""
        return bool(self._used)

    def rescan(self) -> None:
        """Find out which chunks the working disks have."""
        self.close_gaps()
        self._take_stock(self._names)

    def _take_stock(self, names_in: Callable[[str], set[str]]) -> None:
        found: set[str] = set()
        for directory in self._directories:
            try:
                found |= names_in(directory)
            except OSError as error:
                # The chunks of a disk that fails just now are absent, like those of a failed one.
                raise_if_passing(error, directory)
        absent, used, count = set(), 0, 0
        for key, row in self._rows():
            used, count = used + row.size, count + 1
            if row.data is None and _name_of(key) not in found:
                absent.add(key)
        self._absent, self.used_bytes, self._chunk_count = absent, used, count

    def totals(self) -> tuple[int, int]:
        """Return the size and the number of the chunks that are on disk."""
        rows = filter(None, map(self._table.get, self._absent.copy()))
        absent = [_decode(each).size for each in rows]
        return self.used_bytes - sum(absent), self._chunk_count - len(absent)

    def _names(self, directory: str) -> set[str]:
        folders = (f"{directory}/{number:02x}" for number in range(FOLDERS))
        return {name for folder in folders for name in self._files.list(folder)}

    def has(self, file: bytes, chunk: int) -> bool:
        """Return whether this node has a chunk."""
        return _key(file, chunk) not in self._absent and super().has(file, chunk)

    def is_damaged(self, file: bytes, chunk: int) -> bool:
        """Return whether a chunk was found damaged, or is gone though all disks work."""
        is_gone = _key(file, chunk) in self._absent and not self.failed
        return is_gone or super().is_damaged(file, chunk)

    def add(self, rows: Sequence[tuple[bytes, int, Row]]) -> None:
        """Note chunks whose bytes are on disk. Raises DiskFull and StorageFailed."""
        paths = {each[:2]: self._finished.pop(each[:2], "") for each in rows}
        self._absent.update([_key(*place) for place, path in paths.items() if path])
        try:
            if small := sum(len(row.data or b"") for *_, row in rows):
                self._need_space(self._all[-1], small, self._table.reusable_bytes)
            super().add(rows)
        except StorageError:
            for place in paths:
                self.forget(*place)
            raise
        for place, path in paths.items():
            if path:
                # The file is missing if its writer has given it up meanwhile.
                with disk_errors(path), suppress(FileNotFoundError):
                    self._files.rename(path, _final(path))
                    # A damaged copy on another disk would be read instead of this one.
                    self._remove_files(*place, but=_final(path))
                self._absent.discard(_key(*place))

    def stored(self, after: tuple[bytes, int] | None = None) -> Iterator[Stored]:
        """Return all chunks that are on disk, in order, or those after one."""
        rows = super().stored(after)
        return (each for each in rows if _key(each.file, each.chunk) not in self._absent)

    def _remove(self, rows: Sequence[tuple[bytes, bytes]]) -> None:
        if self.failed:
            # A failed disk may come back with their files, and only a row lets those be deleted.
            large = [key for key, encoded in rows if _decode(encoded).data is None]
            self._absent.update(large)
            for key in large:
                self._delete(_file_in(key), _number_in(key))
            rows = [row for row in rows if _decode(row[1]).data is not None]
        super()._remove(rows)
        self._absent.difference_update(key for key, _ in rows)

    def shrink(self) -> None:
        """Give the space of deleted small chunks back, if the disk needs it.

        The copy of the table takes at most half of the free space. Raises StorageError.
        """
        if reusable := self._table.reusable_bytes:
            with disk_errors(self._all[-1]):
                space = self._files.space(self._all[-1])
            half, size = space.free // 2, self._table.size_bytes
            is_worth_it = reusable > max(size, chunk_headroom(space) // SHRINK_SHARE)
            is_needed = reusable > half or (is_getting_short(space) and is_worth_it)
            if size < min(half, SHRINK_BYTES_MAX) and is_needed:
                self._table.shrink()

    def _need_space(self, path: str, size: int, reusable: int = 0) -> None:
        with disk_errors(path):
            space = self._files.space(path)
        # The table's free pages may be too scattered to use, so they only count in part.
        headroom = chunk_headroom(space)
        self.is_full = space.free + min(reusable, headroom // 2) - size < headroom
        if self.is_full:
            raise DiskFull(f"no space left for {path}: remove files, or add a disk")

    def write(self, file: bytes, chunk: int, offset: int, data: bytes | memoryview) -> None:
        """Write a piece of a chunk that has several."""
        path, opened = self._open.get((file, chunk)) or self._create(file, chunk)
        self._need_space(path, len(data))
        with disk_errors(path):
            opened.write(offset, data)

    def finish(self, file: bytes, chunk: int) -> None:
        """Make the pieces of a chunk durable."""
        if (file, chunk) not in self._open:
            raise StorageFailed(f"the pieces of {file.hex()}-{chunk} are gone")
        path, opened = self._open.pop((file, chunk))
        with disk_errors(path):
            try:
                opened.sync()
            finally:
                opened.close()
            self._files.sync_directory(path.rpartition("/")[0])
        self._finished[file, chunk] = path

    def forget(self, file: bytes, chunk: int) -> None:
        """Delete the pieces of a chunk that were written since its last `add`."""
        if (file, chunk) in self._open:
            self._open.pop((file, chunk))[1].close()
        self._finished.pop((file, chunk), None)
        self._remove_files(file, chunk, dash=PART)

    def _delete(self, file: bytes, chunk: int) -> None:
        self._remove_files(file, chunk)

    def _remove_files(self, file: bytes, chunk: int, *, dash: str = "-", but: str = "") -> None:
        # A disk that was away may have a second copy.
        for directory in self._directories:
            path = _path_in(directory, file, chunk, dash)
            if path != but:
                with disk_errors(path):
                    self._files.remove(path)

    def _read(self, file: bytes, chunk: int, offset: int, size: int) -> bytes:
        path = self._path(file, chunk)
        with disk_errors(path), closing(self._files.open(path)) as opened:
            data = opened.read(offset, size)
        if len(data) < size:
            raise StorageFailed(f"{path} is too short")
        return data

    def space(self) -> Space:
        """Return how much space all disks have."""
        return Space(*map(sum, zip((0, 0), *map(self._files.space, self._used), strict=True)))

    def close(self) -> None:
        """Close all files."""
        for _, opened in self._open.values():
            opened.close()
        super().close()

    def _create(self, file: bytes, chunk: int) -> tuple[str, File]:
        """Create the file of a chunk on the disk with most room."""
        # A disk that was unmounted a moment ago must not get its directory back on the root disk.
        with disk_errors(self._all[0]):
            used = list(filter(self._files.exists, self._used))
        if not used:
            raise StorageFailed("all of this node's disks for files have failed")
        directory = used[0]
        with disk_errors(directory):
            if len(used) > 1:
                directory = max(used, key=lambda each: self._files.space(each).free)
            path = _path_in(directory, file, chunk, PART)
            self._files.make_directory(path.rpartition("/")[0])
            self._open[file, chunk] = path, self._files.create(path)
        return self._open[file, chunk]

    def _path(self, file: bytes, chunk: int) -> str:
        """Return where a chunk is."""
        paths = [_path_in(directory, file, chunk) for directory in self._directories]
        with disk_errors(paths[0]):
            return next(filter(self._files.exists, paths[:-1]), paths[-1])

    def _scan(self, directory: str) -> set[str]:
        """End the writes that a crash has interrupted. Return the names of the known chunks."""
        self._files.make_directory(directory)
        found = set()
        for folder in (f"{directory}/{number:02x}" for number in range(FOLDERS)):
            for name in filter(None, map(_NAME.fullmatch, self._files.list(folder))):
                path = f"{folder}/{name[0]}"
                row = self._table.get(_key(bytes.fromhex(name[1]), int(name[3])))
                if name[2] and (row is None or self._size_of(path) != _decode(row).size):
                    self._files.remove(path)
                elif row is None:
                    self.unknown[directory] += 1
                else:
                    if name[2]:
                        self._files.rename(path, _final(path))
                    found.add(f"{name[1]}-{name[3]}")
        return found

    def _size_of(self, path: str) -> int:
        with closing(self._files.open(path)) as opened:
            return opened.size()


class StoppedChunks:
    """Reads the chunks of a node that does not run, and changes nothing. All methods block."""

    def __init__(self, files: Files, table: Table, directories: Sequence[str]) -> None:
        self._files = files
        self._table = table
        self._directories = directories

    def find(self, file: bytes, chunk: int) -> tuple[Row, str] | None:
        """Return a chunk's row and its path, or None. A small chunk has its data, and no path."""
        key = _key(file, chunk)
        with suppress(StorageFailed, OSError):
            encoded = self._table.get(key)
            if encoded is None:
                return None
            row = _decode(encoded)
            if row.data is not None:
                data = self._table.get(_data_key(key))
                return None if data is None else (msgspec.structs.replace(row, data=data), "")
            # A crash may have left the temporary name.
            for directory, dash in product(self._directories, ("-", PART)):
                path = _path_in(directory, file, chunk, dash)
                if self._files.exists(path):
                    return row, path
        return None

    def pieces(self, row: Row, path: str) -> Iterator[tuple[int, bytes]]:
        """Iterate over a chunk, with offsets. Raises StorageFailed if it is damaged."""
        for offset in range(0, row.size, PIECE_BYTES):
            size, data = min(PIECE_BYTES, row.size - offset), row.data
            if data is None:
                with disk_errors(path), closing(self._files.open(path)) as opened:
                    data = opened.read(offset, size)
            first, last = offset // BLOCK_BYTES, -(-(offset + size) // BLOCK_BYTES)
            if not are_right(data, row.sums[first * _SUM_BYTES : last * _SUM_BYTES]):
                raise StorageFailed(f"the chunk {path} is damaged")
            yield offset, data

    def close(self) -> None:
        """Close the table."""
        self._table.close()


class MemoryChunks(ChunkStore):
    """Chunks in memory."""

    def __init__(self, table: Table) -> None:
        super().__init__(table)
        self._chunks: dict[tuple[bytes, int], bytearray] = {}

    def write(self, file: bytes, chunk: int, offset: int, data: bytes | memoryview) -> None:
        """Write a piece of a chunk that has several."""
        whole = self._chunks.setdefault((file, chunk), bytearray())
        # Pieces may arrive in any order.
        whole += bytes(max(0, offset + len(data) - len(whole)))
        whole[offset : offset + len(data)] = data

    def finish(self, file: bytes, chunk: int) -> None:
        """Do nothing: memory needs no sync."""

    def forget(self, file: bytes, chunk: int) -> None:
        """Delete the pieces of a chunk that has no row."""
        if self._table.get(_key(file, chunk)) is None:
            self._delete(file, chunk)

    def _delete(self, file: bytes, chunk: int) -> None:
        self._chunks.pop((file, chunk), None)

    def space(self) -> Space:
        """Return how much memory this machine has."""
        return Space(*machine_memory())

    def _read(self, file: bytes, chunk: int, offset: int, size: int) -> bytes:
        return bytes(memoryview(self._chunks[file, chunk])[offset : offset + size])


def _key(file: bytes, chunk: int) -> bytes:
    return ROWS + file + chunk.to_bytes(_NUMBER_BYTES)


def _path_in(directory: str, file: bytes, chunk: int, dash: str = "-") -> str:
    return f"{directory}/{file[0]:02x}/{file.hex()}{dash}{chunk}"


def _final(temporary: str) -> str:
    """Return the path that a chunk's file gets once it has a row."""
    return "-".join(temporary.rsplit(PART, 1))


def _name_of(key: bytes) -> str:
    """Return the name of a chunk's file."""
    return f"{_file_in(key).hex()}-{_number_in(key)}"


def _data_key(key: bytes) -> bytes:
    return DATA + key.removeprefix(ROWS)


def _file_in(key: bytes) -> bytes:
    return key[len(ROWS) : len(ROWS) + ID_BYTES]


def _number_in(key: bytes) -> int:
    return int.from_bytes(key[len(ROWS) + ID_BYTES :])
