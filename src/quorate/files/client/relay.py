"""Lets a chunk cross a thin link once: one node gets each piece, and the others take it there.

The first piece goes to each node directly. After that, the fastest node gets a `SharePiece`, and
the others a `TakePiece` with only the checksums. Each node checks permissions and checksums and
answers the client, as for any piece. If one can't get the bytes in time, the rest is sent directly.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Container
from contextlib import suppress
from typing import Final

from msgspec.structs import astuple, replace

from quorate.errors import QuorateError, Unavailable
from quorate.files.client.chunk_router import ChunkRouter
from quorate.files.client.late_nodes import GRACE_SECONDS, Grace
from quorate.files.requests import SHARES, ChunkWritten, Missing, SharePiece, TakePiece, WriteChunk

SLOW_SECONDS: Final = 0.05
"""A node that gets its first piece faster gets the others directly too."""
NEAR_SECONDS: Final = 0.005
"""With a shorter round trip, the first piece was slow because of a login or a busy machine."""


class Relay:
    """The way of one chunk's pieces. They are sent directly until `choose` finds a better one."""

    def __init__(self, router: ChunkRouter) -> None:
        self._router = router
        self._took: dict[int, float] = {}
        """The seconds that each node has needed for its first piece, the fastest first."""
        self._far: list[int] = []
        """The nodes that get one copy together. The first shares it with the others."""

    async def choose(self) -> None:
        """Decide by the first piece and by a round trip how the other pieces are sent."""
        now = asyncio.get_running_loop().time
        begun, slow = now(), [node for node, took in self._took.items() if took >= SLOW_SECONDS]
        if len(slow) > 1:
            with suppress(QuorateError, TimeoutError):
                async with self._patience():
                    versions = await asyncio.gather(*(self._router.version_of(n, 0) for n in slow))
                if min(versions) >= SHARES and now() - begun >= NEAR_SECONDS:
                    self._far = slow

    async def write(
        self,
        node: int,
        holders: Container[int],
        make: Callable[[int], WriteChunk],
        data: bytes,
        grace: Grace,
    ) -> int:
        """Like `ChunkRouter.write`. If the bytes don't get there, the rest is sent directly."""
        far = [each for each in self._far if each in holders]
        if len(far) > 1 and node == far[0]:
            return await self._router.write(node, lambda n: SharePiece(*astuple(make(n))), data)

        def take(number: int) -> TakePiece:
            return replace(TakePiece(*astuple(make(number))), source=far[0])

        if node in far[1:]:
            with suppress(Unavailable, TimeoutError):
                async with self._patience():
                    while far[0] in holders:
                        answer = await self._router.ask(node, take)
                        if isinstance(answer, ChunkWritten):
                            return answer.copies
                        if not (isinstance(answer, Missing) and answer.may_come):
                            break
            self._far = []
            grace.restart()
        now = asyncio.get_running_loop().time
        begun, copies = now(), await self._router.write(node, make, data)
        self._took.setdefault(node, now() - begun)
        return copies

    def _patience(self) -> asyncio.Timeout:
        # Unlike the first piece, the others wait behind each other.
        return asyncio.timeout(GRACE_SECONDS + 3 * max(self._took.values()))
