"""The time of day by a store's servers. All that a client deletes by age goes by it.

A client's own clock may be wrong by days. It must neither delete data early nor make new data look
old, so clients use it only to refine what the servers have said.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from typing import Final, TypeAlias

from quorate.runtime.concurrency.tasks import shielded
from quorate.runtime.ports import Clock
from quorate.runtime.real.ports import RealClock
from quorate.store.port import Store

MILLISECOND: Final = 1_000_000
REFRESH_MS: Final = 30_000
"""For so long a client advances the servers' time by its monotonic clock, without asking again."""

AskTime: TypeAlias = Callable[[], Awaitable[tuple[int, int] | None]]
"""Returns the earliest and the latest that the time may be; None if the servers don't say."""

logger: logging.Logger = logging.getLogger("quorate.client")


def medians(times: Iterable[int]) -> tuple[int, int]:
    """Return the lower and the upper median. They differ only for an even number of times."""
    ordered = sorted(times)
    return ordered[(len(ordered) - 1) // 2], ordered[len(ordered) // 2]


class StoreTime:
    """A reading of a store's time, in Unix milliseconds. The monotonic clock advances it."""

    def __init__(self, clock: Clock, earliest_ms: int, latest_ms: int) -> None:
        self._clock = clock
        self._read_at = clock.monotonic()
        self._earliest_ms = earliest_ms
        self._latest_ms = latest_ms

    @property
    def age_ms(self) -> int:
        """How long ago the servers were asked."""
        return (self._clock.monotonic() - self._read_at) // MILLISECOND

    @property
    def now_ms(self) -> int:
        """The time that decides what has expired. Of two clocks that differ, the earlier."""
        return self._earliest_ms + self.age_ms

    @property
    def stamp_ms(self) -> int:
        """The time to write on new data, from which its age counts. Of two clocks, the later."""
        return self._latest_ms + self.age_ms


class StoreClock:
    """An engine's `server_clock`. `ask` returns times that are cut to `resolution_ms`."""

    def __init__(self, ask: AskTime, clock: Clock | None = None, resolution_ms: int = 1) -> None:
        self._ask = ask
        self._clock = clock or RealClock()
        self._resolution_ms = resolution_ms
        self._last: StoreTime | None = None
        self._asking: asyncio.Task[StoreTime] | None = None
        self._was_told = False

    async def read(self) -> StoreTime:
        """Return a recent reading. Concurrent callers share one request."""
        if self._last is not None and self._last.age_ms < REFRESH_MS:
            return self._last
        if self._asking is None or self._asking.done():
            self._asking = asyncio.create_task(self._refresh())
            # All callers may have been cancelled when it fails.
            self._asking.add_done_callback(lambda task: task.cancelled() or task.exception())
        return await shielded(self._asking)

    async def _refresh(self) -> StoreTime:
        began = self._clock.monotonic()
        told = await self._ask()
        if told is None and self._last is not None and self._was_told:
            told = self._last.now_ms, self._last.stamp_ms  # a server may have failed just now
        self._was_told = told is not None
        own = self._clock.wall() // MILLISECOND
        if told is None and self._last is None:
            logger.warning(
                "can't get the time from the store's servers, so expiry depends on this machine's "
                "clock: keep it synchronized"
            )
        # The answer is up to a round trip old. Within that, a correct clock here is more exact.
        slack = (self._clock.monotonic() - began) // MILLISECOND + self._resolution_ms
        earliest, latest = told or (own, own)
        if own <= earliest + slack:  # a clock beyond that is wrong, and must make nothing due
            earliest = max(own, earliest)
        self._last = StoreTime(self._clock, earliest, min(max(own, latest), latest + slack))
        return self._last


class OwnClock:
    """The `server_clock` of a store that is inside this process."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock

    async def read(self) -> StoreTime:
        """Return what the wall clock shows."""
        now_ms = self._clock.wall() // MILLISECOND
        return StoreTime(self._clock, now_ms, now_ms)


def server_clock(store: Store) -> StoreClock | OwnClock:
    """Return the clock of a store's servers. An engine without one gets this machine's."""
    return getattr(store, "server_clock", None) or OwnClock(RealClock())


async def store_time(store: Store) -> StoreTime:
    """Return the time by the store's servers. It rarely has to ask. Raises Unavailable."""
    return await server_clock(store).read()
