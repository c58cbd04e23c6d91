"""Sets and reads the quotas of top directories."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from functools import partial
from typing import Final, NamedTuple

from quorate.errors import FileChanged, PathMissing, Unavailable
from quorate.files.client.quota_accounting import entries_at, read_counts
from quorate.files.client.removed import batches_of
from quorate.files.client.tree import Found, Path, Stage, Tree, shown
from quorate.files.entries import Kind, decode_entry
from quorate.files.quotas import (
    COUNTED_IN,
    UNLIMITED,
    Limits,
    Usage,
    limits_in,
    miscounted,
    total,
    use_in,
)
from quorate.store.port import Store

TRIES: Final = 10


class DirectoryQuota(NamedTuple):
    """The usage and limits of a top directory."""

    bytes: int
    files: int
    """The number of files, directories and links."""
    max_bytes: int | None
    """None means no limit."""
    max_files: int | None


async def change_quota(tree: Tree, top: Path, limits: Limits) -> None:
    """Set the quota of a top directory. Raises PathMissing.

    All of it is counted anew: clients of older versions count nothing.
    """
    if limits == Limits():
        await tree.change(lambda stage: stage.limit(top, None), [top])
        return
    for _ in range(TRIES):
        found = await tree.find(top)
        if found is None or found.entry.kind is not Kind.DIRECTORY:
            raise PathMissing(f"directory {shown(top)} does not exist")
        if limits_in(found.entry) is None:
            # From now on, changes are counted. What was there before follows.
            await tree.change(lambda stage: stage.limit(top, Limits(), Usage()), [top])
            continue
        await _count_removed(tree, top, found.entry.id)
        counts, revision = await read_counts(tree.store, found.entry.id)
        entries_in = entries_at(tree.store, revision)
        missing = await miscounted(entries_in, found.entry.id, counts.values())
        with suppress(FileChanged):
            await tree.change(_ending(top, found, limits, missing), [top])
            return
    raise Unavailable(f"other clients keep changing {shown(top)}: try again later")


async def _count_removed(tree: Tree, top: Path, directory: bytes) -> None:
    """Count what was removed while the top directory had no quota, or another id."""

    async def count(keys: list[bytes], stage: Stage) -> None:
        await stage.count_removed(top, keys)

    async with aclosing(batches_of(tree.store, top[0])) as batches:
        async for batch in batches:
            keys = [
                each.key
                for each in batch
                if decode_entry(each.value).attributes.get(COUNTED_IN) != directory
            ]
            if keys:
                await tree.change(partial(count, keys))


def _ending(
    top: Path, counted: Found, limits: Limits, missing: Usage
) -> Callable[[Stage], Awaitable[None]]:
    """Return the change that adds what a count lacks, unless somebody else has done it."""

    async def end(stage: Stage) -> None:
        found = await stage.find(top)
        if found is None or found.revision != counted.revision:
            raise FileChanged(f"{shown(top)} has changed")
        await stage.limit(top, limits, missing)

    return end


async def read_quota(store: Store, top: Found) -> DirectoryQuota | None:
    """Return the quota of a top directory, or None if it has none."""
    limits = limits_in(top.entry)
    if limits is None:
        return None
    counts, _ = await read_counts(store, top.entry.id)
    most = (None if limit == UNLIMITED else limit for limit in limits)
    return DirectoryQuota(*total(map(use_in, counts.values())), *most)
