"""Finds a file that was renamed, or whose directory was, by its identity."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Iterable
from contextlib import suppress
from functools import partial
from typing import Final

from quorate.errors import PathNotDirectory, PermissionDenied, QuorateError, Unavailable
from quorate.files.client.chunk_router import ChunkRouter
from quorate.files.client.tree import HIDDEN, Found, Path, Tree, shown
from quorate.files.entries import ROOT, Extent, identity_of, key_of
from quorate.files.requests import LOCATES, FilePath, LocateFile
from quorate.recipes.changes import read_key
from quorate.runtime.concurrency.backoff import backoffs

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
