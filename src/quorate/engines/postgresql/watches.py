"""Serves all watches of a client from one reader of the history.

Invariants: the watches that are up to date share one query, and those that are behind share
another. Events come only from these queries. A notification just says that it is time for one, so
a lost notification delays events and never loses any.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from itertools import groupby
from typing import Final

from quorate.engines.postgresql.batches import Reads
from quorate.engines.postgresql.requests import Changes, ReadChanges, encode, lost_history
from quorate.engines.postgresql.servers import Servers
from quorate.engines.resumable_watch import ResumableWatch
from quorate.engines.validation import open_watch
from quorate.errors import QuorateError, Unavailable
from quorate.kv.key_ranges import RangeMap
from quorate.kv.refusals import compacted, error_of
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.store.types import Event, WatchBatch, WatchDetail, WatchRequest, prefix_end

POLL_SECONDS_MIN: Final = 0.002
POLL_SECONDS_MAX: Final = 0.1
"""Without notifications, the pause between two queries grows from the one to the other."""
POLL_GROWTH: Final = 1.3
CHECK_SECONDS: Final = 1.0
"""How often the history is read in spite of notifications, and watches hear of their progress."""
RANGES_MAX: Final = 64
"""A query names up to so many ranges. More are merged with their neighbours."""
BOUND_BYTES: Final = 256
"""A longer bound is cut off in a query."""
PRESENT: Final = 2**62 + 2**61
"""A position after all revisions."""


class Feed:
    """Watches that have all their events up to the revision `position`."""

    def __init__(self) -> None:
        self.position = PRESENT
        self.watches: dict[ResumableWatch, None] = {}
        self._by_key: RangeMap[ResumableWatch] = RangeMap()
        self._with_previous = 0
        self._ranges: list[tuple[bytes, bytes]] = []
        """They cover the ranges of all watches, and those of `_removed` former ones."""
        self._removed = 0

    def add(self, watch: ResumableWatch, position: int) -> None:
        """Add a watch that has its events up to a position."""
        self.position = min(self.position, position)
        self.watches[watch] = None
        self._by_key.add(*_range_of(watch.request), watch)
        self._with_previous += watch.request.detail is WatchDetail.PREVIOUS
        self._ranges.append(_range_of(watch.request))

    def discard(self, watch: ResumableWatch) -> None:
        """Remove a watch, if it is here."""
        if watch in self.watches:
            del self.watches[watch]
            self._by_key.remove(*_range_of(watch.request), watch)
            self._with_previous -= watch.request.detail is WatchDetail.PREVIOUS
            self._removed += 1
            if not self.watches:
                self.position = PRESENT

    def wants(self, key: bytes) -> bool:
        """Return whether a watch has this key in its range."""
        return any(True for _ in self._by_key.holding(key))

    def query(self, place: int) -> ReadChanges:
        """Return the query for the next changes."""
        if self._removed * 4 > len(self.watches) or len(self._ranges) > 2 * RANGES_MAX:
            self._ranges = _coarse(sorted(_range_of(each.request) for each in self.watches))
            self._removed = 0
        return ReadChanges(self.position + 1, place, _bounds(self._ranges), self._with_previous > 0)

    def deliver(self, events: Iterable[Event], position: int) -> None:
        """Hand out all changes up to a position."""
        self.position = position
        for revision, changes in groupby(events, lambda event: event.kv.mod_revision):
            if revision > position:
                break
            matched: dict[ResumableWatch, list[Event]] = {}
            for event in changes:
                plain = event if event.previous is None else Event(event.kind, event.kv)
                for watch in self._by_key.holding(event.kv.key):
                    in_full = watch.request.detail is WatchDetail.PREVIOUS
                    matched.setdefault(watch, []).append(event if in_full else plain)
            for watch, own in matched.items():
                watch.deliver(WatchBatch(revision, tuple(own)))


class PostgreSqlWatches:
    """The watches of one client."""

    def __init__(self, servers: Servers, reads: Reads, scope: TaskScope) -> None:
        self._servers = servers
        self._reads = reads
        self._scope = scope
        self._loop = asyncio.get_running_loop()
        self._all: dict[ResumableWatch, None] = {}
        self._new: dict[ResumableWatch, None] = {}
        """Watches that join a feed before the next query."""
        self._current = Feed()
        self._behind = Feed()
        self._task: asyncio.Task[None] | None = None
        self._wake = asyncio.Event()
        self._pause = POLL_SECONDS_MIN
        self._marked_at = 0.0
        self._announced = 0
        """The last revision of which a notification has told."""
        self._last_revision = 0
        self._expected = 0
        """The revision of the last query. Its notification comes before the next one's reply."""
        self._is_told = False
        """Whether notifications really arrive."""
        self.unplaced: dict[ResumableWatch, None] = {}
        """Watches that begin at the present, and have not heard yet which revision that is."""
        reads.on_notification = self._notified
        reads.on_deaf = self._wake.set
        servers.on_revision = self._revision_seen

    def watch(self, request: WatchRequest) -> ResumableWatch:
        """Open a watch."""
        return open_watch(self, request)

    def open(self, watch: ResumableWatch) -> None:
        """Begin to read for a watch, after the last event that it got."""
        if watch.has_ended:
            return
        self._all[watch] = None
        (self._new if watch.resumption().from_revision > 0 else self.unplaced)[watch] = None
        self._pause = POLL_SECONDS_MIN
        self._wake.set()
        if self._task is None or self._task.done():
            self._task = self._scope.spawn(self._follow(), name="postgresql-watches")

    def suspend(self, watch: ResumableWatch) -> None:
        """Stop reading for a watch."""
        self._new.pop(watch, None)
        self.unplaced.pop(watch, None)
        self._current.discard(watch)
        self._behind.discard(watch)

    def remove(self, watch: ResumableWatch) -> None:
        """Forget a watch."""
        self.suspend(watch)
        self._all.pop(watch, None)

    def all(self) -> list[ResumableWatch]:
        """Return the open watches."""
        return list(self._all)

    async def close(self) -> None:
        """Close all watches."""
        for watch in list(self._all):
            await watch.close()

    def _notified(self, payload: bytes) -> None:
        revision, *keys = payload.split()
        self._announced = int(revision)
        feed = self._current
        if self._announced > feed.position and (
            keys == [b"*"] or any(feed.wants(bytes.fromhex(key.decode())) for key in keys)
        ):
            self._wake.set()

    def _revision_seen(self) -> None:
        if not self._is_told and self._servers.eras.seen > self._current.position:
            self._wake.set()

    async def _follow(self) -> None:
        while True:
            self._wake.clear()
            self._reads.wants_notifications = is_needed = self._is_needed()
            if not is_needed and not self._reads.listens:
                return
            try:
                await self._read()
            except Unavailable:
                self._pause = POLL_SECONDS_MAX
                self._is_told = False
            except QuorateError as error:
                for watch in list(self._all):
                    self._end(watch, error)
            if not self._wake.is_set():
                await self._rest()

    def _is_needed(self) -> bool:
        return bool(self._new or self.unplaced or self._current.watches or self._behind.watches)

    async def _rest(self) -> None:
        while True:
            self._pause = min(self._pause * POLL_GROWTH, POLL_SECONDS_MAX)
            with suppress(TimeoutError):
                async with asyncio.timeout(CHECK_SECONDS if self._is_told else self._pause):
                    await self._wake.wait()
            # Between two waits for a lock there is no watch, and it would be wasteful to unlisten.
            if self._is_needed() or not self._wake.is_set():
                return
            self._wake.clear()

    async def _read(self) -> None:
        """Read the next changes for all watches."""
        placing = list(self.unplaced)
        for watch in self._new:
            position = _position_of(watch)
            is_current = position >= self._current.position or not self._current.watches
            (self._current if is_current else self._behind).add(watch, position)
        joined, self._new = list(self._new), {}
        listened = self._reads.listens
        try:
            changes = await self._read_feeds(joined)
        except Unavailable:
            # They have yet to be checked against the compactions.
            for watch in joined:
                if not watch.opened.is_set() and watch in self._all:
                    self.suspend(watch)
                    self._new[watch] = None
            raise
        for watch in placing:
            if watch in self.unplaced:
                del self.unplaced[watch]
                watch.register(changes.revision + 1)
                self._new[watch] = None
                self._wake.set()
        self._expected = self._expected if listened else 0
        self._is_told = self._reads.listens and self._announced >= self._expected
        if listened and changes.revision > self._last_revision:
            self._expected = changes.revision
        self._last_revision = changes.revision
        self._catch_up(changes.revision)

    async def _read_feeds(self, joined: list[ResumableWatch]) -> Changes:
        if not self._behind.watches:
            return await self._read_feed(self._current, joined)
        # Both go into one batch, so they see the same revision.
        outcomes = await asyncio.gather(
            self._read_feed(self._current, joined),
            self._read_feed(self._behind, joined),
            return_exceptions=True,
        )
        for outcome in outcomes:
            if isinstance(outcome, BaseException):
                raise outcome
        assert isinstance(outcomes[0], Changes)
        return outcomes[0]

    async def _read_feed(self, feed: Feed, joined: list[ResumableWatch]) -> Changes:
        """Read at least one whole revision for a feed, if there is one, and hand it out."""
        position, query = feed.position, feed.query(0)
        events: list[Event] = []
        while True:
            era = self._servers.eras.current
            changes = await self._reads.ask(encode(query), self._servers.timeout)
            assert isinstance(changes, Changes)
            if self._end_overtaken(feed, joined, changes) or (
                events and era != self._servers.eras.current
            ):
                self._wake.set()
                return changes
            events += changes.events
            if changes.next_revision != position + 1 or not changes.next_place:
                break
            query = ReadChanges(position + 1, changes.next_place, query.bounds, query.with_previous)
        if events:
            self._pause = POLL_SECONDS_MIN
        if feed.watches:
            feed.deliver(events, changes.next_revision - 1)
        return changes

    def _end_overtaken(self, feed: Feed, joined: list[ResumableWatch], changes: Changes) -> bool:
        """End the watches whose history is gone. Return whether the feed has to be read again."""
        eras, position = self._servers.eras, feed.position
        for watch in joined:
            if watch in feed.watches and not watch.opened.is_set():
                own = _position_of(watch)
                if own < changes.compacted:
                    self._end(watch, error_of(compacted(own + 1, changes.compacted)))
                elif not eras.after_gap(own):
                    watch.register(own + 1)
        if position >= max(changes.pruned, eras.current):
            return False
        for watch in list(feed.watches):
            own = max(_position_of(watch), position)
            if following := eras.after_gap(own):
                self._end(watch, lost_history(own, following))
            elif own < changes.pruned:
                self._end(watch, error_of(compacted(own + 1, changes.compacted)))
        if position >= changes.pruned:
            return False
        feed.position = min(map(_position_of, feed.watches), default=PRESENT)
        return True

    def _catch_up(self, revision: int) -> None:
        """Merge the feeds once they have met, and tell the watches how far they are."""
        current, behind = self._current, self._behind
        if behind.position >= min(current.position, revision):
            position = behind.position
            for watch in list(behind.watches):
                behind.discard(watch)
                watch.deliver(WatchBatch(position))
                if not watch.overflown:
                    current.add(watch, position)
                    # Notifications that came with the reply were not for this watch yet.
                    if self._announced > position:
                        self._wake.set()
        if behind.watches or current.position < revision:
            self._wake.set()
        if self._loop.time() - self._marked_at >= CHECK_SECONDS / 2:
            self._marked_at = self._loop.time()
            for feed in (current, behind):
                mark = WatchBatch(feed.position)
                for watch in list(feed.watches):
                    watch.deliver(mark)

    def _end(self, watch: ResumableWatch, error: QuorateError) -> None:
        self.remove(watch)
        watch.fail(error)


