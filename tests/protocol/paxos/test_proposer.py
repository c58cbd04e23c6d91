"""The Paxos proposer, with three replicas that the test controls."""

from __future__ import annotations

from quorate.protocol.paxos import (
    NO_BALLOT,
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
    Register,
    Result,
    TimerFired,
    Write,
    answer,
    note,
)
from quorate.protocol.paxos.messages import Look, OtherEpoch, Prepare, Propose, Refused, next_ballot
from quorate.protocol.paxos.proposer import RETRY_NS
from quorate.protocol.paxos.step import Ask, Event

ME = Operation(1, 100)


def decided(number: int, value: bytes | None = b"old") -> Proposal:
    return Proposal(Ballot(number, 9, 0), Ballot(number, 9, 0), value)


class Case:
    """An operation, and replicas 1 to 3 that answer at once unless they are down."""

    def __init__(
        self, purpose: Purpose, *registers: Register, follows: Proposal | None = None
    ) -> None:
        self.registers = dict(enumerate(registers or (Register(),) * 3, 1))
        self.down: set[int] = set()
        self.at = 0
        self.proposer = Proposer(
            purpose, ME, epoch=0, voters=((1, 2, 3),), jitter=lambda: 0.5, follows=follows
        )
        self.rounds: list[type] = []
        self.resent: list[int] = []
        self.asked: list[Ask] = []
        self.settled = False
        self.endings: list[tuple[Result, bytes | None]] = []
        self.output = self.step(TimerFired(0))

    def step(self, event: Event) -> Output:
        """Take an event, and all that follows from it at once."""
        output = self.output = self.proposer.step(event)
        if output.ending is not None:
            current = output.ending.current
            self.endings.append((output.ending.result, current.value if current else None))
        self.settled |= output.settled
        if output.ask is not None:
            self.asked.append(output.ask)
        if output.send:
            self.rounds.append(type(output.send[0][1]))
            self.resent = [node for node, _ in output.send]
        for node, request in output.send:
            if node not in self.down:
                register, reply = answer(self.registers[node], request, epoch=0, floor=NO_BALLOT)
                self.registers[node] = register
                self.step(Receive(self.at, node, reply))
        for node, decision in output.tell:
            if node not in self.down:
                self.registers[node] = note(self.registers[node], decision, floor=NO_BALLOT)
        if output.draw_above is not None:
            self.step(Drawn(self.at, Ballot(output.draw_above.number + 1, 1, 0)))
        return self.output

    def wait(self) -> None:
        self.at = self.output.deadline
        self.step(TimerFired(self.at))


def test_a_read_without_conflicts_takes_one_round_and_changes_nothing() -> None:
    register = Register(Ballot(7, 9, 0), None, decided(7))
    case = Case(Purpose.READ, register, register, register)
    assert case.rounds == [Look]
    assert case.endings == [(Result.READ, b"old")]
    assert set(case.registers.values()) == {register}


def test_one_replica_alone_is_a_quorum() -> None:
    proposer = Proposer(Purpose.READ, ME, epoch=0, voters=((1,),), jitter=lambda: 0.5, follows=None)
    assert [node for node, _ in proposer.step(TimerFired(0)).send] == [1]


def test_a_read_returns_a_value_that_a_quorum_has_accepted() -> None:
    register = Register(Ballot(7, 9, 0), decided(7))
    case = Case(Purpose.READ, register, register, Register())
    assert case.rounds == [Look]
    assert case.endings == [(Result.READ, b"old")]


def test_a_read_does_not_count_a_copied_vote() -> None:
    voted = Register(Ballot(7, 9, 0), decided(7))
    copied = Register(Ballot(7, 9, 0), decided(7), adopted=True)
    case = Case(Purpose.READ, voted, copied, Register())
    assert case.rounds == [Look, Prepare, Propose]
    assert case.endings == [(Result.READ, b"old")]


def test_a_read_finishes_a_proposal_that_may_be_decided() -> None:
    case = Case(Purpose.READ, Register(Ballot(7, 9, 0), decided(7)), Register(), Register())
    assert case.rounds == [Look, Prepare, Propose]
    assert case.endings == [(Result.READ, b"old")]
    held = case.registers[3].decided
    assert held is not None
    assert (held.stamp, held.ballot.node) == (Ballot(7, 9, 0), 1)


def test_a_write_asks_for_the_new_value_and_ends_when_it_is_accepted() -> None:
    case = Case(Purpose.WRITE)
    assert case.asked == [Ask(None)]
    case.step(Write(0, b"new"))
    assert case.rounds == [Prepare, Propose]
    assert case.endings == [(Result.APPLIED, b"new")]
    assert case.settled


def test_the_last_proposer_skips_the_prepare_phase() -> None:
    last = decided(7)
    register = Register(last.ballot, None, last)
    case = Case(Purpose.WRITE, register, register, register, follows=last)
    assert case.asked == [Ask(last)]
    case.step(Write(0, b"new"))
    assert case.rounds == [Propose]
    assert case.endings == [(Result.APPLIED, b"new")]
    (held,) = {each.decided for each in case.registers.values()}
    assert held is not None
    assert held.ballot == next_ballot(last.ballot)
    assert held.stamp.number > ME.number


def test_an_overtaken_proposer_notices_it_before_it_answers() -> None:
    last, newer = decided(7), decided(8, b"newer")
    register = Register(newer.ballot, None, newer)
    writing = Case(Purpose.WRITE, register, register, register, follows=last)
    writing.step(Write(0, b"new"))
    assert writing.endings == []
    writing.wait()
    assert writing.asked == [Ask(last), Ask(newer)]

    keeping = Case(Purpose.WRITE, register, register, register, follows=last)
    keeping.step(Keep(0))
    assert keeping.asked == [Ask(last), Ask(newer)]
    keeping.step(Keep(0))
    assert keeping.endings == [(Result.KEPT, b"newer")]


