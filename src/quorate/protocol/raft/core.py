"""The state of one Raft node (`Core`), and what its leader knows about each follower (`Progress`).

The handlers of events (elections, replication, reads, membership, snapshots) are functions that
take a `Core`; nothing else changes it. Invariants, checked after every step:
applied <= commit <= last index; the commit index, term and applied index never fall.
"""

from __future__ import annotations

import enum
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from quorate.protocol.raft.config import RaftConfig
from quorate.protocol.raft.log import Log
from quorate.protocol.raft.membership import Configuration, decode_configuration
from quorate.protocol.raft.messages import Entry, EntryKind, HardState, Message, SnapshotIdentity
from quorate.protocol.raft.step import LEADER, Output, Persist, Role, RoleChange


class ProgressState(enum.Enum):
    """How the leader replicates to a follower (as in etcd raft's `tracker`)."""

    PROBE = enum.auto()
    """One message at a time, to find the point where the logs agree."""
    REPLICATE = enum.auto()
    """Many messages at once, within a window of messages and bytes."""
    SNAPSHOT = enum.auto()
    """No entries until the follower has installed a snapshot."""


REPLICATE: Final = ProgressState.REPLICATE
PROBE: Final = ProgressState.PROBE
"""Constants, since every message needs them and looking up a member of an enum is slow."""


UNKNOWN: Final = -1
WINDOW_BYTES_FIRST: Final = 2 * 1024 * 1024
SLOW_NS: Final = 1_000_000_000
"""A follower's window grows while messages are acknowledged sooner, and shrinks otherwise."""


class Progress:
    """What the leader knows about one follower: log indexes, and times in nanoseconds.

    Invariant: match < next.
    """

    __slots__ = (
        "heard_at",
        "in_flight",
        "in_flight_bytes",
        "loading",
        "match",
        "next",
        "offset",
        "paused",
        "pipelines",
        "retried_at",
        "round",
        "sent_at",
        "sent_commit",
        "snapshot",
        "state",
        "window",
    )

    def __init__(self, next_index: int, at: int) -> None:
        self.state = ProgressState.PROBE
        self.match = 0
        self.next = next_index
        self.paused = False
        self.in_flight: deque[tuple[int, int, int]] = deque()
        """For each unanswered message: its last index or offset, its size, and when it was sent."""
        self.in_flight_bytes = 0
        self.window = WINDOW_BYTES_FIRST
        self.heard_at = at
        self.sent_at = at
        """When the leader last sent a message that needs an answer, and that nothing holds up."""
        self.round = 0
        self.snapshot: SnapshotIdentity | None = None
        self.offset = UNKNOWN
        """How much of the snapshot the follower has, or UNKNOWN until it tells."""
        self.loading = UNKNOWN
        """The offset of the chunk that is being read for it."""
        self.pipelines = False
        """Whether it takes a chunk before it has answered the last one. Older releases don't."""
        self.retried_at = 0
        """When the leader last checked whether messages were lost."""
        self.sent_commit = 0
        """The highest commit index sent to the follower."""

    def become_probe(self) -> None:
        """Start to look for the point where the logs agree."""
        self.state = ProgressState.PROBE
        self.next = self.match + 1
        self.paused = False
        self.snapshot = None
        self._clear_window()

    def become_replicate(self) -> None:
        """Start to pipeline messages, from the entry after the last one known to match."""
        self.state = ProgressState.REPLICATE
        self.next = self.match + 1
        self.paused = False
        self.snapshot = None
        self._clear_window()

    def become_snapshot(self, snapshot: SnapshotIdentity, at: int) -> None:
        """Start to wait until the follower has installed a snapshot."""
        self.state = ProgressState.SNAPSHOT
        self.snapshot = snapshot
        self.offset = self.loading = UNKNOWN
        self.retried_at = at
        self._clear_window()

    def sent(self, end: int, size: int, at: int) -> None:
        """Record a pipelined message, by its last index, or the offset after its chunk."""
        self.in_flight.append((end, size, at))
        self.in_flight_bytes += size

    def arrived(self, end: int, at: int) -> None:
        """Take the messages up to this index or offset out of the window.

        The window follows the link, so that a thin one never has many seconds of data waiting.
        """
        in_flight = self.in_flight
        was_full = self.in_flight_bytes >= self.window
        while in_flight and in_flight[0][0] <= end:
            _, size, sent_at = in_flight.popleft()
            self.in_flight_bytes -= size
            if at - sent_at >= SLOW_NS:
                self.window = max(self.window - size, WINDOW_BYTES_FIRST)
            elif was_full:
                self.window += size

    def acknowledged(self, match: int, at: int) -> bool:
        """Record that the follower has everything up to `match` on disk; return if that is new."""
        if self.state is REPLICATE:
            self.arrived(match, at)
        if match <= self.match:
            return False
        self.match = match
        self.next = max(self.next, match + 1)
        return True

    def is_overdue(self, since: int) -> bool:
        """Return whether a message that was sent before this time has no answer yet."""
        return bool(self.in_flight) and self.in_flight[0][2] <= since

    def _clear_window(self) -> None:
        self.in_flight.clear()
        self.in_flight_bytes = 0
        self.window = WINDOW_BYTES_FIRST


