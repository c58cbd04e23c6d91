"""The snapshot files of one Raft group: writing, receiving, checking and reading them.

Invariant: a file with a snapshot's name is complete, and was synced before it got that name. Peers
send the file unchanged, so a received snapshot is a copy of the original, byte for byte.

The format, little-endian:

    header   magic 8s · format u32 · metadata length u32 · metadata (msgpack) · crc u32
    chunk    length u32 (not 0) · crc u32 · bytes                              … repeated
    footer   magic 8s · body bytes u64 · checksum u32 · crc u32

`checksum` is the CRC32C of everything before the footer. Together with index, term and size, it
identifies the snapshot.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice
from typing import Protocol

import msgspec
from google_crc32c import extend, value

from quorate.errors import (
    ConfigurationError,
    SnapshotDamaged,
    StorageError,
    StorageFailed,
)
from quorate.runtime.disk.disk_errors import disk_errors
from quorate.runtime.ports import File, Files

__all__ = ["SnapshotMeta", "SnapshotReceiver", "SnapshotStore", "SnapshotWriter"]

MAGIC = b"QUORSNP\n"
END_MAGIC = b"QSNPEND\n"
FORMAT = 1
LARGEST_CHUNK = 64 * 1024 * 1024
LARGEST_METADATA = 1024 * 1024

SYNC_BYTES = 2 * 1024 * 1024
"""A snapshot is synced in parts of this size, so that the log's syncs don't wait long."""

_SUFFIX = ".snap"
_WRITING = ".writing"
_RECEIVING = ".receiving"

_HEADER = struct.Struct("<8sII")
_NUMBER = struct.Struct("<I")
_CHUNK = struct.Struct("<II")
_FOOTER = struct.Struct("<8sQI")
FOOTER_BYTES = _FOOTER.size + _NUMBER.size


class Readable(Protocol):
    """A file from which a snapshot is read."""

    def read(self, offset: int, size: int) -> bytes:
        """Read up to `size` bytes at `offset`. Returns fewer only at the end of the file."""

    def size(self) -> int:
        """Return the size in bytes."""


class SnapshotMeta(msgspec.Struct, array_like=True, frozen=True):
    """Identifies a snapshot. `size` and `checksum` are 0 until it is complete."""

    group: int
    index: int
    """The last log entry that the snapshot covers."""
    term: int
    configuration: bytes
    """The members of the group at `index`, encoded."""
    size: int = 0
    """The size of the whole file in bytes."""
    checksum: int = 0
    """CRC32C of all bytes before the footer."""


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(SnapshotMeta)


def without_checksum(meta: SnapshotMeta) -> SnapshotMeta:
    """Return the metadata that is known before the content is written."""
    return msgspec.structs.replace(meta, size=0, checksum=0)


def encode_header(meta: SnapshotMeta) -> bytes:
    """Encode the header. Raises ValueError if the configuration is too large."""
    metadata = _encoder.encode(without_checksum(meta))
    if len(metadata) > LARGEST_METADATA:
        raise ValueError(f"snapshot metadata of {len(metadata)} bytes is too large")
    header = _HEADER.pack(MAGIC, FORMAT, len(metadata)) + metadata
    return header + _NUMBER.pack(value(header))


def encode_chunk(data: bytes) -> bytes:
    """Encode a chunk. Raises ValueError if it is empty or larger than 64 MiB."""
    if not 0 < len(data) <= LARGEST_CHUNK:
        raise ValueError(f"a snapshot chunk has 1 to {LARGEST_CHUNK} bytes, not {len(data)}")
    return _CHUNK.pack(len(data), value(data)) + data


def encode_footer(body_bytes: int, checksum: int) -> bytes:
    """Encode the footer."""
    footer = _FOOTER.pack(END_MAGIC, body_bytes, checksum)
    return footer + _NUMBER.pack(value(footer))


def read_header(file: Readable, path: str) -> tuple[SnapshotMeta, int]:
    """Return the metadata and the offset of the first chunk.

    Raises SnapshotDamaged, and ConfigurationError for a newer format.
    """
    start = file.read(0, _HEADER.size)
    if len(start) != _HEADER.size:
        raise damaged(path, "it is truncated in its header")
    magic, version, length = _HEADER.unpack(start)
    if magic != MAGIC or length > LARGEST_METADATA:
        raise damaged(path, "it is not a snapshot file")
    rest = file.read(_HEADER.size, length + _NUMBER.size)
    metadata = rest[:length]
    if rest[length:] != _NUMBER.pack(extend(value(start), metadata)):
        raise damaged(path, "its header does not match its checksum")
    if version > FORMAT:
        raise ConfigurationError(
            f"{path} has snapshot format {version}, this release reads up to {FORMAT}: start "
            "the release that wrote it, or a later one"
        )
    try:
        return _decoder.decode(metadata), _HEADER.size + len(rest)
    except (msgspec.DecodeError, RecursionError) as error:
        raise damaged(path, f"its metadata is invalid: {error}") from None


def read_chunk(file: Readable, offset: int, end: int, path: str) -> bytes:
    """Return the chunk at `offset` with its 8-byte head. Raises SnapshotDamaged.

    Chunks must end before `end`.
    """
    head = file.read(offset, min(_CHUNK.size, end - offset))
    if len(head) != _CHUNK.size:
        raise damaged(path, f"it is truncated in the chunk at offset {offset}")
    length, crc = _CHUNK.unpack(head)
    if not 0 < length <= min(LARGEST_CHUNK, end - offset - _CHUNK.size):
        raise damaged(path, f"the chunk at offset {offset} has an invalid length")
    data = file.read(offset + _CHUNK.size, length)
    if len(data) != length or value(data) != crc:
        raise damaged(path, f"the chunk at offset {offset} does not match its checksum")
    return head + data


def read_verified(file: Readable, path: str) -> Iterator[bytes | SnapshotMeta]:
    """Yield the content of each checked chunk, and at the end the metadata with its checksum.

    Raises SnapshotDamaged. Only the metadata at the end proves that no chunk is missing.
    """
    meta, offset = read_header(file, path)
    size = file.size()
    end = size - FOOTER_BYTES
    checksum = value(file.read(0, offset))
    body_bytes = 0
    while offset < end:
        raw = read_chunk(file, offset, end, path)
        checksum = extend(checksum, raw)
        offset += len(raw)
        body_bytes += len(raw) - _CHUNK.size
        yield raw[_CHUNK.size :]
    if offset != end or file.read(end, FOOTER_BYTES) != encode_footer(body_bytes, checksum):
        raise damaged(path, "its footer does not match its content")
    yield msgspec.structs.replace(meta, size=size, checksum=checksum)


def verify(file: Readable, path: str) -> SnapshotMeta:
    """Check the whole file and return its metadata. Raises SnapshotDamaged."""
    found = None
    for piece in read_verified(file, path):
        if isinstance(piece, SnapshotMeta):
            found = piece
    assert found is not None, "a reading that ends without an error ends with the metadata"
    return found


def verified_prefix(file: Readable, path: str, meta: SnapshotMeta) -> int:
    """Return how many bytes of a partly received snapshot are certainly correct.

    After a crash, the size of the file proves nothing, but the checksums of its chunks do.
    """
    end = min(file.size(), meta.size - FOOTER_BYTES)
    offset = 0
    try:
        found, start = read_header(file, path)
        if found != without_checksum(meta) or start > end:
            return 0
        offset = start
        while offset < end:
            offset += len(read_chunk(file, offset, end, path))
    except SnapshotDamaged:
        pass  # the bytes from here on are incomplete, and are received again
    return offset


def damaged(path: str, what: str) -> SnapshotDamaged:
    """Return an error that names the file, what is wrong, and what to do."""
    return SnapshotDamaged(
        f"{path}: {what}. Use an older snapshot together with the log, the leader's snapshot, or "
        "another backup"
    )


class SnapshotWriter:
    """Writes a snapshot. Created by `SnapshotStore.begin`."""

    def __init__(self, store: SnapshotStore, meta: SnapshotMeta, path: str) -> None:
        self._store = store
        self._meta = meta
        self._path = path
        header = encode_header(meta)
        with disk_errors(path):
            self._file = store.files.create(path)
        self._offset = 0
        self._synced = 0
        self._body_bytes = 0
        self._checksum = 0
        self._append(header)

    def write(self, chunk: bytes) -> None:
        """Add a chunk of at most 64 MiB. Ignores an empty one. Raises DiskFull."""
        if chunk:
            self._append(encode_chunk(chunk))
            self._body_bytes += len(chunk)
            if self._offset - self._synced >= SYNC_BYTES:
                self._synced = self._offset
                with disk_errors(self._path):
                    self._file.sync()

    def commit(self) -> SnapshotMeta:
        """Sync the snapshot and give it its name. Return its metadata with size and checksum.

        Raises DiskFull before the sync, and StorageFailed after it has begun.
        """
        checksum = self._checksum
        self._append(encode_footer(self._body_bytes, checksum))
        meta = msgspec.structs.replace(self._meta, size=self._offset, checksum=checksum)
        self._store.publish(self._file, self._path, meta)
        return meta

    def abort(self) -> None:
        """Delete the unfinished snapshot."""
        self._file.close()
        with disk_errors(self._path):
            self._store.files.remove(self._path)

    def _append(self, data: bytes) -> None:
        try:
            with disk_errors(self._path):
                self._file.write(self._offset, data)
        except StorageError:
            self.abort()
            raise
        self._offset += len(data)
        self._checksum = extend(self._checksum, data)


class SnapshotReceiver:
    """Receives a snapshot from a peer. Created by `SnapshotStore.receive`."""

    def __init__(self, store: SnapshotStore, meta: SnapshotMeta, path: str) -> None:
        self._store = store
        self._meta = meta
        self._path = path
        with disk_errors(path):
            if store.files.exists(path):
                self._file = store.files.open(path)
                self._offset = verified_prefix(self._file, path, meta)
                self._write_again()
            else:
                self._file = store.files.create(path)
                self._offset = 0

    @property
    def offset(self) -> int:
        """How many bytes were received: the peer continues here."""
        return self._offset

    def write(self, offset: int, data: bytes) -> int:
        """Add the bytes at `offset` of the file, and return how many bytes were received in all.

        Bytes that were received before are skipped, and bytes after a gap are ignored: the result
        tells the peer where to continue. Raises SnapshotDamaged for bytes beyond the announced
        size, DiskFull, and StorageFailed.
        """
        if offset + len(data) > self._meta.size:
            raise SnapshotDamaged(
                f"a peer sent bytes past the end of the snapshot at index {self._meta.index}, "
                f"which has {self._meta.size}: receive it again"
            )
        if offset <= self._offset < offset + len(data):
            fresh = data[self._offset - offset :]
            with disk_errors(self._path):
                self._file.write(self._offset, fresh)
            self._offset += len(fresh)
        return self._offset

    def commit(self) -> SnapshotMeta:
        """Check the whole file, sync it, and give it its name.

        Raises SnapshotDamaged, and then deletes the file. Raises StorageFailed.
        """
        try:
            if self._offset != self._meta.size:
                raise damaged(self._path, f"only {self._offset} of {self._meta.size} bytes arrived")
            with disk_errors(self._path):
                self._file.truncate(self._meta.size)
                if verify(self._file, self._path) != self._meta:
                    raise damaged(self._path, "it is not the snapshot that was announced")
        except SnapshotDamaged:
            self.abort()
            raise
        self._store.publish(self._file, self._path, self._meta)
        return self._meta

    def _write_again(self) -> None:
        """Write again what an earlier process received, so that the next sync covers it.

        If a sync failed then, the system may regard data as synced that never reached the disk.
        """
        for offset in range(0, self._offset, SYNC_BYTES):
            size = min(SYNC_BYTES, self._offset - offset)
            self._file.write(offset, self._file.read(offset, size))

    def abort(self) -> None:
        """Delete the received part."""
        self._file.close()
        with disk_errors(self._path):
            self._store.files.remove(self._path)

    def close(self) -> None:
        """Stop for now. A later `receive` continues with the received part."""
        self._file.close()


class SnapshotStore:
    """The snapshots of one group in one directory. Its methods block; use one thread at a time."""

    def __init__(self, files: Files, directory: str) -> None:
        """Open the directory, create it if needed, and delete unfinished snapshots.

        A partly received snapshot stays, so that `receive` can continue with it.
        """
        self.files = files
        self.damaged: list[str] = []
        """The paths of the snapshots that were found damaged, in this order."""
        self._directory = directory
        self._verified: dict[str, SnapshotMeta] = {}
        with disk_errors(directory):
            files.make_directory(directory)
            for name in files.list(directory):
                if name.endswith(_WRITING):
                    files.remove(f"{directory}/{name}")
            # An earlier process may have ended after it gave a snapshot its name, but before that
            # was durable. The log must not begin there yet.
            files.sync_directory(directory)

    def begin(self, meta: SnapshotMeta) -> SnapshotWriter:
        """Start to write a snapshot. Raises DiskFull and StorageFailed."""
        meta = without_checksum(meta)
        return SnapshotWriter(self, meta, self._path(meta) + _WRITING)

    def receive(self, meta: SnapshotMeta) -> SnapshotReceiver:
        """Start or continue to receive the snapshot that a peer announced.

        Received parts of other snapshots are deleted.
        """
        name = f"{_stem(meta)}-{meta.size:x}-{meta.checksum:08x}{_RECEIVING}"
        with disk_errors(self._directory):
            for other in self.files.list(self._directory):
                if other.endswith(_RECEIVING) and other != name:
                    self.files.remove(f"{self._directory}/{other}")
        return SnapshotReceiver(self, meta, f"{self._directory}/{name}")

    def latest(self) -> SnapshotMeta | None:
        """Return the newest intact snapshot, or None.

        The whole file is checked the first time. Damaged snapshots are skipped, and added to
        `damaged`.
        """
        return next(self._intact_ones(), None)

    def read_chunks(self, meta: SnapshotMeta) -> Iterator[bytes]:
        """Yield the chunks of a snapshot, each checked before.

        Raises SnapshotDamaged, perhaps only after the last chunk: use nothing before the iterator
        has ended. After this error, `latest` skips the snapshot.
        """
        path = self._path(meta)
        with self._opened(meta) as file, disk_errors(path):
            try:
                for piece in read_verified(file, path):
                    if not isinstance(piece, SnapshotMeta):
                        yield piece
                    elif piece != meta:
                        raise damaged(path, "it is not the snapshot that was requested")
            except SnapshotDamaged:
                self._mark_damaged(path)
                raise

    def read_raw(self, meta: SnapshotMeta, offset: int, size: int) -> bytes:
        """Return up to `size` bytes of the file at `offset`, to send them to a peer.

        The receiver checks them. Raises StorageError if the snapshot no longer exists.
        """
        with self._opened(meta) as file, disk_errors(self._path(meta)):
            return file.read(offset, size)

    def intact(self) -> list[SnapshotMeta]:
        """Return the snapshots that were intact when they were read last, newest first."""
        return list(self._intact_ones())

    def remove_damaged(self) -> None:
        """Delete the files that were found damaged."""
        with disk_errors(self._directory):
            while self.damaged:
                self.files.remove(self.damaged[-1])
                self.damaged.pop()
            self.files.sync_directory(self._directory)

    def prune(self, keep: int = 2) -> None:
        """Delete all snapshots except for the newest `keep` intact ones.

        If none is intact, nothing is deleted.
        """
        kept = {self._path(meta) for meta in islice(self._intact_ones(), keep)}
        if not kept:
            return
        with disk_errors(self._directory):
            for path in self._paths():
                if path not in kept:
                    self.files.remove(path)
                    self._verified.pop(path, None)
            self.files.sync_directory(self._directory)

    def clear(self) -> None:
        """Delete all complete snapshots."""
        with disk_errors(self._directory):
            for path in self._paths():
                self.files.remove(path)
        self._verified.clear()

    def publish(self, file: File, path: str, meta: SnapshotMeta) -> None:
        """Sync a finished file, give it its name, and close it. For writers and receivers."""
        target = self._path(meta)
        try:
            file.sync()
            self.files.rename(path, target)
            self.files.sync_directory(self._directory)
        except OSError as error:
            raise StorageFailed(f"{path} could not be made durable: {error}") from error
        finally:
            file.close()
        self._verified[target] = meta
        if target in self.damaged:
            self.damaged.remove(target)

    def _intact_ones(self) -> Iterator[SnapshotMeta]:
        """Yield the intact snapshots, newest first. Each is checked once by this object."""
        for path in self._paths():
            meta = self._verified.get(path)
            if meta is None and path not in self.damaged:
                try:
                    with disk_errors(path), _closing(self.files.open(path)) as file:
                        meta = self._verified[path] = verify(file, path)
                    if self._path(meta) != path:
                        raise damaged(path, "its file name does not match its content")
                except SnapshotDamaged:
                    self._mark_damaged(path)
                    continue
            if meta is not None:
                yield meta

    def _paths(self) -> list[str]:
        """Return the paths of all snapshots, newest first."""
        with disk_errors(self._directory):
            names = self.files.list(self._directory)
        return [f"{self._directory}/{name}" for name in reversed(names) if name.endswith(_SUFFIX)]

    def _mark_damaged(self, path: str) -> None:
        self._verified.pop(path, None)
        if path not in self.damaged:
            self.damaged.append(path)

    def _path(self, meta: SnapshotMeta) -> str:
        return f"{self._directory}/{_stem(meta)}{_SUFFIX}"

    @contextmanager
    def _opened(self, meta: SnapshotMeta) -> Iterator[File]:
        path = self._path(meta)
        try:
            with disk_errors(path):
                file = self.files.open(path)
        except StorageFailed as error:
            if isinstance(error.__cause__, FileNotFoundError):
                raise StorageError(f"{path} is no longer kept: ask for the latest") from error
            raise
        with _closing(file):
            yield file


@contextmanager
def _closing(file: File) -> Iterator[File]:
    try:
        yield file
    finally:
        file.close()


def _stem(meta: SnapshotMeta) -> str:
    return f"snap-{meta.index:016x}-{meta.term:016x}"
