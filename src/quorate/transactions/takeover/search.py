"""Finds the transactions that are left to workers, without reading all that are open.

There is no index, so the records of all releases are found in the same way:

- A plan that is queued, or a transaction that is handed over, is announced by its id.
- A round reads the queued plans in the order of their ids, a page whenever the last one is used up.
- When a process has ended, a survey reads the other records. The store sorts these to the front.
- A survey also finds those that wait for a retry, and sets a timer for those that are due soon.

Rounds and surveys are also repeated without a cause, the more seldom the more they have to read.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections import OrderedDict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NamedTuple

import msgspec

from quorate.errors import Compacted
from quorate.ledger.records import Transaction, decode_transaction, transaction_key, woken_for
from quorate.recipes.changes import read_key, read_range
from quorate.store.clock import store_time
from quorate.store.port import Store
from quorate.store.transaction_keys import HOLD, OPEN, OWNERS, WAKE
from quorate.store.types import (
    Content,
    Direction,
    Event,
    EventKind,
    KeyValue,
    Range,
    RangeOrder,
    WatchRequest,
    prefix_end,
    prefix_range,
)

UNKNOWN: Final = "no worker could end it: "
"""How the reason begins for which a transaction is parked until a worker has what it needs."""
PAGE: Final = 64
ANNOUNCED_MAX: Final = 1_000
"""How many announced transactions wait in a worker. Further ones are found by reading."""
IDLE_RATE: Final = 100
"""Records a second: on average, looking again without a cause reads no more."""
BUSY_RATE: Final = 50_000
"""The same with a cause, however many causes there are."""
SORTED_PER_READ: Final = 20
"""To sort so many records costs the store about as much as to send one."""

logger: logging.Logger = logging.getLogger("quorate.transactions")


class Found(NamedTuple):
    """A transaction that was left to workers a moment ago."""

    id: str
    is_plan: bool
    """Whether it has steps to run, and not only an end."""
    dead_owner: str = ""

    def is_free(self, record: Transaction) -> bool:
        """Return whether that is still so, by its record."""
        return record.owner in {"", self.dead_owner} and _is_for_workers(record)


@dataclass
class _Passed:
    """A transaction that this worker can't end. Times are those of the event loop."""

    revision: int
    since: float
    checked: float
    listed: float


def page_limit(store: Store) -> int:
    """Return the limit for a page of records. ZooKeeper reads all of them for each page anyway."""
    return PAGE if store.capabilities.range_deletes else 0


