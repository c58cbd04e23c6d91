"""Sends the bytes of a new file to the object store, several objects at the same time."""

from __future__ import annotations

import asyncio
from collections import deque
from contextlib import suppress
from typing import Final, NamedTuple

from quorate.errors import QuorateError
from quorate.files.client.chunk_router import NODE
from quorate.files.client.upload import Permit, Upload
from quorate.files.entries import CHUNK_BYTES, Extent
from quorate.files.objects.binding import Binding
from quorate.files.objects.keys import upload_key
from quorate.files.objects.layout import OBJECT_BYTES, encode, name_of
from quorate.files.objects.router import ObjectRouter
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.store.port import Store

WINDOW: Final = 4
"""How many objects of a file are on their way at a time."""


class Destination(NamedTuple):
    """What all uploads of a client share."""

    store: Store
    binding: Binding
    router: ObjectRouter
    scope: TaskScope


class _Object:
    """An object that is not known to be stored. Without a `task`, its last try has failed."""

    def __init__(self, name: str, stored: bytes) -> None:
        self.name = name
        self.stored = stored
        self.task: asyncio.Task[QuorateError | None] | None = None


class ObjectUpload(Upload):
    """An `Upload` to an object store. It never deletes: only the collector does."""

    piece_bytes = OBJECT_BYTES

    def __init__(self, file: bytes, permit: Permit, destination: Destination) -> None:
        super().__init__(file, destination.router, permit, destination.scope)
        self._store, self._binding, *_ = destination
        self._objects: deque[_Object] = deque()

    async def finish(self) -> tuple[Extent, ...]:
        """Wait until all objects are stored, and return what the file consists of."""
        self.is_closed = True
        if self._held:
            await self._send()
        await self._wait(0)
        chunks = -(-self.size // CHUNK_BYTES)
        return (Extent(self.file, self.size, (NODE,), bytes(chunks), 1),) if self.size else ()

    async def give_up(self) -> None:
        """Leave the objects to the collector."""
        if all(each.task is None or each.task.done() for each in self._objects):
            await self._leave()
        else:  # the caller may have a deadline
            self._scope.clean_up(self._leave(), "file-give-up")

    async def _leave(self) -> None:
        # They are not cancelled: a thread would go on, perhaps beyond the end of the permit.
        while self._objects:
            if (task := self._objects.popleft().task) is not None:
                await self._scope.wait(task)
        self.release()
        if self._sent:
            # If this client was frozen, the collector may have finished with its permit already.
            with suppress(QuorateError):
                await self._store.put(upload_key(self.permit.number), b"")

    async def _send(self) -> None:
        await self._wait(WINDOW - 1)
        name = await self._binding.name(name_of(self.file, self._sent // OBJECT_BYTES))
        data, self._held = b"".join(self._held), []
        new = _Object(name, encode(self.file, self._sent, data))
        self._sent += len(data)
        self._objects.append(new)
        new.task = self._scope.spawn(self._put(new), "file-object")

    async def _wait(self, left: int) -> None:
        """Wait until so many objects are left. After an error, the next call tries again."""
        for each in self._objects:
            each.task = each.task or self._scope.spawn(self._put(each), "file-object")
        while len(self._objects) > left:
            if (error := await self._outcome(self._objects[0])) is not None:
                # The same outage may have hit the others, and must not fail the next call too.
                for each in list(self._objects)[1:]:
                    await self._outcome(each)
                raise error
            self._objects.popleft()

    async def _outcome(self, sent: _Object) -> QuorateError | None:
        assert sent.task is not None
        if (error := await self._scope.wait(sent.task)) is not None:
            sent.task = None
        return error

    async def _put(self, new: _Object) -> QuorateError | None:
        try:
            await self._binding.place.put(new.name, new.stored)
        except QuorateError as error:
            return error
        return None
