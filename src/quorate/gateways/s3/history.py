"""Finds all versions of the objects of a bucket: by key, and those of one key from new to old."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Final, NamedTuple

from quorate.files.client.tree import HIDDEN, Found
from quorate.files.client.versions import (
    NULL,
    Version,
    key_in,
    name_of,
    rank_above,
    rank_in,
    with_id,
)
from quorate.files.entries import NAME_BYTES_MAX, Kind, encode_name
from quorate.gateways.s3.keys import KeyFinder
from quorate.gateways.s3.snapshots import Snapshot, at_one_revision
from quorate.store.port import Store

LAST: Final = "\U0010ffff"
"""What comes after every other character."""
_PAGE: Final = 100


class Listed(NamedTuple):
    """A version of an object."""

    key: str
    version: Version
    is_latest: bool


class Start(NamedTuple):
    """Where a listing begins: after a key, or after its version of some rank."""

    key: str = ""
    rank: int = 0


async def all_versions(
    snapshot: Snapshot, prefix: str, start: Start, size: int
) -> AsyncGenerator[Listed]:
    """Iterate over the versions after `start`, and read up to `size` at once."""
    objects, others = (each(snapshot, prefix, start, size) for each in (_newest, _older))
    async with aclosing(objects), aclosing(others):
        newest, other = await _next(objects), await _next(others)
        latest = ""
        while newest is not None or other is not None:
            if newest is not None and (other is None or newest.key <= other.key):
                # The start may have skipped the others of its key.
                has_others = newest.key == start.key or (other and other.key == newest.key)
                yield await _identified(snapshot, newest) if has_others else newest
                latest, newest = newest.key, await _next(objects)
            elif other is not None:
                # A file that Python or a mount has written is newer than a delete marker.
                yield other._replace(is_latest=False) if other.key == latest else other
                other = await _next(others)


async def versions_in_pages(
    store: Store, bucket: str, prefix: str, size: int
) -> AsyncGenerator[Listed]:
    """Iterate over all versions. Each page is read as it is then, so the reader may be slow."""
    start = Start()

    async def read(snapshot: Snapshot) -> tuple[list[Listed], int]:
        page = await first_of(all_versions(snapshot, prefix, start, size), size)
        return page, await rank_of(snapshot, page[-1].key, page[-1].version) if page else 0

    while True:
        page, rank = await at_one_revision(store, bucket, read)
        if not page:
            return
        for each in page:
            yield each
        start = Start(page[-1].key, rank)


async def rank_of(snapshot: Snapshot, key: str, version: Version) -> int:
    """Return where a version is in the order of its key. Newer ones have higher ranks."""
    if version.path[1] == HIDDEN and not key_in(version.path[-1])[1]:
        return rank_in(version.path[-1])
    async with aclosing(_hidden_of(snapshot, key, 2)) as hidden:
        async for each in hidden:
            if each.path != version.path:
                return rank_above(await rank_of(snapshot, key, each), version)
    return version.found.revision


async def _identified(snapshot: Snapshot, newest: Listed) -> Listed:
    """Return the file at a key with an id that no other version has."""
    if newest.version.id == NULL:
        async with aclosing(_hidden_of(snapshot, newest.key, _PAGE)) as hidden:
            async for each in hidden:
                if each.id == NULL:
                    return newest._replace(version=with_id(newest.version))
    return newest


async def _hidden_of(snapshot: Snapshot, key: str, size: int) -> AsyncGenerator[Version]:
    """Iterate over the versions of one key in the hidden directory."""
    directory = await snapshot.find([HIDDEN])
    if directory is None:
        return
    async with aclosing(snapshot.names(directory.entry.id, size, key)) as names:
        async for name, found in names:
            if not name.startswith(f"{key}\0"):
                return
            yield Version((snapshot.bucket, HIDDEN, name), found)


async def first_of[T](items: AsyncGenerator[T], count: int) -> list[T]:
    """Return up to `count` items, at least 1, and close their generator."""
    taken: list[T] = []
    async with aclosing(items):
        async for item in items:
            taken.append(item)
            if len(taken) >= count:
                break
    return taken


async def _newest(
    snapshot: Snapshot, prefix: str, start: Start, size: int
) -> AsyncGenerator[Listed]:
    finder = KeyFinder(snapshot, prefix, start.key)
    if start.rank:
        # If newer versions were deleted since the last page, one that is still to come has moved.
        for key, entry, revision in await KeyFinder(snapshot, start.key).take(1):
            file = _listed(snapshot.bucket, key, Found(entry, revision))
            is_wanted = key == start.key and key.startswith(prefix)
            if is_wanted and await rank_of(snapshot, key, file.version) < start.rank:
                yield file
    while found := await finder.take(size):
        for key, entry, revision in found:
            yield _listed(snapshot.bucket, key, Found(entry, revision))


def _listed(bucket: str, key: str, found: Found) -> Listed:
    return Listed(key, Version((bucket, *key.removesuffix("/").split("/")), found), is_latest=True)


async def _older(
    snapshot: Snapshot, prefix: str, start: Start, size: int
) -> AsyncGenerator[Listed]:
    """Iterate over what is in the hidden directory: see `versions`."""
    hidden = (snapshot.bucket, HIDDEN)
    directory = await snapshot.find([HIDDEN])
    if directory is None or len(encode_name(prefix)) > NAME_BYTES_MAX:
        return
    after = f"{start.key}\0{LAST}"
    if start.rank:
        after, name = name_of(start.key, start.rank), f"{start.key}\0"
        found = await snapshot.find([HIDDEN, name]) if start.key.startswith(prefix) else None
        marker = None if found is None else Version((*hidden, name), found)
        if marker is not None and await rank_of(snapshot, start.key, marker) < start.rank:
            file = await snapshot.find(start.key.split("/"))
            is_latest = file is None or file.entry.kind is not Kind.FILE
            yield Listed(start.key, marker, is_latest)
    async with aclosing(snapshot.names(directory.entry.id, size, max(after, prefix))) as names:
        async for name, found in names:
            if not name.startswith(prefix):
                return
            key, is_latest = key_in(name)
            if key.startswith(prefix):
                yield Listed(key, Version((*hidden, name), found), is_latest)


async def _next[T](items: AsyncGenerator[T]) -> T | None:
    """Return the next one, or None. `anext` with a default fails in some versions of Python."""
    async for item in items:
        return item
    return None
