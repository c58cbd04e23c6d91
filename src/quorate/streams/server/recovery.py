"""Makes the first files of a recovered shard from a copy and the entries of its log.

A damaged segment is taken from another survivor, if one has it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec

from quorate.codecs.kafka.batches import empty_batch, split
from quorate.errors import FileDamaged, SnapshotDamaged
from quorate.hosting.groups.recovery.offline import Copy, CopyFiles, EntriesAfter, Found, Taken
from quorate.hosting.groups.replica import Base
from quorate.hosting.recovery import StoppedNode, Survivors
from quorate.kv.history import History
from quorate.runtime.disk.disk_errors import disk_errors
from quorate.runtime.ports import Files, Ports
from quorate.store.types import Put, prefix_end
from quorate.streams import offsets
from quorate.streams.commands import Command, Drop, Entry, Load, Trim, decode_entry
from quorate.streams.server.partition_log import PartitionLog, Stored, window
from quorate.streams.server.segments import Segment, SegmentFiles
from quorate.streams.server.shard import Shard
from quorate.streams.server.state_file import (
    STATE,
    ShardState,
    encode_state,
    read_state,
    write_state,
)
from quorate.streams.topics import DELETED, TOPICS, Partition, decode_topic

READ_BYTES: Final = 8 * 1024 * 1024
OFFSET_RAISE: Final = 1_000_000_000


class Source(NamedTuple):
    """One node's copy of a shard, with all entries of its log applied."""

    segments: SegmentFiles
    shard: Shard

    def read(self, partition: Partition, offset: int, end: int) -> tuple[bytes, int]:
        """Return batches from `offset` on, and how far they reach. Raises FileDamaged."""
        log = self.shard.logs.get(partition) or PartitionLog()
        if log.tail and log.tail_start <= offset < log.end:
            return log.read_tail(offset, end, READ_BYTES)
        segment = log.segment_of(offset)
        if segment is None:
            raise FileDamaged(f"a copy lacks {partition} at {offset}")
        blocks, reached = self.segments.read(segment, offset, READ_BYTES)
        data, cut = window(blocks, offset, end, len(blocks))
        return data, min(reached, end) if cut is None else cut


class ShardFiles(CopyFiles[Source]):
    """The copies of the shards on stopped nodes."""

    writes = "messages"

    def __init__(self, survivors: Survivors) -> None:
        super().__init__(survivors)
        self._history = survivors.newest.machine.history
        self._taken: dict[int, Shard] = {}

    def read(
        self, node: StoppedNode, directory: str, entries_after: EntriesAfter
    ) -> Found[Source] | None:
        """Return a copy with all entries of its log applied."""
        return _read(node.ports.files, directory, entries_after)

    def take(self, name: str, copies: Sequence[Copy[Source]], relative: str) -> Taken:
        """Make the first copy the node's own.

        The node's own segments stay where they are. New ones beside them harm nothing, since only
        the staged state file names them.
        """
        survivors, files = self.survivors, self.survivors.ports.files
        is_own, staged = copies[0].node is survivors.own, f"{survivors.staging}/{relative}"
        directory = f"{survivors.own.directory}/{relative}" if is_own else staged
        shard = self._taken[int(name)] = copies[0].content.shard
        _drop(shard, self._deleted_in(name))
        if survivors.staging:
            files.make_directory(staged)
        target = SegmentFiles(files, directory) if survivors.staging else None
        partitions, gaps = _gather([each.content for each in copies], target, in_place=is_own)
        if survivors.staging:
            files.sync_directory(directory)
            _save(files, staged, ShardState(Base(), shard.machine.capture(), partitions))
        return Taken([f"{relative}/{STATE}" if is_own else relative], gaps)

    def title(self, name: str) -> str:
        """Return what messages call a shard, or "" if it has no topics."""
        names = []
        for found in self._history.live_ascending(TOPICS, prefix_end(TOPICS)):
            with suppress(msgspec.DecodeError):
                topic = decode_topic(found.value)
                names += [repr(topic.name)] if int(name) in topic.shards else []
        return f"shard {name}, with partitions of {', '.join(names)}," if names else ""

    def puts(self) -> Sequence[Put]:
        """Return the groups' offsets that lie behind the end now, moved back."""
        return list(_lowered_offsets(self._history, self._taken))

    def _deleted_in(self, shard: str) -> list[int]:
        prefix = DELETED + f"{shard}/".encode()
        found = self._history.live_ascending(prefix, prefix_end(prefix))
        return [int(e) for each in found if (e := each.key.removeprefix(prefix)).isdigit()]


class Seed(NamedTuple):
    """Where the first files of a shard's successor go, and what they need of the store."""

    directory: str
    base: Base
    partitions: Sequence[Partition]
    deleted: Sequence[int]
    """The ids of deleted topics."""
    lets_producers_skip: bool


