"""Stores every version of every key since the last compaction (MVCC).

Invariants: a key changes at most once per revision. The readable versions and their counted size
depend on the commands alone: a compaction changes both at once. The memory is freed later, in small
steps, and by each node at its own pace.
"""

from __future__ import annotations

import sys
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from heapq import merge
from itertools import chain, filterfalse, islice
from typing import Final
from weakref import WeakSet

from sortedcontainers import SortedList

from quorate.kv.change_log import BLOCK_BYTES, READ_BYTES, VERSION_BYTES, ChangeLog, counted_bytes
from quorate.kv.compaction import Pin
from quorate.kv.steps import Steps, is_large, slices
from quorate.store.types import KeyValue

_PENDING_MAX: Final = 4096
"""Merging this many keys into a large list takes a few milliseconds."""
_REBUILD_RATIO: Final = 8
"""To remove one key from a sorted list costs as much as to copy so many."""
_CHANGES_PER_KEY: Final = 4
"""To look up a key's older versions costs as much as to look at so many changes."""
_MARK_END: Final = 1 << 64


class History:
    """All versions of all keys. A deletion is a version with number 0 and an empty value."""

    __slots__ = (
        "_base",
        "_freed",
        "_keys",
        "_log",
        "_past",
        "_past_keys",
        "_pins",
        "_to_sweep",
        "compact_revision",
        "live",
        "puts",
        "replaced_bytes",
        "revision",
        "size_bytes",
    )

    def __init__(self, log: ChangeLog | None = None) -> None:
        self.revision = 1
        """The revision of the last commit that changed something."""
        self.compact_revision = 0
        """The oldest readable revision. 0: all are readable."""
        self.live: dict[bytes, KeyValue] = {}
        """The current version of every key that is not deleted."""
        self.puts = 0
        """How many versions were written, for monitoring: it differs between nodes."""
        self._log = log or ChangeLog()
        self._past: dict[bytes, int | array[int]] = {}
        """The marks of each key's older versions (see `_mark`), by which the log finds them.

        A single one has no array: a million arrays would slow down the garbage collector. Nor has a
        version with its deletion by `delete_all`: their marks are the two halves of one number."""
        self._base: dict[bytes, KeyValue] = {}
        """The oldest version of keys in `_past`, if a compaction removes it from the log."""
        self._keys = KeyIndex()
        self._past_keys = KeyIndex()
        self._to_sweep = 0
        """The position in the log after the last compacted change."""
        self._freed = 0
        self.size_bytes = 0
        """The counted size of all readable versions."""
        self.replaced_bytes = 0
        """The total size of all versions that were ever replaced. It never decreases."""
        self._pins: WeakSet[Pin] = WeakSet()

    @property
    def history_bytes(self) -> int:
        """The part of `size_bytes` that a compaction to the current revision would free."""
        return self.replaced_bytes - self._freed

    @property
    def newest_revision(self) -> int:
        """The revision of the newest version. It is above `revision` while a commit runs."""
        return max(self.revision, self._log.last_revision)

    @property
    def archived_revision(self) -> int:
        """No change after this revision is archived."""
        return self._log.archived_revision

    def put(self, key: bytes, value: bytes, lease: int, revision: int) -> KeyValue | None:
        """Add a version and return the one that it replaces. The caller sets `self.revision`."""
        previous = self.live.get(key)
        if previous is None:
            self._create(KeyValue(key, value, revision, revision, 1, lease))
            return None
        # All versions of a key share one copy of the key.
        key = previous.key
        self._retire(previous)
        created = previous.create_revision
        self._write(key, KeyValue(key, value, created, revision, previous.version + 1, lease))
        return previous

    def _retire(self, version: KeyValue) -> None:
        """Add a version that was replaced, or a deletion, to the older ones of its key."""
        key, mark = version.key, _mark(version)
        past = self._past.get(key)
        if past is None:
            self._past[key] = mark
            if version.mod_revision <= self.compact_revision:
                self._base[key] = version
        elif isinstance(past, int):
            self._past[key] = array("Q", (*_unpacked(past), mark))
        else:
            past.append(mark)
        self.replaced_bytes += counted_bytes(version)

    def _create(self, first: KeyValue) -> None:
        """Add the first version of a key that does not exist."""
        key = first.key
        if key in self._past:
            self._past_keys.remove(key)
        self._keys.add(key)
        self._write(key, first)

    def _write(self, key: bytes, version: KeyValue) -> None:
        self.puts += 1
        self.live[key] = version
        self._log.append(version, self.replaced_bytes)
        self.size_bytes += counted_bytes(version)

    def delete(self, key: bytes, revision: int) -> KeyValue | None:
        """Delete a key and return its last version, if any. The caller sets `self.revision`."""
        previous = self.live.pop(key, None)
        if previous is None:
            return None
        key = previous.key
        tombstone = KeyValue(key, b"", 0, revision, 0)
        self._retire(previous)
        # A compaction that deletes the old version deletes its tombstone too.
        self._retire(tombstone)
        self._keys.remove(key)
        self._past_keys.add(key)
        self._log.append(tombstone, self.replaced_bytes)
        self.size_bytes += counted_bytes(tombstone)
        return previous

    def delete_all(self, keys: Sequence[bytes], revision: int) -> list[KeyValue]:
        """Do what `delete` does for each of some existing keys, in a fraction of the time."""
        last = self._bury(keys, revision)
        self._keys.remove_all(keys)
        self._past_keys.add_all(keys)
        return last

    def delete_in_steps(self, keys: Sequence[bytes], revision: int) -> Iterator[list[KeyValue]]:
        """Do what `delete_all` does. Each step yields the last versions of its keys, if any."""
        rebuilds = len(keys) * _REBUILD_RATIO > len(self.live)
        for some in slices(keys):
            yield self._bury(some, revision) if rebuilds else self.delete_all(some, revision)
        if rebuilds:
            kept: list[bytes] = []
            for some in slices(self._keys.ascending(b"", b"")):
                kept += filter(self.live.__contains__, some)
                yield []
            self._keys = KeyIndex(kept)
            yield []
            self._past_keys = KeyIndex(chain(self._past_keys.ascending(b"", b""), keys))

    def draft(self) -> Steps[History]:
        """Return a copy in which to make the next revision unseen, until `adopt`.

        This history must not change meanwhile. Both share the marks of older versions: its readers
        look at `live` first, and so never come to those that the draft adds.
        """
        draft = History(self._log.draft())
        draft.revision, draft.compact_revision = self.revision, self.compact_revision
        draft.size_bytes, draft.replaced_bytes = self.size_bytes, self.replaced_bytes
        draft._past, draft._base = self._past, self._base
        yield
        draft.live = self.live.copy()
        yield
        draft._keys = KeyIndex(self._keys.ascending(b"", b""))
        yield
        draft._past_keys = KeyIndex(self._past_keys.ascending(b"", b""))
        return draft

    def adopt(self, draft: History) -> None:
        """Take over the changes of a draft, all at once. The caller sets `self.revision`."""
        self.live, draft.live = draft.live, self.live
        self._keys, draft._keys = draft._keys, self._keys
        self._log, self._past_keys = draft._log, draft._past_keys
        self.size_bytes, self.replaced_bytes = draft.size_bytes, draft.replaced_bytes
        self.puts += draft.puts

    def _bury(self, keys: Sequence[bytes], revision: int) -> list[KeyValue]:
        """Delete existing keys, but not from the indexes. Return their last versions."""
        last = list(map(self.live.pop, keys))
        past, deletion = self._past, 2 * revision
        replaced, added = self.replaced_bytes, 0
        totals: list[int] = []
        for version in last:
            key, mark = version.key, 2 * version.mod_revision + 1
            earlier = past.get(key)
            if earlier is None:
                past[key] = mark * _MARK_END + deletion
                if version.mod_revision <= self.compact_revision:
                    self._base[key] = version
            elif isinstance(earlier, int):
                past[key] = array("Q", (*_unpacked(earlier), mark, deletion))
            else:
                earlier.extend((mark, deletion))
            size = VERSION_BYTES + len(key)
            added += size
            replaced += 2 * size + len(version.value)
            totals.append(replaced)
        self.replaced_bytes = replaced
        self.size_bytes += added
        self._log.extend([KeyValue(each.key, b"", 0, revision, 0) for each in last], totals)
        return last

    def load(self, versions: Iterable[KeyValue]) -> None:
        """Add versions that were current at the compact revision to an empty history."""
        for version in versions:
            self.live[version.key] = version
            self._keys.add(version.key)
            self.size_bytes += counted_bytes(version)

    def repeat(self, changes: Iterable[KeyValue]) -> None:
        """Make changes again that another history has made."""
        for change in changes:
            if change.version == 1:
                self._create(change)
            elif change.version:
                self.put(change.key, change.value, change.lease, change.mod_revision)
            else:
                self.delete(change.key, change.mod_revision)
        self.archive(self.log_length())

    def delay_sorting(self) -> None:
        """Sort the keys only for the next query in order, or when `sort` is called.

        To sort a million keys at once takes a third of the time that it takes in parts.
        """
        self._keys.delay_sorting(lambda: self.live)
        self._past_keys.delay_sorting(lambda: self._past.keys() - self.live.keys())

    def sort(self) -> None:
        """Sort the keys now, and new ones in small parts again, so that no query waits for long."""
        self._keys.sort()
        self._past_keys.sort()

    def at(self, key: bytes, revision: int) -> KeyValue | None:
        """Return the version of a key that was current at `revision`, or None."""
        live = self.live.get(key)
        if live is not None and live.mod_revision <= revision:
            return live
        mark = self._past_at(key, revision)
        return self._version(key, mark) if mark & 1 else None

    def replaced_by(self, changes: Sequence[KeyValue]) -> list[KeyValue | None]:
        """Return for each change the version that it replaced, or None if the key was new."""
        marks = [self._past_at(change.key, change.mod_revision - 1) for change in changes]
        replaced: list[KeyValue | None] = [None] * len(changes)
        # Oldest first, so that each archived block is decoded once.
        for place in sorted(range(len(marks)), key=marks.__getitem__):
            if marks[place] & 1:
                replaced[place] = self._version(changes[place].key, marks[place])
        return replaced

    def _marks(self, key: bytes) -> Sequence[int]:
        past = self._past.get(key)
        if past is None:
            return ()
        return _unpacked(past) if isinstance(past, int) else past

    def _past_at(self, key: bytes, revision: int) -> int:
        """Return the mark of a key's last older version up to `revision`, or 0."""
        marks = self._marks(key)
        place = bisect_right(marks, 2 * revision + 1)
        return marks[place - 1] if place else 0

    def _version(self, key: bytes, mark: int) -> KeyValue:
        revision = mark >> 1
        if not mark & 1:
            return KeyValue(key, b"", 0, revision, 0)
        base = self._base.get(key)
        if base is not None and base.mod_revision == revision:
            return base
        return self._log.find(key, revision)

    def count(self, start: bytes, end: bytes) -> int:
        """Return how many keys exist in [start, end) now."""
        return self._keys.count(start, end)

    def count_at(self, start: bytes, end: bytes, revision: int) -> int:
        """Return how many keys existed in [start, end) at `revision`. It reads no archive.

        It goes through the keys or through the later changes, whichever is cheaper.
        """
        log, count = self._log, self.count(start, end)
        if revision >= log.archived_revision:
            position = log.position_of(revision + 1)
            if log.end - position <= _CHANGES_PER_KEY * (count + self._past_keys.count(start, end)):
                for change in log.read(position, log.end - position):
                    key = change.key
                    if change.version <= 1 and start <= key and (not end or key < end):
                        count += -1 if change.version else 1
                return count
        return sum(1 for _ in self.keys_at(start, end, revision))

    def live_keys(self, start: bytes, end: bytes) -> Iterator[bytes]:
        """Iterate over the keys that exist in [start, end) now, upwards."""
        return self._keys.ascending(start, end)

    def live_ascending(self, start: bytes, end: bytes) -> Iterator[KeyValue]:
        """Iterate over the current versions in [start, end) upwards."""
        return map(self.live.__getitem__, self._keys.ascending(start, end))

    def live_descending(self, start: bytes, end: bytes) -> Iterator[KeyValue]:
        """Iterate over the current versions in [start, end) downwards."""
        return map(self.live.__getitem__, self._keys.descending(start, end))

    def versions_at(self, start: bytes, end: bytes, revision: int) -> Iterator[KeyValue]:
        """Iterate over the versions in [start, end) that were current at `revision`, upwards."""
        return self.versions_of(self.keys_at(start, end, revision), revision)

    def keys_at(
        self, start: bytes, end: bytes, revision: int, *, descending: bool = False
    ) -> Iterator[bytes]:
        """Iterate over the keys in [start, end) at `revision`, in order. It reads no archive."""
        both = [
            each.descending(start, end) if descending else each.ascending(start, end)
            for each in (self._keys, self._deleted_keys(start, end, revision))
        ]
        for key in merge(both[0], both[1], reverse=descending):
            live = self.live.get(key)
            unchanged = live is not None and live.mod_revision <= revision
            if unchanged or self._past_at(key, revision) & 1:
                yield key

    def _deleted_keys(self, start: bytes, end: bytes, revision: int) -> KeyIndex:
        """Return the deleted keys. If very many went before `revision`, only those since then."""
        log, count = self._log, self._past_keys.count(start, end)
        if is_large(count) and revision >= log.archived_revision:
            position = log.position_of(revision + 1)
            if (log.end - position) * _CHANGES_PER_KEY < count:
                changed = {change.key for change in log.read(position, log.end - position)}
                return KeyIndex(filterfalse(self.live.__contains__, changed))
        return self._past_keys

    def versions_of(self, keys: Iterable[bytes], revision: int) -> Iterator[KeyValue]:
        """Iterate over the versions of those keys that existed at `revision`."""
        for key in keys:
            version = self.at(key, revision)
            if version is not None:
                yield version

    def keys_after(self, after: bytes | None, limit: int) -> list[bytes]:
        """Return up to `limit` keys above `after` in order, deleted ones with old versions too."""
        alive = self._keys.next_keys(after, limit)
        alive += self._past_keys.next_keys(after, limit)
        alive.sort()
        return alive[:limit]

    def changes(self, from_revision: int, limit: int) -> list[KeyValue]:
        """Return at least `limit` changes since `from_revision`, up to the end of a revision.

        Returns fewer only if there are no more, or if the last one is archived. `from_revision`
        must be above the compact revision.
        """
        return self._log.read(self._log.position_of(from_revision), limit)

    def changes_of(self, key: bytes, from_revision: int, limit: int) -> list[KeyValue]:
        """Return `limit` changes of one key since `from_revision`, or fewer as `changes` does."""
        marks = self._marks(key)
        low = bisect_left(marks, 2 * from_revision)
        changes: list[KeyValue] = []
        size = 0
        live = self.live.get(key)
        for mark in marks[low : low + limit]:
            if live is not None and mark >= _mark(live):
                break  # of a draft
            change = self._version(key, mark)
            changes.append(change)
            size += BLOCK_BYTES + len(change.value)  # each may be in another block
            if size >= READ_BYTES and change.mod_revision <= self.archived_revision:
                return changes
        if live is not None and live.mod_revision >= from_revision and len(changes) < limit:
            changes.append(live)
        return changes

    def last_changes(self, count: int) -> Sequence[KeyValue]:
        """Return the last `count` changes, oldest first."""
        return self._log.last(count)

    def log_length(self) -> int:
        """Return the length of the log. The difference of two lengths counts changes."""
        return self._log.end - self._log.start

    def compact(self, revision: int) -> None:
        """Make all versions replaced at or before `revision` unreadable, and stop counting them."""
        self.compact_revision = revision
        end = self._log.position_of(revision + 1)
        if end > self._to_sweep:
            self._to_sweep = end
            freed = self._log.replaced_bytes(end - 1)
            self.size_bytes -= freed - self._freed
            self._freed = freed

    def pin(self) -> Pin:
        """Keep all versions that are readable now, as long as the returned object exists."""
        pin = Pin()
        self._pins.add(pin)
        return pin

    def sweep(self, limit: int) -> bool:
        """Free the memory of up to `limit` compacted changes. Return whether there are more."""
        log = self._log
        stop = min(self._to_sweep, log.start + limit)
        while log.start < stop and not len(self._pins):
            for change in log.remove(stop - log.start):
                self._forget(change)
        return log.start < self._to_sweep

    def archive(self, limit: int) -> None:
        """Move about `limit` old changes out of memory, if there are too many."""
        self._log.archive(limit)

    def _forget(self, change: KeyValue) -> None:
        """Delete the compacted versions of a key, after one of its changes has left the log."""
        key = change.key
        past = self._past.get(key)
        if past is None:
            return
        live = self.live.get(key)
        if live is not None and live.mod_revision <= self.compact_revision:
            del self._past[key]
            self._base.pop(key, None)
            return
        marks = self._marks(key)
        if marks[0] > _mark(change):
            return  # usual for a key that changes often: its first change has deleted them all
        compacted = bisect_right(marks, 2 * self.compact_revision + 1)
        if compacted and marks[compacted - 1] & 1:
            compacted -= 1  # the version at the compact revision stays readable
        if compacted:
            self._base.pop(key, None)
            if isinstance(past, int) or compacted == len(marks):
                del self._past[key]
                if live is None:
                    self._past_keys.remove(key)
                return
            del past[:compacted]
        if marks[0] == _mark(change):
            self._base[key] = change


