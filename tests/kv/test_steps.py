"""An entry that is applied in steps has the results of one that is not, and shows no half of it."""

from __future__ import annotations

from random import Random

import pytest

from quorate.kv import steps
from quorate.kv.change_log import ChangeLog
from quorate.kv.commands import Compact, ExpireLeases, GrantLease, RevokeLease
from quorate.kv.machine import KeyValueMachine
from quorate.kv.watch_hub import WatchHub
from quorate.store import Commit, Delete, DeleteRange, Get, Put, Range
from quorate.store.types import WatchDetail, WatchRequest

from .cases import LIMITS, copy, entry, envelope, run

KEYS = [b"key/%03d" % number for number in range(120)]
ALL = b"key/", b"key0"
PLENTY = 1 << 30
WATCHES = [
    WatchRequest(*ALL),
    WatchRequest(b"", b"", 0, WatchDetail.PREVIOUS),
    WatchRequest(KEYS[7]),
    WatchRequest(KEYS[30], KEYS[45]),
]
NESTED = Commit((), (Range(*ALL), DeleteRange(KEYS[20], KEYS[90]), Get(KEYS[50])))
COMMANDS = {
    "range": [DeleteRange(*ALL)],
    "small part": [DeleteRange(KEYS[0], KEYS[14])],
    "revoked": [RevokeLease(7)],
    "expired": [ExpireLeases(((8, 1), (7, 1), (9, 1)))],
    "renewed": [ExpireLeases(((7, 99),))],
    "commit": [Commit((), (Put(b"a", b"new", 8), Delete(KEYS[3]), NESTED, DeleteRange(*ALL)))],
    "other branch": [Commit((), (), (DeleteRange(*ALL),))],
    "refused": [Commit((), (DeleteRange(*ALL), Put(b"a", b"", 5)))],
    "among others": [Put(KEYS[1], b""), DeleteRange(*ALL), Put(KEYS[2], b""), Compact(4)],
}


@pytest.fixture(autouse=True)
def _short_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(steps, "STEP_ITEMS", 3)


def filled() -> tuple[KeyValueMachine, WatchHub]:
    machine = KeyValueMachine(LIMITS, lambda: ChangeLog(lambda data: lambda: data, 2000))
    puts = [Put(key, key, 7 + (key < KEYS[9])) for key in Random(1).sample(KEYS, len(KEYS))]
    run(machine, GrantLease(7, 60_000), GrantLease(8, 60_000), Commit((), tuple(puts)))
    run(machine, Put(KEYS[7], b"again"), Delete(KEYS[8]), Put(b"a", b""), Put(b"z", b""))
    hub = WatchHub(machine)
    for number, request in enumerate(WATCHES):
        hub.open(number, 1, request)
    return machine, hub


def seen_at(machine: KeyValueMachine, revision: int) -> object:
    changes = machine.history.changes_of(KEYS[7], 1, PLENTY)
    return machine.read([Range(b"", b"", revision=revision)]), changes


@pytest.mark.parametrize("name", COMMANDS)
def test_steps_change_no_result_and_show_only_whole_revisions(name: str) -> None:
    (stepped, hub), (whole, whole_hub) = filled(), filled()
    data = entry(envelope(COMMANDS[name], session=1, birth=1, sequence=1))
    index, before, pages = whole.applied_index + 1, whole.digest(), {}
    expected = whole.apply(index, data)
    for _ in stepped.steps_before(index, data):
        assert stepped.digest() == before
        now = seen_at(stepped, 0)
        assert pages.setdefault(stepped.revision, now) == now
        assert now[0] == whole.read([Range(b"", b"", revision=stepped.revision)])
    assert stepped.apply(index, data) == expected
    for number in range(len(WATCHES)):
        assert hub.take(number, PLENTY) == whole_hub.take(number, PLENTY)
    for _ in range(2):
        assert (stepped.digest(), stepped.size_bytes) == (whole.digest(), whole.size_bytes)
        assert copy(stepped).digest() == whole.digest()
        assert stepped.lease_table.keys(8) == whole.lease_table.keys(8)
        assert stepped.history.keys_after(None, PLENTY) == whole.history.keys_after(None, PLENTY)
        for each in (stepped, whole):
            run(each, Put(KEYS[5], b"back"), Compact(each.revision))
            each.sweep(PLENTY)


@pytest.mark.parametrize("name", ["range", "revoked", "commit"])
def test_a_watch_that_opens_between_steps_gets_the_revision_once(name: str) -> None:
    machine, hub = filled()
    index, first = machine.applied_index + 1, machine.revision + 1
    data = entry(envelope(COMMANDS[name]))
    taken = {}
    for number, _ in enumerate(machine.steps_before(index, data), 100):
        assert all(revision < first for _, revision in hub.progress(0))
        hub.open(number, 1, WatchRequest(*ALL, first))
        taken[number] = hub.take(number, PLENTY)
    machine.apply(index, data)
    expected = hub.take(0, PLENTY)
    assert len(taken) > len(KEYS) / steps.STEP_ITEMS
    assert all(early + hub.take(number, PLENTY) == expected for number, early in taken.items())


def test_a_small_deletion_needs_no_steps() -> None:
    machine, _ = filled()
    assert machine.steps_before(9, entry(envelope([DeleteRange(*KEYS[:2])]))) is None
