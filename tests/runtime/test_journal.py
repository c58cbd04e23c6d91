"""The journal reports an entry only when it is on disk, and never uses the log twice at a time."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Callable

import pytest

from quorate.errors import StorageFailed
from quorate.runtime.host import Journal
from quorate.runtime.host.journal import NANOSECONDS, PINNED_SEGMENTS_MAX, SLOW_SECONDS
from quorate.runtime.ports import Background, Done, File
from quorate.runtime.real.ports import RealClock
from quorate.runtime.wal import GroupWrite
from quorate.runtime.wal.batches import behind_snapshot
from quorate.simulation.disk import VirtualFiles

from .wal_cases import entry, open_wal, reopened, segment_count


class Hand(Background):
    """Background work that is done when the test says so."""

    def __init__(self) -> None:
        self.thread: list[Callable[[], None]] = []
        self.kernel: list[Callable[[], None]] = []

    def start(self, done: Done, function: Callable[..., object], *arguments: object) -> None:
        self.thread.append(lambda: self._do(done, function, *arguments))

    def sync(self, done: Done, file: File) -> None:
        self.kernel.append(lambda: self._do(done, file.sync))

    def close(self) -> None:
        """Nothing is left to do."""

    @staticmethod
    def _do(done: Done, function: Callable[..., object], *arguments: object) -> None:
        result, failure = None, None
        try:
            result = function(*arguments)
        except Exception as error:  # noqa: BLE001  whoever asked decides
            failure = error
        done(result, failure)


class StillClock(RealClock):
    """A clock that the test moves."""

    def __init__(self) -> None:
        self.now = 0

    def monotonic(self) -> int:
        return self.now


class Desk:
    """A journal with a disk and a background of the test's."""

    def __init__(self) -> None:
        self.files = VirtualFiles()
        self.hand = Hand()
        self.clock = StillClock()
        self.failed: list[BaseException] = []
        self.done: list[int] = []
        # Room for everything here, and the segments stand ready.
        self.wal, _ = open_wal(self.files, 64 * 1024)
        self.journal = Journal(
            self.wal,
            self.hand,
            self.clock,
            on_fatal=self.failed.append,
            on_disk_full=lambda: None,
        )

    def submit(self, index: int, data: bytes = b"") -> None:
        write = GroupWrite(1, entries=[entry(index, data=data)])
        self.journal.submit(write, lambda: self.done.append(index))

    def durable(self) -> list[int]:
        """What would be left after a power cut."""
        groups = reopened(self.files, 64 * 1024)
        return [held.index for held in groups[1].entries] if groups else []


def run(body: Callable[[Desk], None]) -> None:
    async def main() -> None:
        body(Desk())

    asyncio.run(main())


def test_an_entry_is_reported_only_after_its_sync() -> None:
    def body(desk: Desk) -> None:
        desk.submit(1)
        desk.submit(2)
        assert (desk.done, desk.durable(), desk.hand.thread) == ([], [], [])
        desk.hand.kernel.pop()()
        assert (desk.done, desk.durable()) == ([1], [1])
        desk.hand.kernel.pop()()
        assert (desk.done, desk.durable()) == ([1, 2], [1, 2])

    run(body)


def test_a_large_batch_is_written_by_the_thread() -> None:
    def body(desk: Desk) -> None:
        desk.submit(1, b"x" * 63 * 1024)
        assert (desk.hand.kernel, desk.wal.last_batch) == ([], 0)
        desk.hand.thread.pop()()
        assert (desk.done, desk.durable()) == ([1], [1])

    run(body)


def test_the_event_loop_does_not_write_while_the_thread_uses_the_log() -> None:
    def body(desk: Desk) -> None:
        desk.submit(1)
        desk.journal.replace(1, 1, 1)
        desk.hand.kernel.pop()()
        desk.hand.kernel.pop()()
        desk.submit(2)
        assert desk.hand.kernel == []
        released, written = desk.hand.thread
        released()
        written()
        assert desk.done == [1, 2]
        desk.submit(3)
        assert len(desk.hand.kernel) == 1

    run(body)


def test_the_thread_uses_the_log_only_after_the_current_sync() -> None:
    def body(desk: Desk) -> None:
        desk.submit(1)
        desk.journal.release(1, 1)
        desk.submit(2)
        assert desk.hand.thread == []
        desk.hand.kernel.pop()()
        assert desk.hand.kernel == []
        released, written = desk.hand.thread
        released()
        written()
        assert (desk.done, desk.durable()) == ([1, 2], [1, 2])

    run(body)


