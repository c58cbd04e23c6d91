"""A watch that survives reconnects: it resumes after the last revision that it received.

So no event is lost and none comes twice. While nothing changes, the server reports its progress, so
that the revision stays ahead of compaction. If a reader falls far behind, its watch is closed on
the server, and opened again once the reader has caught up: this limits the memory for its buffer.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from typing import Final, Protocol

import msgspec

from quorate.errors import QuorateError
from quorate.store.types import WatchBatch, WatchRequest

BUFFER_BATCHES_MAX: Final = 10_000
ARRIVED_BYTES: Final = 4 * 1024 * 1024


class Source(Protocol):
    """Opens and closes watches on a server. Each engine has its own."""

    def open(self, watch: ResumableWatch) -> None:
        """Open a watch on the server, beginning after the last event that arrived."""

    def suspend(self, watch: ResumableWatch) -> None:
        """Close a watch on the server because its reader is far behind."""

    def remove(self, watch: ResumableWatch) -> None:
        """Close a watch for good."""


class ResumableWatch:
    """An open watch: buffers batches of events until the program reads them.

    `seen` is the last revision that arrived, `handed` the last one that the program has read.
    """

    def __init__(self, source: Source, request: WatchRequest) -> None:
        self._source = source
        self.request = request
        self._batches: deque[WatchBatch] = deque()
        self._arrived = asyncio.Event()
        self._error: QuorateError | None = None
        self._closed = False
        self.seen = request.from_revision - 1 if request.from_revision else 0
        self.handed = self.seen
        self.id = 0
        self.overflown = False
        self.opened = asyncio.Event()
        """Set once the server has opened the watch, or the watch has failed or was closed."""
        self.asking = False

    @property
    def revision(self) -> int:
        """The last revision of which the program has read everything."""
        return self.handed

    @property
    def has_ended(self) -> bool:
        """Whether it was closed, or has failed."""
        return self._closed or self._error is not None

    def resumption(self) -> WatchRequest:
        """Return the request that continues after the last event that arrived."""
        if self.seen <= 0:
            return self.request
        return msgspec.structs.replace(self.request, from_revision=self.seen + 1)

    def register(self, revision: int) -> None:
        """Note that the server delivers from `revision` on, where a reconnect must resume."""
        self.seen = max(self.seen, revision - 1)
        self.handed = max(self.handed, self.seen if not self._batches else self.handed)
        self.opened.set()

    def deliver(self, batch: WatchBatch) -> None:
        """Buffer a batch from the server; one that arrived before is dropped.

        A batch without events reports progress. It replaces one before it that was not read yet.
        """
        if batch.revision <= self.seen:
            return
        self.seen = batch.revision
        if not batch.events:
            if self._batches and not self._batches[-1].events:
                self._batches.pop()
            if not self._batches:
                self.handed = batch.revision
        self._batches.append(batch)
        self._arrived.set()
        if len(self._batches) >= BUFFER_BATCHES_MAX and not self.overflown:
            self.overflown = True
            self._source.suspend(self)

    def fail(self, error: QuorateError) -> None:
        """End the watch with an error, once the buffered batches have been read."""
        self._error = error
        self._arrived.set()
        self.opened.set()

    async def __aiter__(self) -> AsyncIterator[WatchBatch]:
        while True:
            while self._batches:
                batch = self._batches.popleft()
                self.handed = batch.revision
                yield batch
            if self.overflown:
                self.overflown = False
                self._source.open(self)
            if self._error is not None:
                raise self._error
            if self._closed:
                return
            self._arrived.clear()
            await self._arrived.wait()

    async def started(self) -> None:
        """Wait until the server has opened the watch, so that it reports every later change."""
        await self.opened.wait()

    def arrived(self, events_max: int) -> list[WatchBatch]:
        """Return buffered batches without waiting: about `events_max` events or 4 MiB, or all.

        An ended watch has none: `check` tells.
        """
        taken: list[WatchBatch] = []
        events = size = 0
        while self._batches and events < events_max and size < ARRIVED_BYTES:
            batch = self._batches.popleft()
            self.handed = batch.revision
            events += len(batch.events)
            size += sum(len(event.kv.value) for event in batch.events)
            taken.append(batch)
        return taken

    def check(self) -> None:
        """Raise the error that has ended the watch, if all batches before it were read."""
        if self._error is not None and not self._batches:
            raise self._error

    async def close(self) -> None:
        """Stop watching; iteration ends."""
        if not self._closed:
            self._closed = True
            self._source.remove(self)
            self._arrived.set()
            self.opened.set()
