"""The time by which tasks and schedules are due, and the numbers that sort tasks by age."""

from __future__ import annotations

import itertools
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

from quorate.errors import InvalidRequest
from quorate.runtime.ports import Clock, Randomness
from quorate.store.clock import MILLISECOND, store_time
from quorate.store.port import Store

YEARS_MAX_SECONDS: Final = 100 * 365 * 24 * 3600
CATCH_UP_MAX: Final = 1_000
CLOCK_TOLERANCE_MS: Final = 1_000


@dataclass
class _Skipped:
    milliseconds: int = 0


skipped: Final = _Skipped()
"""How much time the running test has skipped, with the fixture `quorate_tasks`."""


async def now_ms(store: Store) -> int:
    """Return the time by the store's servers, so that a fast clock starts nothing early."""
    return (await store_time(store)).now_ms + skipped.milliseconds


def as_datetime(milliseconds: int) -> datetime:
    """Return a time of the store in UTC."""
    return datetime.fromtimestamp(milliseconds / 1000, UTC)


class TaskNumbers:
    """Makes unique numbers. Those of one process are in the order in which they were made."""

    def __init__(self, clock: Clock, randomness: Randomness) -> None:
        self._clock = clock
        self._randomness = randomness
        self._last = 0
        self._correction_ms = 0

    def set_time(self, store_ms: int) -> None:
        """Go by the store's time from now on, if this machine's clock is wrong."""
        correction_ms = store_ms - self._clock.wall() // MILLISECOND
        if abs(correction_ms - self._correction_ms) > CLOCK_TOLERANCE_MS:
            self._correction_ms, self._last = correction_ms, 0

    def next(self) -> str:
        """Return a new number."""
        milliseconds = self._clock.wall() // MILLISECOND + self._correction_ms
        # 256 for each millisecond. The random rest tells processes and threads apart.
        self._last = order = max(self._last + 1, milliseconds << 8)
        return f"{order:013x}{self._randomness.bits(52):013x}"


def next_tick(cron: str, zone: str, after_ms: int) -> int:
    """Return the first time of a cron expression after another. Raises InvalidRequest.

    As with Debian's cron, a fixed time of day comes once on a day when the clocks are changed.
    """
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

    from cronsim import CronSim, CronSimError

    try:
        start = as_datetime(after_ms).astimezone(UTC if zone == "UTC" else ZoneInfo(zone))
    except ZoneInfoNotFoundError, ValueError, OSError:
        raise InvalidRequest(f"unknown time zone {zone!r}: use a name like Europe/Rome") from None
    try:
        # In the repeated hour, it may first name a time of day that has already come.
        for tick in itertools.islice(CronSim(cron, start), CATCH_UP_MAX):
            if (tick_ms := round(tick.timestamp() * 1000)) > after_ms:
                return tick_ms
    except CronSimError as error:
        raise InvalidRequest(
            f"invalid cron expression {cron!r} ({error}): expected minute, hour, day of the month, "
            "month and day of the week, such as '0 3 * * *'"
        ) from None
    raise InvalidRequest(f"the cron expression {cron!r} never matches")
