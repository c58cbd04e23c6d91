"""Coordinates reads and writes of serial maps (compare-and-set): each key's changes run in Paxos.

Invariant: changes of one key that arrive at this node run one after the other, because concurrent
proposers only slow each other down.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, TypeAlias

from quorate.dht.admission import Admission
from quorate.dht.messages import (
    Decision,
    PaxosReply,
    PaxosRequest,
    Reply,
    StoredValue,
    decode_stored,
)
from quorate.dht.requests import NEVER, Found, Version
from quorate.dht.server.coordinator import Coordinator
from quorate.kv.commands import Refusal, RefusalCode
from quorate.protocol.leaderless.messages import COUNT_BITS
from quorate.protocol.paxos import (
    Abandon,
    Ballot,
    Drawn,
    Ending,
    Keep,
    Operation,
    Output,
    Proposal,
    Proposer,
    Purpose,
    Receive,
    Result,
    TimerFired,
    Write,
)
from quorate.protocol.paxos.messages import Outcome
from quorate.protocol.paxos.step import Ask
from quorate.runtime.ports import Randomness

SECOND: Final = 1_000_000_000
CALL_TIMEOUT_NS: Final = 4 * SECOND
CLOCK_AHEAD_MS: Final = 3_600_000
"""How far a client's clock may be ahead of this node's clock."""
_NO_MAJORITY: Final = (
    "no majority of the key's owners answered in time: the change may have happened, at most once"
)
_BUSY: Final = Refusal(RefusalCode.UNAVAILABLE, "the node has too many operations on serial maps")

Decided: TypeAlias = Callable[[Write | Keep | Abandon], None]
Decide: TypeAlias = Callable[[StoredValue | None, Decided], None]
"""Gets the current value, and calls its second argument with the decision, at once or later."""
Done: TypeAlias = Callable[["Ending | Refusal"], None]


class SerialCoordinator:
    """Runs Paxos proposers; changes of one key run one at a time."""

    def __init__(self, coordinator: Coordinator, randomness: Randomness) -> None:
        self.coordinator = coordinator
        self.jitter = partial(randomness.uniform, 0.0, 1.0)
        self.admission = Admission()
        self._queues: dict[bytes, deque[_Run]] = {}

    def change(
        self, operation: Operation, key: bytes, decide: Decide, done: Done, epoch: int = 0
    ) -> None:
        """Write the value that `decide` chooses. A repeated operation is carried out once.

        It fails if the map is dropped after `epoch`, unless that is 0.
        """
        run = _Run(self, Purpose.WRITE, operation, key, decide, done)
        run.client_epoch = epoch
        self._queue(run)

    def read_all(
        self, keys: Sequence[bytes], done: Callable[[Sequence[Found | None] | Refusal], None]
    ) -> None:
        """Read the current value of each key (linearizable)."""
        found: list[Found | None] = [None] * len(keys)
        left = len(keys)
        refused = False

        def read(place: int, outcome: Ending | Refusal) -> None:
            nonlocal left, refused
            left -= 1
            if refused:
                return
            if isinstance(outcome, Refusal):
                refused = True
                done(Refusal(RefusalCode.UNAVAILABLE, outcome.message))
                return
            decided = outcome.current
            if decided is not None:
                known = found_in(decided)
                found[place] = known if self.value_of(decided) else known._replace(value=None)
            if not left:
                done(found)

        for place, key in enumerate(keys):
            run = _Run(self, Purpose.READ, Operation(0, 0), key, _keep, partial(read, place))
            run.ask_to_begin()

    def finish(self, key: bytes, done: Done, holders: Sequence[int] = ()) -> None:
        """Complete an unfinished change of a key, and tell all its owners the last decision.

        The `holders` of a record are asked first: a majority may have purged a deletion that one
        of them has kept, and would see nothing to repair.
        """
        run = _Run(self, Purpose.REPAIR, Operation(0, 0), key, _keep, done)
        run.asks_first = holders
        self._queue(run)

    def value_of(self, proposal: Proposal | None) -> StoredValue | None:
        """Return the value of a decision; None if it was a deletion, or the value has expired."""
        if proposal is None or proposal.value is None:
            return None
        held = decode_stored(proposal.value)
        expired = 0 < held.expires_ms <= self.coordinator.clock.now_ms
        return None if expired else held

    def next_after(self, run: _Run) -> None:
        """Start the next operation on a key after one has ended."""
        queue = self._queues[run.key]
        queue.popleft()
        if queue:
            queue[0].ask_to_begin()
        else:
            del self._queues[run.key]

    def _queue(self, run: _Run) -> None:
        queue = self._queues.setdefault(run.key, deque())
        queue.append(run)
        if len(queue) == 1:
            run.ask_to_begin()


class _Run:
    """One operation on one key; repeated if the key's owners change meanwhile."""

    def __init__(
        self,
        serial: SerialCoordinator,
        purpose: Purpose,
        operation: Operation,
        key: bytes,
        decide: Decide,
        done: Done,
    ) -> None:
        self.key = key
        self.purpose = purpose
        self.asks_first: Sequence[int] = ()
        self.client_epoch = 0
        self._has_proposed = False
        self._serial = serial
        self._coordinator = serial.coordinator
        self._operations = serial.coordinator.operations
        self._operation = operation
        self._decide = decide
        self._done = done
        self._number = 0
        self._epoch = 0
        self._until = 0
        self._ended = False
        self._asked: Ask | None = None
        self._proposer: Proposer

    def ask_to_begin(self) -> None:
        """Begin once the node has room for it, unless that takes as long as a whole call may."""
        if self._serial.admission.try_begin(self):
            self.begin()
            return
        now = self._operations.now
        until = now() + CALL_TIMEOUT_NS
        self._serial.admission.wait(
            self, lambda: self.begin() if now() < until else self._end(_BUSY)
        )

    def begin(self) -> None:
        """Start a proposer, or start another one under a new placement."""
        if self.client_epoch and self._coordinator.drops.dropped_since(self.key, self.client_epoch):
            code = RefusalCode.OUTCOME_UNKNOWN if self._has_proposed else RefusalCode.UNAVAILABLE
            # Not recursively: the whole queue of the key may end like this.
            asyncio.get_running_loop().call_soon(self._end, Refusal(code, "the map was dropped"))
            return
        self._until = self._until or self._operations.now() + CALL_TIMEOUT_NS
        self._operations.begin(self._make)

    def _make(self, number: int) -> _Run:
        placement = self._coordinator.placement()
        owners = placement.owners(self.key)
        self._number, self._epoch = number, placement.epoch
        preference = self._operations.preference(owners)
        if self.asks_first:
            preference = sorted(preference, key=lambda node: node not in self.asks_first)
        self._proposer = Proposer(
            self.purpose,
            self._operation,
            epoch=placement.epoch,
            voters=owners,
            jitter=self._serial.jitter,
            preference=preference,
            follows=self._operations.go_on(self.key) if self.purpose is Purpose.WRITE else None,
        )
        return self

    def on_reply(self, at: int, sender: int, reply: Reply) -> None:
        if isinstance(reply, PaxosReply):
            self._take(self._proposer.step(Receive(at, sender, reply.reply)))

    def time_out(self, at: int) -> None:
        if at < self._until:
            self._take(self._proposer.step(TimerFired(at, self._operations.patience())))
            return
        self._operations.end(self._number)
        self._end(Refusal(RefusalCode.OUTCOME_UNKNOWN, _NO_MAJORITY))

    def _drawn(self, ballot: Ballot) -> None:
        self._take(self._proposer.step(Drawn(self._operations.now(), ballot)))

    def _take(self, output: Output) -> None:
        operations, number = self._operations, self._number
        operations.wake(number, min(output.deadline or self._until, self._until))
        for node, request in output.send:
            operations.send(node, PaxosRequest(number, self.key, request))
        for node, decided in output.tell:
            operations.tell(node, Decision(self.key, decided, self._epoch))
        if output.draw_above is not None:
            self._coordinator.clock.draw(output.draw_above.number, self._drawn)
        if output.ask is not None:
            self._answer(output.ask)
        if output.settled:
            operations.end(number)
        if output.ending is not None:
            self._finish(output.ending)

    def _answer(self, ask: Ask) -> None:
        self._asked = ask
        self._decide(self._serial.value_of(ask.current), partial(self._decided, ask))

    def _decided(self, ask: Ask, decision: Write | Keep | Abandon) -> None:
        if self._asked is ask and not self._ended:
            self._has_proposed |= isinstance(decision, Write)
            self._take(self._proposer.step(decision))

    def _finish(self, ending: Ending) -> None:
        if ending.result is not Result.MOVED:
            self._end(ending)
            return
        refusal = Refusal(RefusalCode.OUTCOME_UNKNOWN, _NO_MAJORITY)
        self._coordinator.when_known(
            ending.epoch, self._until, self.begin, lambda: self._end(refusal)
        )

    def _end(self, outcome: Ending | Refusal) -> None:
        if self._ended:
            return
        self._ended = True
        self._serial.admission.ended(self)
        self._done(outcome)
        if self.purpose is not Purpose.READ:
            self._serial.next_after(self)


