"""Gives ordered messages their turns.

The commit of such a message writes a key in its lane. The key with the lowest revision has the
turn. One task for each lane reads the keys, and then waits for one after the other to go. Later
keys come after all of these, so a message costs the same however many wait.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from quorate.errors import PermissionDenied, QuorateError
from quorate.ledger.records import lane_prefix, transaction_in_lane, transaction_key
from quorate.recipes.changes import read_key, read_range, wait_for_change
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.store.port import Store
from quorate.store.types import Content, Range, prefix_end

POLL_SECONDS: Final = 5.0
"""How often it is checked that the message with the turn still has its transaction."""
RETRY_SECONDS: Final = 1.0

logger: logging.Logger = logging.getLogger("quorate.transactions")


@dataclass
class _Lane:
    head: bytes = b""
    """The key that has the turn."""
    waiting: dict[bytes, list[asyncio.Future[None]]] = field(default_factory=dict)

    def wake(self, key: bytes) -> None:
        for waiter in self.waiting.pop(key, ()):
            if not waiter.done():
                waiter.set_result(None)


class Lanes:
    """The lanes in which messages of one client wait."""

    def __init__(self, store: Store, scope: TaskScope) -> None:
        self._store = store
        self._scope = scope
        self._lanes: dict[str, _Lane] = {}

    async def turn(self, order: str, key: bytes) -> bool:
        """Wait for the turn of the message with a key. Return False if it was sent or skipped."""
        while await self._store.get(key) is not None:
            lane = self._lanes.get(order)
            if lane is None:
                lane = self._lanes[order] = _Lane()
                self._scope.spawn(self._follow(order, lane), name="transaction-lane")
            if lane.head == key:
                return True
            woken = asyncio.get_running_loop().create_future()
            lane.waiting.setdefault(key, []).append(woken)
            await woken
        return False

    async def _follow(self, order: str, lane: _Lane) -> None:
        start = lane_prefix(order)
        while lane.waiting:
            try:
                asked = list(lane.waiting)
                query = Range(start, prefix_end(start), content=Content.KEYS)
                found, _ = await read_range(self._store, query)
                # One commit may have written several, whose keys have the order of the messages.
                found.sort(key=lambda item: (item.create_revision, item.key))
                keys = dict.fromkeys(item.key for item in found)
                for key in asked:
                    if key not in keys:
                        lane.wake(key)
                for key in keys:
                    lane.head = key
                    lane.wake(key)
                    if not await self._goes(key, lane):
                        break
            except QuorateError as error:
                logger.warning(
                    "messages with the order %r are waiting for the store: %s", order, error
                )
                await asyncio.sleep(RETRY_SECONDS)
        del self._lanes[order]

    async def _goes(self, key: bytes, lane: _Lane) -> bool:
        """Wait until a key is gone. Return False instead if it stays, and no message waits."""
        found, revision = await read_key(self._store, key)
        while found is not None:
            try:
                async with asyncio.timeout(POLL_SECONDS):
                    await wait_for_change(self._store, key, None, revision)
            except TimeoutError:
                if not lane.waiting:
                    return False
                # An earlier release left the key of a message that an operator had skipped.
                with suppress(PermissionDenied):
                    if await self._store.get(transaction_key(transaction_in_lane(key))) is None:
                        await self._store.delete(key)
            found, revision = await read_key(self._store, key)
        return True
