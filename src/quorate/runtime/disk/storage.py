"""The key-value storage of a node for the data of maps, durable through the node's log.

A write becomes an entry of the log, so it shares the sync with Raft's entries. Recent changes stay
in memory, and later move to the table on disk in parts, sorted by key. Invariant: an entry has the
new values of keys, not operations on them. So entries may be replayed again, if all later ones
follow.

While writes are arriving, a move goes in small transactions with pauses. It runs at full speed if
the node is idle, if the log needs space, or if it would not end before half of `RECENT_BYTES` have
arrived again.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Final, Protocol, TypeAlias

import msgspec

from quorate.errors import DiskFull, TableDamaged
from quorate.protocol.raft.messages import Entry, EntryKind, HardState
from quorate.runtime.host.journal import Journal
from quorate.runtime.ports import EVERYTHING, PREFIX_BYTES, Background, Done, Gap, Table
from quorate.runtime.wal import GroupWrite, RecoveredGroup

LOCAL: Final = b"\xff\xfe"
"""The prefix of keys for a node's own notes."""
RECENT_BYTES: Final = 16 * 1024 * 1024
"""When the recent changes take this much memory, they move to the table."""
RECENT_SECONDS: Final = 60.0
"""Changes move to the table after this time at the latest, because the log must be kept until
then."""
SLICE: Final = 2_000
"""The maximum number of changes per transaction. The event loop waits while they are handed
over."""
SMALL_SLICE: Final = 200
SMALL_SLICE_BYTES: Final = 128 * 1024
"""The limits of a transaction beside running writes, whose syncs wait behind its pages."""
PAUSE: Final = 4
"""After such a transaction, the writes have the disk for this many times as long as it took."""
PAUSE_SECONDS_MAX: Final = 0.25
IDLE_SECONDS: Final = 1.0
"""After this long without a write, a move has nobody to make way for."""
_SKIPPED_MAX: Final = 64
"""The pages of a scan grow up to this size while deleted keys fill them."""
_TERM: Final = 1
_OVERHEAD_BYTES: Final = 100

Change: TypeAlias = tuple[bytes, bytes | None]

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[tuple[bytes, bytes | None]]).decode


class Storage(Protocol):
    """Stores the data of maps."""

    @property
    def size_bytes(self) -> int:
        """The used disk space, without the log."""

    def get(self, key: bytes) -> bytes | None:
        """Return the current value of a key, even if it is not durable yet, or None."""

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the current value of each key, as `get` does."""
        return [self.get(key) for key in keys]

    def scan(self, prefix: bytes, after: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Return the first `limit` pairs after the key `after` whose keys start with `prefix`."""

    def write(self, changes: Sequence[Change], done: Callable[[], None]) -> None:
        """Apply changes. Reads see them at once, and `done` is called when they are durable."""

    def when_durable(self, keys: Sequence[bytes], done: Callable[[], None]) -> None:
        """Call `done` when the current values of these keys are durable; usually at once."""

    def synced(self, done: Callable[[], None]) -> None:
        """Call `done` when all earlier writes are durable."""


def last_changes(entries: Iterable[Entry]) -> dict[bytes, bytes | None]:
    """Return the last value that a storage's log entries give each key. None: deleted."""
    last: dict[bytes, bytes | None] = {}
    for entry in entries:
        last.update(_decode(entry.data))
    return last


def settle(entries: Iterable[Entry], table: Table) -> None:
    """Write the remaining log entries of a storage to its table. Raises StorageError."""
    changes = sorted(last_changes(entries).items())
    for start in range(0, len(changes), SLICE):
        table.write(changes[start : start + SLICE])


class _Part:
    """The recent changes of the keys with one prefix. None means deleted."""

    __slots__ = ("_order", "rows")

    def __init__(self) -> None:
        self.rows: dict[bytes, bytes | None] = {}
        self._order: list[bytes] = []

    def between(self, start: bytes, end: bytes, limit: int) -> list[Change]:
        """Return the first `limit` rows with start <= key < end, in order."""
        order, rows = self._order, self.rows
        if len(order) != len(rows):
            # Keys are never removed, so the lengths differ exactly if there are new keys.
            order = self._order = sorted(rows)
        keys = order[bisect_left(order, start) : bisect_left(order, end)][:limit]
        return [(key, rows[key]) for key in keys]


