"""Watches a directory for as long as it has its path.

The keys of its entries have its id, so they don't change when it is removed or moved. Only the
keys that lead to it do, and these are watched, too.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import suppress
from typing import Any, Final

from quorate.errors import PathMissing, PathNotDirectory, PermissionDenied
from quorate.files.client.tree import HIDDEN, Path, Tree, shown
from quorate.files.entries import ROOT, content_of, key_of
from quorate.recipes.changes import read_key, wait_for_change
from quorate.runtime.concurrency.tasks import ended
from quorate.store.types import WatchBatch, WatchRequest

DRAIN_SECONDS: Final = 0.1
"""How long the end waits for earlier changes, which come by another watch."""


async def watch_directory(
    tree: Tree, path: Path, directory: bytes
) -> AsyncGenerator[WatchBatch, None]:
    """Iterate over the changes in a directory. Raises PathMissing once it has left `path`."""
    content = content_of(directory, HIDDEN)
    watch = tree.store.watch(WatchRequest(content.start, content.end))
    batches = aiter(watch)
    gone = asyncio.create_task(_until_gone(tree, path, directory))
    coming = asyncio.create_task(_next(batches))
    try:
        while True:
            await _any_ended(coming, gone)
            if not coming.done():
                with suppress(TimeoutError):
                    async with asyncio.timeout(DRAIN_SECONDS):
                        await ended(coming)
            if not coming.done():
                gone.result()  # it may have failed
                break
            if (batch := coming.result()) is None:
                return
            if gone.done() and batch.revision > gone.result():
                break
            if batch.events:
                yield batch
            coming = asyncio.create_task(_next(batches))
    except PermissionDenied:
        # A directory that is gone is no team's, so the node ends a team's watches of it.
        if await _way_to(tree, path, directory) is not None:
            raise
    finally:
        await _cancel(coming, gone)
        await watch.close()
    raise PathMissing(f"the watched directory {shown(path)} was removed or moved")


async def _next(batches: AsyncIterator[WatchBatch]) -> WatchBatch | None:
    return await anext(batches, None)


async def _until_gone(tree: Tree, path: Path, directory: bytes) -> int:
    """Wait until a directory has left its path. Return a revision at which it had."""
    if not path:
        await asyncio.Event().wait()  # nothing removes or moves /
    top = key_of(ROOT, path[0])
    while True:
        _, revision = await read_key(tree.store, top)
        keys = await _way_to(tree, path, directory)
        if keys is None:
            return (await read_key(tree.store, top))[1]
        waits = [
            asyncio.create_task(wait_for_change(tree.store, key, None, revision)) for key in keys
        ]
        try:
            await _any_ended(*waits)
            next(each for each in waits if each.done()).result()
        finally:
            await _cancel(*waits)


async def _way_to(tree: Tree, path: Path, directory: bytes) -> list[bytes] | None:
    """Return the keys that lead to a directory by this path; None if it is not there."""
    with suppress(PathNotDirectory):
        keys, found = await tree.stage().way_to(path)
        if found is not None and found.entry.id == directory:
            return keys
    return None


async def _any_ended(*tasks: asyncio.Task[Any]) -> None:
    woken = asyncio.Event()

    def wake(_: asyncio.Task[Any]) -> None:
        woken.set()

    for task in tasks:
        task.add_done_callback(wake)
    try:
        await woken.wait()
    finally:
        for task in tasks:
            task.remove_done_callback(wake)


async def _cancel(*tasks: asyncio.Task[Any]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
