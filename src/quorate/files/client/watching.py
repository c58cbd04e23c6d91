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
from quorate.files.entries import ROOT, Kind, content_of, key_of
from quorate.recipes.changes import read_key, wait_for_change
from quorate.runtime.concurrency.tasks import ended
from quorate.store.port import Watch
from quorate.store.types import Range, WatchBatch, WatchRequest

DRAIN_SECONDS: Final = 10.0
"""How long the end waits for earlier changes, or for the report that there are no more."""
UNREPORTED_SECONDS: Final = {"memory": 0.1, "zookeeper": 1.0}
"""The same on the engines that don't report the progress of a watch."""
START_SECONDS: Final = 10.0


async def _open(tree: Tree, path: Path) -> tuple[bytes, Watch]:
    """Return the id of a directory, and a watch that has all its changes since this call."""
    store = tree.store
    # The revision comes first, so that nothing is missed while the path is looked up.
    top = key_of(ROOT, path[0]) if path else b""
    query = Range(top, top + b"\0") if path else content_of(ROOT, limit=1)
    revision = (await store.range(query)).revision
    found = await tree.stage().find(path)
    if found is None or not path:
        await tree.need_own_files()
    if found is None:
        raise PathMissing(f"{shown(path)} does not exist")
    if found.entry.kind is not Kind.DIRECTORY:
        raise PathNotDirectory(f"{shown(path)} is a file, not a directory")
    content = content_of(found.entry.id, HIDDEN)
    first = revision + 1 if store.capabilities.past_revisions else 0
    return found.entry.id, store.watch(WatchRequest(content.start, content.end, first))


async def watch_directory(
    tree: Tree, path: Path, begun: asyncio.Event
) -> AsyncGenerator[WatchBatch]:
    """Iterate over the changes in a directory. Raises PathMissing once it has left `path`.

    Sets `begun` as soon as no later change can be missed.
    """
    directory, watch = await _open(tree, path)
    able = tree.store.capabilities
    batches = aiter(watch)
    gone = asyncio.create_task(_until_gone(tree, path, directory))
    coming = asyncio.create_task(_next(batches))
    try:
        if not able.past_revisions and (started := getattr(watch, "started", None)):
            with suppress(TimeoutError):  # other calls must not wait for ever behind it
                async with asyncio.timeout(START_SECONDS):
                    await started()
        begun.set()
        reached = 0
        while True:
            await _any_ended(coming, gone)
            if not coming.done() and (gone.exception() or reached < gone.result()):
                with suppress(TimeoutError):
                    async with asyncio.timeout(UNREPORTED_SECONDS.get(able.engine, DRAIN_SECONDS)):
                        await ended(coming)
            if not coming.done():
                gone.result()  # it may have failed
                break
            if (batch := coming.result()) is None:
                return
            if gone.done() and batch.revision > gone.result():
                break
            reached = batch.revision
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