Recent: TypeAlias = dict[bytes, _Part]
"""The recent changes by prefix."""


class _Move:
    """The progress of the changes that are moving to the table: those up to the entry `upto`."""

    def __init__(self, changes: Recent, upto: int) -> None:
        self.upto = upto
        self.is_urgent = False
        self._rest = _in_order(changes)
        self._count = sum(len(part.rows) for part in changes.values())
        self._taken = 0

    @property
    def share(self) -> float:
        """How much was taken, from 0 to 1."""
        return self._taken / self._count

    def take(self, *, small: bool) -> list[Change]:
        """Return the changes of the next transaction."""
        part: list[Change] = []
        size = 0
        for change in islice(self._rest, SMALL_SLICE if small else SLICE):
            part.append(change)
            if small and (size := size + len(change[1] or b"")) >= SMALL_SLICE_BYTES:
                break
        self._taken += len(part)
        return part


class LoggedStorage(Storage):
    """The storage of a node. `recovered` has the entries of `group` that the log still has."""

    def __init__(  # noqa: PLR0913  the log, the table, and who hears of failures
        self,
        group: int,
        recovered: RecoveredGroup | None,
        journal: Journal,
        table: Callable[[], Table],
        background: Background,
        *,
        on_fatal: Callable[[BaseException], None],
        recent_bytes: int = RECENT_BYTES,
        recent_seconds: float = RECENT_SECONDS,
    ) -> None:
        self._group = group
        self._journal = journal
        self._open_table = table
        self._table: Table | None = None
        self._background = background
        self._on_fatal = on_fatal
        self._recent_bytes = recent_bytes
        self._recent_seconds = recent_seconds
        self._timer: asyncio.TimerHandle | None = None
        self._recent: Recent = {}
        self._moving: Recent = {}
        self._move: _Move | None = None
        self._written_at = -IDLE_SECONDS
        self._bytes = 0
        self._unsynced: dict[bytes, int] = {}
        self._waiting: dict[int, list[Callable[[], None]]] = {}
        self._closed = False
        self._index = 0
        self.on_damage: Callable[[TableDamaged], bool] = lambda _: False
        """Returns True if it has called `stop`. Otherwise the read raises the error."""
        if recovered is not None:
            self._index = recovered.snapshot[0]
            for entry in recovered.entries:
                self._remember(_decode(entry.data))
                self._index = entry.index

    def open(self) -> None:
        """Open the table. Raises StorageError."""
        self._table = self._open_table()
        self._journal.on_pinned[self._group] = self._free_log
        if self._recent:
            self._schedule_move()

    @property
    def size_bytes(self) -> int:
        """The disk space of the table."""
        return self._table.size_bytes if self._table is not None else 0

    @property
    def reusable_bytes(self) -> int:
        """How much of that is free for new pairs."""
        return self._table.reusable_bytes if self._table is not None else 0

    def get(self, key: bytes) -> bytes | None:
        """Return the current value of a key, even if it is not durable yet, or None."""
        prefix = key[:PREFIX_BYTES]
        for recent in (self._recent, self._moving):
            part = recent.get(prefix)
            if part is not None and key in part.rows:
                return part.rows[key]
        if self._table is None or self._closed:
            return None
        try:
            return self._table.get(key)
        except TableDamaged as error:
            self._stop_for(error)
            return None

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the current value of each key, as `get` does."""
        found: dict[bytes, bytes | None] = {}
        for recent in (self._moving, self._recent):
            for key in keys:
                part = recent.get(key[:PREFIX_BYTES])
                if part is not None and key in part.rows:
                    found[key] = part.rows[key]
        others = [key for key in keys if key not in found]
        if others and self._table is not None and not self._closed:
            try:
                found.update(zip(others, self._table.get_many(others), strict=True))
            except TableDamaged as error:
                self._stop_for(error)
        return [found.get(key) for key in keys]

    def scan(self, prefix: bytes, after: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Return the first `limit` pairs after the key `after` whose keys start with `prefix`.

        `prefix` has at least PREFIX_BYTES.
        """
        start = max(prefix, after + b"\0" if after else b"")
        end = _end_of_prefix(prefix)
        pairs: list[tuple[bytes, bytes]] = []
        size = limit
        while start < end and len(pairs) < limit:
            found, start = self._page(start, end, size)
            pairs += found
            size = max(limit, min(4 * size, _SKIPPED_MAX))
        return pairs[:limit]

    def _page(
        self, start: bytes, end: bytes, limit: int
    ) -> tuple[list[tuple[bytes, bytes]], bytes]:
        """Merge the next keys of all sources. Return their pairs, and the key to continue from."""
        prefix = start[:PREFIX_BYTES]
        table: list[tuple[bytes, bytes]] = []
        if self._table is not None and not self._closed:
            try:
                table = self._table.scan(start, end, limit)
            except TableDamaged as error:
                self._stop_for(error)
        pages: list[list[Change]] = [[*table], [], []]
        for place, recent in enumerate((self._moving, self._recent), start=1):
            part = recent.get(prefix)
            if part is not None:
                pages[place] = part.between(start, end, limit)
        # The source of a full page may have more keys after the page's end.
        stop = min((page[-1][0] + b"\0" for page in pages if len(page) == limit), default=end)
        if not pages[1] and not pages[2]:
            return table, stop
        merged = {key: value for page in pages for key, value in page if key < stop}
        pairs = [(key, merged[key]) for key in sorted(merged)]
        return [(key, value) for key, value in pairs if value is not None], stop

    def write(self, changes: Sequence[Change], done: Callable[[], None]) -> None:
        """Apply changes. Reads see them at once, and `done` is called when they are durable."""
        if self._closed:
            return
        self._index += 1
        index = self._index
        self._written_at = asyncio.get_running_loop().time()
        self._remember(changes)
        for key, _ in changes:
            self._unsynced[key] = index
        entry = Entry(_TERM, index, EntryKind.NORMAL, _encode(changes))
        synced = partial(self._synced, index, changes, done)
        self._journal.submit(GroupWrite(self._group, entries=(entry,)), synced)
        if self._bytes >= self._recent_bytes:
            self._begin_move()
        elif self._timer is None:
            self._schedule_move()

    def _synced(self, index: int, changes: Sequence[Change], done: Callable[[], None]) -> None:
        for key, _ in changes:
            if self._unsynced.get(key) == index:
                del self._unsynced[key]
        done()
        for waiting in self._waiting.pop(index, ()):
            waiting()

    def when_durable(self, keys: Sequence[bytes], done: Callable[[], None]) -> None:
        """Call `done` when the current values of these keys are durable; usually at once."""
        unsynced = self._unsynced
        index = max((unsynced.get(key, 0) for key in keys), default=0) if unsynced else 0
        self._when(index, done)

    def synced(self, done: Callable[[], None]) -> None:
        """Call `done` when all earlier writes are durable."""
        self._when(self._index if self._unsynced else 0, done)

    def _when(self, index: int, done: Callable[[], None]) -> None:
        if index:
            self._waiting.setdefault(index, []).append(done)
        else:
            done()

    @property
    def is_stopped(self) -> bool:
        """Whether it takes no writes any more. Then its reads are wrong: pass none of them on."""
        return self._closed

    @property
    def gaps(self) -> Sequence[Gap]:
        """The ranges of keys in which damage has cost writes, until `close_gaps`."""
        if self._journal.lacks_entries(self._group):
            return (EVERYTHING,)
        return self._table.gaps if self._table is not None else ()

    def close_gaps(self, done: Done) -> None:
        """Note that the lost keys were written again, durably. It may fail as a table's write."""
        assert self._table is not None
        self._journal.clear_floor(self._group)
        self._background.start(partial(self._after_log, done), self._table.close_gaps)

    def _after_log(self, done: Done, result: object, error: BaseException | None) -> None:
        if isinstance(error, TableDamaged):
            self.on_damage(error)
        self._journal.submit(GroupWrite(self._group), partial(done, result, error))

    def check(self, start: bytes, done: Done) -> None:
        """Verify a piece of the table, as `Table.check` does."""
        assert self._table is not None
        self._background.start(done, self._table.check, start)

    def stop(self) -> RecoveredGroup:
        """Accept no more writes. Return what a new storage on this log has to begin with."""
        self._closed = True
        self._journal.forget(self._group)
        if self._timer is not None:
            self._timer.cancel()
        changes: list[Change] = []
        for recent in (self._moving, self._recent):
            for part in recent.values():
                changes.extend(part.rows.items())
        entry = Entry(_TERM, self._index, EntryKind.NORMAL, _encode(changes))
        return RecoveredGroup(HardState(), [entry], (0, 0))

    def close(self) -> None:
        """Accept no more writes, and close the table after the running transaction."""
        self._moving, self._recent = {}, {}
        self.stop()
        self._background.close()
        if self._table is not None:
            self._table.close()
            self._table = None

    def _stop_for(self, error: TableDamaged) -> None:
        if not self.on_damage(error):
            raise error

    def _remember(self, changes: Sequence[Change]) -> None:
        recent = self._recent
        for key, value in changes:
            prefix = key[:PREFIX_BYTES]
            part = recent.get(prefix)
            if part is None:
                part = recent[prefix] = _Part()
            part.rows[key] = value
            self._bytes += len(key) + (len(value) if value is not None else 0) + _OVERHEAD_BYTES

    def _schedule_move(self) -> None:
        """Start the timer that moves changes to the table, so that the log can be deleted."""
        if self._timer is not None:
            self._timer.cancel()
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(self._recent_seconds, self._begin_move)

    def _begin_move(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._move is not None:
            self._move.is_urgent = True  # the next one is due
        elif self._recent and not self._closed:
            self._moving, self._recent = self._recent, {}
            self._bytes = 0
            self._move = _Move(self._moving, self._index)
            self._move_part(self._move)

    def _free_log(self) -> None:
        self._begin_move()
        if self._move is not None:
            self._move.is_urgent = True

    def _makes_way(self, move: _Move) -> bool:
        """Return whether a move can go slowly, and still end before the next one is half due."""
        is_idle = asyncio.get_running_loop().time() - self._written_at >= IDLE_SECONDS
        is_behind = 2 * self._bytes > move.share * self._recent_bytes + SMALL_SLICE_BYTES
        return not (move.is_urgent or is_idle or is_behind)

    def _move_part(self, move: _Move) -> None:
        """Write one part of the changes to the table, and then the next.

        The table may get a change before the log has synced it. That is safe, since the log repeats
        it.
        """
        if self._closed:
            return
        assert self._table is not None
        loop = asyncio.get_running_loop()
        began = loop.time()

        def moved(_: object, error: BaseException | None) -> None:
            if self._closed:
                return
            if isinstance(error, DiskFull):
                # The log has all changes. They also stay in memory until there is space.
                self._cancel_move()
            elif error is not None:
                if not (isinstance(error, TableDamaged) and self.on_damage(error)):
                    self._on_fatal(error)
            elif move.share == 1:
                self._finish_move(move.upto)
            elif self._makes_way(move):
                pause = min(PAUSE * (loop.time() - began), PAUSE_SECONDS_MAX)
                loop.call_later(pause, self._move_part, move)
            else:
                self._move_part(move)

        self._background.start(moved, self._table.write, move.take(small=self._makes_way(move)))

    def _cancel_move(self) -> None:
        self._move = None
        for prefix, part in self._recent.items():
            self._moving.setdefault(prefix, _Part()).rows.update(part.rows)
        self._recent, self._moving = self._moving, {}
        self._schedule_move()

    def _finish_move(self, upto: int) -> None:
        """Allow the log to delete the entries up to here."""
        self._moving, self._move = {}, None
        self._journal.replace(self._group, upto, _TERM)
        if self._recent and self._timer is None:
            self._schedule_move()


def _in_order(recent: Recent) -> Iterator[Change]:
    """Iterate over changes by key. A part is sorted when it is reached: all would take long."""
    for prefix in sorted(recent):
        rows = recent[prefix].rows
        for key in sorted(rows):
            yield key, rows[key]


def _end_of_prefix(prefix: bytes) -> bytes:
    """Return the first key after all keys that start with `prefix`."""
    return (int.from_bytes(prefix) + 1).to_bytes(len(prefix))
