"""Checks Raft's invariants on all nodes, after every step that a node takes.

The invariants are those of figure 3 in the Raft paper, and what the thesis adds about membership
changes. They are checked against all nodes and disks at once, which no node could see.

The first node that applies an entry defines its changes: all others must get the same.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise
from typing import Any
from zlib import crc32

from quorate.kv.commands import encode_outcomes
from quorate.kv.machine import KeyValueMachine
from quorate.protocol.raft import Configuration, Entry, Raft
from quorate.protocol.raft.core import Core
from quorate.protocol.raft.messages import (
    AppendRejected,
    AppendReply,
    CampaignKind,
    EntryKind,
    HeartbeatReply,
    VoteReply,
    VoteRequest,
)
from quorate.protocol.raft.step import (
    LEADER,
    Event,
    Output,
    Persist,
    Persisted,
    Read,
    Receive,
    TimerFired,
)
from quorate.runtime.host import RaftGroup
from quorate.runtime.ports import ReplicatedMachine
from quorate.simulation.history import Change, RunHistory
from quorate.simulation.scheduler import Scheduler

_ROUNDED = (HeartbeatReply, AppendReply, AppendRejected)
"""The messages by which members answer a leader's rounds."""
SILENCE_TIMEOUTS = 4
"""After this many election timeouts without a majority, a leader must have stepped down."""


class DurableLog:
    """What is certainly on one member's disk: the end of its log, and its vote.

    Invariant: only what the disk has reported as written counts. A disk that a fault has damaged
    may lose anything. If it lost all, the member can't vote any more, and with a floor it votes as
    if it had lost nothing. So what it had acknowledged still counts, until it writes without one.
    """

    def __init__(self) -> None:
        self.last = 0
        self.vote = (0, 0)
        """The term, and the member that got the vote in it (0: nobody yet)."""
        self._core: Core | None = None
        self._tickets: dict[int, tuple[int, tuple[int, int]]] = {}
        self._lost: tuple[Core, int] | None = None

    def recovered(self, core: Core) -> list[str]:
        """Take over what a restarted node has recovered; return what is missing."""
        missing = list(self._missing(core))
        is_empty = not core.term and not core.log.last_index
        if self._core is not None and (is_empty or (core.floor and not self._lost)):
            self._lost = self._core, self.last
        self._core = core
        self._tickets = {}
        self.last, self.vote = core.log.last_index, (core.term, core.vote)
        return missing

    def _missing(self, core: Core) -> Iterator[str]:
        log, vote, before = core.log, (core.term, core.vote), self._core
        if before is not None:
            if vote[0] < self.vote[0] or (
                vote[0] == self.vote[0] and self.vote[1] not in (0, vote[1])
            ):
                yield f"term and vote {self.vote} were on its disk, {vote} came back"
            if log.last_index < self.last:
                yield f"entry {self.last} was on its disk, the log came back to {log.last_index}"
            elif not self._agrees(log.term(self.last), before.log.term(self.last)):
                yield f"entry {self.last} came back with another term"

    def belongs_to(self, core: Core) -> bool:
        """Whether this is the Raft of the process that uses the disk now."""
        return self._core is core

    def asked(self, core: Core, persist: Persist) -> None:
        """Note a write that the disk was asked for."""
        if core.floor is None:
            self._lost = None
        if persist.truncate_from:
            # Earlier writes that are still under way no longer include what is cut off here.
            kept = persist.truncate_from - 1
            self.last = min(self.last, kept)
            for ticket, (last, vote) in self._tickets.items():
                self._tickets[ticket] = (min(last, kept), vote)
        if persist.snapshot is not None:
            # The snapshot's file was synced before.
            self.last = max(self.last, persist.snapshot[0])
        self._tickets[persist.ticket] = (core.log.last_index, (core.term, core.vote))

    def reported(self, ticket: int) -> None:
        """Note that the disk has finished a write."""
        found = self._tickets.pop(ticket, None)
        if found is not None:
            self.last, self.vote = max(self.last, found[0]), found[1]

    def holds(self, index: int, term: int) -> bool:
        """Whether the disk certainly holds this entry, or a snapshot with it."""
        return any(
            core is not None and index <= last and self._agrees(core.log.term(index), term)
            for core, last in ((self._core, self.last), self._lost or (None, 0))
        )

    @staticmethod
    def _agrees(found: int | None, term: int | None) -> bool:
        """Whether two terms of one index agree. None is the term of an entry in a snapshot."""
        return found is None or term is None or found == term


