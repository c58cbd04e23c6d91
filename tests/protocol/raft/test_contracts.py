"""Cases of Raft's parts that no test of a whole node reaches.

A node empties its new entries with every step, installs only what lies beyond its log's base,
and its hosts report a complete file as installed; the parts hold for more than that.
"""

from __future__ import annotations

import pytest
from tests.protocol.raft.network import CONFIG, member

from quorate.protocol.raft import Entry, EntryKind, HardState, Raft, SnapshotIdentity, bootstrap
from quorate.protocol.raft.broadcast import send_empty_append
from quorate.protocol.raft.core import ProgressState
from quorate.protocol.raft.membership import encode_configuration
from quorate.protocol.raft.messages import (
    AppendRejected,
    AppendReply,
    CampaignKind,
    Heartbeat,
    HeartbeatReply,
    SnapshotChunk,
    SnapshotReply,
    VoteReply,
)
from quorate.protocol.raft.snapshots import sends_snapshot
from quorate.protocol.raft.step import (
    Campaign,
    ChunkLoaded,
    Output,
    Persisted,
    Propose,
    Read,
    Receive,
    SnapshotTaken,
    SnapshotWanted,
    TimerFired,
)

MEMBERS = bootstrap([member(1), member(2), member(3)])


def entry(term: int, index: int) -> Entry:
    return Entry(term, index, EntryKind.NORMAL, b"%d.%d" % (term, index))


def node(entries: list[Entry]) -> Raft:
    return Raft(
        node=1,
        at=0,
        jitter=lambda: 0.0,
        configuration=MEMBERS,
        config=CONFIG,
        hard_state=HardState(1, 0, 0),
        entries=entries,
    )


def snapshot(index: int, term: int) -> SnapshotIdentity:
    return SnapshotIdentity(index, term, 9, 0, encode_configuration(MEMBERS))


def heartbeats(output: Output) -> list[int]:
    return [node for node, message in output.send if isinstance(message, Heartbeat)]


def leader_with_a_compacted_log() -> Raft:
    """Return a leader of term 2 whose log begins after index 4, its own first entry."""
    raft = node([entry(1, index) for index in (1, 2, 3)])
    raft.step(TimerFired(CONFIG.election_ns))
    now = raft.core.now
    raft.step(Receive(now, 2, VoteReply(2, CampaignKind.PRE_VOTE, granted=True)))
    raft.step(Persisted(now, 1))
    raft.step(Receive(now, 2, VoteReply(2, CampaignKind.ELECTION, granted=True)))
    raft.step(Persisted(now, 2))
    raft.step(Receive(now, 2, AppendReply(2, 4, 0)))
    raft.step(SnapshotTaken(now, snapshot(4, 2), 5))
    assert raft.ready
    assert raft.core.log.base_index == 4
    return raft


def test_entries_added_and_removed_in_one_step_are_not_written() -> None:
    core = node([entry(1, 1)]).core
    core.append([entry(1, 2), entry(1, 3)])
    core.truncate_from(3)
    core.append([entry(1, 3)])
    core.truncate_from(2)
    core.append([entry(2, 2)])
    persist = core.finish().persist
    assert persist is not None
    assert persist.truncate_from == 2
    assert persist.entries == [entry(2, 2)]


def test_a_snapshot_at_the_base_of_the_log_leaves_the_log_alone() -> None:
    raft = leader_with_a_compacted_log()
    raft.core.install(snapshot(4, 2))
    assert (raft.core.log.base_index, raft.core.log.last_index) == (4, 4)


def test_an_empty_append_before_the_log_turns_into_a_snapshot() -> None:
    core = leader_with_a_compacted_log().core
    core.progress[3].next = 2
    send_empty_append(core, 3)
    assert core.output.send == [(3, SnapshotChunk(2, snapshot(4, 2), 0, b""))]


def test_a_follower_with_the_whole_file_gets_no_more_chunks() -> None:
    raft = leader_with_a_compacted_log()
    now = raft.core.now
    # Node 3 has an empty log: the answer to its rejection is the snapshot.
    assert raft.step(Receive(now, 3, AppendRejected(2, 3, 0, 0, 0))).send
    assert raft.step(Receive(now, 3, SnapshotReply(2, 4, 6))).loads
    assert not raft.step(Receive(now, 3, SnapshotReply(2, 4, 9))).loads


