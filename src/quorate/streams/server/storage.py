"""Keeps a shard's copy on disk: moves tails into segments, and deletes what is trimmed.

Invariants: the state file names only what is synced. Segments change only under `lock`. A segment
that another one replaces is deleted after the state file has stopped naming it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from quorate.errors import FileDamaged, SnapshotDamaged, StorageError, StorageFailed
from quorate.hosting.groups.replica import Base
from quorate.runtime.disk.disk_errors import OutOfResources, disk_errors
from quorate.runtime.disk.io_watch import PendingIo
from quorate.runtime.ports import Ports
from quorate.streams.server.partition_log import PartitionLog
from quorate.streams.server.segments import Segment, SegmentFiles
from quorate.streams.server.shard import SegmentReader, Shard
from quorate.streams.server.state_file import ShardState, encode_state, read_state, write_state
from quorate.streams.topics import Partition

SEGMENT_SHARE_OF_LOG: Final = 16
"""A segment is not closed before it has this share of a segment of the log."""
RESOURCES_SECONDS: Final = 0.25
"""How long a read waits if the process has no descriptor for it."""


class Extension(NamedTuple):
    """Batches for the end of a segment, and the offset that it reaches with them."""

    segment: Segment
    batches: Sequence[bytes]
    end: int


class ShardStorage(SegmentReader):
    """A shard in a directory. `log_segment_bytes` scales its files, for small disks."""

    def __init__(self, ports: Ports, directory: str, log_segment_bytes: int) -> None:
        self.shard = Shard(reader=self)
        self.base = Base()
        self.lock = asyncio.Lock()
        self.failures = 0
        """How many writes have failed since the state file was last written."""
        self.trimmed: dict[Partition, int] = {}
        """The first offsets that the leader has told a node which takes no entries."""
        self.segments = SegmentFiles(ports.files, directory)
        self._files = ports.files
        self._directory = directory
        self._bytes_min = log_segment_bytes // SEGMENT_SHARE_OF_LOG
        self._writer = ports.background("quorate-streams")
        self._reader = ports.background("quorate-streams-read")
        self.pending_io = PendingIo()
        self._image = b""
        """The machine at `base`."""
        self._next_number = 0
        self._named: set[int] = set()
        """The segments that the state file names, or may name."""
        self._state_bytes = 0
        self._unsaved_bytes = 0
        """The size of the segments that `changed` has noted since the last `save`."""

    @property
    def size_bytes(self) -> int:
        """The size of all batches."""
        logs = self.shard.logs.values()
        return self.shard.tail_bytes + sum(e.size for log in logs for e in log.stored.segments)

    def damaged(self) -> list[tuple[Partition, Segment]]:
        """Return the segments that must be fetched again."""
        return [
            (partition, segment)
            for partition, log in self.shard.logs.items()
            for segment in log.stored.segments
            if segment.needs_repair and segment.end > self._start_of(partition)
        ]

    def _start_of(self, partition: Partition) -> int:
        start = self.shard.state(partition).start
        return max(start, self.trimmed.get(partition, 0)) if self.trimmed else start

    async def open(self, founders: bytes) -> None:
        """Read the state file, or create it. Raises StorageError and ConfigurationError."""
        state, found = await self._writer.run(self._read, founders)
        self.base, self._image = state.base, state.image
        self.shard.restore(state.image)
        for partition, stored in state.partitions:
            log = self.shard.logs[partition] = PartitionLog(stored)
            for segment in stored.segments:
                self._named.add(segment.number)
                if not found.get(segment.number):  # lost, or trimmed by an entry after `base`
                    log.mark(segment.base, segment.end, is_damaged=True)
        self._next_number = max((*found, *self._named), default=0) + 1
        await self._writer.run(self.segments.remove, sorted(found.keys() - self._named))

    def _read(self, founders: bytes) -> tuple[ShardState, dict[int, bool]]:
        with disk_errors(self._directory):
            found = self.segments.numbers()
            state = read_state(self._files, self._directory)
            if state is None:
                if found:
                    raise SnapshotDamaged(f"{self._directory} has lost its file `state`")
                self._files.make_directory(self._directory)
                self._files.sync_directory(self._directory.rpartition("/")[0])
            if state is None or (founders and not state.base.configuration):
                state = state or ShardState()
                base = Base(state.base.index, state.base.term, founders)
                state = ShardState(base, state.image, state.partitions)
                write_state(self._files, self._directory, encode_state(state, self._directory))
            for each in (segment for _, stored in state.partitions for segment in stored.segments):
                if found.get(each.number):
                    found[each.number] = self.segments.is_whole(each)
        return state, found

    def close(self) -> None:
        """Wait for the disk, and end the threads."""
        self._writer.close()
        self._reader.close()

    async def checkpoint(self, base: Base, image: bytes) -> None:
        """Make all batches durable, with the machine's `image` at `base`. Raises StorageError."""
        async with self.lock:
            await self._flush()
            if base.index >= self.base.index:
                self.base, self._image = base, image
            await self.save()

    async def flush(self) -> None:
        """Move the tails into segments. Raises DiskFull and SnapshotDamaged."""
        async with self.lock:
            await self._flush()
            await self.save()

    async def _flush(self) -> None:
        await self._sweep()
        logs = [(partition, log) for partition, log in self.shard.logs.items() if log.tail]
        work = [
            Extension(self.next_segment(partition, log.tail_start), log.tail[:], log.end)
            for partition, log in logs
        ]
        for (partition, log), segment in zip(logs, await self.write(work), strict=True):
            self.put(log, segment)
            if self.shard.logs.get(partition) is log:
                self.shard.tail_bytes -= log.release(segment.end)

    def next_segment(self, partition: Partition, offset: int) -> Segment:
        """Return the segment for batches from `offset` on, which follow those on disk."""
        log, start = self.shard.logs[partition], self.shard.state(partition).start
        last = log.open_segment(start, self._bytes_min)
        return last if last is not None and last.end == offset else self.new_segment(offset)

    def new_segment(self, base: int) -> Segment:
        """Return an empty segment."""
        self._next_number += 1
        return Segment(self._next_number, base, base)

    def put(self, log: PartitionLog, segment: Segment) -> None:
        """Note a segment that was written. Damage that was found in it meanwhile stays."""
        old = log.segment_of(segment.base)
        log.replace(segment.base, segment.end, [segment])
        if old is not None and old.number == segment.number and old.needs_repair:
            log.mark(segment.base, segment.end, is_damaged=old.is_damaged, is_stale=old.is_stale)

    async def write(self, work: Sequence[Extension]) -> list[Segment]:
        """Append to segments, and return them. Raises DiskFull and SnapshotDamaged."""
        return await self._run(self._write, work) if work else []

    async def _run[Result](self, function: Callable[..., Result], *arguments: object) -> Result:
        """Change the disk. What fails is still in memory and in the log, so it is tried again."""
        try:
            return await self._writer.run(self.pending_io.run, function, *arguments)
        except StorageFailed as error:
            self.failures += 1
            # After a failed sync, the kernel may take pages for written that are not.
            for log in self.shard.logs.values():
                log.mark(0, log.stored_end, is_sealed=True)
            raise SnapshotDamaged(str(error)) from error

    def _write(self, work: Sequence[Extension]) -> list[Segment]:
        try:
            return [self.segments.append(*each) for each in work]
        except BaseException:
            self.segments.remove([each.segment.number for each in work if not each.segment.blocks])
            raise

    async def discard(self, segments: Sequence[Segment]) -> None:
        """Delete new segments that no partition has got."""
        await self._run(self.segments.remove, [each.number for each in segments])

    async def save(self) -> None:
        """Write the state file, and delete the segments that it names no more. Hold `lock`."""
        stored = [(partition, log.stored) for partition, log in self.shard.logs.items()]
        named = {segment.number for _, each in stored for segment in each.segments}
        content = encode_state(ShardState(self.base, self._image, stored), self._directory)
        self._named |= named
        await self._run(write_state, self._files, self._directory, content)
        unnamed, self._named = sorted(self._named - named), named
        self.failures, self._state_bytes, self._unsaved_bytes = 0, len(content), 0
        if unnamed:
            await self._run(self.segments.remove, unnamed)

    async def changed(self, segments: Sequence[Segment], size: int) -> None:
        """Note that segments were replaced or extended, by work on `size` bytes. Hold `lock`.

        The state file has all partitions, so it is written only once the work was as large.
        Call `settle` when the work ends.
        """
        self._named.update(each.number for each in segments)
        self._unsaved_bytes += size + 1
        if self._unsaved_bytes > self._state_bytes:
            await self.save()

    async def settle(self) -> None:
        """Save what `changed` has noted."""
        if self._unsaved_bytes:
            async with self.lock:
                await self.save()

    async def check_state(self) -> str:
        """Read the state file. Return what is wrong with it, or ""."""
        async with self.lock:
            try:
                found = await self._reader.run(read_state, self._files, self._directory)
            except OutOfResources:
                return ""
            except StorageError as error:
                return str(error)
        return "" if found is not None else f"{self._directory} has lost its file `state`"

    async def sweep(self) -> None:
        """Delete the segments that are trimmed, and those of deleted topics. It needs no space."""
        async with self.lock:
            await self._sweep()

    async def _sweep(self) -> None:
        gone: list[int] = []
        for partition, log in self.shard.logs.items():
            segments, start = log.stored.segments, self._start_of(partition)
            if segments and segments[0].end <= start:
                gone += log.replace(0, max(e.end for e in segments if e.end <= start), ())
        for log in self.shard.dropped_logs:
            gone += [each.number for each in log.stored.segments]
        self.shard.dropped_logs.clear()
        if gone:
            await self._run(self.segments.remove, gone)

    async def read(
        self, partition: Partition, offset: int, max_bytes: int
    ) -> tuple[bytes, int] | None:
        """Return blocks, or None if the caller must look again. Raises FileDamaged."""
        return await self._use(partition, offset, self.segments.read, max_bytes)

    async def skip_older(self, partition: Partition, offset: int, time: int) -> int:
        """Return an offset up to which all messages are older. Raises FileDamaged."""
        log = self.shard.logs.get(partition)
        segment = None if log is None else log.segment_of(offset)
        if segment is None or segment.max_time < time:
            return offset if segment is None else segment.end
        return await self._use(partition, offset, self.segments.skip_older, time) or offset

    async def read_files[Result](
        self, function: Callable[..., Result], *arguments: object
    ) -> Result:
        """Call a reading method of `segments` in the thread for reads."""
        return await self._reader.run(function, *arguments)

    async def _use[Result](
        self,
        partition: Partition,
        offset: int,
        function: Callable[[Segment, int, int], Result],
        argument: int,
    ) -> Result | None:
        log = self.shard.logs[partition]
        segment = log.segment_of(offset)
        assert segment is not None
        try:
            return await self._reader.run(self.pending_io.run, function, segment, offset, argument)
        except OutOfResources:
            await asyncio.sleep(RESOURCES_SECONDS)
            return None
        except FileDamaged:
            now = log.segment_of(offset) if self.shard.logs.get(partition) is log else None
            if now is None or now.number != segment.number:
                return None
            if not now.is_damaged:
                log.mark(now.base, now.end, is_damaged=True)
            raise
