"""Describes one backup. Its manifest is written last, so a backup that has one has ended."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime
from hashlib import sha256
from typing import Annotated, Final, TypeAlias

import msgspec

from quorate.errors import InvalidRequest, SnapshotDamaged
from quorate.store.ownership import NO_RECORD, Ownership

FORMAT: Final = 1
DIGEST_BYTES: Final = 32
_LAST_MS: Final = 253_402_300_799_000
"""The end of the year 9999, and so of `datetime`."""

_InPack: TypeAlias = Annotated[int, msgspec.Meta(ge=0, lt=2**40)]


class BackupContent(msgspec.Struct, frozen=True):
    """How much a backup has of one kind of data."""

    part: str
    """Such as "keys", "databases" or "files"."""
    count: int
    size_bytes: int


class BackupInfo(msgspec.Struct, frozen=True, kw_only=True):
    """Information about one backup."""

    id: str
    time_ms: int
    """When it was taken, in Unix milliseconds."""
    series: str = ""
    """An id shared by all backups of a cluster, and of the clusters restored from them."""
    revision: int = 0
    """The store's revision when it was taken."""
    contents: tuple[BackupContent, ...] = ()
    store_bytes: int = 0
    """How much its keys count towards the store's quota, in bytes."""
    new_bytes: int = 0
    """How many bytes it added to the backup location."""
    missing: tuple[str, ...] = ()
    """The data that was unavailable during the backup, with reasons; at most 100 entries."""
    damage: tuple[str, ...] = ()
    """What can't be read from the backup, as far as it was checked; at most 100 entries."""
    warnings: tuple[str, ...] = ()
    """Problems during the save or restore that did not affect the data."""
    keep_failed: bool = False
    """Whether deleting the backups beyond `keep`, or freeing their space, failed."""
    elsewhere: tuple[tuple[str, str], ...] = ()
    """The parts that are not included because another system stores them, with its URL."""
    owner: str = ""
    """Tells apart the clusters of a series. It is empty for the one that began the series."""
    is_copy: bool = False
    """Whether it was saved by a restored cluster that had not taken over from its original."""

    @property
    def whole(self) -> bool:
        """Whether nothing is missing, and no damage is known."""
        return not self.missing and not self.damage

    @property
    def time(self) -> datetime:
        """When it was taken."""
        return datetime.fromtimestamp(self.time_ms / 1000, UTC)


class Location(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Where a block is."""

    digest: bytes
    """The SHA-256 of its bytes, or their HMAC in an encrypted place."""
    pack: str
    offset: _InPack
    size: _InPack


class Item(msgspec.Struct, frozen=True):
    """Something that can be restored alone, such as one database."""

    name: bytes
    count: int
    size_bytes: int
    blocks: bytes
    """The digests of the blocks with its content, one after the other."""
    note: bytes = b""
    """What its part needs beside the content."""

    @property
    def digests(self) -> Iterator[bytes]:
        """The digests of its blocks, in order."""
        for start in range(0, len(self.blocks), DIGEST_BYTES):
            yield self.blocks[start : start + DIGEST_BYTES]


class Catalogue(msgspec.Struct, frozen=True):
    """All that a backup consists of. It needs no other backup's catalogue."""

    items: dict[str, list[Item]]
    """By the names of the parts."""
    index: list[Location]
    """The blocks that list all other blocks."""
    packs: dict[str, int]
    """The size of each pack that has one of its blocks."""
    incomplete: tuple[str, ...] = ()
    """The parts that lack something."""


class Manifest(msgspec.Struct, frozen=True):
    """What is in the file of a backup."""

    info: BackupInfo
    catalogue: Location
    ownership: Ownership = NO_RECORD
    """That of the cluster that saved it."""
    url: str = ""
    """Where that cluster was."""


class _File(msgspec.Struct, frozen=True):
    format: int
    sha256: str = ""
    manifest: msgspec.Raw = msgspec.Raw(b"null")


def encode_manifest(manifest: Manifest) -> bytes:
    """Return the file of a manifest: JSON with a checksum."""
    encoded = msgspec.json.encode(manifest)
    return msgspec.json.encode(_File(FORMAT, sha256(encoded).hexdigest(), msgspec.Raw(encoded)))


def decode_manifest(data: bytes) -> Manifest:
    """Return the manifest in a file. Raises SnapshotDamaged, and InvalidRequest if it is newer."""
    try:
        file = msgspec.json.decode(data, type=_File)
        if file.format != FORMAT:
            raise InvalidRequest(f"it has format {file.format}: use a newer release of quorate")
        if sha256(file.manifest).hexdigest() != file.sha256:
            raise SnapshotDamaged("its manifest does not match its checksum")
        manifest = msgspec.json.decode(file.manifest, type=Manifest)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise SnapshotDamaged(f"its manifest can't be read: {error}") from error
    if not 0 <= manifest.info.time_ms <= _LAST_MS:
        raise SnapshotDamaged("its manifest has an impossible time")
    return manifest
