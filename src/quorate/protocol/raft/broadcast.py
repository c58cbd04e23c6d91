"""Sends the leader's log entries, heartbeats and snapshots to its followers.

New entries go at once only to the preferred followers, which are as many as a quorum needs: the
fastest to answer. Entries are committed when a quorum has them, so the other followers need not
work while a client waits; they get many entries in one message, within the commit delay. If a
preferred follower is late, all followers are asked until the next check of the quorum. ("Thrifty"
in Moraru et al., "There Is More Consensus in Egalitarian Parliaments", 2013.)

They are asked at once if a connection is lost. Changes of the members always go to all, and so does
everything if the disks are always late.
"""

from __future__ import annotations

from typing import Final

from quorate.protocol.quorum import has_quorum
from quorate.protocol.raft.core import PROBE, REPLICATE, Core, Progress
from quorate.protocol.raft.messages import (
    AppendRequest,
    CommitAdvanced,
    Heartbeat,
    SnapshotChunk,
)
from quorate.protocol.raft.step import SendEvicted

ENTRY_OVERHEAD_BYTES: Final = 16
"""What an entry takes in a message in addition to its data."""
PROBE_BYTES_MAX: Final = 4 * 1024
"""A probe has no entries if they are larger, since the follower may refuse them."""
ANSWER_DIVISOR: Final = 4
"""The preferred followers must answer within the commit delay divided by this number."""


# To one follower.


def broadcast_append(core: Core) -> None:
    """Send every follower the entries that it lacks, as far as its window allows."""
    for node in core.progress:
        send_append(core, node)


def send_append(core: Core, node: int) -> None:
    """Send one follower the entries that it lacks, as far as its state and window allow."""
    progress = core.progress[node]
    if progress.state is REPLICATE:
        while progress.next <= core.log.last_index and window_open(core, progress):
            if not _send_entries(core, node, progress):
                return
    elif progress.state is PROBE and not progress.paused:
        progress.paused = _send_entries(core, node, progress)


def send_empty_append(core: Core, node: int) -> None:
    """Send an AppendEntries without entries: the answer shows whether a message was lost."""
    progress = core.progress[node]
    previous_term = core.log.term(progress.next - 1)
    if previous_term is None:
        _begin_snapshot(core, node, progress)
        return
    core.send(
        node,
        AppendRequest(
            core.term, progress.next - 1, previous_term, core.commit, core.round, entries=()
        ),
    )


def send_heartbeat(core: Core, node: int) -> None:
    """Send a heartbeat. Its commit index never exceeds what the follower is known to have."""
    progress = core.progress[node]
    commit = min(progress.match, core.commit)
    progress.sent_commit = max(progress.sent_commit, commit)
    progress.sent_at = core.now
    core.send(node, Heartbeat(core.term, commit, core.round))


def send_commit(core: Core, node: int) -> None:
    """Send one follower the new commit index, limited to what it is known to have."""
    progress = core.progress[node]
    progress.sent_commit = min(progress.match, core.commit)
    core.send(node, CommitAdvanced(core.term, progress.sent_commit))


def offer_snapshot(core: Core, node: int) -> None:
    """Ask a follower how much of the snapshot it has, so that the transfer resumes there."""
    progress = core.progress[node]
    assert progress.snapshot is not None
    progress.become_snapshot(progress.snapshot, core.now)
    core.send(node, SnapshotChunk(core.term, progress.snapshot, 0, b""))


def window_open(core: Core, progress: Progress) -> bool:
    """Return whether a follower's window has space for another message."""
    return (
        len(progress.in_flight) < core.config.window_messages
        and progress.in_flight_bytes < progress.window
        and progress.in_flight_bytes < core.config.window_bytes
    )