def test_a_repeated_answer_sends_no_second_chunk() -> None:
    """Otherwise each repetition would lead to another one, and the network never calms down."""
    raft = leader_with_a_compacted_log()
    now = raft.core.now
    raft.step(Receive(now, 3, AppendRejected(2, 3, 0, 0, 0)))
    assert raft.step(Receive(now, 3, SnapshotReply(2, 4, 0))).loads
    assert not raft.step(Receive(now, 3, SnapshotReply(2, 4, 0))).loads
    assert raft.step(ChunkLoaded(now, 3, snapshot(4, 2), 0, b"123456")).send
    assert raft.step(Receive(now, 3, SnapshotReply(2, 4, 6))).loads
    assert not raft.step(Receive(now, 3, SnapshotReply(2, 4, 0))).loads


def leader_that_sends_chunks(reply: SnapshotReply) -> tuple[Raft, list[int]]:
    """Return a leader whose offer was answered, and the offsets that it sends without waiting."""
    raft, offsets = leader_with_a_compacted_log(), []
    raft.step(Receive(raft.core.now, 3, AppendRejected(2, 3, 0, 0, 0)))
    loads = raft.step(Receive(raft.core.now, 3, reply)).loads
    while loads:
        offsets.append(loads[0].offset)
        loads = raft.step(ChunkLoaded(raft.core.now, 3, snapshot(4, 2), offsets[-1], b"123")).loads
    return raft, offsets


def test_chunks_follow_each_other_unless_the_follower_is_of_an_older_release() -> None:
    assert leader_that_sends_chunks(SnapshotReply(2, 4, 0, expected=0))[1] == [0, 3, 6]
    assert leader_that_sends_chunks(SnapshotReply(2, 4, 0))[1] == [0]


def test_chunks_that_are_slow_are_not_sent_again() -> None:
    raft, _ = leader_that_sends_chunks(SnapshotReply(2, 4, 0, expected=0))
    later = raft.core.now + CONFIG.election_ns
    output = raft.step(Receive(later, 3, HeartbeatReply(2, 0)))
    assert (output.send, output.loads) == ([(3, SnapshotChunk(2, snapshot(4, 2), 9, b""))], [])


def test_after_a_lost_chunk_the_rest_is_sent_again_once() -> None:
    raft, _ = leader_that_sends_chunks(SnapshotReply(2, 4, 0, expected=0))
    now = raft.core.now
    offer = raft.step(Receive(now, 3, SnapshotReply(2, 4, 0, expected=6))).send
    assert offer == [(3, SnapshotChunk(2, snapshot(4, 2), 0, b""))]
    late = raft.step(Receive(now, 3, SnapshotReply(2, 4, 0, expected=9)))
    assert not late.send + late.loads
    assert raft.step(Receive(now, 3, SnapshotReply(2, 4, 0, expected=0))).loads[0].offset == 0


def test_a_chunk_for_a_follower_that_no_longer_waits_is_not_sent() -> None:
    raft = leader_with_a_compacted_log()
    now = raft.core.now
    assert not raft.step(ChunkLoaded(now, 3, snapshot(4, 2), 0, b"123")).send
    assert not raft.step(ChunkLoaded(now, 9, snapshot(4, 2), 0, b"123")).send


def test_a_reply_about_another_snapshot_is_ignored() -> None:
    raft = leader_with_a_compacted_log()
    now = raft.core.now
    assert not raft.step(Receive(now, 3, SnapshotReply(2, 4, 0))).loads
    raft.step(Receive(now, 3, AppendRejected(2, 3, 0, 0, 0)))
    assert not raft.step(Receive(now, 3, SnapshotReply(2, 3, 0))).loads
    assert raft.step(Receive(now, 3, SnapshotReply(2, 4, 0))).loads


def test_when_a_snapshot_file_is_gone_the_leader_probes_again() -> None:
    raft = leader_with_a_compacted_log()
    now = raft.core.now
    raft.step(Receive(now, 3, AppendRejected(2, 3, 0, 0, 0)))
    raft.step(Receive(now, 3, SnapshotReply(2, 4, 0)))
    assert not raft.step(ChunkLoaded(now, 3, snapshot(4, 2), 0, b"")).send
    assert raft.core.progress[3].state is ProgressState.PROBE


def test_a_leader_knows_whether_it_sends_a_snapshot_to_a_live_follower() -> None:
    raft = leader_with_a_compacted_log()
    now = raft.core.now
    assert not sends_snapshot(raft.core)
    raft.step(Receive(now, 3, AppendRejected(2, 3, 0, 0, 0)))
    assert sends_snapshot(raft.core)

    later = now + CONFIG.election_ns
    raft.step(Receive(later, 2, HeartbeatReply(2, 0)))
    assert sends_snapshot(raft.core)
    raft.step(Receive(later + 1, 2, HeartbeatReply(2, 0)))
    assert not sends_snapshot(raft.core)  # 3 has been silent for too long
    raft.step(Receive(later + 1, 3, HeartbeatReply(2, 0)))
    assert sends_snapshot(raft.core)
    raft.step(Receive(later + 1, 3, AppendReply(2, 4, 0)))
    assert not sends_snapshot(raft.core)