def missing_configurations(core: Core) -> Iterator[str]:
    """Yield the configurations in force that are not in the log."""
    log = core.log
    for index, _ in core.configurations[1:]:
        if index > log.last_index:
            yield f"the configuration of entry {index} is in force, and the log ends before it"
        elif index > log.evicted_index:
            (entry,) = log.between(index, index)
            if entry.kind is not EntryKind.CONFIGURATION:
                yield f"the configuration of entry {index} is in force, and is not in the log"


def without_majority(configuration: Configuration, present: frozenset[int]) -> str:
    """Describe the set of voters that has no majority in `present`; "" if there is none."""
    for name, voters in (("new", configuration.voters), ("old", configuration.outgoing)):
        if voters and 2 * sum(voter in present for voter in voters) <= len(voters):
            some = ", ".join(f"{voter:x}" for voter in voters if voter in present)
            return f"of the {name} voters only {some or 'nobody'} ({len(voters)} there are)"
    return ""


class ClusterInvariants:
    """Checks what all nodes must agree on: leaders, votes, entries and commits."""

    def __init__(self, scheduler: Scheduler, history: RunHistory) -> None:
        self._scheduler = scheduler
        self._history = history
        self._leaders: dict[int, str] = {}
        self._votes: dict[tuple[int, int], int] = {}
        self._entries: dict[tuple[int, int], tuple[int, int]] = {}
        self._decided: dict[int, tuple[int, int]] = {}
        self._decided_in: dict[int, int] = {}
        self._disks: dict[int, DurableLog] = {}
        self.elections = 0
        self.last_election = 0
        self.newest = 0
        """The last index that any node has committed."""
        self.reads = 0
        """The number of linearizable reads that nodes were asked for."""

    def disk(self, node: int) -> DurableLog:
        """Return what is on a member's disk."""
        return self._disks.setdefault(node, DurableLog())

    def fail(self, checker: str, text: str) -> None:
        """Record a violation."""
        self._history.violation(checker, text)

    def appended(self, name: str, entry: Entry, previous_term: int) -> None:
        """Check log matching: equal index and term mean equal entries, and equal logs before."""
        mark = (crc32(entry.data, entry.kind), previous_term)
        known = self._entries.setdefault((entry.index, entry.term), mark)
        if known != mark:
            self.fail(
                "log matching",
                f"{name} has another entry {entry.index} of term {entry.term}, "
                "or another log before it",
            )

    def committed(self, name: str, entry: Entry, term: int, *, leads: bool) -> None:
        """Check state machine safety: all nodes commit the same entry at an index."""
        mark = (entry.term, crc32(entry.data, entry.kind))
        known = self._decided.get(entry.index)
        if known is None:
            self._decided[entry.index] = known = mark
            self.newest = max(self.newest, entry.index)
            if not leads:
                self.fail(
                    "state machine safety",
                    f"{name} committed entry {entry.index}, which no leader had committed",
                )
        if known != mark:
            self.fail(
                "state machine safety",
                f"{name} committed another entry {entry.index} (term {entry.term}) "
                f"than was committed before (term {known[0]})",
            )
        # The node's own term is at least the term in which the entry was committed first.
        if entry.index > self._decided_in.get(term, 0):
            self._decided_in[term] = entry.index

    def decides(self, name: str, raft: Raft, configuration: Configuration) -> None:
        """Check that a leader commits an entry of its own term, which a majority has on disk."""
        core = raft.core
        term = core.log.term(core.commit)
        if term is None:
            return
        if term != core.term:
            self.fail(
                "commitment",
                f"{name} leads term {core.term} and committed up to entry {core.commit} "
                f"of term {term} by counting",
            )
        holders = frozenset(
            node for node, disk in self._disks.items() if disk.holds(core.commit, term)
        )
        missing = without_majority(configuration, holders)
        if missing:
            self.fail(
                "commitment",
                f"{name} committed entry {core.commit} of term {term}, which {missing} "
                "had on their disks",
            )

    def voted(self, name: str, node: int, term: int, candidate: int) -> None:
        """Check that a member has only one durable vote in a term."""
        known = self._votes.setdefault((term, node), candidate)
        if known != candidate:
            self.fail(
                "one vote a term",
                f"{name} voted for {known:x} and for {candidate:x} in term {term}",
            )

    def leads(self, name: str, raft: Raft) -> None:
        """Check election safety and leader completeness of a new leader."""
        self.elections += 1
        self.last_election = self._scheduler.now
        core = raft.core
        other = self._leaders.setdefault(raft.term, name)
        if other != name:
            self.fail("election safety", f"{other} and {name} both lead term {raft.term}")
        voters = frozenset(
            node
            for (term, node), candidate in self._votes.items()
            if term == raft.term and candidate == core.node
        )
        missing = without_majority(core.configuration, voters)
        if missing:
            self.fail("election safety", f"{name} leads term {raft.term}, and {missing} voted so")
        log = core.log
        last = max((each for term, each in self._decided_in.items() if term < raft.term), default=0)
        if last > log.base_index:
            term = log.term(last)
            if term != self._decided[last][0]:
                self.fail(
                    "leader completeness",
                    f"{name} leads term {raft.term} without the committed entry {last}",
                )


