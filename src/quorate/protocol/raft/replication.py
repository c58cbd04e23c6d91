"""Replicates the log from leader to followers, and commits entries (Raft paper 5.3, thesis 10.2).

A follower acknowledges only entries on its disk: these answers go through `send_after_sync`. The
leader pipelines messages, and skips back a whole term per rejection.

Only an entry of the leader's own term is committed by counting followers; older ones are committed
with it (Raft paper 5.4.2, figure 8). The leader counts itself only for entries on its own disk.
"""

from __future__ import annotations

from collections.abc import Sequence

from quorate.protocol.quorum import agreed_index
from quorate.protocol.raft.broadcast import (
    broadcast_append,
    choose_quorum,
    schedule_updates,
    send_append,
    send_empty_append,
    send_heartbeat,
    update_follower,
    window_open,
)
from quorate.protocol.raft.core import PROBE, REPLICATE, Core, Progress, ProgressState
from quorate.protocol.raft.membership import Configuration, encode_configuration, leave_joint
from quorate.protocol.raft.messages import (
    AppendRejected,
    AppendReply,
    AppendRequest,
    CommitAdvanced,
    Entry,
    EntryKind,
    Heartbeat,
    HeartbeatReply,
    TimeoutNow,
)
from quorate.protocol.raft.reads import confirm_round, release_early
from quorate.protocol.raft.snapshots import leave_snapshot, retry_stalled
from quorate.protocol.raft.step import LEADER, Role

# Leader: append and commit.


def append_as_leader(core: Core, kind: EntryKind, payloads: Sequence[bytes]) -> None:
    """Append entries of the current term to the log; the caller has to send them."""
    index = core.log.last_index
    core.append(
        [Entry(core.term, index + place, kind, data) for place, data in enumerate(payloads, 1)]
    )


def append_configuration(core: Core, configuration: Configuration) -> None:
    """Append a configuration, which takes effect at once, and send it to all its members."""
    append_as_leader(core, EntryKind.CONFIGURATION, [encode_configuration(configuration)])
    sync_progress(core)
    core.preferred = ()
    broadcast_append(core)


def sync_progress(core: Core) -> None:
    """Make the table of followers match the members: add new ones, drop removed ones."""
    others = core.others
    for node in others:
        if node not in core.progress:
            core.progress[node] = Progress(core.log.last_index + 1, core.now)
    for node in list(core.progress):
        if node not in others:
            del core.progress[node]


def maybe_commit(core: Core) -> bool:
    """Advance the commit index as far as the quorums allow; return whether it moved."""
    if core.commit == core.log.last_index:
        return False
    agreed = agreed_index(core.configuration.quorums, lambda node: match_of(core, node))
    if agreed <= core.commit or core.log.term(agreed) != core.term:
        return False
    first_of_term = core.commit < core.term_start <= agreed
    core.commit = agreed
    schedule_updates(core)
    if first_of_term:
        release_early(core)
    if core.configuration.joint and core.configuration_index <= core.commit:
        append_configuration(core, leave_joint(core.configuration))
    elif not core.configuration.votes(core.node) and core.configuration_index <= core.commit:
        # The leader has committed its own removal (thesis 4.2.2), and steps down. It sends the
        # commit index first, so that the others don't need an election to learn it.
        for node in core.progress:
            send_heartbeat(core, node)
        core.become_follower(core.term, 0)
    return True


def match_of(core: Core, node: int) -> int:
    """Return the last index that a node is known to have on disk."""
    if node == core.node:
        return core.durable
    progress = core.progress.get(node)
    return progress.match if progress else 0


def is_ready_leader(core: Core) -> bool:
    """Return whether this node leads and has committed an entry of its term."""
    return core.role is LEADER and core.commit >= core.term_start


# Follower: messages from the leader.


def note_leader_alive(core: Core, sender: int) -> None:
    """Record that the leader of the current term is alive, and follow it."""
    if core.leader != sender or core.role is not Role.FOLLOWER:
        core.become_follower(core.term, sender)
    core.heard_leader_at = core.now
    core.election_deadline = core.now + core.draw_election_timeout()


def handle_append_request(core: Core, sender: int, message: AppendRequest) -> None:
    """Append entries if the log matches, and acknowledge them after the sync."""
    previous = message.previous_index
    if previous < core.commit:
        _append_over_committed(core, sender, message)
        return
    if core.log.term(previous) != message.previous_term:
        hint = core.log.last_index_of_term_at_most(
            min(previous - 1, core.log.last_index), message.previous_term
        )
        # Everything up to the commit index agrees with every later leader.
        hint = max(hint, core.commit)
        hint_term = core.log.term(hint) or 0
        core.send_after_sync(
            sender, AppendRejected(core.term, previous, hint, hint_term, message.round)
        )
        return
    _accept_entries(core, message)
    last = previous + len(message.entries)
    core.commit = max(core.commit, min(message.commit, last))
    core.send_after_sync(sender, AppendReply(core.term, last, message.round))