NEVER = -(1 << 62)
REST_NS: Final = 3_600 * 1_000_000_000
"""A resting node looks after the others once an hour."""


class PendingRead:
    """A read that waits for a quorum round; `origin` is the node that sent it (0: this node)."""

    __slots__ = ("context", "index", "origin", "round")

    def __init__(self, context: int, origin: int, round_: int, index: int) -> None:
        self.context = context
        self.origin = origin
        self.round = round_
        self.index = index


class Core:
    """The whole state of a Raft node. Times are monotonic nanoseconds."""

    def __init__(  # noqa: PLR0913, PLR0915  everything that was recovered, and all state
        self,
        *,
        node: int,
        config: RaftConfig,
        jitter: Callable[[], float],
        hard_state: HardState,
        log: Log,
        configuration: Configuration,
        snapshot: SnapshotIdentity | None,
        at: int,
    ) -> None:
        self.node = node
        self.config = config
        self.jitter = jitter
        self.now = at
        self.term = hard_state.term
        self.vote = hard_state.vote
        self.log = log
        self.floor = hard_state.floor
        """Set while the log lacks entries that this node may have acknowledged (see `healing`)."""
        self._lift_floor()
        self.commit = max(log.base_index, min(hard_state.commit, log.last_index))
        # The state machine starts from the snapshot, which may be newer than the log's base.
        self.delivered = log.base_index if snapshot is None else snapshot.index
        self.commit = max(self.commit, self.delivered)
        self.snapshot = snapshot
        self.configurations: list[tuple[int, Configuration]] = [(log.base_index, configuration)]
        self.note_configurations(log.between(log.first_index, log.last_index))

        self.role = Role.FOLLOWER
        self.leader = 0
        self.heard_leader_at = at
        self.election_deadline = at + self.draw_election_timeout()
        self.votes: dict[int, bool] = {}

        self.quiescent = False
        """Whether nobody sends or expects heartbeats, as there is no work (see `rest`)."""
        self.active_at = at
        """When there was work last."""
        self.progress: dict[int, Progress] = {}
        self.heartbeat_deadline = 0
        self.quorum_deadline = 0
        self.preferred: tuple[int, ...] = ()
        """The followers that get new entries at once; empty: all (see `broadcast`)."""
        self.choosing = False
        """Whether the first followers to answer become the preferred ones."""
        self.update_deadline = 0
        self.answer_deadline = 0
        self.expected_index = 0
        self.expected_round = 0
        self.round = 0
        self.reads: deque[PendingRead] = deque()
        self.early_reads: list[tuple[int, int]] = []
        self.forwarded_reads: dict[int, None] = {}
        self.term_start = 0
        self.transfer_target = 0
        self.transfer_deadline = 0

        self.durable = log.last_index
        self._ticket = 0
        self.vote_ticket = 0
        self._unsynced: deque[tuple[int, int, int]] = deque()
        self._written_state = hard_state
        self._after_sync: list[tuple[int, Message]] = []
        self._new_entries: list[Entry] = []
        self._truncated = 0
        self._installed: tuple[int, int] | None = None
        self._reported_role = (self.role, self.term, self.leader)
        self.output = Output()

    @property
    def configuration(self) -> Configuration:
        """The current configuration: the last one in the log, committed or not."""
        return self.configurations[-1][1]

    @property
    def configuration_index(self) -> int:
        """The log index of the current configuration."""
        return self.configurations[-1][0]

    @property
    def others(self) -> list[int]:
        """The ids of all other members, in order."""
        return [node for node in self.configuration.identifiers if node != self.node]

    def draw_election_timeout(self) -> int:
        """Return a new random timeout from [election, 2 x election)."""
        return int(self.config.election_ns * (1.0 + self.jitter()))

    def send(self, node: int, message: Message) -> None:
        """Send a message at once: nothing in it depends on unsynced state."""
        self.output.send.append((node, message))

    def send_after_sync(self, node: int, message: Message) -> None:
        """Send a message after the next sync, because it promises what must be on disk."""
        self._after_sync.append((node, message))

    def append(self, entries: Sequence[Entry]) -> None:
        """Add entries to the log; configurations among them take effect at once."""
        self.log.append(entries)
        self._new_entries.extend(entries)
        if self.note_configurations(entries):
            self.output.configuration_changed = True

    def truncate_from(self, index: int) -> None:
        """Remove conflicting entries from `index` on, and roll back their configurations."""
        assert index > self.commit, "a committed entry is never removed"
        self.log.truncate_from(index)
        if self._new_entries and self._new_entries[0].index >= index:
            self._new_entries.clear()
        else:
            self._new_entries = [entry for entry in self._new_entries if entry.index < index]
        self._truncated = min(self._truncated or index, index)
        self.durable = min(self.durable, index - 1)
        while self.configurations[-1][0] >= index:
            self.configurations.pop()
            self.output.configuration_changed = True

    def note_configurations(self, entries: Sequence[Entry]) -> bool:
        """Apply the configurations among `entries`; return whether there are any."""
        before = len(self.configurations)
        for entry in entries:
            if entry.kind is EntryKind.CONFIGURATION:
                self.configurations.append((entry.index, decode_configuration(entry.data)))
        return len(self.configurations) > before

    def install(self, snapshot: SnapshotIdentity) -> None:
        """Make a snapshot the base of the log, and keep later entries if they agree with it."""
        if self.log.term(snapshot.index) == snapshot.term:
            if snapshot.index > self.log.base_index:
                self.log.compact(snapshot.index)
        else:
            self.log = Log(snapshot.index, snapshot.term)
            self._new_entries.clear()
            # The entries on disk after the snapshot conflict with it.
            self._truncated = snapshot.index + 1
        self.durable = max(self.durable, snapshot.index)
        self.durable = min(self.durable, self.log.last_index)
        self.commit = max(self.commit, snapshot.index)
        self.delivered = max(self.delivered, snapshot.index)
        self.snapshot = snapshot
        base = (snapshot.index, decode_configuration(snapshot.configuration))
        later = [each for each in self.configurations if each[0] > snapshot.index]
        self.configurations = [base, *later] if self.log.last_index > snapshot.index else [base]
        self._installed = (snapshot.index, snapshot.term)
        self.output.configuration_changed = True

    def become_follower(self, term: int, leader: int) -> None:
        """Follow `leader` (0: not known yet) in `term`, which may be new."""
        if term > self.term:
            self.term = term
            self.vote = 0
        was_leader = self.role is LEADER
        self.role = Role.FOLLOWER
        self.votes = {}
        if was_leader or leader != self.leader:
            self.fail_reads()
        self.leader = leader
        if was_leader:
            self.progress = {}
            self.transfer_target = 0
        self.election_deadline = self.now + self.draw_election_timeout()

    def fail_reads(self) -> None:
        """Fail all waiting reads, because their leader has changed."""
        failed = [read.context for read in self.reads if read.origin == 0]
        failed += [context for context, origin in self.early_reads if origin == 0]
        failed += list(self.forwarded_reads)
        self.output.failed_reads.extend(failed)
        self.reads.clear()
        self.early_reads.clear()
        self.forwarded_reads.clear()

    def synced(self, ticket: int) -> None:
        """Record a finished write: its entries are durable, unless they were replaced since."""
        while self._unsynced and self._unsynced[0][0] <= ticket:
            _, index, term = self._unsynced.popleft()
            # A late completion may be about entries that were replaced meanwhile.
            if self.log.term(index) == term:
                self.durable = max(self.durable, index)

    def finish(self) -> Output:
        """End the step and return its output, with writes, commits, role and deadline."""
        output = self.output
        self._collect_persist(output)
        if self.commit > self.delivered:
            output.committed = self.log.between(self.delivered + 1, self.commit)
            self.delivered = self.commit
        cache = self.config.cache_bytes
        if 0 < cache < self.log.memory_bytes:
            # A sixteenth at once, since all other entries have to move in their list.
            self.log.evict(min(self.delivered, self.durable), cache - cache // 16)
        announced = (self.role, self.term, self.leader)
        if announced != self._reported_role:
            self._reported_role = announced
            output.role = RoleChange(*announced)
        output.deadline = self._deadline()
        assert self.log.base_index <= self.commit <= self.log.last_index
        self.output = Output()
        return output

    def _lift_floor(self) -> None:
        if self.floor is not None and (self.log.last_term, self.log.last_index) >= self.floor:
            self.floor = None

    def _collect_persist(self, output: Output) -> None:
        self._lift_floor()
        written = self._written_state
        changed = self.term != written.term or self.vote != written.vote
        writes = changed or self._new_entries or self._truncated or self._installed
        if not writes:
            if not self._after_sync:
                return
            if not self._unsynced:
                output.send.extend(self._after_sync)
                self._after_sync = []
                return
        state = HardState(self.term, self.vote, self.commit, self.floor)
        self._ticket += 1
        output.persist = Persist(
            ticket=self._ticket,
            hard_state=state if writes else None,
            truncate_from=self._truncated,
            entries=self._new_entries,
            snapshot=self._installed,
            messages=self._after_sync,
        )
        if changed:
            self.vote_ticket = self._ticket
        if writes:
            self._written_state = state
        self._unsynced.append((self._ticket, self.log.last_index, self.log.last_term))
        self._new_entries = []
        self._truncated = 0
        self._installed = None
        self._after_sync = []

    def _deadline(self) -> int:
        if self.quiescent:
            return self.now + REST_NS
        if self.role is not LEADER:
            return self.election_deadline
        deadline = min(self.heartbeat_deadline, self.quorum_deadline)
        if self.update_deadline and self.update_deadline < deadline:
            deadline = self.update_deadline
        if self.answer_deadline and self.answer_deadline < deadline:
            deadline = self.answer_deadline
        return min(deadline, self.transfer_deadline) if self.transfer_target else deadline
