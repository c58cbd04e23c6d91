"""Writes the log entries of all groups, with one sync for many of them (group commit).

While one sync runs, the next writes are collected, and one sync then covers them all. The order of
writes is kept. A failed write or sync stops the node and is never retried. A full disk is retried,
since nothing of that batch was written. The node hears of each attempt, so that it can hand its
leadership to another node. The note of a snapshot goes ahead of writes that wait for space, since
it is what frees the space.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Container, Mapping, Sequence
from functools import partial
from typing import Any, Final

from quorate.errors import DiskFull, StorageError
from quorate.protocol.raft import Entry
from quorate.protocol.raft.messages import HardState
from quorate.runtime.concurrency.tasks import outcome_of
from quorate.runtime.monitoring.durations import Durations
from quorate.runtime.ports import Background, Clock, Done
from quorate.runtime.wal import GroupWrite, Wal
from quorate.runtime.wal.batches import behind_snapshot, without_replaced

# The type allows any length: mypyc takes a tuple of exactly five floats for an unset constant.
RETRY_SECONDS: Final[tuple[float, ...]] = (0.5, 0.5, 1.0, 1.0, 2.0)
"""Pauses between attempts on a full disk. The last one repeats.

Each attempt fills the little space that is left, so they must not be frequent."""
REFUSE_AFTER_SECONDS: Final = 2.0
"""How long writes wait on a full disk, for space or another leader, before they are refused."""
NANOSECONDS: Final = 1e-9
SLOW_SECONDS: Final = 0.05
"""After an append that took longer than this, a thread writes the next one."""
PREPARE_AFTER_BYTES: Final = 512 * 1024
"""After this many bytes, another part of the next segment is prepared.

A part is twice as large, so the next segment is ready when the current one is half full."""

MARKS_SECONDS: Final = 0.02
"""How soon after a batch the file of marks is written."""
MARKED_GROUPS: Final = 100
"""For each so many groups, that time is longer by as much again: the file has all of them."""

PINNED_SEGMENTS_MAX: Final = 32
"""If a group's oldest needed entry keeps more segments than this, it is asked to free them."""
PINNED_SEGMENTS_SHORT: Final = 4
"""The same while space is getting short. A busy group keeps fewer between its snapshots."""
SPARE_SHARE: Final = 8
"""On a full disk, a group may use an eighth of the log's room to append its entries again."""


