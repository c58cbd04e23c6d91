"""Leader elections: pre-vote, vote, check-quorum and leadership transfer.

A node ignores vote requests while it hears from its leader (thesis 4.2.3, 9.6), unless the leader
itself asked for the election. When a node loses the connection to the leader it starts a pre-vote
soon, which changes nothing while the others still hear the leader.
"""

from __future__ import annotations

from quorate.protocol.quorum import VoteResult, has_quorum, vote_result
from quorate.protocol.raft.broadcast import (
    broadcast_append,
    check_answers,
    choose_quorum,
    send_append,
    send_to_all,
    update_followers,
)
from quorate.protocol.raft.core import NEVER, Core
from quorate.protocol.raft.healing import ask_for_election, promised_position
from quorate.protocol.raft.messages import CampaignKind, EntryKind, VoteReply, VoteRequest
from quorate.protocol.raft.quiesce import quiesce_if_idle
from quorate.protocol.raft.reads import send_heartbeats
from quorate.protocol.raft.replication import (
    append_as_leader,
    maybe_commit,
    maybe_hand_over,
    sync_progress,
)
from quorate.protocol.raft.step import LEADER, Campaign, Disconnected, Role, Transfer


def handle_timer(core: Core) -> None:
    """Start an election if no leader was heard; as leader, send heartbeats and check the quorum."""
    if core.role is not LEADER:
        if core.now >= core.election_deadline:
            start_pre_vote(core)
        return
    if core.transfer_target and core.now >= core.transfer_deadline:
        core.transfer_target = 0
    if core.now >= core.quorum_deadline and not _check_quorum(core):
        return
    if core.answer_deadline and core.now >= core.answer_deadline:
        check_answers(core)
    if core.update_deadline and core.now >= core.update_deadline:
        update_followers(core)
    if core.now >= core.heartbeat_deadline and not quiesce_if_idle(core):
        send_heartbeats(core)


def start_pre_vote(core: Core) -> None:
    """Ask whether this node could win an election, without changing any term."""
    if core.floor is not None:
        ask_for_election(core)
        return
    if not core.configuration.votes(core.node):
        core.election_deadline = core.now + core.draw_election_timeout()
        return
    core.become_follower(core.term, 0)
    core.role = Role.PRE_CANDIDATE
    _ask_votes(core, CampaignKind.PRE_VOTE, core.term + 1)


def start_election(core: Core, kind: CampaignKind) -> None:
    """Start an election in a new term. The node's own vote counts once it is on disk."""
    core.become_follower(core.term + 1, 0)
    core.role = Role.CANDIDATE
    core.vote = core.node
    _ask_votes(core, kind, core.term)


def handle_timeout_now(core: Core, sender: int) -> None:
    """Start an election without a pre-vote, since the leader transfers its leadership."""
    if sender == core.leader and core.configuration.votes(core.node) and core.floor is None:
        start_election(core, CampaignKind.TRANSFER)


def handle_campaign(core: Core, _: Campaign) -> None:
    """Start a pre-vote without waiting for a timeout, unless there was an election already."""
    if not core.vote and not core.leader and core.term <= 1:  # a seed has term 1
        start_pre_vote(core)


def handle_vote_request(core: Core, sender: int, message: VoteRequest) -> None:
    """Vote for a candidate whose log is at least as complete (paper 5.4.1)."""
    pre_vote = message.kind is CampaignKind.PRE_VOTE
    complete = (message.last_term, message.last_index) >= promised_position(core)
    if pre_vote:
        free = message.term > core.term
    else:
        free = message.term == core.term and core.vote in (0, sender) and core.leader == 0
    granted = complete and free
    if granted and not pre_vote:
        core.vote = sender
        core.election_deadline = core.now + core.draw_election_timeout()
    term = message.term if granted else core.term
    reply = VoteReply(term, message.kind, granted)
    if pre_vote:
        core.send(sender, reply)
    else:
        core.send_after_sync(sender, reply)


def has_live_leader(core: Core) -> bool:
    """Return whether this node leads, or heard a leader within the shortest election timeout."""
    if core.role is LEADER:
        return True
    return core.leader != 0 and core.now - core.heard_leader_at < core.config.election_ns


