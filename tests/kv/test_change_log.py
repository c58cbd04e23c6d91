"""Old versions leave the memory, and every reader still gets them."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random
from weakref import WeakSet

import pytest

from quorate.kv.change_log import READ_BYTES, ChangeLog
from quorate.kv.commands import Command, Compact
from quorate.kv.machine import KeyValueMachine
from quorate.kv.watch_hub import WatchHub
from quorate.store import Commit, Delete, DeleteRange, Get, KeyValue, Limits, Put, Range
from quorate.store.types import RangeResult, WatchBatch, WatchDetail, WatchRequest

from .cases import run

KEYS = [b"%d" % number for number in range(8)]


class Archive:
    def __init__(self) -> None:
        self.blocks: WeakSet[Callable[[], bytes]] = WeakSet()
        self.reads = 0

    def store(self, data: bytes) -> Callable[[], bytes]:
        def read() -> bytes:
            self.reads += 1
            return data

        self.blocks.add(read)
        return read

    def machine(self, recent_bytes: int = 1000) -> KeyValueMachine:
        return KeyValueMachine(Limits(), partial(ChangeLog, self.store, recent_bytes))


def draw_command(random: Random, revision: int) -> Command:
    key, value = random.choices(KEYS, range(1, 9))[0], random.randbytes(3)
    commands: list[Command] = [
        Put(key, value),
        Delete(key),
        Commit((), tuple(Put(each, value) for each in random.sample(KEYS, 3))),
        DeleteRange(key, b""),
        Compact(max(1, revision - random.randrange(40))),
    ]
    return random.choices(commands, (20, 5, 3, 1, 2))[0]


@pytest.mark.parametrize("seed", range(12))
def test_every_readable_revision_is_as_it_was(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.kv.machine._SWEEP_PER_ENTRY", 1)
    monkeypatch.setattr("quorate.kv.change_log._GONE_MAX", 16)
    random, archive = Random(seed), Archive()
    machine, plain = archive.machine(random.choice((0, 500, 2000))), KeyValueMachine(Limits())
    states: dict[int, list[KeyValue]] = {1: []}
    for _ in range(20):
        # Some captures are read at once; the others must not see what follows.
        captured = random.choice((list, iter))(machine.capture())
        expected = list(plain.capture())
        for _ in range(10):
            command = draw_command(random, machine.revision)
            assert run(machine, command) == run(plain, command)
            states[machine.revision] = list(plain.history.live_ascending(b"", b""))
        assert list(captured) == expected
        if random.random() < 0.2:
            machine.restore(machine.capture())
        history, first = machine.history, machine.compact_revision + 1
        assert machine.size_bytes == plain.size_bytes
        for revision in range(max(1, first - 1), machine.revision + 1):
            assert list(history.versions_at(b"", b"", revision)) == states[revision]
        assert history.changes(first, 5) == plain.history.changes(first, 5)
        changes = plain.history.changes(first, 1000)
        before = [{kv.key: kv for kv in states[c.mod_revision - 1]}.get(c.key) for c in changes]
        assert history.replaced_by(changes) == before
        for key in KEYS:
            assert history.changes_of(key, first, 1000) == [c for c in changes if c.key == key]
    assert archive.reads
    run(machine, Compact(machine.revision))
    assert not machine.sweep(10_000)
    assert not archive.blocks


def test_keys_that_never_change_are_not_archived() -> None:
    archive = Archive()
    machine = archive.machine()
    for number in range(100):
        run(machine, Put(b"%d" % number, bytes(1000)))
    assert not archive.blocks


def test_a_page_of_an_old_revision_reads_only_its_own_versions() -> None:
    archive = Archive()
    machine = archive.machine()
    for number in range(300):
        run(machine, Put(b"%d" % (number % 100), bytes(1000)))
    page, _ = machine.read([Range(limit=3, revision=101), Get(b"7")])
    assert isinstance(page, RangeResult)
    assert (page.count, [item.mod_revision for item in page.items]) == (100, [2, 3, 12])
    assert archive.reads == 3


def test_a_watch_of_a_large_deletion_reads_each_archived_block_once() -> None:
    archive = Archive()
    machine = archive.machine(recent_bytes=4000)
    keys = [b"k%d" % number for number in range(500)]
    Random(0).shuffle(keys)
    run(machine, *(Put(key, key) for key in keys))
    for _ in range(20):
        run(machine, Put(b"busy", bytes(1000)))
    hub = WatchHub(machine)
    hub.open(1, 1, WatchRequest(b"k", b"l", detail=WatchDetail.PREVIOUS))
    run(machine, DeleteRange(b"k", b"l"))
    ((_, batch),) = hub.take(1, 1)
    assert isinstance(batch, WatchBatch)
    assert [event.previous and event.previous.value for event in batch.events] == sorted(keys)
    assert 0 < archive.reads <= len(archive.blocks) < 50


@pytest.mark.parametrize("request_", [WatchRequest(b"k", None, 2), WatchRequest(b"k", b"l", 2)])
def test_a_late_watch_reads_large_values_in_parts_and_misses_none(request_: WatchRequest) -> None:
    archive = Archive()
    machine = archive.machine()
    for _ in range(20):
        run(machine, Put(b"other", bytes(READ_BYTES // 8)), Put(b"k", bytes(READ_BYTES // 8)))
    hub = WatchHub(machine)
    hub.open(1, 1, request_)
    seen = []
    while taken := hub.take(1, 1):
        assert archive.reads <= 9
        archive.reads = 0
        seen += [each.revision for _, each in taken if isinstance(each, WatchBatch) and each.events]
    assert seen == list(range(3, 42, 2))
