"""Runs one Raft group of a node: passes events to Raft, and carries out its outputs.

Everything runs on the event loop, except for the disk. All proposals of one turn of the loop share
one log entry, and all reads share one quorum round.
"""

from __future__ import annotations

import asyncio
import enum
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Protocol

from quorate.protocol.raft import Entry, EntryKind, Message, Raft, Role
from quorate.protocol.raft.membership import Change
from quorate.protocol.raft.step import (
    Disconnected,
    Event,
    Output,
    Persist,
    Persisted,
    Propose,
    ProposeChange,
    Read,
    Receive,
    RejectReason,
    RoleChange,
    TimerFired,
    Transfer,
)
from quorate.runtime.host.catch_up import CatchUp
from quorate.runtime.host.journal import Journal
from quorate.runtime.monitoring.durations import Durations
from quorate.runtime.ports import Clock, ReplicatedMachine
from quorate.runtime.wal import GroupWrite

OUTSTANDING_MAX = 2
"""Entries that may be uncommitted at a time. Later proposals are collected for the next one."""
APPLY_SLICE_NS = 5_000_000
NANOSECONDS = 1e-9


class RaftMailbox(Protocol):
    """Sends the messages of a group to other nodes."""

    def post(self, node: int, group: int, message: Message) -> None:
        """Queue a message. It may be lost."""

    def flush(self) -> None:
        """Send the queued messages now."""


class ProposalFailed(Exception):  # noqa: N818  a condition between host and service
    """A proposal failed on this node. If `placed` is true, it may still be committed."""

    def __init__(self, reason: RejectReason, message: str, *, placed: bool) -> None:
        super().__init__(message)
        self.reason = reason
        self.placed = placed


class ReadAnswer(enum.Enum):
    """Whether a linearizable read may run now."""

    READY = enum.auto()
    """Read the state machine now."""
    LOST = enum.auto()
    """The leader has changed: ask the new one."""


Answer = Callable[[Any], None]
"""Called once, with an outcome or with ProposalFailed."""


class _Renewal:
    """A read that needs a quorum, but not the effects of entries that are still being applied."""

    def __init__(self, answer: Callable[[ReadAnswer], None]) -> None:
        self._answer = answer

    def __call__(self, outcome: ReadAnswer) -> None:
        self._answer(outcome)


class Snapshots(Protocol):
    """Takes, sends and receives the snapshots of a group."""

    def absorb(self, output: Output) -> None:
        """Load and store the snapshot chunks that a Raft step requested."""

    def applied(self, entry: Entry) -> None:
        """Take a snapshot if it is time for one."""