def test_a_late_clock_still_gives_a_later_version() -> None:
    ahead = Proposal(Ballot(7, 9, 0, 3), Ballot(5000, 9, 0), b"old")
    register = Register(ahead.ballot, None, ahead)
    case = Case(Purpose.WRITE, register, register, register)
    case.step(Write(0, b"new"))
    (held,) = {each.decided for each in case.registers.values()}
    assert held is not None
    assert held.stamp > ahead.stamp


def test_only_a_quorum_is_asked_while_it_answers() -> None:
    case = Case(Purpose.WRITE)
    assert case.resent == [1, 2]
    case.down = {2}
    case.step(Write(0, b"new"))
    assert case.endings == []
    case.wait()
    assert case.endings == [(Result.APPLIED, b"new")]


def test_a_condition_that_does_not_hold_writes_nothing() -> None:
    case = Case(Purpose.WRITE)
    case.step(Keep(0))
    case.step(Keep(0))
    case.step(Write(0, b"late"))
    assert case.endings == [(Result.KEPT, None)]
    assert case.rounds == [Prepare]


def test_the_outcome_of_a_lost_write_can_be_found_out() -> None:
    lost = Case(Purpose.WRITE)
    lost.down = {2, 3}
    lost.step(Write(0, b"new"))
    assert lost.endings == []
    asking = Case(Purpose.WRITE, *lost.registers.values())
    assert asking.endings == [(Result.APPLIED, b"new")]

    other = Case(Purpose.WRITE, Register(), *list(lost.registers.values())[1:])
    other.step(Abandon(0))
    assert other.endings == [(Result.ABANDONED, None)]
    late = Case(Purpose.WRITE, *other.registers.values())
    assert late.endings == [(Result.ABANDONED, None)]


def test_only_silent_replicas_are_asked_again() -> None:
    case = Case(Purpose.WRITE)
    case.down = {1, 2, 3}
    case.step(Write(0, b"new"))
    assert case.output.deadline == RETRY_NS
    case.down = {2, 3}
    case.wait()
    case.down = set()
    case.wait()
    assert case.resent == [2, 3]
    assert case.endings == [(Result.APPLIED, b"new")]


def test_a_busy_host_stretches_the_pause_between_retries() -> None:
    case = Case(Purpose.WRITE)
    case.down = {1, 2, 3}
    case.step(Write(0, b"new"))
    assert case.step(TimerFired(RETRY_NS, patience_ns=1)).deadline == 2 * RETRY_NS
    assert case.step(TimerFired(2 * RETRY_NS, patience_ns=5 * RETRY_NS)).deadline == 7 * RETRY_NS


def test_after_a_conflict_a_proposer_waits_and_uses_a_higher_ballot() -> None:
    rival = Register(Ballot(500, 9, 0))
    case = Case(Purpose.WRITE, rival, rival, Register())
    assert set(case.rounds) == {Prepare}
    assert 0 < case.output.deadline < RETRY_NS
    case.wait()
    assert case.asked == [Ask(None)]
    assert case.registers[1].promised > rival.promised


def test_with_one_refusal_and_one_replica_down_it_tries_again() -> None:
    case = Case(Purpose.WRITE)
    case.down = {1, 2, 3}
    case.step(Write(0, b"new"))
    attempt = 2
    case.step(Receive(0, 1, Refused(attempt, Ballot(500, 9, 0))))
    case.down = {3}
    case.wait()
    case.wait()
    case.step(Write(0, b"new"))
    assert case.endings == [(Result.APPLIED, b"new")]


def test_a_new_placement_ends_an_unfinished_operation() -> None:
    case = Case(Purpose.WRITE)
    case.down = {1, 2, 3}
    case.step(Write(0, b"new"))
    case.step(Receive(0, 1, OtherEpoch(2, epoch=4)))
    assert case.output.ending == Ending(Result.MOVED, epoch=4)
    assert case.settled


def test_a_repair_sends_the_decision_unchanged_to_a_quorum() -> None:
    case = Case(Purpose.REPAIR, Register(decided=decided(7)), Register(), Register())
    assert case.endings == [(Result.READ, b"old")]
    assert {held.decided.stamp for held in case.registers.values() if held.decided} == {
        Ballot(7, 9, 0)
    }
    assert case.registers[3].decided is not None
    assert Case(Purpose.REPAIR).endings == [(Result.READ, None)]


def test_the_last_proposal_is_finished_even_if_another_is_younger() -> None:
    # The one of stamp 5 was finished by somebody under ballot 7, after the one of stamp 6 failed.
    first = Proposal(Ballot(7, 9, 0), Ballot(5, 9, 0), b"first")
    younger = Proposal(Ballot(6, 9, 0), Ballot(6, 9, 0), b"younger")
    one, other = Register(first.ballot, first), Register(younger.ballot, younger)
    case = Case(Purpose.READ, one, other, Register())
    assert case.endings == [(Result.READ, b"first")]


def test_an_answer_that_comes_twice_or_late_changes_nothing() -> None:
    case = Case(Purpose.WRITE)
    case.step(Drawn(0, Ballot(999, 1, 0)))
    case.step(Receive(0, 1, Refused(1, Ballot(500, 9, 0))))
    case.step(TimerFired(5))
    case.step(Write(0, b"new"))
    assert case.endings == [(Result.APPLIED, b"new")]