class NodeInvariants:
    """Checks one node after each step. Its `step` replaces the group's `advance`."""

    def __init__(
        self, cluster: ClusterInvariants, name: str, group: RaftGroup, *, damaged: bool
    ) -> None:
        self._cluster = cluster
        self._name = name
        self._group = group
        self._raft = group.raft
        self._step = group.advance
        core = self._core = self._raft.core
        self._applied = group.applied_index
        self._term = core.term
        self._commit = core.commit
        self._leading = 0
        self._leading_last = 0
        self._led_since = 0
        self._configured_at = core.now
        self._configuration = core.configuration
        self._heard: dict[int, int] = {}
        self._asked: dict[int, tuple[int, int]] = {}
        """For each read: the last index that any node had committed before it, and the last round
        that had begun by then (-1: a follower asks its leader)."""
        self._rounds: dict[int, int] = {}
        """The last round of this term that each other member has answered."""
        self._disk = cluster.disk(core.node)
        for finding in self._disk.recovered(core):
            if not damaged:
                cluster.fail("nothing synced is lost", f"{name} starts, and {finding}")
        if not damaged:
            before = core.log.base_term
            for entry in core.log.between(core.log.first_index, core.log.last_index):
                cluster.appended(name, entry, before)
                before = entry.term
        self._note_vote()

    def step(self, event: Event) -> Output:
        """Let the node handle an event, then check what it did."""
        core, disk = self._core, self._disk
        if not disk.belongs_to(core):
            # The node is dead: this comes from cleaning up its tasks.
            return self._step(event)
        if type(event) is Receive:
            return self._receive(event)
        if type(event) is Persisted:
            disk.reported(event.ticket)
            self._note_vote()
        elif type(event) is Read:
            leads = core.role is LEADER
            self._cluster.reads += 1
            self._asked[event.context] = (self._cluster.newest, core.round if leads else -1)
        output = self._step(event)
        self._check(output)
        if type(event) is TimerFired and core.role is LEADER:
            self._check_heard(event.at)
        return output

    def _receive(self, event: Receive) -> Output:
        core, sender, message = self._core, event.sender, event.message
        self._heard[sender] = event.at
        if isinstance(message, _ROUNDED) and message.term == core.term:
            rounds = self._rounds
            if message.round > rounds.get(sender, 0):
                rounds[sender] = message.round
        if type(message) is not VoteRequest:
            output = self._step(event)
            self._check(output)
            return output
        before = (core.term, core.vote)
        output = self._step(event)
        self._check(output)
        self._check_vote(sender, message, before)
        return output

    def _note_vote(self) -> None:
        term, vote = self._disk.vote
        if vote:
            self._cluster.voted(self._name, self._core.node, term, vote)

    def _check(self, output: Output) -> None:
        core = self._core
        leads = core.role is LEADER
        led = leads or bool(self._leading)
        persist = output.persist
        if persist is not None:
            self._note_asked(persist)
        term, commit, applied = core.term, core.commit, self._group.applied_index
        if (
            core.durable > self._disk.last
            or term < self._term
            or commit < self._commit
            or applied < self._applied
        ):
            self._report_regress()
        self._applied = applied
        if leads:
            self._check_leader(output)
        else:
            self._leading = 0
        for entry in output.committed:
            self._cluster.committed(self._name, entry, term, leads=led)
        self._term, self._commit = term, commit
        if output.send:
            self._check_sent(output)
        if output.reads or output.failed_reads:
            self._check_reads(output)
        if output.configuration_changed or (persist is not None and persist.truncate_from):
            self._check_configurations()
        configuration = core.configurations[-1][1]
        if self._configuration is not configuration:
            self._configuration, self._configured_at = configuration, core.now

    def _note_asked(self, persist: Persist) -> None:
        log = self._core.log
        self._disk.asked(self._core, persist)
        for entry in persist.entries:
            self._cluster.appended(self._name, entry, log.term(entry.index - 1) or 0)

    def _report_regress(self) -> None:
        """Report an index or term that fell, or an entry that is taken for durable too early."""
        cluster, name, core = self._cluster, self._name, self._core
        if core.durable > self._disk.last:
            cluster.fail(
                "durable before told",
                f"{name} takes entry {core.durable} for durable, its disk holds {self._disk.last}",
            )
        if core.term < self._term or core.commit < self._commit:
            cluster.fail("monotonic state", f"{name}: term or commit index fell")
        if self._group.applied_index < self._applied:
            cluster.fail("monotonic state", f"{name}: its machine went back")

    def _check_sent(self, output: Output) -> None:
        """Check that no message promises more than is on disk."""
        for node, message in output.send:
            if type(message) is AppendReply and message.match > self._disk.last:
                self._cluster.fail(
                    "durable before told",
                    f"{self._name} told {node:x} of entry {message.match}, "
                    f"its disk holds {self._disk.last}",
                )
            elif (
                type(message) is VoteReply
                and message.granted
                and message.kind is not CampaignKind.PRE_VOTE
                and self._disk.vote != (message.term, node)
            ):
                self._cluster.fail(
                    "durable before told",
                    f"{self._name} voted for {node:x} in term {message.term} before that "
                    "was on its disk",
                )

    def _check_vote(self, candidate: int, request: VoteRequest, before: tuple[int, int]) -> None:
        """Check that a node votes only for logs as complete as its own (Raft paper 5.4.1)."""
        core = self._core
        own = (core.log.last_term, core.log.last_index)
        vote = (core.term, core.vote)
        granted = vote == (request.term, candidate) and vote != before
        if granted and (request.last_term, request.last_index) < own:
            self._cluster.fail(
                "complete logs lead",
                f"{self._name} voted for {candidate:x} in term {core.term}, whose log ends "
                f"with term {request.last_term} at {request.last_index}; its own ends with {own}",
            )

    def _check_leader(self, output: Output) -> None:
        core = self._core
        elected = self._leading != core.term
        if elected:
            self._leading, self._leading_last, self._led_since = core.term, 0, core.now
            self._rounds = {}
            self._cluster.leads(self._name, self._raft)
        truncates = output.persist is not None and output.persist.truncate_from
        if core.log.last_index < self._leading_last or truncates:
            self._cluster.fail(
                "leader append-only", f"{self._name} leads term {core.term} and cut its log"
            )
        self._leading_last = core.log.last_index
        if core.commit > self._commit:
            # A step commits by the configuration that was in force before it.
            in_force = core.configuration if elected else self._configuration
            self._cluster.decides(self._name, self._raft, in_force)

    def _check_reads(self, output: Output) -> None:
        """Check that a read sees everything that was committed before it began (thesis 6.4)."""
        for read in output.reads:
            newest, begun = self._asked.pop(read.context, (0, -1))
            if read.index < newest:
                self._cluster.fail(
                    "fresh reads",
                    f"{self._name} answers a read as of entry {read.index}; when it was asked, "
                    f"entry {newest} was committed",
                )
            if begun >= 0:
                self._check_confirmed(begun)
        for context in output.failed_reads:
            self._asked.pop(context, None)

    def _check_confirmed(self, begun: int) -> None:
        """Check that a majority has answered a round that began after the read."""
        core = self._core
        answered = [node for node, last in self._rounds.items() if last > begun]
        missing = without_majority(core.configuration, frozenset((*answered, core.node)))
        if missing:
            self._cluster.fail(
                "fresh reads",
                f"{self._name} answers a read after round {begun}, which {missing} confirmed",
            )

    def _check_heard(self, now: int) -> None:
        """Check that a leader that hears no majority has stepped down (thesis 6.2)."""
        core = self._core
        since = now - SILENCE_TIMEOUTS * core.config.election_ns
        if max(self._led_since, self._configured_at) >= since:
            return
        heard = [node for node, at in self._heard.items() if at >= since]
        missing = without_majority(core.configuration, frozenset((*heard, core.node)))
        if missing:
            self._cluster.fail(
                "check quorum", f"{self._name} still leads term {core.term}, and hears {missing}"
            )

    def _check_configurations(self) -> None:
        core = self._core
        for finding in missing_configurations(core):
            self._cluster.fail("configuration safety", f"{self._name}: {finding}")
        configurations = core.configurations
        for (_, before), (index, after) in pairwise(configurations):
            if before.members and not _may_follow(before, after):
                self._cluster.fail(
                    "configuration safety",
                    f"{self._name}: the configuration at entry {index} does not follow safely",
                )
        pending = [index for index, _ in configurations if index > core.commit]
        if core.role is LEADER and len(pending) > 1:
            self._cluster.fail(
                "configuration safety", f"{self._name} has two changes of members under way"
            )


