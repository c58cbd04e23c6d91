"""Work on very many keys has the results of the same work in small parts, and costs less."""

from __future__ import annotations

import sys
from collections.abc import Callable
from random import Random

import pytest

from quorate.kv import history, steps, watch_hub
from quorate.kv.commands import Compact, GrantLease, RevokeLease
from quorate.kv.machine import KeyValueMachine
from quorate.kv.watch_hub import WatchHub
from quorate.store import Commit, Delete, DeleteRange, Put, Range
from quorate.store.types import Direction, WatchDetail, WatchRequest

from .cases import LIMITS, copy, one, run

KEYS = [b"key/%04d" % number for number in range(1000)]
ALL = b"key/", b"key0"
PLENTY = 1 << 30


@pytest.fixture
def machine(monkeypatch: pytest.MonkeyPatch) -> KeyValueMachine:
    """All keys, written at one revision in no order. A hundred keys count as very many."""
    monkeypatch.setattr(history, "_PENDING_MAX", 100)
    monkeypatch.setattr(watch_hub, "_LARGE_REVISION", 100)
    monkeypatch.setattr(watch_hub, "QUEUE_BYTES", 10_000)
    machine = KeyValueMachine(LIMITS)
    shuffled = Random(1).sample(KEYS, len(KEYS))
    run(machine, GrantLease(7, 60_000), Commit((), tuple(Put(key, key, 7) for key in shuffled)))
    return machine


def lines_of(work: Callable[[], object]) -> int:
    """Return how many lines of Python some work runs."""
    count, before = 0, sys.gettrace()

    def trace(*_: object):
        nonlocal count
        count += 1
        return trace

    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(before)
    return count


@pytest.mark.parametrize("deletion", [DeleteRange(*ALL), RevokeLease(7)])
@pytest.mark.parametrize("compacts", [False, True])
def test_a_deletion_of_many_leaves_what_single_ones_leave(machine, deletion, compacts) -> None:
    run(machine, *(Put(key, b"again", 7) for key in KEYS[:20] + KEYS[:10]), Put(b"other", b""))
    if compacts:
        one(machine, Compact(machine.revision - 5))
    before = Range(*ALL, revision=machine.revision)
    (seen,) = machine.read([before])
    run(machine, deletion, *(Put(key, b"back") for key in KEYS[5:30]), DeleteRange(*KEYS[25:27]))
    singly = copy(machine)  # a snapshot repeats each change by itself
    for _ in range(2):
        assert machine.read([before, Range(b"", b"")]) == singly.read([before, Range(b"", b"")])
        assert (machine.digest(), machine.size_bytes) == (singly.digest(), singly.size_bytes)
        assert machine.read([before]) == [seen] or machine.compact_revision > before.revision
        for each in (machine, singly):
            one(each, Compact(each.revision))
            each.sweep(PLENTY)
    assert machine.history.keys_after(None, PLENTY) == sorted(machine.history.live)
    assert not machine.lease_table.keys(7)


def test_a_deletion_of_many_costs_less_than_half_of_single_ones(machine) -> None:
    other, singly = copy(machine), Commit((), tuple(map(Delete, KEYS)))
    assert lines_of(lambda: one(machine, RevokeLease(7))) < lines_of(lambda: one(other, singly)) / 2


@pytest.mark.parametrize("direction", Direction)
def test_a_page_of_an_earlier_revision_does_not_go_through_all_keys(machine, direction) -> None:
    query = Range(*ALL, limit=1, direction=direction, revision=machine.revision)
    (expected,) = machine.read([query])
    run(machine, Delete(KEYS[0]), Put(b"key/new", b""), Put(b"other", b""), Put(KEYS[1], b""))
    assert machine.read([query]) == [expected]
    assert expected.count == len(KEYS)
    machine.history.compact(query.revision)  # so that no version is searched in the log
    assert lines_of(lambda: machine.history.count_at(*ALL, query.revision)) < len(KEYS) / 4


def test_a_read_of_the_past_skips_keys_that_were_deleted_before(machine, monkeypatch) -> None:
    monkeypatch.setattr(steps, "STEP_ITEMS", 25)
    one(machine, DeleteRange(KEYS[0], KEYS[-3]))
    query = Range(*ALL, revision=machine.revision)
    expected = machine.read([query])
    run(machine, Delete(KEYS[-2]), Put(KEYS[0], b""), Put(KEYS[1], b""), Delete(KEYS[1]))
    assert lines_of(lambda: list(machine.history.keys_at(*ALL, query.revision))) < len(KEYS)
    assert machine.read([query]) == expected


def test_old_versions_of_a_large_revision_are_found_without_searching_it_each_time(machine) -> None:
    query = Range(*ALL, revision=machine.revision)
    expected = machine.read([query])
    one(machine, DeleteRange(*ALL))
    assert lines_of(lambda: machine.read([query])) < 150 * len(KEYS)
    assert machine.read([query]) == expected


@pytest.mark.parametrize("detail", [WatchDetail.EVENT, WatchDetail.PREVIOUS])
def test_watches_get_of_a_large_revision_what_they_would_read_from_the_history(
    machine, detail
) -> None:
    ranges = [
        ALL,
        (KEYS[3], None),
        (KEYS[600], b""),
        (KEYS[5], KEYS[9]),
        (b"a", b"b"),
        (b"a", None),
    ]
    hub, first = WatchHub(machine), machine.revision + 1
    for number, (start, end) in enumerate(ranges):
        hub.open(number, 1, WatchRequest(start, end, 0, detail))
    one(machine, Commit((), (DeleteRange(KEYS[500], b""), DeleteRange(b"", KEYS[400]))))
    for number, (start, end) in enumerate(ranges):
        live = hub.take(number, PLENTY)
        hub.open(number, 2, WatchRequest(start, end, first, detail))
        assert [e.events for _, e in live] == [e.events for _, e in hub.take(number, PLENTY)]


def test_watches_share_a_batch_that_is_larger_than_their_queues(machine) -> None:
    hub = WatchHub(machine)
    for subscriber in (1, 2):
        hub.open(subscriber, 1, WatchRequest(*ALL))
    run(machine, DeleteRange(*ALL), Put(KEYS[0], b"later"))
    (_, first), (_, later) = hub.take(1, PLENTY)
    assert hub.take(2, PLENTY)[0][1] is first
    assert (len(first.events), later.events[0].kv.value) == (len(KEYS), b"later")


def test_a_snapshot_is_restored_in_steps_of_which_only_the_last_counts(machine) -> None:
    run(machine, *(Put(key, bytes(2000), 7) for key in KEYS))
    other = KeyValueMachine(LIMITS)
    empty = other.digest()
    digests = [other.digest() for _ in other.restore_in_steps(machine.capture())]
    assert digests == [empty] * len(digests)
    assert len(digests) > 8
    assert other.digest() == machine.digest()
    assert other.lease_table.keys(7) == tuple(KEYS)
