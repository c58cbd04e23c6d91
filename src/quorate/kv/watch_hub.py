"""Delivers the changes of keys to watches.

Invariants: a watch gets every matching change once and in order, or a refusal if the changes were
compacted. Its first revision is fixed when it opens. All changes of one revision are in one batch.
The queue of a slow watch is limited: if it gets too long, the watch falls behind, and later reads
the changes from the history, in parts, until it has caught up. The same happens if there are too
many events at once. A watch that is behind is in no index, so it costs a write nothing. A progress
mark never overtakes an event.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Sequence
from typing import Final

from quorate.errors import Compacted, InvalidRequest
from quorate.kv.commands import Refusal
from quorate.kv.key_ranges import RangeMap
from quorate.kv.machine import KeyValueMachine
from quorate.kv.refusals import compacted
from quorate.kv.steps import Steps, at_once, slices
from quorate.store.types import Event, EventKind, KeyValue, WatchBatch, WatchDetail, WatchRequest

QUEUE_BATCHES: Final = 1024
QUEUE_BYTES: Final = 4 * 1024 * 1024
"""A watch whose queue is longer than one of these limits falls behind."""

FAN_OUT_MAX: Final = 300_000
"""After so many events without a `take`, the watches that get further ones fall behind."""

REPLAY_CHANGES: Final = 4096
"""About how many changes one `take` reads from the history for watches that are behind."""

_CHECK_COST: Final = 16
"""The cost of checking one watch that is behind, counted in changes."""

_EVENT_BYTES: Final = 64

_LARGE_REVISION: Final = 1024
"""With more changes than this and than there are watches, each watch searches for its changes."""


class _SizedBatch:
    """A batch and its approximate size. All watches with the same changes share one object."""

    __slots__ = ("batch", "size")

    def __init__(self, batch: WatchBatch) -> None:
        self.batch = batch
        size = _EVENT_BYTES
        for event in batch.events:
            size += _EVENT_BYTES + len(event.kv.key) + len(event.kv.value)
            if event.previous is not None:
                size += _EVENT_BYTES + len(event.previous.value)
        self.size = size


class _Part:
    """Some changes of a large revision, in which those of a range are found by a search."""

    __slots__ = ("_changes", "_keys", "_places")

    def __init__(self, changes: list[KeyValue]) -> None:
        self._changes = changes
        self._keys = [change.key for change in changes]
        self._places = sorted(range(len(changes)), key=self._keys.__getitem__)
        self._keys.sort()

    def span_of(self, request: WatchRequest) -> tuple[int, int]:
        """Return where the keys of a watch begin and end, among the sorted ones."""
        keys = self._keys
        low = bisect_left(keys, request.key)
        if request.end is None:
            return low, bisect_right(keys, request.key)
        return low, max(low, bisect_left(keys, request.end) if request.end else len(keys))

    def between(self, low: int, high: int) -> list[KeyValue]:
        """Return the changes of a span, in the order in which they were made."""
        return [self._changes[place] for place in sorted(self._places[low:high])]


class _Watch:
    """One open watch.

    It delivers the revisions from `start`. If `behind` is 0, all matching changes are delivered or
    in the queue. Otherwise it must read the history from the revision `behind` on.
    """

    __slots__ = ("behind", "bytes", "id", "queue", "request", "start", "subscriber")

    def __init__(self, subscriber: int, watch: int, request: WatchRequest, start: int) -> None:
        self.subscriber = subscriber
        self.id = watch
        self.request = request
        self.start = start
        self.behind = 0
        self.queue: deque[_SizedBatch] = deque()
        self.bytes = 0


class WatchHub:
    """All watches on one state machine, by subscriber and number.

    Batches that `take` returned are not kept. `replay_changes` limits how many changes one `take`
    reads from the history for watches that are behind.
    """

    def __init__(self, machine: KeyValueMachine, *, replay_changes: int = REPLAY_CHANGES) -> None:
        self.machine = machine
        self._replay_changes = replay_changes
        self._published = machine.revision
        self._subscribers: dict[int, dict[int, _Watch]] = {}
        self._ready: dict[int, dict[int, _Watch]] = {}
        self._keys: dict[bytes, dict[_Watch, None]] = {}
        self._ranges: RangeMap[_Watch] = RangeMap()
        self._range_count = 0
        self._fan_out = 0
        self._is_publishing = False
        machine.observe(self)

    def open(self, subscriber: int, watch: int, request: WatchRequest) -> int:
        """Open a watch and return the first revision that it may deliver.

        Raises `Compacted` if the history since `from_revision` was deleted, and `InvalidRequest` if
        the subscriber has an open watch with this number, or the request has no key.
        """
        watches = self._subscribers.get(subscriber, {})
        if watch in watches:
            raise InvalidRequest(f"watch {watch} is already open")
        if not request.key and request.end is None:
            raise InvalidRequest("the key to watch is empty")
        current = self.machine.revision
        start = request.from_revision if request.from_revision > 0 else current + 1
        if start <= self.machine.compact_revision:
            refusal = compacted(start, self.machine.compact_revision)
            raise Compacted(refusal.message, refusal.detail)
        opened = _Watch(subscriber, watch, request, start)
        self._subscribers.setdefault(subscriber, watches)[watch] = opened
        if start <= current:
            opened.behind = start
            self._make_ready(opened)
        else:
            self._index(opened)
        return start

    def close(self, subscriber: int, watch: int) -> None:
        """Close a watch and drop its queue. Does nothing if there is none."""
        closed = self._subscribers.get(subscriber, {}).get(watch)
        if closed is not None:
            self._end(closed)
            self._not_ready(closed)

    def close_subscriber(self, subscriber: int) -> None:
        """Close all watches of a subscriber."""
        for watch in self._subscribers.pop(subscriber, {}).values():
            self._unindex(watch)
            self._not_ready(watch)

    def publish(self, revision: int, changes: Sequence[KeyValue]) -> None:
        """Queue the changes of one revision for the watches that match them."""
        self._published = revision
        if not self._keys and not self._range_count:
            return
        if len(changes) == 1:
            change = changes[0]
            matched = self._matched(change.key, revision)
            if matched:
                batches: dict[WatchDetail, _SizedBatch] = {}
                for watch in matched:
                    detail = watch.request.detail
                    sized = batches.get(detail)
                    if sized is None:
                        sized = batches[detail] = _SizedBatch(self._batch(changes, detail))
                    self._offer(watch, revision, sized)
            return
        if len(changes) > _LARGE_REVISION and len(changes) > self._watch_count():
            at_once(self.publish_in_steps(revision, changes))
        else:
            self._publish_many(revision, changes)

    def restored(self) -> None:
        """Continue all watches after a snapshot replaced the state."""
        following = self._published + 1
        self._published, self._is_publishing = self.machine.revision, False
        for watches in self._subscribers.values():
            for watch in watches.values():
                if not watch.behind:
                    first = watch.queue[0].batch.revision if watch.queue else following
                    self._fall_behind(watch, max(first, watch.start))

    def count(self, subscriber: int) -> int:
        """Return the number of open watches of a subscriber."""
        return len(self._subscribers.get(subscriber, ()))

    def requests(self, subscriber: int) -> list[tuple[int, WatchRequest]]:
        """Return the open watches of a subscriber as (watch, request)."""
        watches = self._subscribers.get(subscriber, {})
        return [(number, watch.request) for number, watch in watches.items()]

    def ready(self) -> list[int]:
        """Return the subscribers for which `take` has something, in the order they became ready."""
        return list(self._ready)

    def is_ready(self, subscriber: int) -> bool:
        """Return whether `take` has something for a subscriber."""
        return subscriber in self._ready

    def take(self, subscriber: int, max_bytes: int) -> list[tuple[int, WatchBatch | Refusal]]:
        """Return about `max_bytes` of batches for a subscriber, as (watch, batch).

        The watches take turns. A refusal (COMPACTED, with the compact revision as its detail) means
        that the watch has ended. A watch that is behind gets a progress mark for each part of the
        history without a matching change. So the list is empty only if nothing is ready.
        """
        self._fan_out = 0
        waiting = self._ready.get(subscriber)
        taken: list[tuple[int, WatchBatch | Refusal]] = []
        if waiting is None:
            return taken
        looked_through = 0
        while waiting and max_bytes > 0 and looked_through < self._replay_changes:
            watch = waiting.pop(next(iter(waiting)))
            if watch.behind:
                looked = self._catch_up(watch)
                if isinstance(looked, int):
                    looked_through += _CHECK_COST + looked
                else:
                    taken.append((watch.id, looked))
                    self._end(watch)
                    continue
                if watch.behind and not watch.queue:
                    taken.append((watch.id, WatchBatch(watch.behind - 1)))
            max_bytes = _drain(watch, max_bytes, taken)
            if watch.queue or watch.behind:
                waiting[watch.id] = watch
        if not waiting:
            del self._ready[subscriber]
        return taken

    def progress(self, subscriber: int) -> list[tuple[int, int]]:
        """Return (watch, revision) for each watch that got everything up to this revision.

        Watches with waiting changes are left out, and so are those that start in the future.
        """
        if self._is_publishing:
            return []
        revision = self._published
        return [
            (watch.id, revision)
            for watch in self._subscribers.get(subscriber, {}).values()
            if not watch.queue and not watch.behind and watch.start <= revision + 1
        ]

    def _matched(self, key: bytes, revision: int) -> list[_Watch]:
        """Return the watches that get a change now. The others that match it fall behind."""
        exact = self._keys.get(key)
        matched = list(exact) if exact is not None else []
        if self._range_count:
            matched.extend(self._ranges.holding(key))
        if self._fan_out > FAN_OUT_MAX:
            for watch in matched:
                self._stop_at(watch, revision)
            return []
        self._fan_out += len(matched)
        return matched

    def _publish_many(self, revision: int, changes: Sequence[KeyValue]) -> None:
        matched: dict[_Watch, list[int]] = {}
        for place, change in enumerate(changes):
            for watch in self._matched(change.key, revision):
                matched.setdefault(watch, []).append(place)
        batches: dict[tuple[WatchDetail, tuple[int, ...]], _SizedBatch] = {}
        for watch, places in matched.items():
            detail = watch.request.detail
            chosen = (detail, tuple(places))
            sized = batches.get(chosen)
            if sized is None:
                wanted = [changes[place] for place in places]
                sized = batches[chosen] = _SizedBatch(self._batch(wanted, detail))
            self._offer(watch, revision, sized)

    def _watch_count(self) -> int:
        return sum(len(watches) for watches in self._subscribers.values())

    def publish_in_steps(self, revision: int, changes: Sequence[KeyValue]) -> Steps[None]:
        """Do what `publish` does, for very many changes. Each watch searches for its own."""
        # Those that are behind, or open later, find the revision in the history.
        watches = [w for each in self._subscribers.values() for w in each.values() if not w.behind]
        self._is_publishing = True
        parts: list[_Part] = []
        for some in slices(changes if watches else ()):
            parts.append(_Part(some))
            yield
        batches: dict[tuple[WatchDetail, tuple[tuple[int, int], ...]], _SizedBatch] = {}
        for watch in watches:
            detail, spans = watch.request.detail, tuple(p.span_of(watch.request) for p in parts)
            count = sum(high - low for low, high in spans)
            sized = batches.get((detail, spans))
            if count and sized is None and self._fan_out <= FAN_OUT_MAX:
                self._fan_out += count
                sized = yield from self._batch_in_steps(revision, parts, spans, detail)
                batches[detail, spans] = sized
            if count and self._subscribers.get(watch.subscriber, {}).get(watch.id) is watch:
                if sized is None:
                    self._stop_at(watch, revision)
                else:
                    self._offer(watch, revision, sized)
            yield
        self._published, self._is_publishing = revision, False

    def _batch_in_steps(
        self,
        revision: int,
        parts: Sequence[_Part],
        spans: Sequence[tuple[int, int]],
        detail: WatchDetail,
    ) -> Steps[_SizedBatch]:
        events: list[Event] = []
        sized = _SizedBatch(WatchBatch(revision))
        for part, (low, high) in zip(parts, spans, strict=True):
            if low < high:
                some = _SizedBatch(self._batch(part.between(low, high), detail))
                events += some.batch.events
                sized.size += some.size - _EVENT_BYTES
                yield
        sized.batch = WatchBatch(revision, tuple(events))
        return sized

    def _batch(self, changes: Sequence[KeyValue], detail: WatchDetail) -> WatchBatch:
        wants_previous = detail is WatchDetail.PREVIOUS
        replaced = self.machine.history.replaced_by(changes) if wants_previous else None
        put, delete = EventKind.PUT, EventKind.DELETE
        events = [
            Event(put if change.version else delete, change, replaced[place] if replaced else None)
            for place, change in enumerate(changes)
        ]
        return WatchBatch(changes[0].mod_revision, tuple(events))

    def _offer(self, watch: _Watch, revision: int, sized: _SizedBatch) -> None:
        if watch.behind or revision < watch.start:
            return
        if watch.bytes > QUEUE_BYTES:
            self._stop_at(watch, revision)
            return
        watch.queue.append(sized)
        watch.bytes += sized.size
        # A batch that is too large by itself stays. Else each watch would make its own again.
        is_full = watch.bytes > QUEUE_BYTES >= sized.size
        if is_full or len(watch.queue) > QUEUE_BATCHES:
            self._fall_behind(watch, watch.queue[0].batch.revision)
        elif len(watch.queue) == 1:
            self._make_ready(watch)

    def _fall_behind(self, watch: _Watch, revision: int) -> None:
        """Drop the queue. The watch reads the history from `revision` on instead."""
        watch.queue.clear()
        watch.bytes = 0
        if revision <= self.machine.revision:
            self._unindex(watch)
            watch.behind = revision
            self._make_ready(watch)

    def _stop_at(self, watch: _Watch, revision: int) -> None:
        """Queue no more. After its queue, the watch reads the history from `revision` on."""
        if revision >= watch.start:
            self._unindex(watch)
            watch.behind = revision
            self._make_ready(watch)

    def _make_ready(self, watch: _Watch) -> None:
        self._ready.setdefault(watch.subscriber, {})[watch.id] = watch

    def _catch_up(self, watch: _Watch) -> int | Refusal:
        """Queue the next part of the history for a watch that is behind and has no queue.

        Returns how many changes were read, or a refusal if they were compacted.
        """
        machine = self.machine
        if watch.queue:
            return 0
        if watch.behind <= machine.compact_revision:
            return compacted(watch.behind, machine.compact_revision)
        request = watch.request
        limit = self._replay_changes
        if request.end is None:
            changes = machine.history.changes_of(request.key, watch.behind, limit)
        else:
            changes = machine.history.changes(watch.behind, limit)
        reached = changes[-1].mod_revision if changes else machine.revision
        if len(changes) < limit and reached > machine.history.archived_revision:
            reached = machine.revision
        for group in _by_revision(changes, request):
            sized = _SizedBatch(self._batch(group, request.detail))
            watch.queue.append(sized)
            watch.bytes += sized.size
            if watch.bytes > QUEUE_BYTES:
                reached = sized.batch.revision
                break
        watch.behind = 0 if reached >= machine.revision else reached + 1
        if not watch.behind:
            self._index(watch)
        return len(changes)

    def _end(self, watch: _Watch) -> None:
        watches = self._subscribers[watch.subscriber]
        del watches[watch.id]
        if not watches:
            del self._subscribers[watch.subscriber]
        self._unindex(watch)

    def _not_ready(self, watch: _Watch) -> None:
        waiting = self._ready.get(watch.subscriber)
        if waiting is None:
            return
        waiting.pop(watch.id, None)
        if not waiting:
            del self._ready[watch.subscriber]

    def _index(self, watch: _Watch) -> None:
        request = watch.request
        if request.end is None:
            self._keys.setdefault(request.key, {})[watch] = None
        else:
            self._ranges.add(request.key, request.end, watch)
            self._range_count += 1

    def _unindex(self, watch: _Watch) -> None:
        if watch.behind:
            return
        request = watch.request
        if request.end is not None:
            self._ranges.remove(request.key, request.end, watch)
            self._range_count -= 1
            return
        same_key = self._keys[request.key]
        del same_key[watch]
        if not same_key:
            del self._keys[request.key]


def _drain(watch: _Watch, room: int, taken: list[tuple[int, WatchBatch | Refusal]]) -> int:
    """Move batches from a watch's queue while there is space, and return the remaining room."""
    queue = watch.queue
    while queue and room > 0:
        sized = queue.popleft()
        watch.bytes -= sized.size
        room -= sized.size
        taken.append((watch.id, sized.batch))
    return room


def _by_revision(changes: Sequence[KeyValue], request: WatchRequest) -> list[list[KeyValue]]:
    """Return the changes that match a request, grouped by revision."""
    start, end = request.key, request.end
    groups: list[list[KeyValue]] = []
    revision = 0
    for change in changes:
        key = change.key
        if end is not None and (key < start or (end and key >= end)):
            continue
        if change.mod_revision != revision:
            revision = change.mod_revision
            groups.append([])
        groups[-1].append(change)
    return groups
