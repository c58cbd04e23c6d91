"""Leaderless reads and writes, also when messages are lost, repeated and reordered."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.examples import share_of

from quorate.protocol.leaderless import (
    Draft,
    Drawn,
    Ending,
    Entry,
    Fetch,
    Fetched,
    Keep,
    MapConsistency,
    OtherView,
    Output,
    ReadOperation,
    Receive,
    Reply,
    Request,
    Result,
    Scan,
    Scanned,
    ScanOperation,
    Store,
    Stored,
    TimerFired,
    WriteOperation,
    decode_record,
    encode_record,
    is_enough,
    newest,
)
from quorate.protocol.leaderless.messages import hybrid_time
from quorate.protocol.leaderless.operations import RETRY_NS, RPC_TIMEOUT_NS

ONE, QUORUM, ALL = MapConsistency.ONE, MapConsistency.QUORUM, MapConsistency.ALL
OWNERS = ((1, 2, 3),)
EPOCH = 7


class Owner:
    """What one owner keeps, as simply as the rule can be written."""

    def __init__(self) -> None:
        self.records: dict[bytes, bytes] = {}

    def answer(self, request: Request) -> Reply:
        if isinstance(request, Fetch):
            return Fetched(request.operation, tuple(map(self.records.get, request.keys)))
        if isinstance(request, Scan):
            keys = sorted(key for key in self.records if key > request.after)[: request.limit]
            return Scanned(request.operation, tuple(keys), len(keys) == request.limit)
        overtaken = []
        for place, (key, record) in enumerate(request.records):
            held = self.records.get(key)
            if held is None or newest(decode_record(held), decode_record(record)) == decode_record(
                record
            ):
                self.records[key] = record
            else:
                overtaken.append((place, decode_record(held).time))
        return Stored(request.operation, tuple(overtaken))


def entry(time: int, value: bytes | None = b"v", node: int = 1, **more: int) -> Entry:
    return Entry(time, node, value, **more)


def writing(
    level: MapConsistency = QUORUM, owners: tuple[tuple[int, ...], ...] = OWNERS, **more: object
) -> WriteOperation:
    drafts = [Draft(b"a", b"1"), Draft(b"b", None)]
    return WriteOperation(5, drafts, epoch=EPOCH, owners=owners, level=level, **more)  # type: ignore[arg-type]  # whichever it takes


def begun(machine: WriteOperation) -> Output:
    assert machine.step(TimerFired(1)).draw
    return machine.step(Drawn(1, 100, 9))


def reading(level: MapConsistency = QUORUM, keys: Sequence[bytes] = (b"a",)) -> ReadOperation:
    return ReadOperation(5, keys, epoch=EPOCH, owners=OWNERS, level=level, preference=[1, 2, 3])


def fetched(*records: Entry | None) -> Fetched:
    return Fetched(5, tuple(None if each is None else encode_record(each) for each in records))


def test_each_level_needs_its_number_of_owners() -> None:
    for level, enough, too_few in ((ONE, [3], []), (QUORUM, [1, 3], [3]), (ALL, [1, 2, 3], [1, 2])):
        assert is_enough(level, OWNERS, enough)
        assert not is_enough(level, OWNERS, too_few)


def test_while_keys_move_old_and_new_owners_both_decide() -> None:
    moving = ((1, 2, 3), (1, 2, 4))
    assert is_enough(QUORUM, moving, [1, 2])
    assert not is_enough(QUORUM, moving, [3, 4, 1][:2])
    assert not is_enough(ALL, moving, [1, 2, 3])
    # Who is only to have the keys does not know yet what was deleted.
    new = next(node for node in moving[1] if node not in moving[0])
    assert not is_enough(ONE, moving, [new])
    assert is_enough(ONE, moving, [new, moving[0][0]])


class TestWriting:
    def test_it_ends_when_enough_owners_have_it_and_settles_when_all_do(self) -> None:
        machine = writing()
        output = begun(machine)
        assert [node for node, _ in output.send] == [1, 2, 3]
        assert machine.step(Receive(2, 1, Stored(5))).ending is None
        output = machine.step(Receive(3, 2, Stored(5)))
        assert output.ending == Ending(Result.DONE)
        assert not output.settled
        output = machine.step(Receive(4, 3, Stored(5)))
        assert output.settled
        assert output.behind == ()

    def test_an_answer_that_comes_twice_counts_once(self) -> None:
        machine = writing()
        begun(machine)
        for _ in range(2):
            assert machine.step(Receive(2, 1, Stored(5))).ending is None

    def test_silent_owners_are_asked_again_and_then_reported_as_behind(self) -> None:
        machine = writing()
        begun(machine)
        for owner in (1, 2):
            machine.step(Receive(2, owner, Stored(5)))
        again = machine.step(TimerFired(1 + RETRY_NS))
        assert [node for node, _ in again.send] == [3]
        output = machine.step(TimerFired(1 + RPC_TIMEOUT_NS))
        assert output.settled
        assert output.behind == (3,)
        assert output.ending is None

    def test_it_times_out_with_too_few_answers(self) -> None:
        machine = writing(ALL)
        begun(machine)
        machine.step(Receive(2, 1, Stored(5)))
        output = machine.step(TimerFired(1 + RPC_TIMEOUT_NS))
        assert output.ending == Ending(Result.TIMED_OUT, answered=1)
        assert output.behind == (2, 3)

    def test_an_absent_owner_is_not_asked_and_reported_as_behind(self) -> None:
        machine = writing(absent=[2])
        assert [node for node, _ in begun(machine).send] == [1, 3]
        machine.step(Receive(2, 1, Stored(5)))
        output = machine.step(Receive(2, 3, Stored(5)))
        assert output.settled
        assert output.behind == (2,)

    def test_overtaken_records_are_reported_with_the_newest_time(self) -> None:
        machine = writing()
        begun(machine)
        machine.step(Receive(2, 1, Stored(5, ((1, 300),))))
        output = machine.step(Receive(2, 2, Stored(5, ((0, 150), (1, 200)))))
        assert output.ending == Ending(Result.DONE, overtaken=((0, 150), (1, 300)))

    def test_another_placement_ends_it_unless_it_is_an_older_one(self) -> None:
        machine = writing()
        begun(machine)
        assert machine.step(Receive(2, 1, OtherView(5, EPOCH - 1))).ending is None
        output = machine.step(Receive(2, 1, OtherView(5, EPOCH + 1)))
        assert output.ending == Ending(Result.MOVED, epoch=EPOCH + 1)
        assert output.settled

    def test_earlier_records_are_sent_unchanged(self) -> None:
        records = ((b"a", encode_record(entry(3))),)
        machine = WriteOperation(5, (), records, epoch=EPOCH, owners=OWNERS, level=ONE)
        output = machine.step(TimerFired(1))
        assert output.send[0] == (1, Store(5, EPOCH, records))


class TestReading:
    def test_it_asks_no_more_owners_than_it_needs(self) -> None:
        assert [node for node, _ in reading(ONE).step(TimerFired(1)).send] == [1]
        machine = reading()
        assert [node for node, _ in machine.step(TimerFired(1)).send] == [1, 2]
        later = machine.step(TimerFired(2))
        assert [node for node, _ in later.send] == [1, 2, 3]

    def test_equal_answers_end_it(self) -> None:
        machine = reading()
        machine.step(TimerFired(1))
        assert machine.step(Receive(2, 1, fetched(entry(3)))).ending is None
        output = machine.step(Receive(2, 2, fetched(entry(3))))
        assert output.ending == Ending(Result.DONE, (encode_record(entry(3)),))
        assert output.settled

    def test_a_quorum_has_stored_what_it_returns(self) -> None:
        machine = reading(keys=(b"a", b"b", b"c"))
        machine.step(TimerFired(1))
        new, old = entry(9, None), entry(3)
        machine.step(Receive(2, 1, fetched(old, new, None)))
        output = machine.step(Receive(2, 2, fetched(old, old, None)))
        assert output.ending is None
        assert output.send == [(2, Keep(5, EPOCH, ((b"b", encode_record(new)),)))]
        again = machine.step(TimerFired(3))
        assert output.send[0] in again.send
        output = machine.step(Receive(4, 2, Stored(5)))
        assert output.ending == Ending(Result.DONE, (encode_record(old), encode_record(new), None))

    def test_it_waits_until_as_many_owners_have_it_as_the_level_wants(self) -> None:
        machine = reading(ALL)
        machine.step(TimerFired(1))
        for node, found in ((1, entry(9)), (2, entry(5)), (3, None)):
            output = machine.step(Receive(2, node, fetched(found)))
        assert [node for node, _ in output.send] == [2, 3]
        assert machine.step(Receive(3, 2, Stored(5))).ending is None
        assert machine.step(Receive(3, 3, Stored(5))).ending is not None

    def test_a_late_owner_that_has_the_newest_helps(self) -> None:
        machine = reading()
        machine.step(TimerFired(1))
        machine.step(Receive(2, 1, fetched(entry(9))))
        machine.step(Receive(2, 2, fetched(None)))
        assert machine.step(Receive(3, 3, fetched(entry(3)))).ending is None
        assert machine.step(Receive(3, 3, fetched(entry(9)))).ending is None

        machine = reading()
        machine.step(TimerFired(1))
        machine.step(Receive(2, 1, fetched(entry(9))))
        machine.step(Receive(2, 2, fetched(None)))
        assert machine.step(Receive(3, 3, fetched(entry(9)))).ending is not None

    def test_an_unexpected_stored_reply_is_ignored(self) -> None:
        machine = reading()
        machine.step(TimerFired(1))
        assert machine.step(Receive(2, 1, Stored(5))).ending is None

    def test_too_few_answers_end_it(self) -> None:
        machine = reading()
        machine.step(TimerFired(1))
        machine.step(Receive(2, 1, fetched(None)))
        output = machine.step(TimerFired(1 + RPC_TIMEOUT_NS))
        assert output.ending == Ending(Result.TIMED_OUT, answered=1)

    def test_a_later_placement_ends_it(self) -> None:
        machine = reading()
        machine.step(TimerFired(1))
        assert machine.step(Receive(2, 1, OtherView(5, EPOCH - 1))).ending is None
        output = machine.step(Receive(2, 1, OtherView(5, EPOCH + 1)))
        assert output.ending == Ending(Result.MOVED, epoch=EPOCH + 1)


def test_a_read_needs_no_new_hybrid_time() -> None:
    assert reading().step(Drawn(1, 100, 9)) == Output()


def test_a_scan_ends_at_the_last_key_that_all_pages_cover() -> None:
    request = Scan(5, EPOCH, b"", b"", 2)
    machine = ScanOperation(request, owners=OWNERS, level=QUORUM, preference=[1, 2, 3])
    machine.step(TimerFired(1))
    assert machine.step(Receive(2, 1, Scanned(5, (b"a", b"c"), more=True))).ending is None
    output = machine.step(Receive(2, 2, Scanned(5, (b"b", b"d"), more=False)))
    assert output.ending == Ending(Result.DONE, (b"a", b"b", b"c"), more=True)


ENTRIES = st.builds(
    Entry,
    time=st.integers(1, 3),
    node=st.integers(1, 2),
    value=st.none() | st.binary(max_size=1),
    read_ms=st.integers(0, 1),
)


@given(entries=st.lists(ENTRIES, min_size=1, max_size=5), order=st.randoms(use_true_random=False))
def test_owners_keep_the_same_record_in_any_order(entries: list[Entry], order: Random) -> None:
    def kept(records: Sequence[Entry]) -> Entry:
        best = records[0]
        for each in records[1:]:
            best = newest(best, each)
        return best

    shuffled = list(entries)
    order.shuffle(shuffled)
    assert kept(entries) == kept(shuffled)


def test_an_entry_expires_by_time_or_when_it_is_not_read() -> None:
    written = hybrid_time(1_000)
    assert not entry(written, None).is_live(1_000)
    assert entry(written).is_live(1 << 50)
    assert entry(written, expires_ms=2_000).is_live(1_999)
    assert not entry(written, expires_ms=2_000).is_live(2_000)
    idle = entry(written, idle_ms=100)
    assert idle.is_live(1_099)
    assert not idle.is_live(1_100)
    assert msgspec.structs.replace(idle, read_ms=1_050).is_live(1_149)


class Schedule:
    """Operations among three owners, whose messages come in any order, twice, or never."""

    def __init__(self, draw: st.DataObject) -> None:
        self._data = draw
        self.owners = {node: Owner() for node in (1, 2, 3)}
        self.time = 0

    def run(self, machine: WriteOperation | ReadOperation, above: int = 0) -> Ending:
        """Run an operation to its end; time goes on when nothing is under way."""
        at = 1
        under_way: list[tuple[int, Request]] = []
        output = machine.step(TimerFired(at))
        while True:
            if output.draw:
                self.time = max(self.time, above) + 1
                output = machine.step(Drawn(at, self.time, 9))
            under_way += output.send
            if output.ending is not None:
                return output.ending
            if not under_way:
                at += RETRY_NS
                output = machine.step(TimerFired(at))
                continue
            place = self._data.draw(st.integers(0, len(under_way) - 1))
            node, request = under_way[place]
            fate = self._data.draw(st.sampled_from(("arrives", "arrives", "again", "lost")))
            if fate != "again":
                del under_way[place]
            output = Output()
            if fate != "lost":
                reply = self.owners[node].answer(request)
                output = machine.step(Receive(at, node, reply))


@pytest.mark.slow
@given(data=st.data())
@settings(max_examples=share_of(150))
def test_a_quorum_read_sees_what_a_quorum_has_written_and_what_was_read_before(
    data: st.DataObject,
) -> None:
    schedule = Schedule(data)
    seen = 0
    for number in range(1, data.draw(st.integers(2, 5))):
        level = data.draw(st.sampled_from((ONE, QUORUM, QUORUM, ALL)))
        if data.draw(st.booleans()):
            drafts = [Draft(b"k", b"%d" % number)]
            machine = WriteOperation(number, drafts, epoch=1, owners=OWNERS, level=level)
            ending = schedule.run(machine)
            if ending.result is Result.DONE and level is not ONE and not ending.overtaken:
                seen = max(seen, schedule.time)
            continue
        preference = data.draw(st.permutations((1, 2, 3)))
        reader = ReadOperation(
            number, (b"k",), epoch=1, owners=OWNERS, level=level, preference=preference
        )
        ending = schedule.run(reader)
        if ending.result is Result.DONE and level is not ONE:
            (record,) = ending.records
            time = 0 if record is None else decode_record(record).time
            assert time >= seen
            seen = time
