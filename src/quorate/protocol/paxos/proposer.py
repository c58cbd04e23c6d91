"""The Paxos proposer: carries out one read or write of a key (`Proposer.step(event) -> Output`).

A read asks a quorum for its state. If there is no unfinished proposal, it is done. It needs no
promises, so reads don't disturb each other or writers, and cost no sync. Otherwise it continues
like a write: a proposer that finds another's accepted proposal finishes that one first.

Each key also remembers the outcomes of operations, one per caller. One is enough, since a caller
starts an operation on a key only when it knows the outcome of its last one there.

A proposal that another proposer finishes keeps its first ballot as its *stamp*, so a value has the
same version everywhere.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Sequence
from itertools import chain

import msgspec

from quorate.protocol.paxos.messages import (
    NO_BALLOT,
    Ballot,
    Known,
    Look,
    Operation,
    OtherEpoch,
    Outcome,
    Prepare,
    Proposal,
    Propose,
    Refused,
    Request,
    next_ballot,
)
from quorate.protocol.paxos.step import (
    Abandon,
    Ask,
    Drawn,
    Ending,
    Event,
    Keep,
    Output,
    Purpose,
    Receive,
    Result,
    TimerFired,
    Write,
)
from quorate.protocol.quorum import VoteResult, Voters, has_quorum, vote_result

MILLISECOND = 1_000_000

RETRY_NS = 100 * MILLISECOND
"""The time after which a request is sent again to replicas that have not answered."""
BACKOFF_NS = 2 * MILLISECOND
"""The base of the longest wait after a conflict with another proposer; it doubles each time."""
_DOUBLINGS_MAX = 7
OUTCOMES_MAX = 256
"""How many callers' outcomes a key remembers: at most about 5 KiB."""


class KnownOutcome(enum.Enum):
    """What a key's outcomes say about an operation."""

    APPLIED = enum.auto()
    ABANDONED = enum.auto()
    NOT_APPLIED = enum.auto()
    """It has not happened so far."""
    FORGOTTEN = enum.auto()
    """It is too old: its outcome is no longer stored, so it may have happened."""


_ENDINGS = {
    KnownOutcome.APPLIED: Result.APPLIED,
    KnownOutcome.ABANDONED: Result.ABANDONED,
    KnownOutcome.FORGOTTEN: Result.FORGOTTEN,
}


class _Phase(enum.Enum):
    WAITING = enum.auto()
    LOOKING = enum.auto()
    DRAWING = enum.auto()
    PREPARING = enum.auto()
    ASKING = enum.auto()
    PROPOSING = enum.auto()
    ENDED = enum.auto()