class RaftGroup:
    """A Raft node with its state machine, and the callers that wait for answers."""

    def __init__(  # noqa: PLR0913  the ports of the world arrive one by one
        self,
        number: int,
        raft: Raft,
        machine: ReplicatedMachine,
        *,
        journal: Journal,
        mailbox: RaftMailbox,
        clock: Clock,
        applied_index: int,
        log_number: int = 0,
    ) -> None:
        self.number = number
        self.log_number = log_number or number
        """The number of the group's entries in this node's log."""
        self.raft = raft
        self.advance = raft.step
        """Takes an event and returns Raft's output. The simulation replaces it to observe each
        step."""
        self.machine = machine
        self.applied_index = applied_index
        self.applied_term = 0
        self.snapshots: Snapshots | None = None
        self.steps_before: Callable[[int, bytes], Iterator[None] | None] = lambda _index, _: None
        """Returns the steps that the machine needs before it can apply a large entry quickly."""
        self.on_role: Callable[[RoleChange], None] = lambda _: None
        self.on_applied: Callable[[], None] = lambda: None
        self.on_configuration: Callable[[], None] = lambda: None
        self.on_fatal: Callable[[BaseException], None] = _raise
        self.apply_times = Durations()
        """How long it took to apply the entries that were committed together."""
        self.refused: Counter[RejectReason] = Counter()
        """How many proposals Raft has refused."""
        self._journal = journal
        self._mailbox = mailbox
        self._catch_up = CatchUp(
            partial(journal.read, self.log_number),
            lambda node, message: mailbox.post(node, number, message),
        )
        self._clock = clock
        self._now = clock.monotonic
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = 0
        self._deadline = 0
        self._next_ticket = 0
        self._waiting: dict[int, Sequence[Answer]] = {}
        self._placed: dict[int, tuple[int, Sequence[Answer]]] = {}
        self._gathered: list[tuple[Any, Answer]] = []
        self._gathered_reads: list[Callable[[ReadAnswer], None]] = []
        self._flush_scheduled = False
        self._contexts: dict[int, list[Callable[[ReadAnswer], None]]] = {}
        self._unapplied_reads: deque[tuple[int, list[Callable[[ReadAnswer], None]]]] = deque()
        self._to_apply: deque[Entry] = deque()
        self._steps: Iterator[None] | None = None
        """What is left to do before the first entry of `_to_apply`."""
        self._apply_scheduled = False
        self._announces = False
        self._closed = False

    def start(self) -> None:
        """Take the first step, which sets the timer and applies the committed entries."""
        self.step(TimerFired(self._clock.monotonic()))

    def close(self) -> None:
        """Stop the timer, and answer nobody any more."""
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()

    def fail_waiting(self) -> None:
        """Answer all proposals and reads as lost. Call it after `close`, if the node runs on."""
        failure = ProposalFailed(RejectReason.NOT_LEADER, "this copy was closed", placed=True)
        answers = [answer for _, answer in self._gathered]
        answers += [answer for _, each in self._placed.values() for answer in each]
        reads = [*self._gathered_reads, *(read for e in self._contexts.values() for read in e)]
        reads += [read for _, each in self._unapplied_reads for read in each]
        self._gathered, self._placed, self._gathered_reads, self._contexts = [], {}, [], {}
        self._unapplied_reads.clear()
        for answer in answers:
            answer(failure)
        for read in reads:
            read(ReadAnswer.LOST)

    @property
    def is_current_leader(self) -> bool:
        """Whether this node leads, and has applied all that earlier leaders committed."""
        raft = self.raft
        return raft.ready and self.applied_index >= raft.core.term_start

    @property
    def is_applying_in_steps(self) -> bool:
        """Whether it is between the steps of a large entry."""
        return self._steps is not None

    @property
    def waiting_proposals(self) -> int:
        """How many proposals wait for their place in the log."""
        return len(self._gathered)

    @property
    def now(self) -> int:
        """The current time for events, in nanoseconds."""
        return self._now()

    def propose(self, submission: Any, answer: Answer) -> None:
        """Add a submission to the next log entry. `answer` gets its outcome or ProposalFailed."""
        self._gathered.append((submission, answer))
        self._schedule_flush()

    def read(self, answer: Callable[[ReadAnswer], None]) -> None:
        """Call `answer` when a linearizable read may run here, or if it can't."""
        self._gathered_reads.append(answer)
        self._schedule_flush()

    def confirm(self, answer: Callable[[ReadAnswer], None]) -> None:
        """Call `answer` when a quorum has confirmed that this node leads, or if it does not."""
        if self.raft.role is Role.LEADER:
            self.read(answer)
        else:
            answer(ReadAnswer.LOST)

    def confirm_renewal(self, answer: Callable[[ReadAnswer], None]) -> None:
        """Do what `confirm` does, but don't wait for an entry that is applied in steps."""
        self.confirm(_Renewal(answer))

    def change(self, change: Change, answer: Answer) -> None:
        """Propose a change of members."""
        ticket = self._ticket([answer])
        self.step(ProposeChange(self._now(), ticket, change))

    def transfer(self, target: int) -> None:
        """Make another node the leader. If `target` is 0, it is the most advanced voter."""
        self.step(Transfer(self._now(), target))

    def disk_full(self) -> None:
        """Let another node lead, and send readers there. Call it for each attempt to write."""
        self.transfer(0)
        self._fail_unreachable_reads()

    def receive(self, sender: int, message: Message) -> None:
        """Process a message from another node."""
        self.step(Receive(self._now(), sender, message))

    def disconnected(self, node: int) -> None:
        """Notify Raft that the connection to a node ended."""
        self.step(Disconnected(self._now(), node))

    def step(self, event: Event) -> None:
        """Process one event, and carry out Raft's output."""
        if self._closed:
            return
        try:
            self._absorb(self.advance(event))
        except Exception as error:  # noqa: BLE001  a broken invariant stops the node, loudly
            self.on_fatal(error)

    def _send(self, output: Output) -> None:
        for evicted in output.evicted:
            self._catch_up.send(evicted)
        for node, message in output.send:
            if not self._catch_up.holds_back(node, message):
                self._mailbox.post(node, self.number, message)

    def _absorb(self, output: Output) -> None:
        self._send(output)
        if output.persist is not None:
            # Before the write, so that all disks work at the same time.
            self._mailbox.flush()
            self._persist(output.persist)
        if output.placed or output.rejected:
            self._answer_proposals(output)
        if output.reads or output.failed_reads:
            self._answer_reads(output)
        if (output.loads or output.stores) and self.snapshots is not None:
            self.snapshots.absorb(output)
        if output.configuration_changed:
            self.on_configuration()
        if output.role is not None:
            self._role_changed(output.role)
        if output.committed:
            self._to_apply.extend(output.committed)
        # A write to the disk goes first, since a client waits for it. Committed entries are then
        # applied while the disk works.
        waits = output.persist is not None
        if (self._to_apply or self._unapplied_reads) and not (waits or self._apply_scheduled):
            self._apply()
        self._set_timer(output.deadline)

    def _answer_proposals(self, output: Output) -> None:
        for placed in output.placed:
            self._placed[placed.index] = (placed.term, self._waiting.pop(placed.ticket, ()))
        for rejected in output.rejected:
            failure = ProposalFailed(rejected.reason, rejected.message, placed=False)
            answers = self._waiting.pop(rejected.ticket, ())
            self.refused[rejected.reason] += len(answers)
            for answer in answers:
                answer(failure)

    def _answer_reads(self, output: Output) -> None:
        for context in output.failed_reads:
            for ready in self._contexts.pop(context, ()):
                ready(ReadAnswer.LOST)
        for read in output.reads:
            self._unapplied_reads.append((read.index, self._contexts.pop(read.context, [])))
        if self._journal.disk_full:
            self._fail_unreachable_reads()

    def _fail_unreachable_reads(self) -> None:
        """Answer the reads that wait for entries which a full disk can't take."""
        while self._unapplied_reads and self._unapplied_reads[-1][0] > self.raft.commit_index:
            for ready in self._unapplied_reads.pop()[1]:
                ready(ReadAnswer.LOST)

    def _persist(self, persist: Persist) -> None:
        write = GroupWrite(
            group=self.log_number,
            hard_state=persist.hard_state,
            entries=persist.entries,
            truncate_from=persist.truncate_from,
            snapshot=persist.snapshot,
        )
        self._journal.submit(write, partial(self._persisted, persist))

    def _persisted(self, persist: Persist) -> None:
        for node, message in persist.messages:
            self._mailbox.post(node, self.number, message)
        # The leader waits for these messages.
        self._mailbox.flush()
        self.step(Persisted(self._now(), persist.ticket))

    def _role_changed(self, change: RoleChange) -> None:
        if change.role is not Role.LEADER:
            failure = ProposalFailed(
                RejectReason.NOT_LEADER, "leadership was lost in the meantime", placed=True
            )
            placed, self._placed = self._placed, {}
            for _, answers in placed.values():
                for answer in answers:
                    answer(failure)
            # The proposals collected for the next entry fail in the next flush.
            self._schedule_flush()
        self.on_role(change)

    def _apply(self) -> None:
        """Apply committed entries, in parts, so that heartbeats are not delayed."""
        self._apply_scheduled = False
        if self._closed:
            return
        applies, applied_before = bool(self._to_apply), self.applied_index
        began = self._now()
        until = began + APPLY_SLICE_NS
        while self._to_apply and not self._closed:
            if self._to_apply[0].index <= self.applied_index:  # a snapshot has overtaken it
                self._to_apply.popleft()
                self._steps = None
            elif not self._take_step(self._to_apply[0]):
                self._apply_entry(self._to_apply.popleft())
            if self._to_apply and self._now() > until:
                self._apply_scheduled = True
                self._loop.call_soon(self._apply)
                break
        if applies:
            self.apply_times.add((self._now() - began) * NANOSECONDS)
        self._answer_applied_reads()
        if self.applied_index > applied_before and not self._announces:
            # After the answers, because clients wait for those.
            self._announces = True
            self._loop.call_soon(self.announce)
        if self._gathered:
            self._schedule_flush()

    def _take_step(self, entry: Entry) -> bool:
        """Do one step that a large entry needs. Return False if it can be applied."""
        try:
            if self._steps is None and entry.kind is EntryKind.NORMAL:
                self._steps = self.steps_before(entry.index, entry.data)
            if self._steps is not None and next(self._steps, "done"):
                self._steps = None
        except Exception as error:  # noqa: BLE001  a machine that fails must not go on
            self.close()
            self.on_fatal(error)
            return True
        return self._steps is not None

    def _answer_applied_reads(self) -> None:
        """Between the steps of an entry these are only renewals, if the leader knows all leases."""
        waiting = self._unapplied_reads
        if self._steps is None:
            while waiting and waiting[0][0] <= self.applied_index:
                for ready in waiting.popleft()[1]:
                    ready(ReadAnswer.READY)
            return
        for _, reads in list(waiting) if self.is_current_leader else ():
            renewals = [each for each in reads if isinstance(each, _Renewal)]
            reads[:] = [each for each in reads if not isinstance(each, _Renewal)]
            for ready in renewals:
                ready(ReadAnswer.READY)

    def announce(self) -> None:
        """Call `on_applied`, because the state machine has changed."""
        self._announces = False
        if not self._closed:
            self.on_applied()

    def _apply_entry(self, entry: Entry) -> None:
        outcomes: Sequence[Any] = (None,)
        if entry.kind is EntryKind.NORMAL:
            try:
                outcomes = self.machine.apply(entry.index, entry.data)
            except Exception as error:  # noqa: BLE001  a machine that fails must not go on
                self.on_fatal(error)
                return
        self.applied_index = entry.index
        self.applied_term = entry.term
        waiting = self._placed.pop(entry.index, None)
        if waiting is not None:
            self._answer(entry, waiting, outcomes)
        if self.snapshots is not None:
            self.snapshots.applied(entry)

    def _answer(
        self, entry: Entry, waiting: tuple[int, Sequence[Answer]], outcomes: Sequence[Any]
    ) -> None:
        term, answers = waiting
        if term == entry.term:
            for answer, outcome in zip(answers, outcomes, strict=True):
                answer(outcome)
            return
        failure = ProposalFailed(
            RejectReason.NOT_LEADER, "another leader's entry won", placed=False
        )
        for answer in answers:
            answer(failure)

    def _schedule_flush(self) -> None:
        if not self._flush_scheduled:
            self._flush_scheduled = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._flush_scheduled = False
        if self._gathered_reads:
            answers, self._gathered_reads = self._gathered_reads, []
            self._next_ticket += 1
            self._contexts[self._next_ticket] = answers
            self.step(Read(self._now(), self._next_ticket))
            self._mailbox.flush()
        if self._gathered and len(self._placed) < OUTSTANDING_MAX:
            gathered, self._gathered = self._gathered, []
            data = self.machine.pack(
                [submission for submission, _ in gathered], self._clock.wall() // 1_000_000
            )
            ticket = self._ticket([answer for _, answer in gathered])
            self.step(Propose(self._now(), ticket, data))

    def _ticket(self, answers: Sequence[Answer]) -> int:
        self._next_ticket += 1
        self._waiting[self._next_ticket] = answers
        return self._next_ticket

    def _set_timer(self, deadline: int) -> None:
        # A later deadline needs no new timer: the old one checks the deadline when it fires.
        self._deadline = deadline
        if self._timer is not None:
            if deadline >= self._timer_at:
                return
            self._timer.cancel()
        self._arm(deadline)

    def _arm(self, deadline: int) -> None:
        self._timer_at = deadline
        delay = max((deadline - self._now()) * NANOSECONDS, 0.0005)
        self._timer = self._loop.call_later(delay, self._fire)

    def _fire(self) -> None:
        self._timer = None
        now = self._now()
        if now < self._deadline:
            self._arm(self._deadline)
        else:
            self.step(TimerFired(now))


def _raise(error: BaseException) -> None:
    raise error
