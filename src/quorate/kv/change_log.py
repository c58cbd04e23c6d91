"""Keeps the changes of all keys in order: new ones as objects, older ones in an archive.

A node's archive is on its disk, so its memory does not fill with old values. Invariant: no result
depends on what is archived. So each node archives at its own pace.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Final, TypeAlias

import msgspec

from quorate.kv.steps import is_large
from quorate.store.types import KeyValue

Archive: TypeAlias = Callable[[bytes], Callable[[], bytes]]
"""Puts bytes away, and returns a function that reads them. They stay as long as it exists."""

VERSION_BYTES: Final = 192
"""The size that one version counts in addition to its key and value, for its objects."""
RECENT_BYTES: Final = 8 * 1024 * 1024
"""Changes are archived when the versions that they replaced take more than this."""
BLOCK_BYTES: Final = 16 * 1024
"""The size of an archived block. To read one version, its whole block is decoded."""
READ_BYTES: Final = 4 * 1024 * 1024
"""One call returns about this much from the archive at most."""

_GONE: Final = KeyValue(b"", b"", 0, 0, 0)
_GONE_MAX: Final = 8192
"""Places at the front of a list are removed this many at a time, since all others have to move."""
_SEARCHED_MAX: Final = 32
"""Beyond so many changes of a revision, `find` makes an index of it."""

_revision_of: Final = attrgetter("mod_revision")
_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(list[KeyValue]).decode


def counted_bytes(version: KeyValue) -> int:
    """Return the size that a version counts."""
    return VERSION_BYTES + len(version.key) + len(version.value)


class ChangeLog:
    """Changes in order. Their positions count from 0, and stay when older ones are removed.

    Without an `archive`, all changes stay in memory. Reads raise what the archive raises.
    """

    def __init__(self, archive: Archive | None = None, recent_bytes: int = RECENT_BYTES) -> None:
        self.start = 0
        """The position of the oldest change."""
        self.end = 0
        """The position of the next change."""
        self.archived_revision = 0
        """No change after this revision is archived."""
        self._archive = archive
        self._recent_bytes = recent_bytes
        self._recent: list[KeyValue] = []
        self._gone = 0
        """How many places at the front of `_recent` are empty."""
        self._replaced = array("Q")
        """For each change, the size of all versions that were replaced up to it."""
        # For each block: how to read it, the position after it, and its last revision. All changes
        # of a revision are in the same block. A large one stays a list, or reads would be slow.
        self._blocks: list[Callable[[], bytes] | list[KeyValue]] = []
        self._block_ends = array("Q")
        self._block_revisions = array("Q")
        self._decoded: list[KeyValue] = []
        self._decoded_end = 0
        self._places: dict[bytes, int] = {}
        """Where each key is among the changes of `_places_revision`."""
        self._places_revision = self._searched_revision = 0

    @property
    def last_revision(self) -> int:
        """The revision of the last change, or 0 if there is none."""
        return self._recent[-1].mod_revision if self._recent else 0

    def append(self, change: KeyValue, replaced_bytes: int) -> None:
        """Add a change, with the size of all versions that it and earlier ones have replaced."""
        self._recent.append(change)
        self._replaced.append(replaced_bytes)
        self.end += 1

    def extend(self, changes: Sequence[KeyValue], replaced_bytes: Sequence[int]) -> None:
        """Do what `append` does, for many changes."""
        self._recent.extend(changes)
        self._replaced.extend(replaced_bytes)
        self.end += len(changes)

    def draft(self) -> ChangeLog:
        """Return a copy for more changes. This log must not change while the copy is in use."""
        draft = ChangeLog(self._archive, self._recent_bytes)
        draft.start, draft.end, draft._gone = self.start, self.end, self._gone
        draft.archived_revision = self.archived_revision
        draft._recent, draft._replaced = self._recent[:], self._replaced[:]
        draft._blocks, draft._block_ends = self._blocks, self._block_ends
        draft._block_revisions = self._block_revisions
        return draft

    def last(self, count: int) -> list[KeyValue]:
        """Return the last `count` changes, which belong to one revision."""
        return self._recent[-count:]

    def replaced_bytes(self, position: int) -> int:
        """Return the size of all versions that were replaced up to a change."""
        return self._replaced[position - self.end]

    def position_of(self, revision: int) -> int:
        """Return the position of the first change at `revision` or later."""
        changes, end = self._part_with(revision)
        return max(self.start, end - len(changes) + _first_at(changes, revision))

    def find(self, key: bytes, revision: int) -> KeyValue:
        """Return the change of a key at a revision. It must exist."""
        changes, _ = self._part_with(revision)
        stop = _first_at(changes, revision + 1)
        # Counted from the revision's end, since a sweep removes changes at the front.
        if revision == self._places_revision and key in self._places:
            return changes[stop - self._places[key]]
        first = place = _first_at(changes, revision)
        while changes[place].key != key:
            place += 1
        if place - first > _SEARCHED_MAX:
            # Only at the second search, and not while the revision may still grow.
            if revision == self._searched_revision and revision < self.last_revision:
                self._places_revision = revision
                self._places = {changes[at].key: stop - at for at in range(first, stop)}
            self._searched_revision = revision
        return changes[place]

    def read(self, position: int, limit: int) -> list[KeyValue]:
        """Return at least `limit` changes from `position` on, up to the end of a revision.

        Returns fewer if there are no more, or after `READ_BYTES` of archived ones.
        """
        found: list[KeyValue] = []
        size = 0
        while position < self.end and len(found) < limit and size < READ_BYTES:
            changes, end = self._part(bisect_right(self._block_ends, position))
            low = len(changes) - (end - position)
            high = low + limit - len(found)
            if high < len(changes):
                high = _first_at(changes, changes[high - 1].mod_revision + 1)
            found += changes[low:high]
            position = end
            if changes is not self._recent:
                for change in changes:
                    size += len(change.value)
        return found

    def remove(self, count: int) -> list[KeyValue]:
        """Remove the oldest changes, up to `count` and at least one, and return them."""
        changes, end = self._part(0)
        low = len(changes) - (end - self.start)
        removed = changes[low : low + count]
        self.start += len(removed)
        if changes is self._recent:
            self._drop_recent(low + len(removed))
        elif self.start == end:
            del self._blocks[0], self._block_ends[0], self._block_revisions[0]
        unused = len(self._replaced) - (self.end - self.start)
        if unused >= _GONE_MAX:
            del self._replaced[:unused]
        return removed

    def archive(self, limit: int) -> None:
        """Archive about `limit` changes, as far as they keep too many old versions in memory.

        The last revision stays, since it may get more changes.
        """
        archive, recent = self._archive, self._recent
        while archive is not None and limit > 0 and self._is_crowded():
            stop = self._block_end()
            if stop == len(recent):
                return
            limit -= stop - self._gone
            block = recent[self._gone : stop]
            self._blocks.append(block if is_large(len(block)) else archive(_encode(block)))
            self.archived_revision = recent[stop - 1].mod_revision
            self._block_revisions.append(self.archived_revision)
            self._block_ends.append(self.end - len(recent) + stop)
            self._drop_recent(stop)

    def _is_crowded(self) -> bool:
        count = len(self._recent) - self._gone
        return count > 0 and self._replaced[-1] - self._replaced[-count] > self._recent_bytes

    def _block_end(self) -> int:
        """Return the place in `_recent` at which the next block ends."""
        recent, stop = self._recent, self._gone
        room = min(BLOCK_BYTES, self._recent_bytes)
        while stop < len(recent) and room >= 0:
            room -= counted_bytes(recent[stop])
            stop += 1
        revision = recent[stop - 1].mod_revision
        if stop < len(recent) and recent[stop].mod_revision != revision:
            return stop
        # A large revision gets its own block, so that reads of its neighbours don't decode it.
        alone = recent[self._gone].mod_revision == revision
        return _first_at(recent, revision + 1 if alone else revision)

    def _drop_recent(self, stop: int) -> None:
        if stop >= _GONE_MAX:
            del self._recent[:stop]
            self._gone = 0
        else:
            self._recent[self._gone : stop] = [_GONE] * (stop - self._gone)
            self._gone = stop

    def _part_with(self, revision: int) -> tuple[list[KeyValue], int]:
        return self._part(bisect_left(self._block_revisions, revision))

    def _part(self, block: int) -> tuple[list[KeyValue], int]:
        """Return a block, or after the last one the recent changes, and the position after it."""
        if block == len(self._blocks):
            return self._recent, self.end
        end, stored = self._block_ends[block], self._blocks[block]
        if isinstance(stored, list):
            return stored, end
        if end != self._decoded_end:
            self._decoded = _decode(stored())
            self._decoded_end = end
        return self._decoded, end


def _first_at(changes: list[KeyValue], revision: int) -> int:
    return bisect_left(changes, revision, key=_revision_of)