def _may_follow(before: Configuration, after: Configuration) -> bool:
    """Whether every quorum of one configuration shares a member with every quorum of the other."""
    if before.voters == after.voters and before.outgoing == after.outgoing:
        return True
    if after.joint:
        return not before.joint and after.outgoing == before.voters
    return before.joint and after.voters == before.voters


class RaftObserver:
    """Attaches the checks to all nodes of a simulation, and compares what the nodes apply."""

    def __init__(self, scheduler: Scheduler, history: RunHistory) -> None:
        self._scheduler = scheduler
        self.history = history
        self.cluster = ClusterInvariants(scheduler, history)
        self._chains: dict[int, tuple[str, int]] = {0: ("", 0)}
        self._revision = 1
        self.replicas: dict[str, KeyValueMachine] = {}

    def attach(
        self, name: str, group: RaftGroup, machine: KeyValueMachine, *, damaged: bool
    ) -> None:
        """Check a node from its first step on. With `damaged`, its disk may have lost data."""
        watched = NodeInvariants(self.cluster, name, group, damaged=damaged)
        group.advance = watched.step
        self.replicas[name] = machine

        def applied(index: int, before: int, outcomes: Sequence[Any]) -> None:
            self._applied(name, index, machine, before, outcomes)

        group.machine = _ObservedMachine(group.machine, machine, applied)

    def fail(self, checker: str, text: str) -> None:
        """Record a violation."""
        self.history.violation(checker, text)

    def _applied(
        self,
        name: str,
        index: int,
        machine: KeyValueMachine,
        before: int,
        outcomes: Sequence[Any],
    ) -> None:
        revision = machine.revision
        changes = machine.history.changes(before + 1, 1 << 30) if revision > before else []
        mark = crc32(b"".join(map(encode_outcomes, outcomes)), revision)
        for kv in changes:
            mark = crc32(kv.key, crc32(kv.value, mark ^ kv.mod_revision))
        known = self._chains.get(index)
        if known is None:
            self._chains[index] = (name, mark)
            if revision > self._revision:
                self._revision = revision
                now = self._scheduler.now
                self.history.changes.extend(Change(kv.mod_revision, now, kv) for kv in changes)
        elif known[1] != mark:
            self.fail(
                "replicas agree",
                f"{name} made something else of entry {index} than {known[0]} did",
            )


class _ObservedMachine:
    """Replaces a group's machine, and reports the result of each entry."""

    def __init__(
        self,
        inner: ReplicatedMachine,
        machine: KeyValueMachine,
        applied: Callable[[int, int, Sequence[Any]], None],
    ) -> None:
        self._machine = machine
        self._inner = inner
        self._applied = applied
        self.pack = inner.pack
        self.capture = inner.capture
        self.restore = inner.restore

    def apply(self, index: int, data: bytes) -> Sequence[Any]:
        """Apply one entry; return the outcome of each submission."""
        before = self._machine.revision
        outcomes = self._inner.apply(index, data)
        self._applied(index, before, outcomes)
        return outcomes
