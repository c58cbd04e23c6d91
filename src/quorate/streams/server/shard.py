"""`Shard`: a machine with its batches, and the reads of them. It knows no Raft and no files.

For `read_committed`, a read stops at the first open transaction and filters out aborted batches
itself, so compaction can remove the markers of transactions.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from itertools import takewhile
from operator import itemgetter
from typing import Final, Protocol, TypeAlias

from quorate.codecs.kafka import batches
from quorate.errors import FileDamaged
from quorate.runtime.concurrency.tasks import resolve
from quorate.streams.commands import Code, Drop, Entry, Trim, Written
from quorate.streams.requests import (
    FETCH_BYTES_MAX,
    NO_TIME,
    WAIT_SECONDS_MAX,
    Fetch,
    Fetched,
    PartitionInfo,
    Read,
)
from quorate.streams.server.machine import PartitionState, ShardMachine
from quorate.streams.server.partition_log import PartitionLog, window
from quorate.streams.server.segments import RangeDamaged
from quorate.streams.topics import Partition

RECENT_APPENDS: Final = 2_048
"""So many batches are remembered for readers who began before their request has arrived."""
SEARCH_BYTES: Final = 256 * 1024
EMPTY: Final = PartitionState()

Source: TypeAlias = Callable[[Partition, int, int, int], Awaitable[tuple[bytes, int]]]
"""Reads batches as `Shard.read` does."""


class SegmentReader(Protocol):
    """Reads segments outside the event loop. Raises FileDamaged."""

    async def read(
        self, partition: Partition, offset: int, max_bytes: int
    ) -> tuple[bytes, int] | None:
        """Return as `SegmentFiles.read`, or None if the segments have changed meanwhile."""

    async def skip_older(self, partition: Partition, offset: int, time: int) -> int:
        """Return as `SegmentFiles.skip_older`."""


class Shard:
    """The partitions of one shard. Without a `reader`, all batches stay in memory."""

    def __init__(self, image: bytes = b"", reader: SegmentReader | None = None) -> None:
        self.machine = ShardMachine(image, self._appended)
        self.logs: dict[Partition, PartitionLog] = {}
        self.dropped_logs: list[PartitionLog] = []
        """Those of deleted topics, until their segments are deleted."""
        self.tail_bytes = 0
        self._time_ms = 0
        self._appends: deque[tuple[int, Partition, int]] = deque(maxlen=RECENT_APPENDS)
        """The time, partition and first offset of the last batches."""
        self._reader = reader
        self._waiting: dict[Partition, dict[asyncio.Future[None], None]] = {}

    def restore(self, image: bytes) -> None:
        """Replace the machine's state."""
        self.machine = ShardMachine(image, self._appended)

    def apply(self, entry: Entry) -> list[Written]:
        """Apply a committed entry, and return the outcome of each command."""
        outcomes, self._time_ms = [], entry.time_ms
        for command in entry.commands:
            outcomes.append(self.machine.apply(command, entry.time_ms))
            if isinstance(command, Trim) and command.partition in self.logs:
                start = self.state(command.partition).start
                self.tail_bytes -= self.logs[command.partition].release(start)
            elif isinstance(command, Drop):
                self.drop(command.topic_id)
        return outcomes

    def state(self, partition: Partition) -> PartitionState:
        """Return the state of a partition, also before its first command."""
        return self.machine.partitions.get(partition, EMPTY)

    def appended_between(self, after_ms: int, until_ms: int) -> dict[Partition, tuple[int, int]]:
        """Return the offset and time of each partition's first batch in a very recent period."""
        recent = takewhile(lambda each: after_ms < each[0] <= until_ms, reversed(self._appends))
        return {partition: (offset, time) for time, partition, offset in recent}

    def drop(self, topic_id: int) -> None:
        """Forget the batches of a deleted topic."""
        for partition in [each for each in self.logs if each.topic_id == topic_id]:
            log = self.logs.pop(partition)
            self.tail_bytes -= log.release(log.end)
            if self._reader is not None:
                self.dropped_logs.append(log)
        self.wake_all()

    def release_tails(self) -> None:
        """Free the batches in memory. Nothing may read from the shard afterwards."""
        for log in self.logs.values():
            self.tail_bytes -= log.release(log.end)

    def wake_all(self) -> None:
        """End the wait of all fetches."""
        for partition in list(self._waiting):
            self._wake(partition)

    def _appended(self, partition: Partition, batch: bytes, start: int, end: int) -> None:
        self._appends.append((self._time_ms, partition, start))
        log = self.logs.get(partition)
        if log is None:
            log = self.logs[partition] = PartitionLog()
        if log.append(batch, start, end):
            self.tail_bytes += len(batch)
        self._wake(partition)

    def _wake(self, partition: Partition) -> None:
        for woken in self._waiting.pop(partition, ()):
            resolve(woken, None)

    def has_enough(self, request: Fetch) -> bool:
        """Return whether a fetch would give its `min_bytes`, or an error."""
        size = 0
        for read in request.reads:
            state = self.state(read.partition)
            if not state.start <= read.offset <= state.end:
                return True
            readable = state.stable if request.committed else state.end
            if readable > read.offset:
                size += self._bytes_until(read, readable, request.min_bytes)
        return size >= request.min_bytes

    def _bytes_until(self, read: Read, limit: int, enough: int) -> int:
        """Return how many bytes a read has before an offset. For those on disk, it estimates."""
        state, log = self.state(read.partition), self.logs.get(read.partition)
        if enough > 1 and log is not None and log.tail and read.offset >= log.tail_start:
            data, reached = log.read_tail(read.offset, limit, min(enough, FETCH_BYTES_MAX))
            return enough if reached < limit else len(data)
        return (limit - read.offset) * max(state.size // (state.end - state.start), 1)

    async def wait(self, request: Fetch, until: float) -> None:
        """Wait for a batch in one of a fetch's partitions, for `wake_all`, or for a time."""
        loop = asyncio.get_running_loop()
        woken: asyncio.Future[None] = loop.create_future()
        timer = loop.call_at(min(until, loop.time() + WAIT_SECONDS_MAX), resolve, woken, None)
        for read in request.reads:
            self._waiting.setdefault(read.partition, {})[woken] = None
        try:
            await woken
        finally:
            timer.cancel()
            for read in request.reads:
                waiting = self._waiting.get(read.partition, {})
                waiting.pop(woken, None)
                if not waiting:
                    self._waiting.pop(read.partition, None)

    async def fetch(self, request: Fetch, source: Source | None = None) -> list[Fetched]:
        """Return what each read of a fetch gives now. The batches are this copy's by default."""
        room = full = min(request.max_bytes, FETCH_BYTES_MAX)
        results = []
        for read in request.reads:
            state = self.state(read.partition)
            try:
                result = await self._fetch(
                    read, room, request, source or self.read, is_first=room == full
                )
            except RangeDamaged as error:
                bounds = state.start, state.end, state.stable
                result = Fetched(Code.STORAGE, *bounds, b"", str(error), error.end)
            room -= len(result.batches)
            results.append(result)
        return results

    async def _fetch(
        self, read: Read, room: int, request: Fetch, source: Source, *, is_first: bool
    ) -> Fetched:
        state, offset, data = self.state(read.partition), read.offset, b""
        limit = state.stable if request.committed else state.end
        max_bytes = min(room, read.max_bytes)
        if state.start <= offset < limit and (is_first or max_bytes > 0):
            data, reached = await source(read.partition, offset, limit, max_bytes)
            if request.committed and state.aborted:
                data = without_aborted(data, state.aborted_in(offset, reached))
            data = data or batches.empty_batch(reached - 1)
            if len(data) > max_bytes and not is_first:
                data = b""
        if not state.start <= offset <= state.end:
            message = f"{read.partition} has the offsets {state.start} to {state.end}, not {offset}"
            return Fetched(Code.OUT_OF_RANGE, state.start, state.end, state.stable, b"", message)
        return Fetched(Code.OK, state.start, state.end, state.stable, data)

    async def read(
        self, partition: Partition, offset: int, limit: int, max_bytes: int
    ) -> tuple[bytes, int]:
        """Return the batches from `offset` on, and how far that covers. Raises FileDamaged.

        What was trimmed meanwhile reads as a gap.
        """
        while True:
            log, start = self.logs.get(partition), self.state(partition).start
            if offset < start:
                return b"", min(start, limit)
            if log is not None and log.tail and offset >= log.tail_start:
                return log.read_tail(offset, limit, max_bytes)
            segment = None if log is None else log.segment_of(offset)
            if self._reader is None or segment is None or segment.is_stale:
                message = f"this node has no intact copy of {partition} at {offset}"
                raise RangeDamaged(message, segment.end if segment else 0)
            if (found := await self._reader.read(partition, offset, max_bytes)) is not None:
                data, reached = window(found[0], offset, limit, max_bytes)
                return data, min(found[1], limit) if reached is None else reached

    async def inspect(
        self, wanted: Sequence[tuple[Partition, int]], source: Source | None = None
    ) -> list[PartitionInfo]:
        """Return the state of partitions, each with the first message from a time on."""
        onces: dict[Partition, list[bytes]] = {}
        for key, (partition, _, _) in self.machine.onces.items():
            onces.setdefault(partition, []).append(key)
        results, read = [], source or self.read
        for partition, time in wanted:
            try:
                found = None if time == NO_TIME else await self._first_since(partition, time, read)
            except FileDamaged as error:
                results.append(PartitionInfo(Code.STORAGE, message=str(error)))
                continue
            state = self.state(partition)
            results.append(
                PartitionInfo(
                    *(Code.OK, state.start, state.end, state.stable, self._size(partition), found),
                    tuple(self.machine.open_transactions(partition)),
                    tuple(onces.get(partition, ())),
                    dict(state.cursors),
                )
            )
        return results

    def _size(self, partition: Partition) -> int:
        log, size = self.logs.get(partition), self.state(partition).size
        if log is None or not log.stored.cleaned:
            return size
        return sum(each.size for each in log.stored.segments) + sum(map(len, log.tail))

    async def _first_since(
        self, partition: Partition, time: int, source: Source
    ) -> tuple[int, int] | None:
        offset, end = 0, self.state(partition).end
        while (offset := max(offset, self.state(partition).start)) < end:
            if self._reader is not None:
                with suppress(FileDamaged):  # the source may do without this copy's index
                    later = await self._reader.skip_older(partition, offset, time)
                    if later > offset:
                        offset = later
                        continue
            data, reached = await source(partition, offset, end, SEARCH_BYTES)
            for batch in batches.split(data):
                if (found := _first_in(batch, offset, time)) is not None:
                    return found
            offset = reached
            await asyncio.sleep(0)
        return None


def _first_in(batch: bytes, offset: int, time: int) -> tuple[int, int] | None:
    header = batches.header_of(batch)
    if header.max_time < time or header.attributes & batches.CONTROL:
        return None
    try:
        records = batches.raw_records_of(batch)
    except ValueError:
        return max(header.base_offset, offset), header.max_time
    return next(
        ((e.offset, e.time) for e in records if e.offset >= offset and e.time >= time), None
    )


def is_aborted(header: batches.Header, aborted: Mapping[int, Sequence[tuple[int, int]]]) -> bool:
    """Return whether a batch belongs to an aborted transaction. Its marker does, too."""
    ranges = aborted.get(header.producer, ())
    before = bisect_right(ranges, header.base_offset, key=itemgetter(0))
    return before > 0 and header.base_offset <= ranges[before - 1][1]


def without_aborted(data: bytes, aborted: Mapping[int, Sequence[tuple[int, int]]]) -> bytes:
    """Return batches without those of aborted transactions. An empty one marks where they end."""
    if not aborted or not data:
        return data
    every = batches.split(data)
    kept = [batch for batch in every if not is_aborted(batches.header_of(batch), aborted)]
    if not kept or kept[-1] is not every[-1]:
        kept.append(batches.empty_batch(batches.place_of(every[-1], 0)[1] - 1))
    return b"".join(kept)
