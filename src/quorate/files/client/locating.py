"""Finds a file that was renamed, or whose directory was, by its identity; or its last version."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Final

from quorate.errors import Compacted, PathNotDirectory, PermissionDenied, QuorateError, Unavailable
from quorate.files.client.chunk_router import ChunkRouter
from quorate.files.client.tree import HIDDEN, Found, Path, Tree, found_in, shown
from quorate.files.entries import ROOT, Extent, content_of, directory_in, identity_of, key_of
from quorate.files.requests import LOCATES, FilePath, LocateFile
from quorate.recipes.changes import read_key
from quorate.runtime.concurrency.backoff import backoffs
from quorate.store.port import Store
from quorate.store.types import Event, EventKind, KeyValue, WatchDetail, WatchRequest

LAG_SECONDS: Final = 0.01
"""The first pause for nodes that have not applied the rename yet."""


async def locate(
    tree: Tree, router: ChunkRouter, identity: bytes, path: Path, key: bytes
) -> tuple[Path, Found] | None:
    """Return where a file is and its newest version; None if it was removed or replaced.

    `path` and `key` are its last known ones. Raises Unavailable.
    """
    until = asyncio.get_running_loop().time() + router.timeout
    top = key_of(ROOT, path[0])
    while True:
        with suppress(PathNotDirectory, PermissionDenied):
            found = await tree.find(path)
            if found is not None and identity_of(*found) == identity:
                return path, found
        _, revision = await read_key(tree.store, top)
        newer = await _ask(router, LocateFile(0, identity, key), revision, until)
        if not newer or HIDDEN in newer:
            return None
        if asyncio.get_running_loop().time() >= until:
            raise Unavailable(f"other clients keep renaming {shown(path)}: try again later")
        path = newer


async def last_version(store: Store, key: bytes, known: Found) -> Found | None:
    """Return the version with which a file was removed; None if the history has gone.

    `key` had the `known` version. Renames are followed within its directory.
    """
    identity, since = identity_of(*known), known.revision

    def is_it(version: KeyValue | None) -> bool:
        return version is not None and identity_of(*found_in(version)) == identity

    while True:
        if (now := await store.get(key)) is not None and is_it(now):
            return found_in(now)  # it has gone with its directory
        try:
            if not is_it(await store.get(key, revision=since)):
                return None
            request = WatchRequest(key, None, since + 1, WatchDetail.PREVIOUS)
            *_, left = await _first(store, request, lambda event: not _puts(event, identity))
            names, revision = content_of(directory_in(key)), left.kv.mod_revision
            together = await _first(store, WatchRequest(names.start, names.end, revision), bool)
        except Compacted as gone:
            # The version may be far older than the removal: only what came after it counts.
            if gone.compact_revision <= since:
                return None
            since = gone.compact_revision
            continue
        renamed = [event.kv.key for event in together if _puts(event, identity)]
        if not renamed:
            return None if left.previous is None else found_in(left.previous)
        key, since = renamed[0], revision


def _puts(event: Event, identity: bytes) -> bool:
    return event.kind is EventKind.PUT and identity_of(*found_in(event.kv)) == identity


async def _first(
    store: Store, request: WatchRequest, counts: Callable[[Event], bool]
) -> tuple[Event, ...]:
    """Return the events of the first revision in which one counts."""
    watch = store.watch(request)
    try:
        async for batch in watch:
            if any(map(counts, batch.events)):
                return batch.events
    finally:
        await watch.close()
    raise Unavailable("the history of a removed file can't be read")


async def moved_extents(
    newest: Awaitable[Found | None], known: Iterable[Extent], until: float
) -> dict[bytes, Extent]:
    """Return those of some extents that the `newest` version has on other nodes, by their ids.

    A drain or a repair may have moved all copies since a file was opened. Returns none if the
    cluster does not answer before `until`, a time of the loop's clock.
    """
    with suppress(QuorateError, TimeoutError):
        async with asyncio.timeout_at(until):
            found = await newest
        before = {extent.id: extent for extent in known}
        extents = () if found is None else found.entry.extents
        return {each.id: each for each in extents if before.get(each.id, each) != each}
    return {}


async def _ask(router: ChunkRouter, request: LocateFile, revision: int, until: float) -> Path:
    """Return the path by a node that knows `revision`. Nodes of an older release find none."""
    make = partial(LocateFile, identity=request.identity, key=request.key)
    pauses = backoffs(LAG_SECONDS)
    while True:
        nodes, older = await router.nodes_for(request.identity, 0), 0
        for node in nodes:
            with suppress(Unavailable):
                if await router.version_of(node, until) < LOCATES:
                    older += 1
                    continue
                answer = await router.ask(node, make, until=until)
                assert isinstance(answer, FilePath)
                if answer.revision >= revision:
                    return tuple(name.decode("utf-8", "surrogateescape") for name in answer.names)
        if older > len(nodes) // 2:
            return ()
        if asyncio.get_running_loop().time() + (pause := next(pauses)) >= until:
            raise Unavailable(
                f"no node reported the location of an open file within {router.timeout:g} s"
            )
        await asyncio.sleep(pause)
