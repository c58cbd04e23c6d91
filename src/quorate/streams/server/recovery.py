"""Recovers the shards of a lost cluster, each from the copy that Raft would elect.

A damaged segment is taken from another survivor, if one has it. A shard without a copy stays in
the catalogue, on its former nodes. So its topics are unavailable, and do not read as empty.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec

from quorate.codecs.kafka.batches import split
from quorate.errors import FileDamaged, LogDamaged, SnapshotDamaged
from quorate.hosting.groups.catalogue import Catalogue, Place, decode_catalogue, encode_catalogue
from quorate.hosting.groups.copies import Copies
from quorate.hosting.groups.logs import LOG, USED, read_log
from quorate.hosting.groups.replica import Base, GroupKind
from quorate.hosting.recovery import (
    Damage,
    Loss,
    ServiceRecovery,
    StoppedNode,
    Survivors,
    has_every_write,
)
from quorate.protocol.raft import EntryKind
from quorate.protocol.raft.membership import decode_configuration
from quorate.runtime.wal import RecoveredGroup, Wal
from quorate.store.types import Put, prefix_end
from quorate.streams import offsets
from quorate.streams.commands import Drop, Entry, Trim, decode_entry
from quorate.streams.server.partition_log import PartitionLog, window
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


class Copy(NamedTuple):
    """One node's copy of a shard, with all entries of its log applied."""

    node: StoppedNode
    segments: SegmentFiles
    shard: Shard
    last: tuple[int, int]
    """The term and the index of its last entry."""
    quorums: tuple[tuple[int, ...], ...]

    def read(self, partition: Partition, offset: int, end: int) -> tuple[bytes, int]:
        """Return batches from `offset` on, and how far they reach. Raises FileDamaged."""
        log = self.shard.logs.get(partition) or PartitionLog()
        if log.tail and log.tail_start <= offset < log.end:
            return log.read_tail(offset, end, READ_BYTES)
        segment = log.segment_of(offset)
        if segment is None:
            raise FileDamaged(f"{self.node.name} lacks {partition} at {offset}")
        blocks, reached = self.segments.read(segment, offset, READ_BYTES)
        data, cut = window(blocks, offset, end, len(blocks))
        return data, min(reached, end) if cut is None else cut


def recover_shards(survivors: Survivors, kind: GroupKind) -> ServiceRecovery:
    """Give the node the best copy of each shard. Raises DiskFull and StorageFailed."""
    before, own = decode_catalogue(survivors.newest.register(kind.name)), survivors.own
    traces = (f"{own.directory}/{kind.name}{suffix}" for suffix in ("", USED))
    if not before.places and not any(map(own.ports.files.exists, traces)):
        return ServiceRecovery()
    logs = {}
    for node in survivors.nodes:
        with suppress(LogDamaged):  # its copies may then lack writes that it has acknowledged
            logs[node.node_id] = read_log(node.ports.files, f"{node.directory}/{kind.name}")
    places, replaced = {}, [f"{kind.name}/{LOG}"]
    losses: list[Loss] = []
    shards: dict[int, Shard] = {}
    for name, place in sorted(before.places.items()):
        relative = _directory(own, kind, place)[0].removeprefix(f"{own.directory}/")
        found = [
            copy
            for node in survivors.nodes
            for copy in _copy_in(node, *_directory(node, kind, place), logs.get(node.node_id, {}))
        ]
        found.sort(key=lambda copy: copy.last, reverse=True)
        present = [copy.node.node_id for copy in found if copy.node.node_id in logs]
        quorums = (place.nodes, *(found[0].quorums if found else ()))
        is_whole = all(has_every_write(voters, present) for voters in quorums)
        if found and not found[0].shard.machine.partitions and not is_whole:
            found = []  # these founders were away when it got its first messages
        absent, topics = (
            survivors.absent(n for e in quorums for n in e),
            _topics_in(survivors, name),
        )
        title = f"shard {name}, with partitions of {', '.join(topics)},"
        is_own = bool(found) and found[0].node is own
        replaced.append(f"{relative}/{STATE}" if is_own else relative)
        if not found:
            former = tuple(node for node in place.nodes if node != own.node_id)
            places[name] = Place(place.group, (), former)
            text = f"{title} has no usable copy"
            losses += [Loss(kind.name, name, Damage.MISSING, text, absent, 1.0)] if topics else []
            continue
        places[name] = Place(place.group, (own.node_id,), (own.node_id,))
        shards[int(name)] = found[0].shard
        # Nodes delete a topic's files before its shard has committed that.
        found[0].shard.apply(Entry(0, [Drop(each) for each in _deleted_in(survivors, name)]))
        for lost in _take(survivors, found, relative):
            losses.append(Loss(kind.name, name, Damage.INCOMPLETE, lost, absent))
        if topics and not is_whole:
            text = f"{title} may lack its latest messages"
            losses.append(Loss(kind.name, name, Damage.UNCONFIRMED, text, absent))
    if survivors.staging:
        directory, salt = f"{survivors.staging}/{replaced[0]}", survivors.ports.randomness.bits(32)
        Wal.open(survivors.ports.files, directory, salt=salt)[0].close()
    catalogue = encode_catalogue(Catalogue(places, before.deleted))
    puts = list(_lowered_offsets(survivors, shards))
    return ServiceRecovery(losses, {kind.name: catalogue}, puts, replaced)


