"""Compaction: removes the messages whose key has a later one. Each node does it for its own files.

Offsets stay. Aborted batches and markers go, too. A tombstone goes `tombstone_ms` after a pass has
first kept it, so that a reader who has seen an older message of its key has time to reach it. The
work runs on the event loop in short slices: in a thread, it would delay each of the loop's calls.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from hashlib import blake2b
from typing import Final

from quorate.codecs.kafka import batches
from quorate.hosting.host import Host
from quorate.streams.server.partition_log import SEGMENT_BYTES, PartitionLog
from quorate.streams.server.segments import Segment
from quorate.streams.server.shard import is_aborted
from quorate.streams.server.storage import Extension, ShardStorage
from quorate.streams.topics import Partition

KEYS_MAX: Final = 500_000
"""A pass stops collecting keys here, which bounds its memory. The next one goes on."""
READ_BYTES: Final = 256 * 1024
WRITE_BYTES: Final = 4 * 1024 * 1024
SLICE_NS: Final = 2_000_000
SLICE_RECORDS: Final = 2_000
PAUSE_SECONDS: Final = 0.004
DIGEST_BYTES: Final = 16


def is_due(
    log: PartitionLog, bound: int, now_ms: int, tombstone_ms: int, *, is_overdue: bool
) -> bool:
    """Return whether tombstones can go, or the bytes before an offset are worth a pass.

    They are if half of them are not compacted, or if any are and that `is_overdue`.
    """
    stored = log.stored
    if not stored.segments or any(each.needs_repair for each in stored.segments):
        return False
    if stored.ripening is not None and stored.ripening[1] + tombstone_ms <= now_ms:
        return True
    if stored.cleaned >= min(bound, log.stored_end):
        return False
    return is_overdue or _bytes_before(log, bound) >= 2 * _bytes_before(log, stored.cleaned)


def _bytes_before(log: PartitionLog, offset: int) -> int:
    """Return about how many bytes the segments have before an offset."""
    return sum(
        each.size * (min(each.end, offset) - each.base) // max(each.end - each.base, 1)
        for each in log.stored.segments
        if each.base < offset
    )


class Compaction:
    """One pass over one partition. It raises FileDamaged, DiskFull and SnapshotDamaged.

    What it has done is durable after the storage's `settle`.
    """

    def __init__(
        self, storage: ShardStorage, partition: Partition, tombstone_ms: int, host: Host
    ) -> None:
        self._storage = storage
        self._partition = partition
        self._clock = host.ports.clock
        self._log = storage.shard.logs[partition]
        self._state = storage.shard.state(partition)
        self._now_ms = host.time.stamp_ms
        ripening = self._log.stored.ripening
        is_ripe = ripening is not None and ripening[1] + tombstone_ms <= host.time.passed_ms
        self._ripe = ripening[0] if ripening and is_ripe else 0
        """The offset before which tombstones go."""
        self._bound = 0
        """The offset from which all stays as it is."""
        self._latest: dict[bytes, int] = {}
        self._aborted = self._state.aborted_in(0, self._state.end)
        self._has_tombstones = False
        self._worked_since = self._clock.monotonic()

    async def run(self, bound: int) -> None:
        """Rewrite the segments before an offset.

        The oldest comes first, so that a key's messages go before its tombstone.
        """
        storage, log = self._storage, self._log
        async with storage.lock:
            log.mark(0, log.stored_end, is_sealed=True)
            self._bound = min(bound, self._state.stable, log.stored_end)
            self._aborted = self._state.aborted_in(0, self._bound)
        await self._find_latest()
        self._ripe = min(self._ripe, self._bound)
        waiting = [each for each in log.stored.segments if each.base < self._bound]
        while waiting:
            if not await self._rewrite(waiting):
                return
        async with storage.lock:
            stored = log.stored
            stored.cleaned = max(stored.cleaned, self._bound)
            if self._ripe or stored.ripening is None:
                stored.ripening = (self._bound, self._now_ms) if self._has_tombstones else None
            await storage.changed((), 0)

    async def _find_latest(self) -> None:
        async for batch in self._batches(self._log.stored.cleaned, self._bound):
            if len(self._latest) >= KEYS_MAX:
                self._bound = batches.header_of(batch).base_offset
                return
            async for records in self._slices(self._records(batch) or []):
                self._latest.update((_short(e.key), e.offset) for e in records if e.key is not None)

    async def _rewrite(self, waiting: list[Segment]) -> bool:
        """Replace the first segments by one. Return False if others have changed them meanwhile."""
        storage, log = self._storage, self._log
        new, olds = storage.new_segment(waiting[0].base), []
        kept: list[bytes] = []
        size = 0
        try:
            while waiting and new.size + size < SEGMENT_BYTES:
                olds.append(old := waiting.pop(0))
                async for batch in self._batches(old.base, old.end):
                    if smaller := await self._compacted(batch):
                        kept.append(smaller)
                        size += len(smaller)
                    if size >= WRITE_BYTES:
                        (new,) = await storage.write([Extension(new, kept, old.end)])
                        kept, size = [], 0
            (new,) = await storage.write([Extension(new, kept, olds[-1].end)])
            async with storage.lock:
                is_current = storage.shard.logs.get(self._partition) is log
                if not is_current or any(log.segment_of(each.base) != each for each in olds):
                    return False
                log.replace(new.base, new.end, [new])
                log.mark(new.base, new.end, is_sealed=True)
                log.stored.purged = max(log.stored.purged, min(self._ripe, new.end))
                await storage.changed([new, *olds], sum(each.size for each in olds))
                return True
        finally:
            if all(each.number != new.number for each in log.stored.segments):
                await storage.discard([new])

    async def _batches(self, offset: int, end: int) -> AsyncIterator[bytes]:
        while offset < end:
            data, offset = await self._storage.shard.read(self._partition, offset, end, READ_BYTES)
            for batch in batches.split(data):
                yield batch
                await self._rest()

    async def _slices(
        self, records: list[batches.RawRecord]
    ) -> AsyncIterator[list[batches.RawRecord]]:
        for at in range(0, len(records), SLICE_RECORDS):
            await self._rest()
            yield records[at : at + SLICE_RECORDS]

    async def _rest(self) -> None:
        if self._clock.monotonic() - self._worked_since > SLICE_NS:
            await asyncio.sleep(PAUSE_SECONDS)
            self._worked_since = self._clock.monotonic()

    def _records(self, batch: bytes) -> list[batches.RawRecord] | None:
        """Return the records that count, or None if the batch can't be read."""
        header = batches.header_of(batch)
        if header.attributes & batches.CONTROL or is_aborted(header, self._aborted):
            return []
        try:
            return batches.raw_records_of(batch)
        except ValueError:
            return None

    async def _compacted(self, batch: bytes) -> bytes:
        header = batches.header_of(batch)
        records = self._records(batch) if header.base_offset < self._bound else None
        if records is None:
            return batch
        kept = [e.encoded async for some in self._slices(records) for e in some if self._stays(e)]
        if len(kept) == header.records or not kept:
            return batch if kept else b""
        return batches.assemble(header._replace(records=len(kept)), b"".join(kept))

    def _stays(self, record: batches.RawRecord) -> bool:
        if record.key is None:
            return True
        if self._latest.get(_short(record.key), 0) > record.offset:
            return False
        if record.is_tombstone and record.offset < self._ripe:
            return False
        self._has_tombstones |= record.is_tombstone
        return True


def _short(key: bytes) -> bytes:
    """Return a key, or the digest of a long one. No key that stays is as long as a digest."""
    return key if len(key) < DIGEST_BYTES else blake2b(key, digest_size=DIGEST_BYTES).digest()
