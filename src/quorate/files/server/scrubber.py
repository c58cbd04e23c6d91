"""Reads all chunks of a node, to find damage before the other copies have some, too.

Its progress and what it has found are in the node's table, and survive restarts.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final

import msgspec

from quorate.errors import StorageError
from quorate.files.server.copies import Copies
from quorate.files.server.service import FileService, Place
from quorate.hosting.scrub import paced

SAVE_SECONDS: Final = 10.0
"""How often the progress and the damage are saved."""
DAMAGED_MAX: Final = 10_000
NOTE: Final = b"scrub"

logger = logging.getLogger("quorate.files")


class Progress(msgspec.Struct, frozen=True):
    """What the table keeps."""

    finished_ms: int = 0
    """When the last scrub ended, in Unix ms; 0: never."""
    after: Place | None = None
    """The last chunk that a scrub in progress has read."""
    damaged: tuple[Place, ...] = ()


class Scrubber:
    """The scrubs of one node. `now_ms` is the Unix time in milliseconds."""

    def __init__(self, service: FileService, copies: Copies, now_ms: Callable[[], int]) -> None:
        self._service = service
        self._copies = copies
        self._now_ms = now_ms
        self._saved = Progress()
        try:
            if noted := service.store.note(NOTE):
                self._saved = msgspec.msgpack.decode(noted, type=Progress)
        except (StorageError, msgspec.DecodeError) as error:
            logger.warning(
                "can't read how far the scrub of files got, so it starts from the beginning: %s",
                error,
            )
        self.finished_ms = self._saved.finished_ms
        self._after = self._saved.after

    async def run(self) -> None:
        """Look again at the damage that was known before the start, and keep saving."""
        for place in self._saved.damaged:
            await self._copies.verify(place)
        while True:
            await self._save()
            await asyncio.sleep(SAVE_SECONDS)

    async def scrub(self) -> None:
        """Read the table, and the chunks that are left of this round. Raises StorageError."""
        start: bytes | None = b""
        while start is not None:
            start = await paced(self._service.check(start))
        for stored in self._service.store.stored(self._after):
            await self._copies.verify((stored.file, stored.chunk), slowly=True)
            self._after = stored.file, stored.chunk
        self._after, self.finished_ms = None, self._now_ms()

    async def _save(self) -> None:
        damaged = tuple(self._service.store.damaged()[:DAMAGED_MAX])
        progress = Progress(self.finished_ms, self._after, damaged)
        if progress != self._saved:
            try:
                await self._service.set_note(NOTE, msgspec.msgpack.encode(progress))
            except StorageError, OSError:
                return  # the disk may be full, which is no reason to stop reading
            self._saved = progress