def test_a_follower_that_takes_no_entries_is_offered_the_snapshot_once() -> None:
    def offers(raft: Raft, follower: int) -> list[int]:
        sent = raft.step(SnapshotWanted(raft.core.now, follower)).send
        return [to for to, message in sent if isinstance(message, SnapshotChunk)]

    raft = leader_with_a_compacted_log()
    assert [offers(raft, follower) for follower in (2, 3, 3, 9)] == [[], [3], [], []]
    assert offers(node([]), 3) == []


def test_only_a_group_without_an_election_campaigns_at_once() -> None:
    assert [to for to, _ in node([]).step(Campaign(0)).send] == [2, 3]
    leader = leader_with_a_compacted_log()
    assert not leader.step(Campaign(leader.core.now)).send


def test_an_older_snapshot_does_not_replace_a_newer_one() -> None:
    raft = leader_with_a_compacted_log()
    raft.step(SnapshotTaken(raft.core.now, snapshot(3, 1), 4))
    assert raft.core.snapshot == snapshot(4, 2)


def commit_one(raft: Raft) -> None:
    """Write an entry of one byte, which 2 acknowledges."""
    now, index = raft.core.now, raft.core.log.last_index + 1
    written = raft.step(Propose(now, index, b"x")).persist
    assert written is not None
    raft.step(Persisted(now, written.ticket))
    raft.step(Receive(now, 2, AppendReply(2, index, 0)))


def take_snapshot(raft: Raft, size: int) -> None:
    """Take one of all that is committed, and keep no more of the log than somebody needs."""
    last = raft.core.commit
    taken = SnapshotIdentity(last, 2, size, 0, encode_configuration(MEMBERS))
    raft.step(SnapshotTaken(raft.core.now, taken, last + 1))


@pytest.mark.parametrize(
    ("size", "silent_for", "first"),
    [
        pytest.param(35, CONFIG.election_ns, 5, id="it costs less than the snapshot"),
        pytest.param(34, CONFIG.election_ns, 7, id="it costs as much"),
        pytest.param(35, CONFIG.election_ns + 1, 7, id="the follower is silent"),
    ],
)
def test_a_snapshot_keeps_log_entries_that_a_follower_lacks(
    size: int, silent_for: int, first: int
) -> None:
    raft = leader_with_a_compacted_log()
    raft.step(Receive(raft.core.now, 3, AppendReply(2, 4, 0)))
    commit_one(raft)
    commit_one(raft)
    raft.step(Receive(raft.core.now + silent_for, 2, HeartbeatReply(2, 0)))
    take_snapshot(raft, size)
    assert raft.core.log.first_index == first


def test_entries_after_a_snapshot_in_transfer_are_kept() -> None:
    raft = leader_with_a_compacted_log()
    raft.step(Receive(raft.core.now, 3, AppendRejected(2, 3, 0, 0, 0)))
    commit_one(raft)
    take_snapshot(raft, size=18)
    assert raft.core.log.first_index == 5

    # Once it is gone, nothing is kept for the one that would have needed it.
    commit_one(raft)
    take_snapshot(raft, size=1)
    assert raft.core.log.first_index == 7
    commit_one(raft)
    take_snapshot(raft, size=1000)
    assert raft.core.log.first_index == 8


def test_a_follower_that_just_got_a_request_gets_no_heartbeat() -> None:
    raft = leader_with_a_compacted_log()
    start, interval = raft.core.now, CONFIG.heartbeat_ns
    half = start + interval // 2
    raft.step(Propose(half, 1, b"x"))  # goes to 2 only: 3 has not yet answered its first probe

    first = raft.step(TimerFired(start + interval))
    assert heartbeats(first) == [3]
    assert first.deadline == half + interval
    assert heartbeats(raft.step(TimerFired(half + interval))) == [2]


def test_a_read_postpones_the_next_heartbeats() -> None:
    raft = leader_with_a_compacted_log()
    asked = raft.core.now + CONFIG.heartbeat_ns // 2
    assert heartbeats(raft.step(Read(asked, 1))) == [2, 3]

    early = raft.step(TimerFired(asked + CONFIG.heartbeat_ns - 1))
    assert not heartbeats(early)
    assert early.deadline == asked + CONFIG.heartbeat_ns
    assert heartbeats(raft.step(TimerFired(early.deadline))) == [2, 3]
