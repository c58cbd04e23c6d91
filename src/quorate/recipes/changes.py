"""Reads a key or a range, and waits until something in it changes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable

import msgspec

from quorate.errors import Compacted, LockTimeout, WaitTimeout
from quorate.store.optional import read_page
from quorate.store.port import Store
from quorate.store.types import KeyValue, Range, WatchRequest


async def read_key(store: Store, key: bytes) -> tuple[KeyValue | None, int]:
    """Return a key and the store's current revision: wait for changes after that revision.

    The key's own revision may be too old to watch from, because of a compaction.
    """
    found = await store.range(Range(key, key + b"\x00", limit=1))
    return (found.items[0] if found.items else None), found.revision


async def read_range(store: Store, query: Range) -> tuple[list[KeyValue], int]:
    """Return all items of a range, sorted by key, and the revision."""
    page = await read_page(store, query)
    items, revision = list(page.items), page.revision
    while page.more:
        following = msgspec.structs.replace(query, start=items[-1].key + b"\x00", revision=revision)
        page = await read_page(store, following)
        items += page.items
    return items, revision


async def in_time[Result](
    waiting: Awaitable[Result],
    until: float | None,
    what: str,
    late: type[LockTimeout] = WaitTimeout,
) -> Result:
    """Wait until a time of the event loop (None: for ever).

    Raises `late`, which says `what` did not happen.
    """
    if until is None:
        return await waiting
    began = asyncio.get_running_loop().time()
    try:
        async with asyncio.timeout_at(until):
            return await waiting
    except TimeoutError as error:
        raise late(f"{what} within {max(until - began, 0):.3g} s") from error


def deadline(timeout: float | None) -> float | None:
    """Return the event loop's time in so many seconds; None stays None."""
    return None if timeout is None else asyncio.get_running_loop().time() + timeout


async def wait_for_change(store: Store, start: bytes, end: bytes | None, revision: int) -> None:
    """Wait until a key in [start, end) changes after `revision`. If `end` is None: the key itself.

    It may also return without a change, if the history was compacted. So the caller must read
    again.
    """
    watch = store.watch(WatchRequest(start, end, from_revision=revision + 1))
    try:
        async for batch in watch:
            if batch.events:
                return
    except Compacted:
        return
    finally:
        await watch.close()
