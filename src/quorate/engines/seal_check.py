"""Stops the clients of a store that was handed over, on engines whose servers can't do that.

A client that is in use reads the store's record of ownership every few seconds. A write counts as
done only if a reading that began at most `VALID_SECONDS` before its end, or one after it, has found
no seal. A handover waits for that long after it has sealed the store, and so misses no such write.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Final

from quorate.engines.resumable_watch import ResumableWatch
from quorate.errors import (
    CLIENT_CLOSED,
    OutcomeUnknown,
    PermissionDenied,
    QuorateError,
    Unavailable,
)
from quorate.platforms import clocks
from quorate.runtime.concurrency.tasks import TaskScope, ended
from quorate.store.ownership import NO_RECORD, changes_only_ownership, seal_in
from quorate.store.types import KeyValue

FRESH_SECONDS: Final = 2.0
"""A call that finds the last reading older than this reads the record first."""
VALID_SECONDS: Final = 4.0
WATCHED_SECONDS: Final = 10.0
"""How often a client that only watches reads the record."""


class SealCheck:
    """The check of one client. `read` gets the record's key, without asking this check."""

    def __init__(
        self,
        read: Callable[[], Awaitable[KeyValue | None]],
        watches: Callable[[], Iterable[ResumableWatch]],
        scope: TaskScope,
    ) -> None:
        self._read = read
        self._watches = watches
        self._scope = scope
        self._record = NO_RECORD
        self._read_at = -math.inf
        self._reading: asyncio.Task[QuorateError | None] | None = None
        self._waiting = 0
        self._polling: asyncio.Task[None] | None = None

    async def before(self, *, writes: bool) -> None:
        """Raise StoreSealed if a call is refused. Raises Unavailable if that is unknown."""
        # A call must not overtake those that wait.
        if self._waiting or self._age() > FRESH_SECONDS:
            await self._refresh()
        if self._record.successor and (refusal := self._record.refusal(writes=writes)):
            raise refusal

    async def write[Result](self, command: object, send: Callable[[], Awaitable[Result]]) -> Result:
        """Send a command unless the store is sealed. Raises like `before`, and OutcomeUnknown."""
        if changes_only_ownership(command):
            try:
                return await send()
            finally:
                self._read_at = -math.inf
        await self.before(writes=True)
        result = await send()
        if self._age() > VALID_SECONDS or self._record.successor:
            try:
                await self.before(writes=True)
            except QuorateError as error:
                raise OutcomeUnknown(f"a handover may have missed this write: {error}") from error
        return result

    def follow_watches(self) -> None:
        """Let the client's watches end with StoreSealed when the store is left."""
        if self._polling is None or self._polling.done():
            self._polling = self._scope.spawn(self._poll(), "seal")

    async def _poll(self) -> None:
        while True:
            await asyncio.sleep(WATCHED_SECONDS)
            if all(watch.has_ended for watch in self._watches()):
                return
            with suppress(QuorateError):
                await self._refresh()
            if refusal := self._record.refusal(writes=False):
                for watch in list(self._watches()):
                    watch.fail(refusal)

    async def _refresh(self) -> None:
        """Wait for a reading. All callers share it, and go on together, in their order."""
        if self._age() <= FRESH_SECONDS:
            while self._waiting:  # noqa: ASYNC110  they are woken already
                await asyncio.sleep(0)
            return
        if self._reading is None or self._reading.done():
            self._reading = asyncio.create_task(self._read_record(), name="seal")
        reading = self._reading  # it ends with an error when the store is closed
        self._waiting += 1
        try:
            await ended(reading)
        finally:
            self._waiting -= 1
        if error := Unavailable(CLIENT_CLOSED) if reading.cancelled() else reading.result():
            raise error

    async def _read_record(self) -> QuorateError | None:
        began = seconds_now()
        try:
            with suppress(PermissionDenied):  # its role is older than this key
                self._record = seal_in(await self._read())
        except QuorateError as error:
            return error
        self._read_at = began
        return None

    def _age(self) -> float:
        return seconds_now() - self._read_at


def seconds_now() -> float:
    """Return a monotonic time that goes on while the machine sleeps."""
    return clocks.with_sleep_ns() / 1e9