def _lowered_offsets(survivors: Survivors, shards: Mapping[int, Shard]) -> Iterator[Put]:
    """Move back the groups that have consumed lost messages: new ones will get those offsets."""
    history = survivors.newest.machine.history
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


def _directory(node: StoppedNode, kind: GroupKind, place: Place) -> tuple[str, int]:
    return Copies(f"{node.directory}/{kind.name}", node.ports.files).current(place.group)


def _deleted_in(survivors: Survivors, shard: str) -> list[int]:
    prefix = DELETED + f"{shard}/".encode()
    found = survivors.newest.machine.history.live_ascending(prefix, prefix_end(prefix))
    return [int(e) for each in found if (e := each.key.removeprefix(prefix)).isdigit()]


def _topics_in(survivors: Survivors, shard: str) -> list[str]:
    names = []
    for found in survivors.newest.machine.history.live_ascending(TOPICS, prefix_end(TOPICS)):
        with suppress(msgspec.DecodeError):
            topic = decode_topic(found.value)
            names += [repr(topic.name)] if int(shard) in topic.shards else []
    return names


def _copy_in(
    node: StoppedNode, directory: str, log_number: int, logs: Mapping[int, RecoveredGroup]
) -> Iterator[Copy]:
    """Yield the copy in a directory, unless there is none, or it still waited for its data."""
    try:
        state = read_state(node.ports.files, directory)
    except SnapshotDamaged:
        return
    if state is None:
        return
    base, log = state.base, logs.get(log_number)
    entries = log.continuing(base.index, base.term) if log else []
    if entries and entries[0].index != base.index + 1:
        entries = []
    changes = [each.data for each in entries if each.kind is EntryKind.CONFIGURATION]
    configuration = changes[-1] if changes else base.configuration
    if not configuration and not state.image:
        return
    shard = Shard(state.image)
    shard.logs = {partition: PartitionLog(stored) for partition, stored in state.partitions}
    for entry in entries:
        if entry.kind is EntryKind.NORMAL:
            shard.apply(decode_entry(entry.data))
    for partition, kept in shard.logs.items():
        # A node with a full disk deletes trimmed segments before its log says so.
        segments, end = kept.stored.segments, shard.state(partition).end
        first = segments[0].base if segments else kept.tail_start if kept.tail else end
        if min(first, end) > shard.state(partition).start:
            shard.apply(Entry(0, [Trim(partition, min(first, end))]))
    last = (entries[-1].term, entries[-1].index) if entries else (base.term, base.index)
    quorums = decode_configuration(configuration).quorums if configuration else ()
    yield Copy(node, SegmentFiles(node.ports.files, directory), shard, last, quorums)


def _take(survivors: Survivors, copies: Sequence[Copy], relative: str) -> Iterator[str]:
    """Make the first copy the node's own, and yield what no copy has.

    The node's own segments stay where they are. New ones beside them harm nothing, since only the
    staged state file names them.
    """
    best, files = copies[0], survivors.ports.files
    is_own, staged = best.node is survivors.own, f"{survivors.staging}/{relative}"
    directory = f"{survivors.own.directory}/{relative}" if is_own else staged
    target = SegmentFiles(files, directory) if survivors.staging else None
    if target is not None:
        files.make_directory(staged)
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
            if is_own and old.number and old.end <= state.end and _is_intact(best, partition, old):
                segments.append(old)
                continue
            base, end = max(old.base, state.start), min(old.end, state.end)
            segments.append(_rewrite(copies, partition, Segment(number, base, base), end, target))
            if segments[-1].is_damaged:
                yield f"{partition} lacks messages between the offsets {base} and {end}"
        partitions.append((partition, msgspec.structs.replace(log.stored, segments=segments)))
    if target is not None:
        files.sync_directory(directory)
        image = best.shard.machine.capture()
        write_state(files, staged, encode_state(ShardState(Base(), image, partitions), staged))
        files.sync_directory(staged.rpartition("/")[0])


def _is_intact(copy: Copy, partition: Partition, segment: Segment) -> bool:
    offset = segment.base
    try:
        while offset < segment.end:
            offset = copy.read(partition, offset, segment.end)[1]
    except FileDamaged:
        return False
    return True


def _rewrite(
    copies: Sequence[Copy],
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
