"""A place whose files are encrypted, each bound to its name. All methods block.

Earlier releases would take these files for damaged ones. So they are in a folder where those never
look, and a `SIGN` makes them refuse the place.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Final

from quorate.backup.blocks import PACKS, READS_KEPT
from quorate.backup.places import UNFINISHED, Buffer, Place
from quorate.backup.repository import MANIFESTS
from quorate.errors import InvalidRequest, SnapshotDamaged, Unavailable
from quorate.runtime.disk import encryption
from quorate.runtime.disk.encryption import (
    SALT_BYTES,
    KeyRefusedError,
    MasterKey,
    Passphrase,
    Stream,
)

INSIDE: Final = "encrypted"
KEYS: Final = f"{INSIDE}/keys"
"""Has the master key, wrapped by the passphrase. There are two while that is being changed."""
SIGN: Final = "99991231T235959Z-000000.json"
"""To earlier releases, this is the latest backup. They can't read it, and no id can follow it."""


class EncryptedPlace(Place):
    """The decrypted view of a place. Reads raise SnapshotDamaged for what was changed."""

    def __init__(self, outer: Place, key: MasterKey) -> None:
        super().__init__(f"{outer.shown}/{INSIDE}")
        self.is_local = outer.is_local
        self._outer = outer
        self._key = key
        self._stream_of = lru_cache(READS_KEPT)(self._read_salt)

    def digest(self, block: Buffer) -> bytes:
        """Return a keyed hash."""
        return self._key.digest(block)

    def _write(self, folder: str, name: str, parts: Sequence[Buffer]) -> None:
        salt = encryption.new_salt()
        stream = self._stream(folder, name, salt)
        stored = [salt, *map(stream.encrypt, parts), stream.flush()]
        self._outer.write(f"{INSIDE}/{folder}", name, stored)

    def _read(self, folder: str, name: str, start: int, end: int | None) -> bytes:
        if end is None:  # in one request, since a heartbeat is replaced while others read it
            whole = self._outer.read(f"{INSIDE}/{folder}", name)
            stream = self._stream(folder, name, whole[:SALT_BYTES])
            stored = whole[SALT_BYTES:]
            return whole and stream.decrypt(lambda a, b: stored[a:b], start, len(whole))

        def read(first: int, last: int) -> bytes:
            return self._outer.read(
                f"{INSIDE}/{folder}", name, SALT_BYTES + first, SALT_BYTES + last
            )

        return self._stream_of(folder, name).decrypt(read, start, end)

    def _sizes(self, folder: str) -> dict[str, int]:
        stored = self._outer.sizes(f"{INSIDE}/{folder}")
        return {name: encryption.plain_size(size - SALT_BYTES) for name, size in stored.items()}

    def _remove(self, folder: str, name: str) -> None:
        self._outer.remove(f"{INSIDE}/{folder}", name)

    def _read_salt(self, folder: str, name: str) -> Stream:
        if not (salt := self._outer.read(f"{INSIDE}/{folder}", name, 0, SALT_BYTES)):
            raise FileNotFoundError(name)
        return self._stream(folder, name, salt)

    def _stream(self, folder: str, name: str, salt: bytes) -> Stream:
        return self._key.stream(f"{folder}/{name}", salt, f"{self.shown}/{folder}/{name}")


def unlock(place: Place, passphrase: Passphrase | None, *, saves: bool) -> Place:
    """Return the view of a place for a passphrase. The first save with one encrypts the place.

    Raises KeyRefusedError, and SnapshotDamaged if the place has lost its key.
    """
    manifests, keys = place.sizes(MANIFESTS), _keys_in(place)
    # Blocks without a manifest, as an interrupted save leaves them, would stay there for ever.
    if keys or manifests or (passphrase is not None and place.sizes(PACKS)):
        is_encrypted = bool(keys) or SIGN in manifests
        encryption.check_expected(place.shown, passphrase, is_encrypted=is_encrypted)
    if passphrase is None:
        return place
    if keys:
        key = _unwrap(place, keys, passphrase)
    elif manifests or place.sizes(f"{INSIDE}/{PACKS}"):
        raise SnapshotDamaged(f"{place.shown}/{KEYS} is missing: no backup can be read without it")
    elif saves:
        key = _create_key(place, passphrase)
    else:
        return EncryptedPlace(place, MasterKey())  # it has no backups
    if saves and SIGN not in manifests:
        place.write(MANIFESTS, SIGN, [b'{"format":2}'])
    return EncryptedPlace(place, key)


def change_passphrase(place: Place, old: Passphrase | None, new: Passphrase) -> None:
    """Wrap the master key anew. If this is interrupted, both passphrases work."""
    if old is None or not (keys := _keys_in(place)):
        raise InvalidRequest(f"give the current key or passphrase of an encrypted {place.shown}")
    _write_key(place, _unwrap(place, keys, old), new)
    for name in keys:
        place.remove(KEYS, name)


def _keys_in(place: Place) -> list[str]:
    return sorted(name for name in place.sizes(KEYS) if not name.endswith(UNFINISHED))


def _unwrap(place: Place, keys: Sequence[str], passphrase: Passphrase) -> MasterKey:
    for name in keys[1:]:
        with suppress(KeyRefusedError):
            return MasterKey.unwrap(place.read(KEYS, name), passphrase, place.shown)
    return MasterKey.unwrap(place.read(KEYS, keys[0]), passphrase, place.shown)


def _write_key(place: Place, key: MasterKey, passphrase: Passphrase) -> str:
    name = encryption.new_salt().hex()
    place.write(KEYS, name, [key.wrap(passphrase)])
    return name


def _create_key(place: Place, passphrase: Passphrase) -> MasterKey:
    key = MasterKey()
    name = _write_key(place, key, passphrase)
    # With two master keys, each save would take the other's backups for damaged ones.
    if _keys_in(place) != [name]:
        place.remove(KEYS, name)
        raise Unavailable(f"another save began to encrypt {place.shown} just now: save again")
    return key
