"""A worker's key in a queue, and the conditions under which it may start that queue's tasks."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from quorate.errors import InvalidRequest, PermissionDenied, QuorateError, Unauthenticated
from quorate.ledger.task_records import StoredSchedule
from quorate.recipes.context import ClaimContext
from quorate.recipes.standby import Standby
from quorate.store.compare import mod_revision, version
from quorate.store.optional import ServerReadOnly
from quorate.store.ownership import OWNERSHIP
from quorate.store.types import Compare
from quorate.tasks.inspection import ownership_of
from quorate.tasks.queue import TaskQueue
from quorate.tasks.schedules import fingerprints

TTL_SECONDS: Final = 10.0
"""How long after a worker's death its tasks run again."""
STORE_PAUSE_SECONDS: Final = 1.0
FATAL: Final = (InvalidRequest, PermissionDenied, Unauthenticated)
"""Errors that end a worker: waiting would not help."""

logger: logging.Logger = logging.getLogger("quorate.worker")


async def outlast[Result](work: Callable[[], Awaitable[Result]]) -> Result:
    """Try something until the store has answered. Raises the errors in `FATAL`."""
    while True:
        try:
            return await work()
        except QuorateError as error:
            if isinstance(error, FATAL) and not isinstance(error, ServerReadOnly):
                raise
            logger.warning("a request to the store failed, and will be retried: %s", error)
            await asyncio.sleep(STORE_PAUSE_SECONDS)


class Membership:
    """One worker in one queue."""

    def __init__(
        self, context: ClaimContext, queue: TaskQueue, schedules: Mapping[str, StoredSchedule]
    ) -> None:
        self.queue = queue
        self.schedules = schedules
        """Those that the worker's code declares."""
        self.line = Standby(context, queue.keys.workers, TTL_SECONDS, fingerprints(self.schedules))
        """Its key there shows that the worker lives. The first one is the queue's keeper."""
        self.host = context.client.decode()
        self.name = ""
        self.guard: list[Compare] = []
        """Fails a commit if the worker's key is gone, or if the store has become a copy."""
        self.is_held = True
        """Whether the queue has work of the store's original, which must not run twice."""
        self._ownership_revision: int | None = None
        self._compares_ownership = True
        self._refreshing = asyncio.Lock()

    async def refresh(self) -> None:
        """Write the worker's key if it may be gone, and read the ownership. Raises StoreSealed."""
        async with self._refreshing:
            ownership, revision = await ownership_of(self.queue.store)
            if refusal := ownership.refusal(writes=True):
                raise refusal
            key = (await self.line.join()).key
            is_new = not self.name or revision != self._ownership_revision
            if is_new or self.is_held:
                self.is_held = await self.queue.is_inherited(ownership, revision or 0)
            if is_new and self.is_held:
                logger.warning(
                    "the queue %s is paused, since %s. To run its tasks and schedules in this copy "
                    "too, use `quorate task resume %s`",
                    *(self.queue.name, ownership.as_copy, self.queue.name),
                )
            same_owner = [] if revision is None else [mod_revision(OWNERSHIP) == revision]
            if is_new and not await self._may_compare(same_owner):
                self._compares_ownership = False
            self.guard = [version(key) > 0, *(same_owner if self._compares_ownership else ())]
            self.name = key.removeprefix(self.queue.keys.workers).decode()
            self._ownership_revision = revision

    async def _may_compare(self, conditions: list[Compare]) -> bool:
        """Every user may read the ownership, but a commit needs a permission for it."""
        try:
            await self.queue.store.commit(when=conditions)
        except ServerReadOnly:
            raise
        except PermissionDenied:
            return False
        return True
