"""Manifests, blocks, records and encryption. Checksums are made to fit, or nothing would pass."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing
from hashlib import sha256
from typing import Any, Final
from unittest.mock import patch

import msgspec
from tests.fuzz.target import SEPARATOR, Target, accepted, pieces_of, run, samples_of

from quorate.backup import keys, manifest
from quorate.backup.blocks import PACKS, BlockReader, BlockWriter
from quorate.backup.encrypted_place import EncryptedPlace
from quorate.backup.manifest import Location
from quorate.backup.places import Buffer, Place
from quorate.backup.records import RecordWriter
from quorate.errors import InvalidRequest, SnapshotDamaged
from quorate.runtime.disk import encryption
from quorate.runtime.disk.encryption import KeyRefusedError, MasterKey
from quorate.runtime.ports import Background

TARGET: Final = Target("quorate.backup", "quorate.runtime.disk.encryption")
KEY: Final = MasterKey(bytes(range(32)))


class _Memory(Place):
    def __init__(self) -> None:
        super().__init__("memory")
        self.files: dict[str, bytes] = {}

    def _write(self, _folder: str, name: str, parts: Sequence[Buffer]) -> None:
        self.files[name] = b"".join(parts)

    def _read(self, _folder: str, name: str, start: int, end: int | None) -> bytes:
        return self.files.get(name, b"")[start:end]

    def _sizes(self, _folder: str) -> dict[str, int]:
        return {name: len(content) for name, content in self.files.items()}

    def _remove(self, _folder: str, name: str) -> None:
        del self.files[name]


class _WithoutDigests(_Memory):
    """Each block matches its digest here."""

    def digest(self, _block: Buffer) -> bytes:
        return bytes(manifest.DIGEST_BYTES)


class _AtOnce(Background):
    def start(self, done: Any, function: Callable[..., object], *arguments: object) -> None:
        done(function(*arguments), None)


def _manifest() -> manifest.Manifest:
    return msgspec.msgpack.decode(samples_of(manifest.Manifest)[0], type=manifest.Manifest)


@TARGET.parser(lambda: [manifest.encode_manifest(_manifest())], SnapshotDamaged, InvalidRequest)
def manifest_file(data: bytes) -> None:
    found = manifest.decode_manifest(data)
    assert found.info.time.tzinfo  # each listing shows it
    with accepted(SnapshotDamaged, InvalidRequest):
        assert manifest.decode_manifest(manifest.encode_manifest(found)) == found


@TARGET.parser(lambda: [msgspec.json.encode(_manifest())], SnapshotDamaged, InvalidRequest)
def manifest_content(data: bytes) -> None:
    digest = sha256(data).hexdigest().encode()
    manifest_file(b'{"format":1,"sha256":"%s","manifest":%s}' % (digest, data))


async def _save(place: Place, records: list[bytes]) -> Location:
    with closing(BlockWriter(place, "b", (_AtOnce(), _AtOnce()))) as blocks:
        writer = RecordWriter(blocks)
        for each in records:
            await writer.add((each, each, 0))
        return (await blocks.finish({"keys": [await writer.finish(b"")]}, ()))[0]


async def _restore(place: Place, location: Location) -> list[bytes]:
    with closing(BlockReader(place, _AtOnce())) as blocks:
        catalogue = await blocks.catalogue(location)
        await blocks.load_index(catalogue)
        blocks.index.used_bytes()
        return [
            key
            for item in catalogue.items.get("keys", ())
            async for block in blocks.content(item)
            for key, _, _ in keys._decode_keys(block)
        ]


def _packs() -> list[bytes]:
    place = _WithoutDigests()
    run(_save(place, [b"one", b"other"]))
    return [SEPARATOR.join(place.files.values())]


@TARGET.parser(_packs, SnapshotDamaged)
def packs(data: bytes) -> None:
    """Each part is a pack. The last one has the catalogue."""
    place, parts = _WithoutDigests(), data.split(SEPARATOR)
    place.files = {f"b.{number}": each for number, each in enumerate(parts, 1)}
    run(_restore(place, Location(place.digest(b""), f"b.{len(parts)}", 0, len(parts[-1]))))


@TARGET.parser(lambda: [b"one" + SEPARATOR + b"other"])
def saved_records(data: bytes) -> None:
    place, records = EncryptedPlace(_Memory(), KEY), data.split(SEPARATOR)
    assert run(_restore(place, run(_save(place, records)))) == records


def _short_segments() -> Any:
    """Let short inputs have several segments, and let a passphrase cost no time."""
    stored = 48 + encryption.TAG_BYTES
    return patch.multiple(encryption, SEGMENT_BYTES=48, _STORED_BYTES=stored, SCRYPT_COST=2)


def _changed(stored: bytes, change: bytes) -> bytes:
    """The first two bytes of `change` say which bytes go, and the others take their place."""
    start, count = change[:2].ljust(2, b"\0")
    return stored[:start] + change[2:] + stored[start + count :]


@TARGET.parser(lambda: [SEPARATOR.join((bytes(100), b"\x05\x40", b""))], SnapshotDamaged)
def encrypted_file(data: bytes) -> None:
    """The parts are the content, a range of it, and a change of the stored file."""
    plain, wanted, change, *_ = *data.split(SEPARATOR), b"", b""
    start, size = wanted[:2].ljust(2, b"\0")
    start, outer = start % (len(plain) + 1), _Memory()
    with _short_segments(), patch.object(encryption, "new_salt", lambda: bytes(16)):
        place = EncryptedPlace(outer, KEY)
        place.write(PACKS, "p", pieces_of(plain))
        assert place.sizes(PACKS) == {"p": len(plain)}
        with accepted(SnapshotDamaged):
            assert place.read(PACKS, "p", start, start + size) == plain[start : start + size]
        stored = outer.files["p"]
        changed = outer.files["p"] = _changed(stored, change)
        found = place.read(PACKS, "p")
        assert (changed, found) in ((stored, plain), (b"", b""))  # an empty one counts as missing


def _wrapped() -> bytes:
    with _short_segments(), patch.object(encryption, "new_salt", lambda: bytes(16)):
        return KEY.wrap("secret")


@TARGET.parser(lambda: [_wrapped()], KeyRefusedError)
def key_file(data: bytes) -> None:
    with _short_segments():
        found = MasterKey.unwrap(data, "secret", "the key")
    assert found.digest(b"") == KEY.digest(b"")
