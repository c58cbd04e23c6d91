"""Finds the removed files of a top directory, which must end or move with it.

They are kept outside of it, and belong to it by the name in their former path. Left behind, they
would belong to the next directory with this name, which may be another team's.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from typing import Final, NamedTuple

from quorate.files.entries import KEPT, REMOVED_FROM, Entry, content_of, decode_entry, name_in
from quorate.store.port import Store
from quorate.store.types import KeyValue

PAGE: Final = 5_000
AT_ONCE: Final = 100
"""How many follow in one commit. Each needs a condition and two operations, and up to 10 KB."""
AT_ONCE_ON_ETCD: Final = 30
"""It takes only 128 operations."""


class TopDirectoryRemoval(NamedTuple):
    """A top directory that gives up its name."""

    directory: bytes
    target: tuple[str, ...] | None
    """Its new path, or None if it ends."""


def path_in(removed: Entry) -> list[str]:
    """Return the names of the path from which something was removed."""
    return removed.attributes.get(REMOVED_FROM, b"").decode("utf-8", "surrogateescape").split("/")


async def batches_of(
    store: Store, top: str, *, before: int | None = None
) -> AsyncGenerator[list[KeyValue]]:
    """Iterate over what was removed from a top directory, if given only `before` a revision."""
    after, more = "", True
    batch: list[KeyValue] = []
    at_once = AT_ONCE_ON_ETCD if store.capabilities.engine == "etcd" else AT_ONCE
    while more:
        page = await store.range(content_of(KEPT, after, PAGE))
        for item in page.items:
            is_older = before is None or item.create_revision < before
            if is_older and path_in(decode_entry(item.value))[0] == top:
                batch.append(item)
            if len(batch) == at_once:
                yield batch
                batch = []
        more = page.more
        after = name_in(page.items[-1].key) if more else ""
    if batch:
        yield batch
