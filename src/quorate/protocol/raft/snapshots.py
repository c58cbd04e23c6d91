"""Sends a snapshot to a follower that lags too far behind, and compacts the log.

A follower needs a snapshot when the leader's log no longer has the next entry for it. The file is
sent in chunks, within the follower's window. The follower reports how much it has, so a transfer
resumes after a lost message, a reconnect, a restart or a new leader, as long as the snapshot's
identity is the same. The follower acknowledges the log up to the snapshot only when the whole file
is verified, on disk and loaded into the state machine.
"""

from __future__ import annotations

from quorate.protocol.raft.broadcast import (
    ENTRY_OVERHEAD_BYTES,
    offer_snapshot,
    send_append,
    window_open,
)
from quorate.protocol.raft.core import UNKNOWN, Core, Progress
from quorate.protocol.raft.messages import AppendReply, SnapshotChunk, SnapshotReply
from quorate.protocol.raft.step import (
    LEADER,
    ChunkLoaded,
    ChunkStored,
    LoadChunk,
    SnapshotInstalled,
    SnapshotTaken,
    SnapshotWanted,
    StoreChunk,
)


def handle_snapshot_taken(core: Core, event: SnapshotTaken) -> None:
    """Compact the log after a snapshot, but keep the entries that slow followers still need."""
    if core.snapshot is None or event.snapshot.index >= core.snapshot.index:
        core.snapshot = event.snapshot
    keep_from = min(event.keep_from, event.snapshot.index + 1, core.durable + 1)
    lacking = [
        index for index in _first_missing(core) if event.spares_followers and index < keep_from
    ]
    keep_from = min((index for index in lacking if _log_is_cheaper(core, index)), default=keep_from)
    if keep_from - 1 <= core.log.base_index:
        return
    base = max(
        (each for each in core.configurations if each[0] < keep_from), key=lambda each: each[0]
    )
    later = [each for each in core.configurations if each[0] >= keep_from]
    core.log.compact(keep_from - 1)
    core.configurations = [base, *later]


def handle_snapshot_wanted(core: Core, event: SnapshotWanted) -> None:
    """Offer the snapshot to a follower that lacks it, although the log may have its entries."""
    progress, snapshot = core.progress.get(event.node), core.snapshot
    if core.role is not LEADER or progress is None or snapshot is None:
        return
    if progress.snapshot != snapshot and progress.match < snapshot.index:
        progress.become_snapshot(snapshot, core.now)
        offer_snapshot(core, event.node)


def sends_snapshot(core: Core) -> bool:
    """Return whether a snapshot is being sent to a live follower."""
    return any(progress.snapshot is not None for progress in _live_followers(core))


def _live_followers(core: Core) -> list[Progress]:
    since = core.now - core.config.election_ns
    return [progress for progress in core.progress.values() if progress.heard_at >= since]


def _first_missing(core: Core) -> list[int]:
    """Return the first entry that each live follower will need, after its snapshot if any."""
    return [
        (progress.snapshot.index if progress.snapshot is not None else progress.match) + 1
        for progress in _live_followers(core)
    ]


def _log_is_cheaper(core: Core, index: int) -> bool:
    """Return whether the log from `index` on is smaller than the newest snapshot."""
    assert core.snapshot is not None
    if index < core.log.first_index:
        return False
    return core.log.size_of(index, core.snapshot.index, ENTRY_OVERHEAD_BYTES) < core.snapshot.size


def handle_chunk_loaded(core: Core, event: ChunkLoaded) -> None:
    """Send a chunk that was read from disk, if the follower still waits for it."""
    progress = core.progress.get(event.node)
    if progress is None or progress.snapshot != event.snapshot or progress.loading != event.offset:
        return
    if not event.data:
        progress.become_probe()
        return
    progress.retried_at, progress.loading = core.now, UNKNOWN
    progress.sent(event.offset + len(event.data), len(event.data), core.now)
    core.send(event.node, SnapshotChunk(core.term, event.snapshot, event.offset, event.data))
    _load_next(core, event.node, progress)


def handle_snapshot_reply(core: Core, sender: int, message: SnapshotReply) -> None:
    """Go on from where a follower is, or ask it anew if a chunk was lost."""
    progress = core.progress.get(sender)
    if progress is None or core.role is not LEADER or progress.snapshot is None:
        return
    if progress.snapshot.index != message.index:
        return
    if progress.offset == UNKNOWN:
        if message.expected > 0:
            return  # it answers a chunk from before the offer
    elif message.offset < message.expected:
        offer_snapshot(core, sender)
        return
    elif message.offset <= progress.offset:
        # A repeated answer. Another chunk for each would be answered as well, and so on for ever.
        return
    progress.heard_at = progress.retried_at = core.now
    progress.offset, progress.pipelines = message.offset, message.expected >= 0
    progress.arrived(message.offset, core.now)
    _load_next(core, sender, progress)


def _sent_offset(progress: Progress) -> int:
    return progress.in_flight[-1][0] if progress.in_flight else progress.offset


def _load_next(core: Core, node: int, progress: Progress) -> None:
    """Read the next chunk for a follower. One at a time, so that they leave in their order."""
    assert progress.snapshot is not None
    offset = _sent_offset(progress)
    has_room = window_open(core, progress) if progress.pipelines else not progress.in_flight
    if has_room and progress.loading == UNKNOWN and offset < progress.snapshot.size:
        progress.loading = offset
        size = min(progress.snapshot.size - offset, core.config.chunk_bytes)
        core.output.loads.append(LoadChunk(node, progress.snapshot, offset, size))


def retry_stalled(core: Core, node: int, progress: Progress) -> None:
    """Check for lost chunks if the transfer made no progress for an election timeout."""
    if progress.snapshot is None or core.now - progress.retried_at < core.config.election_ns:
        return
    if progress.pipelines and progress.in_flight:
        # The chunks may only be slow. This follows them, and its answer tells.
        progress.retried_at = core.now
        core.send(node, SnapshotChunk(core.term, progress.snapshot, _sent_offset(progress), b""))
        return
    if core.snapshot is not None and progress.snapshot != core.snapshot:
        progress.become_snapshot(core.snapshot, core.now)
    offer_snapshot(core, node)


def handle_snapshot_chunk(core: Core, sender: int, message: SnapshotChunk) -> None:
    """Store a chunk, unless the log already reaches the snapshot."""
    if message.snapshot.index <= core.commit:
        core.send_after_sync(sender, AppendReply(core.term, core.commit, 0))
        return
    core.output.stores.append(StoreChunk(sender, message.snapshot, message.offset, message.data))


def handle_chunk_stored(core: Core, event: ChunkStored) -> None:
    """Report to the leader how much of the file is stored."""
    if event.sender == core.leader:
        reply = SnapshotReply(core.term, event.snapshot.index, event.offset, event.expected)
        core.send(event.sender, reply)


def handle_snapshot_installed(core: Core, event: SnapshotInstalled) -> None:
    """Make the snapshot the log's base, and acknowledge it after the sync."""
    if event.snapshot.index > core.commit:
        core.install(event.snapshot)
    if event.sender == core.leader:
        core.send_after_sync(event.sender, AppendReply(core.term, core.commit, 0))


def leave_snapshot(core: Core, node: int, progress: Progress) -> None:
    """Send log entries again once the follower has everything before the log's first entry."""
    if progress.match >= core.log.base_index:
        progress.become_replicate()
        send_append(core, node)
    elif progress.snapshot is not None and progress.match >= progress.snapshot.index:
        progress.become_probe()  # the log has moved on meanwhile, so it needs a newer snapshot
        send_append(core, node)
