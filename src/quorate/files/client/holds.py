"""Keeps the nodes from deleting the bytes of open files that others replace or remove.

A node keeps an extent for a minute after a read of none of its bytes. So holding needs no right to
write, and ends by itself when the program dies. Files that are open for a moment cost nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from typing import Final
from weakref import WeakKeyDictionary

from quorate.errors import QuorateError
from quorate.files.client.chunk_router import ChunkRouter
from quorate.files.entries import Extent
from quorate.files.requests import ReadChunk
from quorate.runtime.concurrency.tasks import TaskScope

RENEW_SECONDS: Final = 15.0
AT_ONCE: Final = 16
"""How many requests are on their way to each node."""


class Holds:
    """The extents that the open files of one client read."""

    def __init__(self, router: ChunkRouter, scope: TaskScope) -> None:
        self._router = router
        self._scope = scope
        self._held: WeakKeyDictionary[object, Iterable[Extent]] = WeakKeyDictionary()
        self._is_renewing = False

    def hold(self, holder: object, extents: Iterable[Extent]) -> None:
        """Keep these extents, and no others, until `holder` is released or garbage."""
        self._held[holder] = extents
        if not self._is_renewing:
            self._is_renewing = self._scope.clean_up(self._renew(), "files-holds")

    def release(self, holder: object) -> None:
        """Let the nodes delete what only `holder` needs."""
        self._held.pop(holder, None)

    async def _renew(self) -> None:
        try:
            while True:
                await asyncio.sleep(RENEW_SECONDS)
                if self._is_idle():
                    return
                # A node that hangs must not delay the next round on the others.
                with suppress(TimeoutError):
                    async with asyncio.timeout(RENEW_SECONDS):
                        await self._tell_all()
        finally:
            self._is_renewing = False

    def _is_idle(self) -> bool:
        return not self._held

    async def _tell_all(self) -> None:
        by_node = self._by_node().items()
        await asyncio.gather(*(self._tell(*each) for each in by_node for _ in range(AT_ONCE)))

    def _by_node(self) -> dict[int, Iterator[bytes]]:
        files: dict[int, dict[bytes, None]] = {}
        for extents in list(self._held.values()):
            for extent in extents:
                for node in extent.nodes:
                    files.setdefault(node, {})[extent.id] = None
        return {node: iter(each) for node, each in files.items()}

    async def _tell(self, node: int, files: Iterator[bytes]) -> None:
        for file in files:
            with suppress(QuorateError):
                await self._router.ask(
                    node, partial(ReadChunk, file=file, chunk=0, offset=0, size=0)
                )