class Proposer:
    """Carries out one operation. Report `TimerFired` to start it.

    `voters` are the replicas: one set, or two while the placement changes. `preference` lists all
    replicas in the order in which to ask them. Only as many as a quorum needs are asked, as long as
    they answer; all are told the decision. `jitter` returns random numbers from [0, 1).

    `follows` is the last decision, if `go_on` has allowed to propose directly after it. This skips
    the prepare phase, unless another proposer has come between.

    To give up, the host simply stops calling `step`. To find out the outcome later, it starts a
    write with the same `operation` and answers `Output.ask` with `Abandon`.
    """

    def __init__(  # noqa: PLR0913  the operation, the replicas and the last decision
        self,
        purpose: Purpose,
        operation: Operation,
        *,
        epoch: int,
        voters: Voters,
        jitter: Callable[[], float],
        preference: Sequence[int] = (),
        follows: Proposal | None = None,
    ) -> None:
        self._purpose = purpose
        self._operation = operation
        self._epoch = epoch
        self._voters = voters
        self._replicas = preference or list(dict.fromkeys(chain.from_iterable(voters)))
        self._first = self._replicas
        for count in range(1, len(self._replicas)):
            if has_quorum(voters, self._replicas[:count]):
                self._first = self._replicas[:count]
                break
        self._jitter = jitter
        self._now = 0
        self._phase = _Phase.WAITING
        self._looks = purpose is Purpose.READ
        self._contests = 0
        # Every stamp gets a higher number than its operation, so a floor is above both or neither.
        self._seen = Ballot(operation.number, 0, 0)
        self._follows = follows
        if follows is not None:
            self._seen = max(self._seen, follows.stamp)
        self._ballot = NO_BALLOT
        self._stamp = NO_BALLOT
        self._attempt = 0
        self._request: Request | None = None
        self._votes: dict[int, bool] = {}
        self._known: dict[int, Known] = {}
        self._current: Proposal | None = None
        self._output = Output()

    def step(self, event: Event) -> Output:
        """Take one event; return everything that follows from it."""
        self._now = event.at
        match event:
            case Receive():
                self._receive(event)
            case TimerFired():
                self._time_out(event)
            case Drawn():
                self._take_ballot(event)
            case Keep():
                self._keep()
            case Abandon():
                self._abandon()
            case _:
                self._write(event)
        output = self._output
        self._output = Output(deadline=output.deadline)
        return output

    def _enter(self, phase: _Phase, request: Request | None = None) -> None:
        """Start a phase. A request is sent again until enough replicas have answered."""
        self._phase = phase
        self._request = request
        self._votes = {}
        self._output.deadline = 0
        if request is not None:
            self._send(self._first)

    def _send(self, replicas: Sequence[int]) -> None:
        assert self._request is not None
        self._output.deadline = self._now + RETRY_NS
        for node in replicas:
            if node not in self._votes:
                self._output.send.append((node, self._request))

    def _next_attempt(self) -> int:
        """Return a new number, which matches answers to their request."""
        self._attempt += 1
        return self._attempt

    def _begin(self) -> None:
        self._known = {}
        if self._looks:
            self._enter(_Phase.LOOKING, Look(self._epoch, self._next_attempt()))
        else:
            self._enter(_Phase.DRAWING)
            self._output.draw_above = self._seen

    def _back_off(self) -> None:
        """Wait a random time, so that the other proposer can finish."""
        self._contests += 1
        longest = BACKOFF_NS << min(self._contests, _DOUBLINGS_MAX)
        self._enter(_Phase.WAITING)
        self._output.deadline = self._now + int(self._jitter() * longest)

    def _end(self, result: Result) -> None:
        self._output.ending = Ending(result, self._current)
        self._finish()

    def _finish(self) -> None:
        self._enter(_Phase.ENDED)
        self._output.settled = True

    def _time_out(self, event: TimerFired) -> None:
        if self._phase is _Phase.WAITING:
            self._begin()
        elif False in self._votes.values():
            # With one refusal and one replica down, there is no majority for or against.
            self._back_off()
        elif self._request is not None:
            self._send(self._replicas)
            self._output.deadline = max(self._output.deadline, event.at + event.patience_ns)

    def _take_ballot(self, event: Drawn) -> None:
        if self._phase is not _Phase.DRAWING:
            return
        self._ballot = self._stamp = event.ballot
        if self._follows is None:
            request = Prepare(self._epoch, self._next_attempt(), event.ballot)
            self._enter(_Phase.PREPARING, request)
        else:
            self._current, self._follows = self._follows, None
            self._ballot = next_ballot(self._current.ballot)
            self._ask()

    def _receive(self, event: Receive) -> None:
        reply = event.reply
        if self._request is None or reply.attempt != self._attempt:
            return
        if isinstance(reply, OtherEpoch):
            if reply.epoch > self._epoch:
                self._output.ending = Ending(Result.MOVED, epoch=reply.epoch)
                self._finish()
            return
        if isinstance(reply, Refused):
            self._seen = max(self._seen, reply.promised)
        elif isinstance(reply, Known):
            self._known[event.sender] = reply
        self._votes[event.sender] = not isinstance(reply, Refused)
        result = vote_result(self._voters, self._votes)
        if result is VoteResult.WON:
            self._go_on()
        elif result is VoteResult.LOST:
            self._back_off()
        elif isinstance(reply, Refused):
            self._send([node for node in self._replicas if node not in self._first])

    def _go_on(self) -> None:
        """Continue after a quorum has answered the request of the current phase."""
        if self._phase is _Phase.LOOKING:
            self._have_looked()
        elif self._phase is _Phase.PREPARING:
            self._have_promises()
        else:
            self._have_accepted()

    @property
    def _purged(self) -> int:
        return max((known.purged for known in self._known.values()), default=0)

    def _find_unfinished(self) -> Proposal | None:
        """Set `_current` to the last decision; return a later proposal that may be decided."""
        decisions = [known.decided for known in self._known.values() if known.decided]
        proposals = [known.accepted for known in self._known.values() if known.accepted]
        self._current = max(decisions, key=lambda each: each.ballot, default=None)
        last = max(proposals, key=lambda each: each.ballot, default=None)
        if last is None:
            return None
        current = self._current
        if current and (last.ballot <= current.ballot or last.stamp == current.stamp):
            return None
        holders = [
            node
            for node, known in self._known.items()
            if known.accepted and known.accepted.ballot == last.ballot and not known.adopted
        ]
        if has_quorum(self._voters, holders):
            self._current = last
            return None
        return last

    def _have_looked(self) -> None:
        if self._find_unfinished() is None:
            self._end(Result.READ)
        else:
            self._looks = False
            self._begin()

    def _have_promises(self) -> None:
        unfinished = self._find_unfinished()
        if unfinished is None and self._purpose is Purpose.REPAIR:
            unfinished = self._current
        if unfinished is not None:
            self._propose(msgspec.structs.replace(unfinished, ballot=self._ballot))
        elif self._purpose is not Purpose.WRITE:
            self._end(Result.READ)
        elif self._current is not None and self._current.stamp > self._ballot:
            # Its proposer continued with an old ballot, and its clock is ahead of this node's.
            self._seen = self._current.stamp
            self._begin()
        else:
            self._ask()

    def _ask(self) -> None:
        """Ask the host for the new value, unless the operation was already decided."""
        known = outcome_of(self._current, self._operation, self._purged)
        if known is KnownOutcome.NOT_APPLIED:
            self._enter(_Phase.ASKING)
            self._output.ask = Ask(self._current)
        else:
            self._end(_ENDINGS[known])

    def _write(self, event: Write) -> None:
        outcome = Outcome(self._operation, applied=True, stamp=self._stamp, result=event.result)
        self._decide(event.value, outcome)

    def _keep(self) -> None:
        if self._phase is not _Phase.ASKING:
            return
        if self._known:
            self._end(Result.KEPT)
        else:
            # No replica was asked yet, so there may be a later decision.
            self._begin()

    def _abandon(self) -> None:
        value = None if self._current is None else self._current.value
        self._decide(value, Outcome(self._operation, applied=False, stamp=self._stamp))

    def _decide(self, value: bytes | None, outcome: Outcome) -> None:
        if self._phase is _Phase.ASKING:
            self._propose(propose_next(self._current, self._ballot, value, outcome, self._purged))

    def _propose(self, proposal: Proposal) -> None:
        self._current = proposal
        request = Propose(self._epoch, self._next_attempt(), proposal)
        self._enter(_Phase.PROPOSING, request)

    def _have_accepted(self) -> None:
        """Tell the replicas the decision, then end, or start over if it was another's proposal."""
        decision = self._current
        assert decision is not None, "something was proposed"
        self._output.tell = [(node, decision) for node in self._replicas]
        if self._purpose is not Purpose.WRITE:
            self._end(Result.READ)
        elif decision.stamp != self._stamp:
            self._begin()
        else:
            self._end(_ENDINGS[outcome_of(decision, self._operation)])


