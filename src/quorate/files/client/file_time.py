"""The time of the store's servers, which a client writes on files and judges their locks by."""

from __future__ import annotations

from typing import Final

from quorate.runtime.ports import Clock
from quorate.store.clock import MILLISECOND, StoreTime, store_time
from quorate.store.port import Store

CLOSE_MS: Final = 1_000
"""A clock that is this close to the servers' is used, since programs compare file times with it."""


class FileTime:
    """Times are Unix milliseconds. Call `refresh` before anything is written or decided."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._reading: StoreTime | None = None

    async def refresh(self, store: Store) -> None:
        """Ask the servers, unless they were asked lately. Raises Unavailable."""
        self._reading = await store_time(store)

    @property
    def stamp_ms(self) -> int:
        """The time to note in new entries."""
        own = self._clock.wall() // MILLISECOND
        agreed = own if self._reading is None else self._reading.stamp_ms
        return own if abs(own - agreed) <= CLOSE_MS else agreed

    @property
    def passed_ms(self) -> int:
        """The time that has surely come."""
        return 0 if self._reading is None else self._reading.now_ms