def test_a_sync_that_ends_after_the_close_starts_nothing_new() -> None:
    def body(desk: Desk) -> None:
        desk.submit(1)
        desk.journal.replace(1, 1, 1)
        desk.hand.kernel.pop()()
        desk.journal.close()
        desk.hand.kernel.pop()()
        assert (desk.done, desk.hand.thread, desk.failed) == ([1], [], [])

    run(body)


def test_after_a_slow_write_the_thread_writes() -> None:
    def body(desk: Desk) -> None:
        desk.submit(1)
        desk.clock.now += int(2 * SLOW_SECONDS / NANOSECONDS)
        desk.hand.kernel.pop()()
        desk.submit(2)
        assert (desk.hand.kernel, desk.wal.last_batch) == ([], 1)
        desk.hand.thread.pop()()
        desk.submit(3)
        assert len(desk.hand.kernel) == 1

    run(body)


def test_a_failed_sync_of_the_journal_is_fatal() -> None:
    def body(desk: Desk) -> None:
        desk.submit(1)
        desk.files.fail("sync", errno.EIO)
        desk.hand.kernel.pop()()
        assert isinstance(desk.failed[0], StorageFailed)
        desk.submit(2)
        assert (desk.done, desk.hand.kernel, desk.hand.thread) == ([], [], [])
        with pytest.raises(StorageFailed):
            desk.wal.append([GroupWrite(1, entries=[entry(2)])])

    run(body)


def test_a_group_that_writes_little_keeps_few_old_segments() -> None:
    async def main() -> None:
        desk = Desk()
        old = [entry(1), entry(2)]
        desk.journal.on_pinned[7] = lambda: desk.journal.append_again(7, old)
        desk.journal.submit(GroupWrite(7, entries=old), lambda: None)
        counts = []
        for index in range(1, 3 * PINNED_SEGMENTS_MAX):
            desk.submit(index, b"x" * 50_000)  # most of a segment
            desk.journal.replace(1, index, 1)
            while desk.hand.thread or desk.hand.kernel:
                (desk.hand.thread or desk.hand.kernel).pop(0)()
                await asyncio.sleep(0)
            counts.append(segment_count(desk.wal))
        assert max(counts) == PINNED_SEGMENTS_MAX
        assert min(counts[PINNED_SEGMENTS_MAX:]) < 4
        assert reopened(desk.files, 64 * 1024)[7].entries == old

    asyncio.run(main())


@pytest.mark.parametrize("snapshot", [28, 33, 40, 50])
def test_a_snapshot_frees_the_space_that_the_writes_before_it_wait_for(snapshot: int) -> None:
    def settle(desk: Desk) -> None:
        while desk.hand.thread or desk.hand.kernel:
            (desk.hand.thread or desk.hand.kernel).pop(0)()

    async def main() -> None:
        desk = Desk()
        for index in range(1, 31):
            desk.submit(index, bytes(20_000))
            settle(desk)
        desk.files.capacity = desk.files.used
        for index in range(31, 41):
            desk.submit(index, bytes(20_000))
        settle(desk)
        assert desk.journal.disk_full

        async def take() -> None:
            if snapshot <= 40:
                await desk.journal.mark(1, snapshot, 1)
            else:  # one from the leader
                installed = asyncio.Event()
                write = GroupWrite(1, truncate_from=snapshot + 1, snapshot=(snapshot, 1))
                desk.journal.submit(write, installed.set)
                await installed.wait()
            await desk.journal.release(1, snapshot + 1)
            desk.journal.reclaim(but=())

        taking = asyncio.create_task(take())
        async with asyncio.timeout(60):
            while len(desk.done) < 40 or not taking.done():
                settle(desk)
                await asyncio.sleep(0.01)
        assert (desk.done, desk.failed) == (list(range(1, 41)), [])
        assert [index for index in desk.durable() if index > snapshot] == desk.done[snapshot:]

    asyncio.run(main())


@pytest.mark.parametrize(
    "write", [GroupWrite(1, truncate_from=5), GroupWrite(1, entries=[entry(5, term=2)])]
)
def test_a_snapshot_does_not_go_ahead_of_a_write_that_replaces_entries(write: GroupWrite) -> None:
    assert behind_snapshot([write], group=1, index=5, last=7) is None
    assert behind_snapshot([write], group=2, index=5, last=7) == [write]
