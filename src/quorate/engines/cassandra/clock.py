"""The time of the Cassandra nodes, as a client knows it.

Of two writes to a key, Cassandra keeps the one with the greater timestamp. With its own clock, a
client that is behind would lose its writes in silence. So a client measures the clocks of three
nodes, and knows their median between two bounds. A write gets the upper bound as its timestamp, and
returns only after the lower bound has passed it, as in Google's Spanner. Then every write that
begins later has a greater timestamp. The bounds are about a round trip apart, which a write takes
anyway.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Any, Final, NamedTuple

from quorate.engines.cassandra.session import Session
from quorate.engines.maps.calls import Call
from quorate.platforms import clocks
from quorate.runtime.concurrency.tasks import ended

QUERY: Final = "SELECT toUnixTimestamp(now()) FROM system.local WHERE key = 'local'"
NODES: Final = 3
FIRST_SAMPLES: Final = 8
"""A node tells only milliseconds. Several samples find the moment at which they change."""
SAMPLE_SECONDS: Final = 1.0
"""How long a sample may take."""
FRESH_US: Final = 1_000_000
REFINED_US: Final = 100_000
"""While writes have to wait, more samples are taken: the quickest ones narrow the bounds."""
USABLE_US: Final = 10_000_000
NEVER: Final = -2 * USABLE_US
DRIFT: Final = 2_000
"""Two clocks move apart by at most one part in so many. NTP gives up on a clock that is worse."""
DISAGREEMENT_US: Final = 250_000
"""Writes don't wait for nodes whose clocks surely differ by more than this."""
LONGEST_WAIT_US: Final = 2_500_000
"""More than slow samples can explain: a clock must have been set."""
SLEEP_US: Final = 200
"""A smaller difference between two clocks may come from reading one after the other."""

logger: logging.Logger = logging.getLogger("quorate.client")


def _steady_us() -> int:
    return clocks.steady_ns() // 1_000


class Offset(NamedTuple):
    """The least and the most microseconds by which a clock was ahead of ours `at` some time."""

    least: int
    most: int
    at: int

    def later(self, now: int) -> Offset:
        """Return what is still known at a later time."""
        drift = (now - self.at) // DRIFT
        return Offset(self.least - drift, self.most + drift, now)

    def narrowed(self, newer: Offset) -> Offset:
        """Return what two samples say together, or the newer one if the clock was set between."""
        older = self.later(newer.at)
        least, most = max(older.least, newer.least), min(older.most, newer.most)
        return Offset(least, most, newer.at) if least <= most else newer


def median_of(offsets: list[Offset], now: int) -> Offset:
    """Return the bounds of the median of three clocks. Of two, it is somewhere between them."""
    least = sorted(each.later(now).least for each in offsets)
    most = sorted(each.later(now).most for each in offsets)
    return Offset(least[(len(least) - 1) // 2], most[len(most) // 2], now)


def disagree(offsets: list[Offset]) -> bool:
    """Return whether the median is uncertain because two clocks differ, and the third is silent."""
    gap = max(each.least for each in offsets) - min(each.most for each in offsets)
    return len(offsets) < NODES and gap > DISAGREEMENT_US


class NodeClock:
    """Tells the nodes' time in Unix microseconds. It measures only while it is used."""

    def __init__(self, session: Session, query: Any) -> None:
        self._session = session
        self._query = query
        self._offsets: dict[Any, Offset] = {}
        self._median = Offset(0, 0, NEVER)
        self._measured_at = NEVER
        self._slept = clocks.missed_sleep_ns() // 1_000
        self._measuring: asyncio.Task[None] | None = None
        self._last = 0
        self._future = 0
        """The greatest timestamp known to come from a clock that was set back since."""
        self._disagree = False
        self._has_warned = False

    async def check(self, call: Call) -> None:
        """Return once the time is known well enough. Raises Unavailable."""
        if abs((slept := clocks.missed_sleep_ns() // 1_000) - self._slept) > SLEEP_US:
            self._slept, self._offsets, self._measured_at = slept, {}, NEVER
        while (age := _steady_us() - self._measured_at) > FRESH_US:
            measuring = self._begin_measuring()
            if age <= USABLE_US:
                return
            await ended(measuring)
            if _steady_us() - self._measured_at > USABLE_US:
                self._session.check_open(call)
                self._session.renew_if_cut_off(call)
                await call.pause()

    def now_ms(self) -> int:
        """Return a time that has surely come, in milliseconds. Entries expire by it."""
        return (_steady_us() + self._median.least) // 1_000

    def latest_ms(self) -> int:
        """Return a time that is not before the true one. A `ttl` counts from it."""
        return (_steady_us() + self._median.most) // 1_000

    def timestamp(self, above: int = 0) -> int:
        """Return a new time that is not before the true one, and greater than `above`."""
        now = _steady_us()
        _, most, at = self._median
        latest = now + most + (now - at) // DRIFT
        if self._last > latest + LONGEST_WAIT_US:
            # The clock was set back. Writes that stayed ahead would beat later ones of others.
            self.saw(self._last)
            self._last = 0
        self._last = max(self._last + 1, latest)
        return max(self._last, above + 1)

    def saw(self, timestamp: int) -> None:
        """Record the timestamp of a stored write, which may be in the future."""
        if timestamp > _steady_us() + self._median.most + LONGEST_WAIT_US:
            self._future = max(self._future, timestamp)

    @property
    def has_future_writes(self) -> bool:
        """Whether keys may have timestamps that are greater than a new one."""
        return self._future > _steady_us() + self._median.least

    async def wait_past(self, timestamp: int) -> None:
        """Return when the true time is surely after a timestamp."""
        begun = now = _steady_us()
        while (left := timestamp - now - self._median.later(now).least) >= 0:
            if now + left - begun > (DISAGREEMENT_US if self._disagree else LONGEST_WAIT_US):
                self._warn(left)
                return
            if now - self._median.at > REFINED_US:
                self._begin_measuring()
            await asyncio.sleep(min(left, REFINED_US) / 1e6)
            now = _steady_us()

    def _warn(self, microseconds: int) -> None:
        if not self._has_warned:
            self._has_warned = True
            logger.warning(
                "the time of %s is uncertain by %.1f s, so writes to a key within that interval "
                "may be reordered: check the clocks of its nodes",
                self._session.url,
                microseconds / 1e6,
            )

    def _begin_measuring(self) -> asyncio.Task[None]:
        if self._measuring is None or self._measuring.done():
            self._measuring = asyncio.create_task(self._measure(), name="maps-clock")
        return self._measuring

    async def _measure(self) -> None:
        nodes = self._session.nodes()[:NODES]
        # One after the other, since answers that arrive together delay each other.
        found = [await self._offset_of(node) for node in nodes]
        self._offsets = {node: each for node, each in zip(nodes, found, strict=True) if each}
        if self._offsets:
            self._median = median_of(list(self._offsets.values()), _steady_us())
            self._measured_at = self._median.at
            self._disagree = disagree(list(self._offsets.values()))

    async def _offset_of(self, node: Any) -> Offset | None:
        known = self._offsets.get(node)
        for _ in range(1 if known else FIRST_SAMPLES):
            asked = _steady_us()
            row = await self._session.ask_node(node, self._query, SAMPLE_SECONDS)
            answered = _steady_us()
            if row is None:
                return None
            sample = Offset(row[0] * 1_000 - answered, (row[0] + 1) * 1_000 - asked, answered)
            known = known.narrowed(sample) if known else sample
        return known

    async def close(self) -> None:
        """Stop measuring."""
        if self._measuring is not None:
            self._measuring.cancel()
            await ended(self._measuring)