class Journal:
    """Appends to the log in the background, and reports each completion on the event loop.

    If the disk is idle, an append begins at once. A small one is written here, and only its sync
    runs in the background, because the switch to a thread would take as long as many disks need.
    After a slow append, the thread writes too, since a disk that hangs would block the event loop.
    """

    def __init__(
        self,
        wal: Wal,
        background: Background,
        clock: Clock,
        *,
        on_fatal: Callable[[BaseException], None],
        on_disk_full: Callable[[], None],
    ) -> None:
        self._wal = wal
        self._background = background
        self._on_fatal = on_fatal
        self._on_disk_full = on_disk_full
        self._writes: list[GroupWrite] = []
        self._callbacks: list[Callable[[], None]] = []
        self._writing: tuple[list[GroupWrite], list[Callable[[], None]]] | None = None
        """The batch that is being written."""
        self._loop = asyncio.get_running_loop()
        # That of the loop may count only whole milliseconds.
        self._now = clock.monotonic
        self._began = 0
        self._is_slow = False
        self._background_calls = 0
        """The number of log calls that run in the background thread."""
        self._syncing = False
        self._delayed_calls: list[tuple[Done, Callable[..., object], tuple[object, ...]]] = []
        """Log calls that wait for the current sync, because only one may run at a time."""
        self._tries = 0
        self._retry: asyncio.TimerHandle | None = None
        self._closed = False
        self._marking: asyncio.TimerHandle | None = None
        self._owes_marks = False
        self._unprepared = 0
        self._full_since: float | None = None
        self.on_pinned: dict[int, Callable[[], None]] = {}
        """For each group, what frees old segments that are only kept for its entries."""
        self.on_short: dict[int, Callable[[int], None]] = {}
        """What `shorten` calls instead for some of them, with the bytes that they may write."""
        self.takes_snapshots: set[int] = set()
        """The groups that free segments by `mark`, which works on a full disk, too."""
        self._marks: dict[int, GroupWrite] = {}
        """The last write of `mark` for each group."""
        self.is_getting_short = False
        """Whether the node's disk has so little space that all parts delete their dead data."""
        self.is_short = False
        """Whether the node has given up its reserve of disk space. The log may still work."""
        self.is_paused = False
        """Whether the node takes no entries from leaders, to keep its last space."""
        self.keeps_tail = True
        """Whether groups keep some entries for slow followers, although a snapshot has them."""
        self.syncs = 0
        self.answers = 0
        """How many calls of the log have ended, including failed ones."""
        self.durations = Durations()

    @property
    def waiting(self) -> int:
        """How many writes wait for the one that the disk does now."""
        return len(self._writes)

    @property
    def disk_full(self) -> bool:
        """Whether the oldest batch waits for disk space."""
        return self._full_since is not None

    @property
    def refuses(self) -> bool:
        """Whether the disk has been full for so long that new data must be refused."""
        if self._full_since is None:
            return False
        return self._loop.time() - self._full_since >= REFUSE_AFTER_SECONDS

    @property
    def refuses_growth(self) -> bool:
        """Whether so many disks are full that only writes which add no data may come."""
        return self._wal.spends_reserve

    @refuses_growth.setter
    def refuses_growth(self, refuses: bool) -> None:
        self._wal.spends_reserve = refuses

    @property
    def has_reserve(self) -> bool:
        """Whether the log has its spare segment for a full disk."""
        return self._wal.has_reserve

    @property
    def room(self) -> int:
        """How many bytes the log can take without more disk space."""
        return self._wal.room

    @property
    def spare_room(self) -> int:
        """How many bytes a group may append again on a full disk. Deletions need the rest.

        It is 0 while another write could take the room first: entries that are appended again must
        never wait for space, since the note of a snapshot can't go ahead of them.
        """
        return 0 if self._writing is not None else self._wal.room_for_data // SPARE_SHARE

    @property
    def damage(self) -> str:
        """What a read or a scrub has found damaged in a segment that is still there, or ""."""
        return self._wal.damage

    def lacks_entries(self, group: int | None = None) -> bool:
        """Return whether a group, or any, has not got back what a damaged log has lost."""
        return self._wal.lacks_entries(group)

    def check(self, place: tuple[int, int]) -> Awaitable[tuple[int, int] | None]:
        """Verify a piece of the log, as `Wal.check` does."""
        return self._result_of(self._wal.check, *place)

    def require_files(self) -> Awaitable[None]:
        """Raise StorageFailed if the log's files were deleted."""
        return self._result_of(self._wal.require_files)

    async def shed_damage(self) -> None:
        """Let the groups write elsewhere what they need of damaged segments, which then go.

        Call it until there is no `damage`. Raises DiskFull and StorageFailed.
        """
        self._free_segments(await self._result_of(self._wal.shed_damage))

    def clear_floor(self, group: int) -> None:
        """Note that a group without Raft, or a deleted one, does not wait for lost entries."""
        if self._wal.lacks_entries(group):
            self.submit(GroupWrite(group, HardState()), lambda: None)

    def _result_of(self, function: Callable[..., object], *arguments: object) -> Awaitable[Any]:
        return outcome_of(lambda done: self._run_in_background(done, function, *arguments))

    def forget(self, group: int) -> None:
        """Drop the callbacks of a group that has closed: they would keep all of it in memory."""
        self.on_pinned.pop(group, None)
        self.on_short.pop(group, None)
        self.takes_snapshots.discard(group)

    def reclaim(self, but: Container[int]) -> None:
        """Let the groups give up their entries, and give unused segments back to the disk."""
        self._run_in_background(self._prepared, self._wal.trim)
        self._free_segments([group for group in self.on_pinned if group not in but])

    def shorten(self, free_bytes: int) -> None:
        """Delete unused segments, and ask the groups that keep more than a few to free them.

        Unlike `reclaim`, it may be repeated for months: a short log is left alone, and a group
        writes at most half of what it frees, and of the disk's `free_bytes`. On a full disk, every
        old segment counts.
        """

        def ask(pinning: Mapping[int, int] | None, error: BaseException | None) -> None:
            self._prepared(None, error)
            allowed = 1 if self.is_short else PINNED_SEGMENTS_SHORT
            for group, segments in (pinning or {}).items():
                if segments <= allowed or self.disk_full or self._closed:
                    continue
                if group in self.on_short:
                    self.on_short[group](min(segments * self._wal.segment_bytes, free_bytes) // 2)
                else:
                    self._free_segments([group])

        self._run_in_background(self._prepared, self._wal.trim)
        self._run_in_background(ask, self._wal.pinning)

    def submit(self, write: GroupWrite, done: Callable[[], None]) -> None:
        """Append `write` with the next batch. `done` is called once it is on disk."""
        self._writes.append(write)
        self._callbacks.append(done)
        if self._writing is None:
            self._begin()

    def mark(self, group: int, index: int, term: int) -> Awaitable[None]:
        """Note a durable snapshot in the log, so that the log can delete the entries before it."""
        marked: asyncio.Future[None] = self._loop.create_future()

        def done() -> None:
            if not marked.done():
                marked.set_result(None)

        self._marks[group] = GroupWrite(group=group, snapshot=(index, term))
        self.submit(self._marks[group], done)
        return marked

    def release(self, group: int, below_index: int) -> Awaitable[None]:
        """Delete the segments that a snapshot replaced."""
        released: asyncio.Future[None] = self._loop.create_future()

        def done(pinning: Sequence[int] | None, error: BaseException | None) -> None:
            if released.done():
                return
            if pinning is not None:
                released.set_result(None)
                self._free_segments(pinning)
            elif error is not None:
                released.set_exception(error)

        self._run_in_background(done, self._release, group, below_index)
        return released

    def read(self, group: int, first: int, last: int, done: Callable[[list[Entry]], None]) -> None:
        """Pass the entries from `first` to `last` to `done`; none if some can't be read."""
        self._run_in_background(partial(self._was_read, done), self._wal.read, group, first, last)

    def _was_read(
        self, done: Callable[[list[Entry]], None], entries: Any, error: BaseException | None
    ) -> None:
        if error is not None:
            self._on_fatal(error)
        elif not self._closed:
            done(entries)

    def append_again(self, group: int, entries: Sequence[Entry]) -> None:
        """Append all entries that a group needs once more, so that old segments can be deleted."""

        def appended() -> None:
            self._run_in_background(self._prepared, self._wal.release, group, entries[0].index)

        self.submit(GroupWrite(group, entries=entries), appended)

    def replace(self, group: int, index: int, term: int) -> None:
        """Note that the entries up to `index` are durable elsewhere, and delete them."""

        def released(pinning: Sequence[int] | None, error: BaseException | None) -> None:
            self._prepared(None, error)
            self._free_segments(pinning or ())

        def noted() -> None:
            self._run_in_background(released, self._release, group, index + 1)

        self.submit(GroupWrite(group=group, snapshot=(index, term)), noted)

    def close(self) -> None:
        """Start no more writes. The current one may still end."""
        self._closed = True
        for timer in (self._retry, self._marking):
            if timer is not None:
                timer.cancel()

    def _release(self, group: int, below_index: int) -> Sequence[int]:
        """Delete unneeded segments, and return the groups that keep too many of the others."""
        self._wal.release(group, below_index)
        pinned = self._wal.pinning().items()
        return [each for each, segments in pinned if segments > PINNED_SEGMENTS_MAX]

    def _free_segments(self, groups: Sequence[int]) -> None:
        for group in groups:
            can_free = not self.disk_full or (group in self.takes_snapshots and not self.keeps_tail)
            if group in self.on_pinned and can_free:
                self.on_pinned[group]()

    def _begin(self) -> None:
        if self._writes and not self._closed:
            self._writing = self._writes, self._callbacks
            self._writes, self._callbacks = [], []
            self._append()

    def _append(self) -> None:
        assert self._writing is not None
        writes = self._writing[0]
        self._began = self._now()
        if self._background_calls or self._is_slow or not self._wal.is_brief(writes):
            self._run_in_background(self._appended, self._wal.append, writes)
            return
        try:
            file = self._wal.write(writes)
        except (StorageError, ValueError) as error:
            # In the next turn of the loop: the caller of `submit` does not expect it yet.
            self._loop.call_soon(self._appended, None, error)
        else:
            self._syncing = True
            self._background.sync(self._synced, file)

    def _run_in_background(
        self, done: Done, function: Callable[..., object], *arguments: object
    ) -> None:
        """Run a log call in the background, unless the journal is closed."""
        if self._closed:
            return
        if self._syncing:
            self._delayed_calls.append((done, function, arguments))
            return
        self._background_calls += 1
        self._background.start(partial(self._returned, done), function, *arguments)

    def _returned(self, done: Done, result: object, error: BaseException | None) -> None:
        self._background_calls -= 1
        self.answers += 1
        done(result, error)

    def _synced(self, _: object, error: BaseException | None) -> None:
        self._syncing = False
        self.answers += 1
        try:
            self._wal.synced(error)
        except StorageError as failure:
            error = failure
        held, self._delayed_calls = self._delayed_calls, []
        for each, function, arguments in held:
            self._run_in_background(each, function, *arguments)
        self._appended(None, error)

    def _appended(self, _: object, error: BaseException | None) -> None:
        if isinstance(error, DiskFull):
            self._wait_for_space()
            return
        if error is not None:
            # `_writing` stays set, so that no other batch starts.
            self._on_fatal(error)
            return
        assert self._writing is not None
        writes, callbacks = self._writing
        took = (self._now() - self._began) * NANOSECONDS
        self.durations.add(took)
        self._is_slow = took > SLOW_SECONDS
        self._tries = 0
        self._full_since = None
        self.syncs += 1
        for done in callbacks:
            done()
        self._writing = None
        self._prepare_next_segment(writes)
        if self._owes_marks:
            self._write_marks()
        elif self._marking is None and not self._closed:
            seconds = MARKS_SECONDS * (1 + self._wal.group_count // MARKED_GROUPS)
            self._marking = self._loop.call_later(seconds, self._write_marks)
        self._begin()

    def _write_marks(self) -> None:
        self._marking = None
        self._owes_marks = self._writing is not None and not self.disk_full
        if self._owes_marks:
            return
        if self._background_calls or self._is_slow or self._wal.group_count > MARKED_GROUPS:
            self._run_in_background(self._prepared, self._wal.write_marks)
        else:
            self._wal.write_marks()

    def _wait_for_space(self) -> None:
        if self._full_since is None:
            self._full_since = self._loop.time()
        self._on_disk_full()
        if not self._closed:
            wait = RETRY_SECONDS[min(self._tries, len(RETRY_SECONDS) - 1)]
            self._tries += 1
            self._retry = self._loop.call_later(wait, self._retry_append)

    def _retry_append(self) -> None:
        """Retry after a full disk, and let a snapshot that waits make space."""
        assert self._writing is not None
        writes, callbacks = self._writing[0] + self._writes, self._writing[1] + self._callbacks
        for place, write in enumerate(writes):
            if write.snapshot is None:
                continue
            last, end = self._wal.last_index(write.group), place + 1
            if write is self._marks.get(write.group):
                left = behind_snapshot(writes[:place], write.group, write.snapshot[0], last)
                if left is not None:
                    self._writing = [write], [callbacks.pop(place)]
                    self._writes, self._callbacks = left + writes[end:], callbacks
                    break
            elif (batch := without_replaced(writes[:end], last)) is not None:
                self._writing = batch, callbacks[:end]
                self._writes, self._callbacks = writes[end:], callbacks[end:]
        self._append()

    def _prepare_next_segment(self, writes: Sequence[GroupWrite]) -> None:
        """Prepare a part of the next segment, so that no append has to wait for all of it.

        This happens at the pace of the writes, since it takes the disk's time from them.
        """
        self._unprepared += sum(len(entry.data) for write in writes for entry in write.entries)
        if self._unprepared >= PREPARE_AFTER_BYTES and not self._wal.prepared and not self.is_short:
            self._unprepared = 0
            self._run_in_background(self._prepared, self._wal.prepare_next)

    def _prepared(self, _: object, error: BaseException | None) -> None:
        # The append that needs the segment reports a full disk.
        if error is not None and not isinstance(error, DiskFull):
            self._on_fatal(error)