def _send_entries(core: Core, node: int, progress: Progress) -> bool:
    """Send one message with entries. Return False if a snapshot is needed instead."""
    previous_index = progress.next - 1
    previous_term = core.log.term(previous_index)
    if previous_term is None:
        _begin_snapshot(core, node, progress)
        return False
    first = progress.next
    last = core.log.head_of(first, core.config.append_bytes_max)
    size = core.log.size_of(first, last, ENTRY_OVERHEAD_BYTES)
    if size > PROBE_BYTES_MAX and progress.state is PROBE:
        send_empty_append(core, node)
        return True
    evicted = first <= core.log.evicted_index
    entries = () if evicted else tuple(core.log.between(first, last))
    request = AppendRequest(
        core.term, previous_index, previous_term, core.commit, core.round, entries
    )
    if evicted:
        core.output.evicted += (SendEvicted(node, request, last),)
    else:
        core.send(node, request)
    progress.sent_commit = core.commit
    if progress.state is REPLICATE:
        # Entries stand in for a heartbeat only while they don't wait for the link.
        if not progress.is_overdue(core.now - core.config.heartbeat_ns // 2):
            progress.sent_at = core.now
        progress.next = last + 1
        progress.sent(last, size, core.now)
    return True


def _begin_snapshot(core: Core, node: int, progress: Progress) -> None:
    assert core.snapshot is not None, "a log without its beginning has a snapshot"
    progress.become_snapshot(core.snapshot, core.now)
    offer_snapshot(core, node)


# To the preferred followers first, to the others later.


def send_to_quorum(core: Core) -> None:
    """Send new entries to the preferred followers."""
    for node in core.preferred or core.progress:
        send_append(core, node)
    _expect_answers(core)
    schedule_updates(core)


def send_read_round(core: Core) -> None:
    """Send heartbeats of the current quorum round: the answers confirm waiting reads."""
    for node in core.preferred or core.progress:
        send_heartbeat(core, node)
    _expect_answers(core)


def send_to_all(core: Core) -> None:
    """Send to all followers, now and until the next check of the quorum."""
    core.preferred = ()
    core.choosing = False
    send_to_quorum(core)
    if core.reads:
        send_read_round(core)


def choose_quorum(core: Core) -> None:
    """Make the first followers that answered everything the preferred ones."""
    if not core.config.commit_delay_ns:
        return
    if core.durable < core.commit:
        # The leader's own disk is slower than the others, so it can't be in the fastest quorum.
        return
    answered = sorted(
        (progress.heard_at, node)
        for node, progress in core.progress.items()
        if core.configuration.votes(node)
        and progress.match >= core.commit
        and progress.round == core.round
    )
    quorum = [core.node]
    for _, node in answered:
        quorum.append(node)
        if has_quorum(core.configuration.quorums, quorum):
            core.preferred = tuple(quorum[1:])
            core.choosing = False
            return


def check_answers(core: Core) -> None:
    """Send to all followers if the preferred ones are late."""
    core.answer_deadline = 0
    if not core.preferred:
        return
    late = core.commit < core.expected_index
    if late or (core.reads and core.reads[0].round <= core.expected_round):
        send_to_all(core)
    elif core.commit < core.log.last_index or core.reads:
        _expect_answers(core)


def schedule_updates(core: Core) -> None:
    """Plan to send news to the other followers within the commit delay."""
    if not core.config.commit_delay_ns:
        update_followers(core)
    elif not core.update_deadline:
        core.update_deadline = core.now + core.config.commit_delay_ns


def update_followers(core: Core) -> None:
    """Send each follower the entries that it has not got yet, or the new commit index."""
    core.update_deadline = 0
    for node, progress in core.progress.items():
        due = progress.sent_at + core.config.commit_delay_ns
        if progress.next > core.log.last_index and core.now < due:
            # New entries may follow soon, and carry the commit index too.
            if progress.sent_commit < core.commit:
                core.update_deadline = min(core.update_deadline or due, due)
        else:
            update_follower(core, node)


def update_follower(core: Core, node: int) -> None:
    """Send one follower the entries that it lacks, or the new commit index."""
    progress = core.progress[node]
    if progress.next <= core.log.last_index:
        send_append(core, node)
    elif progress.state is REPLICATE and progress.sent_commit < min(progress.match, core.commit):
        send_commit(core, node)


def _expect_answers(core: Core) -> None:
    if core.preferred and not core.answer_deadline:
        core.answer_deadline = core.now + core.config.commit_delay_ns // ANSWER_DIVISOR
        core.expected_index = core.log.last_index
        core.expected_round = core.round