class Search:
    """What one worker has found. It looks again after `poll` seconds, if there is little."""

    def __init__(self, store: Store, poll: float) -> None:
        self._store = store
        self._poll = poll
        self._now = asyncio.get_running_loop().time
        self._plans: OrderedDict[str, Found] = OrderedDict()
        self._endings: OrderedDict[str, Found] = OrderedDict()
        self._plan_news = asyncio.Event()
        self._ending_news = asyncio.Event()
        self._passed: dict[str, _Passed] = {}
        self._survey = _Pace(poll)
        self._round = _Pace(poll)
        self._survey_news = asyncio.Event()
        self._cursor: bytes | None = None
        """Where the round goes on. None between rounds."""
        self._is_reading = False
        self._before_page = 0
        """How many plans are given out before the next page is read."""
        self._timers: dict[str, asyncio.TimerHandle] = {}
        self._horizon = 2 * poll
        """Within so many seconds there is another survey."""

    def add_when_due(self, identifier: str, record: Transaction, seconds: float) -> None:
        """Add a postponed transaction after some time, unless a survey will come before."""

        def add() -> None:
            del self._timers[identifier]
            self.add(Found(identifier, record.goes_on, record.owner))

        if (earlier := self._timers.pop(identifier, None)) is not None:
            earlier.cancel()
        if seconds <= self._horizon:
            self._timers[identifier] = asyncio.get_running_loop().call_later(seconds, add)

    def close(self) -> None:
        """Stop the timers."""
        while self._timers:
            self._timers.popitem()[1].cancel()

    def add(self, found: Found) -> None:
        """Let a transaction wait for its turn in this worker."""
        (self._plans if found.is_plan else self._endings)[found.id] = found
        (self._plan_news if found.is_plan else self._ending_news).set()

    async def next_plan(self) -> Found:
        """Wait for a plan that has steps to run."""
        while True:
            if self._cursor is None and self._round.begins():
                self._cursor = OPEN
            if self._cursor is not None and (self._before_page <= 0 or not self._plans):
                await self._read_page(self._cursor)
            if self._plans:
                self._before_page -= 1
                return self._plans.popitem(last=False)[1]
            if self._cursor is None:
                await self._round.wait(self._plan_news)

    async def next_ending(self) -> Found:
        """Wait for a transaction that has to be undone or completed."""
        while not self._endings:
            self._ending_news.clear()
            await self._ending_news.wait()
        return self._endings.popitem(last=False)[1]

    async def follow(self) -> None:
        """Note announcements and the ends of processes, until the watch ends."""
        _, revision = await read_key(self._store, WAKE)
        self._want_all()
        watch = self._store.watch(WatchRequest(OWNERS, prefix_end(OWNERS), revision + 1))
        try:
            with suppress(Compacted):
                async for batch in watch:
                    for event in batch.events:
                        self._heard(event)
        finally:
            await watch.close()

    async def wait_for_survey(self) -> None:
        """Wait until it is time to call `survey`. After one that has failed, it is so at once."""
        while not self._survey.begins():
            await self._survey.wait(self._survey_news)

    async def survey(self) -> None:
        """Find what dead processes have left, and what was handed over to be ended."""
        items, count = await self._all_but_queued()
        # The owners are read later: each one has its key before its first transaction.
        query = Range(OWNERS, prefix_end(OWNERS), content=Content.KEYS)
        owners, _ = await read_range(self._store, query)
        living = {item.key.removeprefix(OWNERS).decode() for item in owners}
        self._survey.records = len(items) + count // SORTED_PER_READ
        self._horizon = 2 * max(self._poll, self._survey.records / IDLE_RATE)
        for identifier, record in self._worth_a_look(sorted(items, key=lambda item: item.key)):
            if record.due_ms:
                now_ms = (await store_time(self._store)).now_ms
                self.add_when_due(identifier, record, (record.due_ms - now_ms) / 1000)
            elif record.owner not in living and not _is_queued(record):
                self.add(Found(identifier, record.goes_on, record.owner))
        self._survey.ended()

    def pass_over(self, identifier: str, revision: int) -> float | None:
        """Note that this worker can't end a transaction. Return for how long, or None if new."""
        now, passed = self._now(), self._passed.get(identifier)
        if passed is None or passed.revision != revision:
            self._passed[identifier] = _Passed(revision, now, now, now)
            return None
        passed.checked = now
        return now - passed.since

    def _heard(self, event: Event) -> None:
        if event.kv.key == WAKE:
            announced = woken_for(event.kv.value)
            if announced is None or not self._store.capabilities.every_version:
                self._want_all()
            else:
                self._announced(Found(*announced))
        elif event.kind is EventKind.DELETE and event.kv.key != HOLD:
            self._want_survey()

    def _announced(self, found: Found) -> None:
        if found.is_plan and self._comes_in_round(found.id):
            return  # it would jump the queue
        if len(self._plans if found.is_plan else self._endings) < ANNOUNCED_MAX:
            self.add(found)
        elif found.is_plan:
            self._round.is_wanted = True
        else:
            self._want_survey()

    def _comes_in_round(self, identifier: str) -> bool:
        """Return whether a round will come to a plan, and not only after those of other workers."""
        if self._is_reading or len(self._passed) >= PAGE:
            return False
        if self._cursor is None:
            return self._round.is_wanted
        return transaction_key(identifier) >= self._cursor

    def _want_survey(self) -> None:
        self._survey.is_wanted = True
        self._survey_news.set()

    def _want_all(self) -> None:
        self._want_survey()
        self._round.is_wanted = True
        self._plan_news.set()

    async def _read_page(self, start: bytes) -> None:
        self._is_reading = True
        try:
            await asyncio.sleep(0)  # a store in memory never lets other tasks run
            page = await self._store.range(Range(start, prefix_end(OPEN), page_limit(self._store)))
        finally:
            self._is_reading = False
        for identifier, record in self._worth_a_look(page.items):
            if _is_queued(record):
                self.add(Found(identifier, is_plan=True))
        self._before_page = len(self._plans)
        self._cursor = page.items[-1].key + b"\0" if page.more else None
        self._round.records += len(page.items)
        if self._cursor is None:
            oldest = min(self._round.began, self._survey.began_last)
            self._passed = {
                key: each for key, each in self._passed.items() if each.listed >= oldest
            }
            self._round.ended()

    async def _all_but_queued(self) -> tuple[Sequence[KeyValue], int]:
        """Return the records that are no queued plans, with a few that are, and the number of all.

        A record begins with its phase and its owner. So those that are open and have no owner have
        the lowest values, and once one of them is read, all others have been.
        """
        limit, end = page_limit(self._store), prefix_end(OPEN)
        while True:
            query = Range(OPEN, end, limit, order=RangeOrder.VALUE, direction=Direction.DESCENDING)
            page = await self._store.range(query)
            if not page.more or any(map(_is_queued, filter(None, map(_decoded, page.items[-1:])))):
                return page.items, page.count
            if len(page.items) != limit:  # no page has more
                return (await read_range(self._store, prefix_range(OPEN)))[0], page.count
            limit *= 8

    def _worth_a_look(self, items: Iterable[KeyValue]) -> Iterator[tuple[str, Transaction]]:
        now, pause = self._now(), max(self._poll / 2, len(self._passed) / IDLE_RATE)
        for item in items:
            identifier, record = item.key.removeprefix(OPEN).decode(), _decoded(item)
            passed = self._passed.get(identifier)
            if passed is not None and passed.revision == item.mod_revision:
                passed.listed = now
                if now - passed.checked < pause:
                    continue
            if record is not None and _is_for_workers(record):
                yield identifier, record