def _mark(version: KeyValue) -> int:
    """Return twice the revision of a version, plus 1 unless it is a deletion."""
    return 2 * version.mod_revision + (1 if version.version else 0)


def _unpacked(marks: int) -> Sequence[int]:
    """Return the one or two marks in a number."""
    return (marks,) if marks < _MARK_END else divmod(marks, _MARK_END)


class KeyIndex:
    """The keys of a store in byte order.

    Additions and removals are only noted; the next ordered query merges them into the sorted list.
    Invariant: the results never depend on when they were merged.
    """

    __slots__ = ("_added", "_all", "_pending_max", "_removed", "_sorted")

    def __init__(self, keys: Iterable[bytes] = ()) -> None:
        self._all: Callable[[], Iterable[bytes]] | None = None
        """Returns the keys, as long as they are not sorted."""
        self._pending_max = _PENDING_MAX
        self._sorted = SortedList(keys)
        self._added: dict[bytes, None] = {}
        self._removed: dict[bytes, None] = {}

    def add(self, key: bytes) -> None:
        """Add a key that is not in the index."""
        if self._all is not None:
            return
        if key in self._removed:
            del self._removed[key]
            return
        self._added[key] = None
        if len(self._added) >= self._pending_max:
            self._merge()

    def add_all(self, keys: Sequence[bytes]) -> None:
        """Add keys that are not in the index."""
        if self._all is None and len(keys) >= _PENDING_MAX:
            self._merge()
            self._sorted.update(keys)
        else:
            for key in keys:
                self.add(key)

    def remove_all(self, keys: Sequence[bytes]) -> None:
        """Remove keys that are in the index."""
        if self._all is None and len(keys) >= _PENDING_MAX + len(self._sorted) // _REBUILD_RATIO:
            self._merge()
            self._sorted = SortedList(filterfalse(set(keys).__contains__, self._sorted))
        else:
            for key in keys:
                self.remove(key)

    def delay_sorting(self, keys: Callable[[], Iterable[bytes]]) -> None:
        """Take the keys from `keys` for the next query, or when `sort` is called.

        Later additions are merged only for a query, too, until `sort` is called.
        """
        self._all = keys
        self._pending_max = sys.maxsize

    def sort(self) -> None:
        """Merge all additions now, and soon from now on."""
        self._pending_max = _PENDING_MAX
        self._merge_pending()

    def remove(self, key: bytes) -> None:
        """Remove a key that is in the index."""
        if self._all is not None:
            return
        if key in self._added:
            del self._added[key]
            return
        self._removed[key] = None
        if len(self._removed) >= _PENDING_MAX:
            self._merge()

    def count(self, start: bytes, end: bytes) -> int:
        """Return the number of keys in [start, end); an empty `end` means no upper bound."""
        self._merge_pending()
        low: int = self._sorted.bisect_left(start) if start else 0
        high: int = self._sorted.bisect_left(end) if end else len(self._sorted)
        return max(0, high - low)

    def ascending(self, start: bytes, end: bytes) -> Iterator[bytes]:
        """Iterate over the keys in [start, end) upwards. The index must not change meanwhile."""
        self._merge_pending()
        keys: Iterable[bytes] = self._sorted.irange(start, end or None, (True, False))
        return iter(keys)

    def descending(self, start: bytes, end: bytes) -> Iterator[bytes]:
        """Iterate over the keys in [start, end) downwards. The index must not change meanwhile."""
        self._merge_pending()
        keys: Iterable[bytes] = self._sorted.irange(start, end or None, (True, False), reverse=True)
        return iter(keys)

    def next_keys(self, after: bytes | None, limit: int) -> list[bytes]:
        """Return up to `limit` keys above `after` (None: from the first)."""
        self._merge_pending()
        low = 0 if after is None else self._sorted.bisect_right(after)
        return list(islice(self._sorted.islice(low), limit))

    def _merge_pending(self) -> None:
        if self._all is not None:
            self._sorted = SortedList(self._all())
            self._all = None
            self._added = {}
            self._removed = {}
        elif self._added or self._removed:
            self._merge()

    def _merge(self) -> None:
        for key in self._removed:
            self._sorted.remove(key)
        if len(self._added) == 1:  # usual for locks; `update` would sort a short list anew
            self._sorted.add(*self._added)
        elif self._added:
            self._sorted.update(self._added)
        self._added = {}
        self._removed = {}