def write_seed(
    ports: Ports, source: str, log: Sequence[tuple[int, bytes]], seed: Seed
) -> list[str]:
    """Copy the shard in `source` with the rest of its `log`, and return what it lacks.

    Each partition gets a gap, since running consumers may have read lost messages: they would skip
    new ones with the same offsets. Raises StorageError.
    """
    files, directory = ports.files, seed.directory
    found = _read(files, source, lambda reached: [e for e in log if e[0] > reached.index])
    if found is None:
        raise SnapshotDamaged(f"{source} has lost its file `state`")
    shard = found.content.shard
    _drop(shard, seed.deleted)
    ends = {each: shard.state(each).end + OFFSET_RAISE for each in seed.partitions}
    loads: list[Command] = [Load(each, empty_batch(end - 1)) for each, end in ends.items()]
    shard.apply(Entry(ports.clock.wall() // 1_000_000, loads))
    if seed.lets_producers_skip:
        shard.machine.let_producers_skip()
    with disk_errors(directory):
        partitions, gaps = _gather([found.content], SegmentFiles(files, directory), in_place=False)
        _save(files, directory, ShardState(seed.base, shard.machine.capture(), partitions))
    return gaps


def _lowered_offsets(history: History, shards: Mapping[int, Shard]) -> Iterator[Put]:
    """Move back the groups that have consumed lost messages: new ones will get those offsets."""
    for each in history.live_ascending(offsets.GROUPS, prefix_end(offsets.GROUPS)):
        _, kind, name, index = offsets.parse_key(each.key)
        found = history.live.get(TOPICS + name.encode())
        if kind != "offsets" or found is None or not index.isdecimal():
            continue
        with suppress(msgspec.DecodeError, LookupError):
            topic, committed = decode_topic(found.value), offsets.decode_committed(each.value)
            end = shards[topic.shards[int(index)]].state(topic.partition(int(index))).end
            if committed.topic_id == topic.id and committed.offset > end:
                lowered = msgspec.structs.replace(committed, offset=end)
                yield Put(each.key, offsets.encode_committed(lowered))


def _read(files: Files, directory: str, entries_after: EntriesAfter) -> Found[Source] | None:
    state = read_state(files, directory)
    if state is None:
        return None
    shard = Shard(state.image)
    shard.logs = {partition: PartitionLog(stored) for partition, stored in state.partitions}
    for _, entry in entries_after(state.base):
        shard.apply(decode_entry(entry))
    for partition, kept in shard.logs.items():
        # A node with a full disk deletes trimmed segments before its log says so.
        segments, end = kept.stored.segments, shard.state(partition).end
        first = segments[0].base if segments else kept.tail_start if kept.tail else end
        if min(first, end) > shard.state(partition).start:
            shard.apply(Entry(0, [Trim(partition, min(first, end))]))
    source = Source(SegmentFiles(files, directory), shard)
    return Found(state.base, source, is_empty=not shard.machine.partitions)


def _drop(shard: Shard, deleted: Sequence[int]) -> None:
    # Nodes delete a topic's files before its shard has committed that.
    shard.apply(Entry(0, [Drop(each) for each in deleted]))


def _save(files: Files, directory: str, state: ShardState) -> None:
    write_state(files, directory, encode_state(state, directory))
    files.sync_directory(directory.rpartition("/")[0])


def _gather(
    copies: Sequence[Source], target: SegmentFiles | None, *, in_place: bool
) -> tuple[list[tuple[Partition, Stored]], list[str]]:
    """Write the batches of the first copy to `target`. Return its segments, and what no copy has.

    `in_place`, its intact segments are there already. Without `target`, it only reads.
    """
    best, gaps = copies[0], []
    named = (each.number for log in best.shard.logs.values() for each in log.stored.segments)
    number = max((*named, *best.segments.numbers()), default=0)
    partitions = []
    for partition, state in best.shard.machine.partitions.items():
        log = best.shard.logs.get(partition) or PartitionLog()
        tail = [Segment(0, log.tail_start, log.end)] if log.tail else []
        segments = []
        for old in (*log.stored.segments, *tail):
            number += 1
            if old.end <= state.start or old.base >= state.end:
                continue
            if (
                in_place
                and old.number
                and old.end <= state.end
                and _is_intact(best, partition, old)
            ):
                segments.append(old)
                continue
            base, end = max(old.base, state.start), min(old.end, state.end)
            segments.append(_rewrite(copies, partition, Segment(number, base, base), end, target))
            if segments[-1].is_damaged:
                gaps.append(f"{partition} lacks messages between the offsets {base} and {end}")
        partitions.append((partition, msgspec.structs.replace(log.stored, segments=segments)))
    return partitions, gaps


def _is_intact(copy: Source, partition: Partition, segment: Segment) -> bool:
    offset = segment.base
    try:
        while offset < segment.end:
            offset = copy.read(partition, offset, segment.end)[1]
    except FileDamaged:
        return False
    return True


def _rewrite(
    copies: Sequence[Source],
    partition: Partition,
    segment: Segment,
    end: int,
    target: SegmentFiles | None,
) -> Segment:
    """Fill a segment from the first copies that have its parts. Without `target`, only read."""
    while segment.end < end:
        for copy in copies:
            with suppress(FileDamaged):
                data, reached = copy.read(partition, segment.end, end)
                break
        else:
            return msgspec.structs.replace(segment, end=end, is_damaged=True)
        if target is None:
            segment = msgspec.structs.replace(segment, end=reached)
        else:
            segment = target.append(segment, split(data), reached)
    return segment