class _Pace:
    """Says when a reading of records is repeated. Times are those of the event loop."""

    def __init__(self, poll: float) -> None:
        self._poll = poll
        self._now = asyncio.get_running_loop().time
        self.is_wanted = False
        """Whether there is a cause that the running or the last one may have missed."""
        self.records = 0
        """How many the running one has read."""
        self.began = self.began_last = -math.inf
        """When the running one began, and the last one that has ended."""
        self._due = {True: -math.inf, False: math.inf}
        """When the next one begins, by whether it is wanted."""

    def begins(self) -> bool:
        """Return whether it is time for another one, which the caller then makes."""
        if self._now() < self._due[self.is_wanted]:
            return False
        self.is_wanted, self.records, self.began = False, 0, self._now()
        self._due[False] = self.began  # in case it fails
        return True

    def ended(self) -> None:
        """Note that the running one has ended."""
        now, self.began_last = self._now(), self.began
        self._due[True] = now + self.records / BUSY_RATE
        self._due[False] = now + max(self._poll, self.records / IDLE_RATE)

    async def wait(self, news: asyncio.Event) -> None:
        """Wait until it is time for another one, or for news."""
        news.clear()
        due = self._due[self.is_wanted]
        with suppress(TimeoutError):
            # A timer may fire a little before its time.
            async with asyncio.timeout(None if due == math.inf else max(due - self._now(), 0.001)):
                await news.wait()


def _decoded(item: KeyValue) -> Transaction | None:
    try:
        return decode_transaction(item.value)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        logger.warning("the key %r is not a transaction record: %s", item.key, error)
        return None


def _is_queued(record: Transaction) -> bool:
    return record.goes_on and not record.owner


def _is_for_workers(record: Transaction) -> bool:
    return not record.parked or record.parked.startswith(UNKNOWN)