def _position_of(watch: ResumableWatch) -> int:
    return min(watch.seen, PRESENT)


def _range_of(request: WatchRequest) -> tuple[bytes, bytes]:
    return request.key, request.key + b"\0" if request.end is None else request.end


def _coarse(ranges: list[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
    """Return at most `RANGES_MAX` ranges that cover some sorted ones."""
    size = -(-len(ranges) // RANGES_MAX) or 1
    groups = (ranges[first : first + size] for first in range(0, len(ranges), size))
    return [
        (group[0][0], max(ends) if all(ends := [end for _, end in group]) else b"")
        for group in groups
    ]


def _bounds(ranges: list[tuple[bytes, bytes]]) -> tuple[bytes, ...]:
    """Return the starts and ends, in order, of ranges that don't overlap and cover these."""
    bounds: list[bytes] = []
    for whole_start, whole_end in sorted(ranges):
        start = whole_start[:BOUND_BYTES]
        end = whole_end if len(whole_end) <= BOUND_BYTES else prefix_end(whole_end[:BOUND_BYTES])
        if end and end <= start:
            continue
        if bounds and start <= bounds[-1]:
            previous = bounds.pop()
            end = end and max(end, previous)
        else:
            bounds.append(start)
        if not end:
            break
        bounds.append(end)
    return tuple(bounds)