def _append_over_committed(core: Core, sender: int, message: AppendRequest) -> None:
    """Handle a message that starts before the commit index: skip the committed entries."""
    skip = core.commit - message.previous_index
    rest = message.entries[skip:]
    term = core.log.term(core.commit)
    last = core.commit
    if rest and term is not None and message.entries[skip - 1].term == term:
        shortened = AppendRequest(
            message.term, core.commit, term, message.commit, message.round, rest
        )
        _accept_entries(core, shortened)
        last = core.commit + len(rest)
        core.commit = max(core.commit, min(message.commit, last))
    core.send_after_sync(sender, AppendReply(core.term, last, message.round))


def _accept_entries(core: Core, message: AppendRequest) -> None:
    entries = message.entries
    for place, entry in enumerate(entries):
        if core.log.term(entry.index) != entry.term:
            if entry.index <= core.log.last_index:
                core.truncate_from(entry.index)
            core.append(entries[place:])
            return


def handle_heartbeat(core: Core, sender: int, message: Heartbeat) -> None:
    """Answer a heartbeat, and take over its commit index."""
    core.commit = max(core.commit, min(message.commit, core.log.last_index))
    core.send(sender, HeartbeatReply(core.term, message.round))


def handle_commit_advanced(core: Core, message: CommitAdvanced) -> None:
    """Take over the leader's commit index."""
    core.commit = max(core.commit, min(message.commit, core.log.last_index))


# Leader: answers from followers.


def handle_append_reply(core: Core, sender: int, message: AppendReply) -> None:
    """Record what a follower has on disk, commit if possible, and send more."""
    progress = core.progress.get(sender)
    if core.role is not LEADER or progress is None:
        return
    progress.heard_at = core.now
    waited = progress.state is not REPLICATE or not window_open(core, progress)
    advanced = progress.acknowledged(message.match, core.now)
    if progress.state is ProgressState.SNAPSHOT:
        leave_snapshot(core, sender, progress)
    elif progress.state is PROBE:
        progress.become_replicate()
    confirm_round(core, sender, message.round)
    if advanced and progress.match > core.commit and maybe_commit(core) and core.choosing:
        choose_quorum(core)
    if waited and sender in core.progress:
        send_append(core, sender)
    if not core.config.commit_delay_ns and sender in core.progress:
        update_follower(core, sender)  # the others may have committed it before
    maybe_hand_over(core, sender)


def handle_append_rejected(core: Core, sender: int, message: AppendRejected) -> None:
    """Go back to where the logs may agree, a whole term at a time."""
    progress = core.progress.get(sender)
    if core.role is not LEADER or progress is None:
        return
    progress.heard_at = core.now
    confirm_round(core, sender, message.round)
    stale = message.previous_index <= progress.match
    if progress.state is ProgressState.SNAPSHOT or stale:
        return
    if progress.state is PROBE and message.previous_index != progress.next - 1:
        return
    hint = message.hint_index
    if hint >= core.log.base_index:
        hint = core.log.last_index_of_term_at_most(hint, message.hint_term)
    following = max(min(message.previous_index, hint + 1), progress.match + 1)
    if progress.state is REPLICATE:
        progress.become_probe()
    progress.next = following
    progress.paused = False
    send_append(core, sender)


def handle_heartbeat_reply(core: Core, sender: int, message: HeartbeatReply) -> None:
    """Record that a follower is alive, and check whether a message to it was lost."""
    progress = core.progress.get(sender)
    if core.role is not LEADER or progress is None:
        return
    progress.heard_at = core.now
    confirm_round(core, sender, message.round)
    lacking = progress.match < core.log.last_index or progress.state is not REPLICATE
    # Reads cause many replies; one check per heartbeat interval is enough.
    if lacking and core.now - progress.retried_at >= core.config.heartbeat_ns:
        _resume(core, sender, progress)


def _resume(core: Core, sender: int, progress: Progress) -> None:
    if progress.state is ProgressState.SNAPSHOT:
        retry_stalled(core, sender, progress)
        return
    progress.retried_at = core.now
    # Heartbeats overtake entries, which may only be slow. An empty message follows them on their
    # way, so its answer tells if they were lost, and nothing is sent twice without need.
    send_append(core, sender)
    is_waiting = progress.state is PROBE or progress.is_overdue(core.now - core.config.heartbeat_ns)
    if is_waiting and progress.snapshot is None:
        send_empty_append(core, sender)


def maybe_hand_over(core: Core, sender: int) -> None:
    """In a leadership transfer, let the target start its election once it has the whole log."""
    if core.transfer_target == sender:
        progress = core.progress.get(sender)
        if progress is not None and progress.match == core.log.last_index:
            core.send(sender, TimeoutNow(core.term))