def found_in(decided: Proposal) -> Found:
    """Return the value and version of a decision, even if the value has expired since."""
    held = StoredValue(b"") if decided.value is None else decode_stored(decided.value)
    value = None if decided.value is None else held.value
    return Found(value, version_of(decided), held.expires_ms)


def version_of(decided: Proposal | None) -> Version:
    """Return the version of a decision."""
    return NEVER if decided is None else Version(decided.version.number, decided.version.node)


def outcome_of(decided: Proposal | None, operation: Operation) -> Outcome:
    """Return the outcome of an operation, even if others have changed the key since."""
    outcomes = () if decided is None else decided.outcomes
    ours = (each for each in outcomes if each.operation == operation and each.applied)
    return next(ours, Outcome(operation, applied=False))


def clock_refusal(operation: Operation, now_ms: int) -> Refusal | None:
    """Return a refusal if a client's clock, by which it numbers operations, is far ahead."""
    if (operation.number >> COUNT_BITS) <= now_ms + CLOCK_AHEAD_MS:
        return None
    message = "clock skew: your clock is more than an hour ahead of this node's; correct it"
    return Refusal(RefusalCode.INVALID_REQUEST, message)


def forgotten() -> Refusal:
    """Return the refusal for an operation so old that its outcome is no longer stored."""
    message = "this operation is too old: its outcome is no longer known"
    return Refusal(RefusalCode.OUTCOME_UNKNOWN, message)


def _keep(_: StoredValue | None, decided: Decided) -> None:
    decided(Keep(0))
