"""Keeps the order of one client's transactions in each partition that they send to.

A transaction whose commit got no answer may appear in the store later, even after a read has missed
it. So for a while, each later one looks for it after its own commit, and lets it go first if it is
there. If it is not, it can only commit later.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import asynccontextmanager
from typing import Final

POLL_SECONDS: Final = 0.5
LATE_SECONDS: Final = 60.0
"""How long a client looks for such a transaction, once the store answers again."""


class Doubt:
    """A transaction with an unknown outcome.

    `look` ends it if it is there. It returns whether nothing is left to wait for, and None while
    another process sends its messages.
    """

    def __init__(
        self, partitions: Collection[str], look: Callable[[], Awaitable[bool | None]]
    ) -> None:
        self.partitions = partitions
        self.is_over = False
        self._look = look
        self._lock = asyncio.Lock()
        self._until = 0.0
        self._arrived = self._seen = self._waiting = 0

    @property
    def is_needed(self) -> bool:
        """Whether a transaction that skips it could overtake another one."""
        return not self.is_over or self._waiting > 0

    async def settle(self) -> None:
        """Return, in the order of the calls, once it has ended or is known to be absent now."""
        self._arrived = mine = self._arrived + 1
        self._waiting += 1
        now = asyncio.get_running_loop().time
        try:
            async with self._lock:
                while not self.is_over and self._seen < mine:
                    arrived, has_ended = self._arrived, await self._look()
                    self._until = self._until or now() + LATE_SECONDS
                    self.is_over = bool(has_ended) or now() > self._until
                    if has_ended is None:
                        await asyncio.sleep(POLL_SECONDS / 10)
                    else:
                        self._seen = arrived
        finally:
            self._waiting -= 1

    async def follow(self) -> None:
        """Look for it until it is over, also if no other transaction follows."""
        while not self.is_over:
            await asyncio.sleep(POLL_SECONDS)
            await self.settle()


class PartitionTurns:
    """The queues of one client."""

    def __init__(self) -> None:
        self._appending: dict[str, asyncio.Event] = {}
        """By partition: set when the batches that were committed last are appended."""
        self._doubts: dict[str, Doubt] = {}
        """By the id of their transaction, the oldest first."""

    def doubt(self, transaction: str, doubt: Doubt) -> None:
        """Let later transactions wait for one whose outcome is unknown."""
        self._doubts[transaction] = doubt

    @asynccontextmanager
    async def turn(self, transaction: str, partition: str) -> AsyncIterator[None]:
        """Wait until the earlier transactions have appended, however many retries that takes."""
        if self._doubts:
            self._doubts = {name: each for name, each in self._doubts.items() if each.is_needed}
            for name, doubt in list(self._doubts.items()):
                if name == transaction:
                    break
                if partition in doubt.partitions:
                    await doubt.settle()
        earlier = self._appending.get(partition)
        own = self._appending[partition] = asyncio.Event()
        try:
            if earlier is not None:
                await earlier.wait()
            yield
        finally:
            own.set()
            if self._appending.get(partition) is own:
                del self._appending[partition]
