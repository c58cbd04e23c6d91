"""Reads the names in a bucket as they were at one revision of the store.

A page of a listing takes many reads, and an object moves between two names when it is replaced. So
reads at several revisions could miss a version that was there all the time.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final

import msgspec

from quorate.errors import Compacted, Unavailable
from quorate.files.client.tree import HIDDEN, Found, found_in
from quorate.files.entries import ROOT, Kind, content_of, key_of, name_in
from quorate.gateways.s3.names import no_bucket
from quorate.store.port import Store
from quorate.store.types import KeyValue, Range, RangeResult

TRIES: Final = 5
"""How often reading starts again because the store has dropped the revision."""


class Snapshot:
    """A bucket at one revision. Its reads raise Compacted once the store has dropped that."""

    def __init__(self, store: Store, bucket: str, top: Found, revision: int) -> None:
        self.bucket = bucket
        self._store = store
        self._top = top
        self._revision = revision

    async def get(self, key: bytes) -> KeyValue | None:
        """Return a key of the store, or None."""
        return await self._store.get(key, revision=self._revision)

    async def range(self, query: Range) -> RangeResult:
        """Return one page of a range of the store."""
        return await self._store.range(msgspec.structs.replace(query, revision=self._revision))

    async def find(self, names: Sequence[str]) -> Found | None:
        """Return what is at a path below the bucket, or None."""
        found = self._top
        for name in names:
            is_directory = found.entry.kind is Kind.DIRECTORY
            version = await self.get(key_of(found.entry.id, name)) if is_directory else None
            if version is None:
                return None
            found = found_in(version)
        return found

    async def names(
        self, directory: bytes, size: int, after: str = HIDDEN
    ) -> AsyncGenerator[tuple[str, Found]]:
        """Iterate over the names in a directory, and read up to `size` at once."""
        while True:
            page = await self.range(content_of(directory, after, size))
            for item in page.items:
                after = name_in(item.key)
                yield after, found_in(item)
            if not page.more:
                return


async def at_one_revision[T](
    store: Store, bucket: str, read: Callable[[Snapshot], Awaitable[T]], past: Store | None = None
) -> T:
    """Return what `read` finds in a bucket as it is now. Raises S3Error if there is none.

    `store` finds the bucket and the revision. `past` reads the rest, if it is given.
    """
    key = key_of(ROOT, bucket)
    for _ in range(TRIES):
        page = await store.range(Range(key, key + b"\0"))
        top = found_in(page.items[0]) if page.items else None
        if top is None or top.entry.kind is not Kind.DIRECTORY:
            raise no_bucket(bucket)
        with suppress(Compacted):
            return await read(Snapshot(past or store, bucket, top, page.revision))
    raise Unavailable("the store was compacted while the listing was being read: try again")