def handle_vote_reply(core: Core, sender: int, message: VoteReply) -> None:
    """Count a vote, if it belongs to the current election."""
    if message.kind is CampaignKind.PRE_VOTE:
        expected = core.role is Role.PRE_CANDIDATE
        current = not message.granted or message.term == core.term + 1
    else:
        expected = core.role is Role.CANDIDATE
        current = message.term == core.term
    if expected and current:
        core.votes[sender] = message.granted
        _count_votes(core)


def count_own_vote(core: Core) -> None:
    """Count this node's own vote, which is on disk now."""
    if core.role is Role.CANDIDATE and core.vote == core.node and core.node not in core.votes:
        core.votes[core.node] = True
        _count_votes(core)


def handle_disconnected(core: Core, event: Disconnected) -> None:
    """Handle a lost connection.

    To the leader: the next election starts sooner. To a follower: pipelining stops.
    """
    if core.role is LEADER:
        progress = core.progress.get(event.node)
        if progress is not None and progress.snapshot is None:
            progress.become_probe()
        if event.node in core.preferred:
            send_to_all(core)
    elif event.node == core.leader:
        core.heard_leader_at = NEVER
        wait = int(core.config.disconnect_ns * (1.0 + 3.0 * core.jitter()))
        core.election_deadline = min(core.election_deadline, core.now + wait)


def handle_transfer(core: Core, event: Transfer) -> None:
    """Start a leadership transfer: refuse proposals until the target leads or a timeout ends."""
    if core.role is not LEADER:
        return
    target = event.target or _most_advanced(core)
    if target == core.node or target not in core.configuration.voters:
        return
    core.transfer_target = target
    core.transfer_deadline = core.now + core.config.election_ns
    send_append(core, target)
    maybe_hand_over(core, target)


def _most_advanced(core: Core) -> int:
    candidates = [node for node in core.progress if node in core.configuration.voters]
    return max(candidates, key=lambda node: core.progress[node].match, default=0)


def _ask_votes(core: Core, kind: CampaignKind, term: int) -> None:
    core.election_deadline = core.now + core.draw_election_timeout()
    core.votes = {}
    request = VoteRequest(term, kind, core.log.last_index, core.log.last_term)
    for node in core.others:
        if core.configuration.votes(node):
            if kind is CampaignKind.PRE_VOTE:
                core.send(node, request)
            else:
                core.send_after_sync(node, request)
    if kind is CampaignKind.PRE_VOTE:
        core.votes[core.node] = True
        _count_votes(core)


def _count_votes(core: Core) -> None:
    result = vote_result(core.configuration.quorums, core.votes)
    if result is VoteResult.WON:
        if core.role is Role.PRE_CANDIDATE:
            start_election(core, CampaignKind.ELECTION)
        else:
            _become_leader(core)
    elif result is VoteResult.LOST:
        core.role = Role.FOLLOWER
        core.votes = {}


def _become_leader(core: Core) -> None:
    core.role = LEADER
    core.leader = core.node
    core.votes = {}
    core.reads.clear()
    core.round = 0
    core.update_deadline = 0
    core.answer_deadline = 0
    core.preferred = ()
    core.choosing = False
    core.transfer_target = 0
    core.progress = {}
    core.heartbeat_deadline = core.now + core.config.heartbeat_ns
    core.quorum_deadline = core.now + core.config.election_ns
    core.term_start = core.log.last_index + 1
    sync_progress(core)
    append_as_leader(core, EntryKind.EMPTY, [b""])
    broadcast_append(core)


def _check_quorum(core: Core) -> bool:
    """Step down if no majority answered within an election timeout (thesis 6.2)."""
    core.quorum_deadline = core.now + core.config.election_ns
    # Other followers may be faster by now: send to all once, and prefer the first to answer.
    core.preferred = ()
    core.choosing = True
    since = core.now - core.config.election_ns
    alive = [node for node, progress in core.progress.items() if progress.heard_at >= since]
    if core.configuration.votes(core.node):
        alive.append(core.node)
    if has_quorum(core.configuration.quorums, alive):
        return True
    core.become_follower(core.term, 0)
    return False


def commit_after_own_sync(core: Core) -> None:
    """Advance the commit index after the leader's own disk has synced."""
    if core.role is LEADER and maybe_commit(core) and core.choosing:
        choose_quorum(core)
