"""Keeps a client's later writes behind a `put_many` that has not sent all its keys yet."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

from quorate.errors import OutcomeUnknown, Unavailable


class _Queue:
    """One `put_many`, which holds the lock, and the writes that wait for it."""

    def __init__(self, keys: Sequence[bytes]) -> None:
        self.keys = keys
        self.lock = asyncio.Lock()
        self.users = 1
        self.has_failed = False


class BulkOrder:
    """Has a queue for each encoded key of a running `put_many`."""

    def __init__(self) -> None:
        self.queues: dict[bytes, _Queue] = {}

    async def wait(self, key: bytes) -> None:
        """Return when a key may be written. Raises Unavailable if the write before it failed."""
        if queue := self.queues.get(key):
            await self._pass(queue)

    @asynccontextmanager
    async def holding(self, keys: Sequence[bytes]) -> AsyncIterator[None]:
        """Wait as `wait` does, and let later writes of these keys wait for the block."""
        earlier = dict.fromkeys(filter(None, map(self.queues.get, keys)))
        own = _Queue(keys)
        self.queues.update(dict.fromkeys(keys, own))
        try:
            async with own.lock:
                for queue in earlier:
                    await self._pass(queue)
                yield
        except Unavailable, OutcomeUnknown:
            own.has_failed = True
            raise
        finally:
            self._leave(own)

    async def _pass(self, queue: _Queue) -> None:
        queue.users += 1
        try:
            async with queue.lock:
                if queue.has_failed:  # else the timeouts would add up
                    raise Unavailable("the write was not sent, because an earlier one failed")
        finally:
            self._leave(queue)

    def _leave(self, queue: _Queue) -> None:
        queue.users -= 1
        for key in () if queue.users else queue.keys:
            if self.queues.get(key) is queue:
                del self.queues[key]
