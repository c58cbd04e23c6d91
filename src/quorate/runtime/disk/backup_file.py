"""Writes and reads backups: one snapshot in one file, with a name that the caller chose.

Invariants: a file with the chosen name is complete and was synced. Until then it has another name.
Reading never writes, so a backup may be on a read-only medium.

Backups made with etcd's API are padded to whole blocks and followed by their SHA-256, because
etcd's tools check this. If the SHA-256 is there, it must be right. The rest is a normal backup.

An encrypted backup is its wrapped key, followed by a normal backup as one stream of that key.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final, Self

from google_crc32c import extend

from quorate.errors import ConfigurationError
from quorate.platforms.files import open_descriptor
from quorate.runtime.disk import encryption, snapshots
from quorate.runtime.disk.disk_errors import disk_errors
from quorate.runtime.disk.encryption import WRAPPED_BYTES, MasterKey, Passphrase, Stream
from quorate.runtime.disk.snapshots import (
    END_MAGIC,
    FOOTER_BYTES,
    Readable,
    SnapshotMeta,
    damaged,
)
from quorate.runtime.ports import Files
from quorate.runtime.real.files import RealFile

BLOCK_BYTES: Final = 512
SEAL_BYTES: Final = 32
_UNFINISHED: Final = ".unfinished"
_PIECE_BYTES: Final = 1024 * 1024


class BackupFile:
    """Writes a backup. Use it as a context manager.

    Without `commit`, nothing is left. Only `commit` replaces an older file with the same name.
    A plain file never replaces an encrypted one: that raises KeyRefusedError.
    """

    def __init__(
        self, files: Files, path: str, meta: SnapshotMeta, passphrase: Passphrase | None = None
    ) -> None:
        self._stream: Stream | None = None
        wrapped = b""
        if passphrase is not None:
            key = MasterKey()
            wrapped = key.wrap(passphrase)
            self._stream = key.stream("", b"", path)  # a new key needs no salt
        elif os.access(path, os.R_OK) and Path(path).is_file():
            with _opened(path, None):
                pass
        self._files = files
        self._path = path
        self._unfinished = f"{path}{_UNFINISHED}-{os.getpid()}"
        self._offset = 0
        self._body_bytes = 0
        self._checksum = 0
        self._committed = False
        with disk_errors(path):
            self._file = files.create(self._unfinished)
        self._write(wrapped)
        self._append(snapshots.encode_header(meta))

    @property
    def size(self) -> int:
        """How many bytes were written."""
        return self._offset

    def write(self, chunk: bytes) -> None:
        """Add a chunk, at most 64 MiB; raises DiskFull, StorageFailed."""
        self._append(snapshots.encode_chunk(chunk))
        self._body_bytes += len(chunk)

    def commit(self) -> None:
        """Sync the file and give it its name. Raises DiskFull and StorageFailed."""
        self._append(snapshots.encode_footer(self._body_bytes, self._checksum))
        if self._stream is not None:
            self._write(self._stream.flush())
        with disk_errors(self._path):
            self._file.sync()
            self._file.close()  # Windows renames no open file
            self._files.rename(self._unfinished, self._path)
            self._files.sync_directory(str(Path(self._path).parent))
        self._committed = True

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._file.close()
        if not self._committed:
            with disk_errors(self._path):
                self._files.remove(self._unfinished)

    def _append(self, data: bytes) -> None:
        self._write(data if self._stream is None else self._stream.encrypt(data))
        self._checksum = extend(self._checksum, data)

    def _write(self, data: bytes) -> None:
        with disk_errors(self._path):
            self._file.write(self._offset, data)
        self._offset += len(data)


def verify_file(path: str, passphrase: Passphrase | None = None) -> SnapshotMeta:
    """Check a whole backup and return its metadata.

    Raises SnapshotDamaged, and ConfigurationError if there is no such file, a newer release wrote
    it, or the passphrase does not fit.
    """
    with _opened(path, passphrase) as file:
        return snapshots.verify(without_seal(file, path), path)


def chunks_of(path: str, passphrase: Passphrase | None = None) -> Iterator[bytes]:
    """Yield the checked chunks of a backup. Raises the same errors as `verify_file`."""
    with _opened(path, passphrase) as file:
        for piece in snapshots.read_verified(without_seal(file, path), path):
            if not isinstance(piece, SnapshotMeta):
                yield piece


@contextmanager
def _opened(path: str, passphrase: Passphrase | None) -> Iterator[Readable]:
    try:
        file = RealFile(open_descriptor(path, os.O_RDONLY))
    except OSError as error:
        raise ConfigurationError(f"{path} can't be opened: {error.strerror}") from error
    with closing(file), disk_errors(path):
        is_encrypted = file.read(0, len(encryption.MAGIC)) == encryption.MAGIC
        encryption.check_expected(path, passphrase, is_encrypted=is_encrypted)
        yield file if passphrase is None else _Decrypted(file, path, passphrase)


class _Decrypted:
    """The content of an encrypted file."""

    def __init__(self, file: Readable, path: str, passphrase: Passphrase) -> None:
        self._file = file
        key = MasterKey.unwrap(file.read(0, WRAPPED_BYTES), passphrase, path)
        self._stream = key.stream("", b"", path)
        self._size = encryption.plain_size(file.size() - WRAPPED_BYTES)
        if self._size < 0:
            raise damaged(path, "it is truncated")
        self.read(self._size, 1)  # the last segment may be empty, and then nobody else checks it

    def read(self, offset: int, size: int) -> bytes:
        """Read up to `size` bytes at `offset`."""
        return self._stream.decrypt(self._read_stored, offset, offset + size)

    def size(self) -> int:
        """Return the number of bytes."""
        return self._size

    def _read_stored(self, start: int, end: int) -> bytes:
        return self._file.read(WRAPPED_BYTES + start, end - start)


def padding(size: int) -> bytes:
    """Return the zeros that fill the last block of a file of `size` bytes."""
    return bytes(-size % BLOCK_BYTES)


def without_seal(file: Readable, path: str) -> Readable:
    """Return the file without etcd's padding and SHA-256, or the file itself if it has none.

    Raises SnapshotDamaged if the SHA-256 is wrong.
    """
    size = file.size()
    if size % BLOCK_BYTES != SEAL_BYTES or size < BLOCK_BYTES:
        return file
    end = size - SEAL_BYTES
    begin = max(0, end - BLOCK_BYTES - FOOTER_BYTES)
    place = file.read(begin, end - begin).rfind(END_MAGIC)
    inside = begin + place + FOOTER_BYTES
    if place < 0 or inside > end:
        return file
    digest = hashlib.sha256()
    for offset in range(0, end, _PIECE_BYTES):
        digest.update(file.read(offset, min(_PIECE_BYTES, end - offset)))
    if digest.digest() != file.read(end, SEAL_BYTES):
        raise damaged(path, "its SHA-256 does not match its content")
    return _Part(file, inside)


class _Part:
    """The first bytes of a file."""

    def __init__(self, file: Readable, size: int) -> None:
        self._file = file
        self._size = size

    def read(self, offset: int, size: int) -> bytes:
        """Read up to `size` bytes at `offset`."""
        return self._file.read(offset, max(0, min(size, self._size - offset)))

    def size(self) -> int:
        """Return the number of bytes."""
        return self._size
