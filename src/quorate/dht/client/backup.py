"""Saves a map to a file, and restores it into any map of the same kind.

The file has the format of snapshots, with a checksum for each chunk. It appears only when complete.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from typing import Final, TypeAlias

import msgspec

from quorate.dht.client.batches import in_batches
from quorate.dht.client.encoded_keys import EncodedKeyClient
from quorate.dht.keys import KEY_BYTES_MAX, KINDS, key_of, map_prefix
from quorate.dht.requests import Page
from quorate.errors import InvalidRequest, LimitExceeded, QuorateError, UnsupportedByEngine
from quorate.runtime.disk.backup_file import BackupFile, chunks_of, verify_file
from quorate.runtime.disk.encryption import KeyRefusedError
from quorate.runtime.disk.snapshots import SnapshotMeta
from quorate.runtime.ports import Clock, Files
from quorate.store.clock import store_time
from quorate.store.port import Store

GROUP: Final = 2
"""The group number in the file's header, which tells these files from snapshots of the store."""
AT_ONCE: Final = 256
"""How many entries are written at the same time."""
MILLISECOND: Final = 1_000_000

Row: TypeAlias = tuple[bytes, bytes, int, int]
"""An encoded key, its value, when it expires (Unix ms; 0: never), and its idle time in ms."""


class SavedMap(msgspec.Struct, frozen=True, array_like=True):
    """Describes the map in a file."""

    name: str
    kind: bytes
    saved_ms: int


_encode = msgspec.msgpack.Encoder().encode
decode_rows = msgspec.msgpack.Decoder(list[Row]).decode
_decode_map = msgspec.msgpack.Decoder(SavedMap).decode


async def save_map(
    encoded_keys: EncodedKeyClient,
    name: str,
    path: str,
    *,
    files: Files,
    clock: Clock,
    passphrase: bytes | None = None,
) -> AsyncGenerator[int]:
    """Write a map to a file; yields the number of entries so far. Raises StorageError.

    Raises InvalidRequest if an empty map would replace entries, or another map.
    """
    prefix = map_prefix(name, encoded_keys.kind)
    about = _encode(SavedMap(name, encoded_keys.kind, clock.wall() // MILLISECOND))
    count = 0
    with BackupFile(files, path, SnapshotMeta(GROUP, 0, 0, about), passphrase) as file:
        async for pages in encoded_keys.pages(prefix, None):
            for page in pages:
                rows = rows_of(page, len(prefix))
                if rows:
                    file.write(_encode(rows))
                    count += len(rows)
            yield count
        if not count:
            _keep_other_backup(path, name, encoded_keys.kind, passphrase)
        file.commit()


def _keep_other_backup(path: str, name: str, kind: bytes, passphrase: bytes | None) -> None:
    """Raise InvalidRequest if a file has entries or another map: the name may be mistyped."""
    try:
        before = read_about(path, passphrase)
    except KeyRefusedError:
        raise
    except QuorateError, OSError:
        return
    if (before.name, before.kind) != (name, kind) or any(chunks_of(path, passphrase)):
        raise InvalidRequest(
            f"there is no {KINDS[kind]} map {name!r}, and {path} has a backup of the "
            f"{KINDS[before.kind]} map {before.name!r}, which was kept: see quorate map list"
        )


def read_about(path: str, passphrase: bytes | None = None) -> SavedMap:
    """Verify a whole file, and return which map it has. Raises SnapshotDamaged, InvalidRequest."""
    meta = verify_file(path, passphrase)
    if meta.group != GROUP:
        raise InvalidRequest(f"{path} contains a store, not a map: use quorate snapshot restore")
    return _decode_map(meta.configuration)


def check_fits(
    path: str, name: str, kind: bytes, *, max_idle: bool, passphrase: bytes | None = None
) -> None:
    """Raise the error that an entry of a file would cause halfway through its restore.

    `max_idle` is whether the engine offers that.
    """
    prefix = map_prefix(name, kind)
    for chunk in chunks_of(path, passphrase):
        for key, _, _, idle_ms in decode_rows(chunk):
            if len(prefix) + len(key) > KEY_BYTES_MAX:
                raise LimitExceeded(
                    f"a key would exceed {KEY_BYTES_MAX} bytes with the map name {name!r}: choose "
                    "a shorter name"
                )
            if idle_ms and not max_idle:
                raise UnsupportedByEngine(
                    f"the key {key_of(prefix + key)!r:.100} in {path} has a max_idle, which only "
                    "maps on Quorate nodes support: restore the file there. Nothing was written"
                )


async def restore_map(
    encoded_keys: EncodedKeyClient,
    name: str,
    path: str,
    *,
    store: Store,
    passphrase: bytes | None = None,
) -> AsyncGenerator[int]:
    """Write the entries of a file into a map; yields the number of entries so far.

    Other entries of the map stay. Expired entries are skipped. If it fails midway, with any
    QuorateError, it can be repeated.
    """
    prefix = map_prefix(name, encoded_keys.kind)
    count = 0
    for chunk in chunks_of(path, passphrase):
        rows = decode_rows(chunk)
        for start in range(0, len(rows), AT_ONCE):
            part = rows[start : start + AT_ONCE]
            await write_rows(encoded_keys, prefix, part, store)
            count += len(part)
            yield count


async def write_rows(
    encoded_keys: EncodedKeyClient,
    prefix: bytes,
    rows: Sequence[Row],
    store: Store,
    check: Callable[[], Awaitable[None]] | None = None,
) -> None:
    """Write rows into the map with a prefix, but for those that have expired by a store's time.

    `check` comes right before each batch, and may raise.
    """
    now_ms = (await store_time(store)).now_ms
    writes = [
        (prefix + key, value, ends_ms and ends_ms - now_ms, idle_ms)
        for key, value, ends_ms, idle_ms in rows
        if not 0 < ends_ms <= now_ms
    ]
    for batch in in_batches(writes):
        if check is not None:
            await check()
        await encoded_keys.put_many(batch, None)


def rows_of(page: Page, prefix_bytes: int) -> list[Row]:
    """Return the entries of a page, without the prefix of their map."""
    ends = {place: (expires_ms, idle_ms) for place, expires_ms, idle_ms in page.ends}
    return [
        (encoded_key[prefix_bytes:], value, *ends.get(place, (0, 0)))
        for place, (encoded_key, value) in enumerate(page.encoded_keys)
    ]