# The outcomes of operations, which are stored with each key's value.


def outcome_of(decided: Proposal | None, operation: Operation, purged: int = 0) -> KnownOutcome:
    """Return the outcome of an operation, as of the decision `decided`.

    Without a decision, the key may have been deleted and purged, with all outcomes up to the number
    `purged`.
    """
    if decided is None:
        return KnownOutcome.FORGOTTEN if operation.number <= purged else KnownOutcome.NOT_APPLIED
    for outcome in decided.outcomes:
        if outcome.operation == operation:
            return KnownOutcome.APPLIED if outcome.applied else KnownOutcome.ABANDONED
        if outcome.operation.caller == operation.caller:
            moved_on = outcome.operation.number > operation.number
            return KnownOutcome.FORGOTTEN if moved_on else KnownOutcome.NOT_APPLIED
    too_old = operation.number <= decided.forgotten
    return KnownOutcome.FORGOTTEN if too_old else KnownOutcome.NOT_APPLIED


def propose_next(
    before: Proposal | None, ballot: Ballot, value: bytes | None, outcome: Outcome, purged: int
) -> Proposal:
    """Return the proposal after the decision `before`, which includes its operation's outcome."""
    caller = outcome.operation.caller
    earlier = () if before is None else before.outcomes
    kept = [*(each for each in earlier if each.operation.caller != caller), outcome]
    dropped = kept[:-OUTCOMES_MAX]
    forgotten = purged if before is None else before.forgotten
    return Proposal(
        ballot,
        outcome.stamp,
        value,
        tuple(kept[-OUTCOMES_MAX:]),
        max([forgotten, *(each.operation.number for each in dropped)]),
        outcome.stamp if outcome.applied else NO_BALLOT if before is None else before.version,
    )
