"""A work queue: each element is processed at least once, and finished exactly once.

A worker takes an element by creating a key for it, attached to the worker's lease. The key's create
revision is the fencing token of the work. Finishing deletes both, but only if the worker's key
still exists. So a worker that lost its lease gets an error, because another one may have the
element.

The key `<worker's key>!` has a version for each time that the element was taken. An element that
was taken too often is set aside, so that the others get their turn. The key `<worker's key>!due`
says how long an element waits after a failure. Both end with the element's lease. Where they can't
(missing rights, workers of older releases), the next worker deletes them.

Idle workers stand in line under `<name>/workers/`, and only the first one watches for elements. A
worker that may not write there watches by itself.
"""

from __future__ import annotations

import asyncio
import math
import re
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any, Final, NamedTuple, overload

from quorate.errors import (
    Compacted,
    InvalidRequest,
    LeaseNotFound,
    LockLost,
    OutcomeUnknown,
    PermissionDenied,
    QuorateError,
    WaitTimeout,
)
from quorate.recipes.changes import deadline, in_time, read_range
from quorate.recipes.claim import DEFAULT_TTL_SECONDS
from quorate.recipes.context import ClaimContext
from quorate.recipes.leases import RETRY_SECONDS, SECOND, Hold, SharedLease
from quorate.recipes.queue_backoffs import WaitingSpans
from quorate.recipes.standby import Standby
from quorate.runtime.concurrency import backoff as backoffs
from quorate.runtime.concurrency.tasks import shielded
from quorate.runtime.interpreter.renamed import deprecated
from quorate.store.arguments import checked
from quorate.store.compare import create_revision, version
from quorate.store.optional import read_page
from quorate.store.types import (
    Commit,
    CommitResult,
    Compare,
    Content,
    Delete,
    Event,
    EventKind,
    Get,
    KeyValue,
    Operation,
    Put,
    Range,
    WatchRequest,
    prefix_end,
)

SCAN_ELEMENTS: Final = 64
"""How many elements are read at once to find a free one. The first read may ask for fewer."""
AT_ONCE: Final = 4
"""One commit tries this many free elements, and takes the first that is still free."""
PRIORITIES: Final = range(256)
PRIORITY: Final = 128
TRIES: Final = 20
BACKOFF_SECONDS: Final = 0.1
BACKOFF_FACTOR_MAX: Final = 100
"""The backoff doubles with each failure, up to this multiple of the first one."""
COUNTED: Final = 1000
"""Up to this size, a queue is counted key by key."""
COUNT: Final = b"!"
"""The end of the key that counts how often an element was taken."""
DUE: Final = b"!due"
"""The end of the key with the wall time of an element's last failure and its backoff, in ns."""
SHORT_SECONDS: Final = 5.0
"""A `take` with a timeout up to this watches by itself: a place in line costs two writes."""
LINGER_SECONDS: Final = 0.05
"""So long a worker watches before it joins the line, which a busy worker then never does."""
TICK_SECONDS: Final = 0.001
"""Timers are not more exact: a shorter wait would end at once, and be repeated."""
SWEPT: Final = 32
"""How many orphaned keys one commit deletes."""
_PLACE: Final = re.compile(rb"[0-9a-f]{2}/([0-9a-f]{10,16})")
"""The end of an element's key: its priority and its number."""
_COUNTED_PLACE: Final = re.compile(rb"[0-9a-f]{2}/[0-9]{10}")
"""A place from ZooKeeper's counter, which starts at 0 again once the queue has been empty."""


class Element(Hold):
    """An element that this client is working on: its value and its fencing token.

    `tries` is how many times it has been taken, including this time. Without a `claim`, which is
    its key, it is held for as long as the lease.
    """

    value: bytes
    tries: int
    _is_given_back = False

    @overload
    def __init__(
        self, value: bytes, claim: bytes, token: int, lease: SharedLease, tries: int
    ) -> None: ...

    @overload
    def __init__(self, value: bytes, token: int, lease: SharedLease) -> None: ...

    def __init__(self, *arguments: Any, **named: Any) -> None:
        is_short = len(arguments) + len(named) == 3
        (self._hold_by_lease if is_short else self._hold)(*arguments, **named)

    def _hold(self, value: bytes, claim: bytes, token: int, lease: SharedLease, tries: int) -> None:
        super().__init__(claim, token, lease)
        self.value = value
        self.tries = tries

    def _hold_by_lease(self, value: bytes, token: int, lease: SharedLease) -> None:
        self._hold(value, b"", token, lease, 1)
        del lease.holds[b""]  # else the client would look for this key, and call it deleted

    def check(self) -> None:
        """Raise LockLost unless this client is guaranteed to still hold the element."""
        if self.lost or self._is_given_back:
            raise LockLost(
                f"the element with token {self.token} may be lost: stop working on it, another "
                "client may have it"
            )

    def _give_back(self) -> None:
        """Note that it returns to the queue. A thread that its block started may still work."""
        self._is_given_back = True
        self.release()


class FailedElement(NamedTuple):
    """An element that was set aside, because too many workers failed on it."""

    id: str
    value: bytes


class _Taken(NamedTuple):
    item: KeyValue
    element: Element
    has_value: bool = True


class _Scan(NamedTuple):
    taken: _Taken | None
    revision: int
    due_at: float
    """When the next backoff ends, by the event loop's clock."""


@checked
class Queue:
    """A first-in, first-out queue. Elements with a lower priority number come first.

    An element is set aside after `tries` workers have failed or died on it (see `failed`); 0 means
    never. After its first failure, an element is available again immediately. After the second, it
    is delayed by `backoff` seconds, and the delay then doubles each time, up to 100 times
    `backoff`. The workers measure it with their wall clocks, and 0 disables it.
    """

    def __init__(
        self,
        workshop: ClaimContext,
        name: str,
        *,
        ttl: float = DEFAULT_TTL_SECONDS,
        tries: int = TRIES,
        backoff: float = BACKOFF_SECONDS,
    ) -> None:
        if not name:
            raise InvalidRequest("the name of a queue can't be empty")
        if ttl <= 0 or tries < 0:
            raise InvalidRequest(
                f"a queue's ttl must be above 0 and its tries can't be negative, but got {ttl} "
                f"and {tries}"
            )
        if backoff < 0:
            raise InvalidRequest(
                f"the backoff must be a number of seconds, or 0 for none, not {backoff}"
            )
        self._store, self._keeper, self._turns, self._scope, self._clock, _ = workshop
        self._context = workshop
        self._name = name
        self._elements = f"{name}/elements/".encode()
        self._claims = f"{name}/claims/".encode()
        self._failed = f"{name}/failed/".encode()
        self._workers = f"{name}/workers/".encode()
        self._may_join = True
        """False once the user's permissions turn out not to cover the line of idle workers."""
        self._ttl = ttl
        self._tries = tries
        self._backoff = backoff
        able = self._store.capabilities
        self._shares_leases = able.foreign_leases and able.lease_changes
        """Whether this worker can attach keys to the leases of elements."""
        self._busy = SCAN_ELEMENTS
        """How many elements the last scan has found that were not free."""
        self._waiting = WaitingSpans()
        self._scanning = 0
        """How many tasks look for an element through this object now."""
        self._tried: dict[bytes, float] = {}
        """The last elements that these tasks have tried, and the revision at which each was taken:
        infinite until that is known."""

    async def put(self, value: bytes | str, *, priority: int = PRIORITY, lease: int = 0) -> None:
        """Add an element at the end of its priority (0 to 255, 0 is taken first).

        With a `lease`, the element is deleted when the lease ends; on ZooKeeper, not once it was
        set aside. Raises LeaseNotFound if it has ended.
        """
        if priority not in PRIORITIES:
            raise InvalidRequest(f"the priority must be between 0 and 255, not {priority}")
        text = value.encode() if isinstance(value, str) else value
        await self._store.enqueue(self.place(priority), text, lease=lease)

    def place(self, priority: int = PRIORITY) -> bytes:
        """Return the key prefix of the elements with this priority."""
        return self._elements + b"%02x/" % priority

    async def size(self) -> int:
        """Return the number of elements, including those that are being processed."""
        end = prefix_end(self._elements)
        found = await self._store.range(
            Range(self._elements, end, limit=COUNTED, content=Content.KEYS)
        )
        # In a long queue, keys of something else don't matter.
        return found.count if found.more else sum(map(self._is_element, found.items))

    @asynccontextmanager
    async def take(self, *, timeout: float | None = None) -> AsyncIterator[Element]:  # noqa: ASYNC109  as with a lock
        """Wait for an element and process it in the block. It is done when the block ends.

        If the block raises, the element returns to its old position, and is available again after
        its backoff. Raises LockLost at the end if another client may have taken the element, which
        is then not marked as done, and OutcomeUnknown if it is done, perhaps by both. Raises
        WaitTimeout if no element was available within `timeout` seconds.

        If the store does not respond at the end, its error is raised; the element is then
        marked as done in the background, or becomes available again when the lease ends.
        """
        taken = await self._take(timeout)
        try:
            yield taken.element
        except BaseException as error:
            await self._give_back(taken, failed=_is_failure(error))
            raise
        try:
            await self._finish(taken)
        except BaseException:
            if not taken.element.released:  # its key would stay for as long as the lease is in use
                self._scope.clean_up(self._finish_later(taken), name="queue-finish")
            raise

    async def failed(self) -> list[FailedElement]:
        """Return the elements that were set aside."""
        found, _ = await read_range(self._store, Range(self._failed, prefix_end(self._failed)))
        return [
            FailedElement(place.decode(), item.value)
            for item in found
            if _PLACE.fullmatch(place := item.key.removeprefix(self._failed))
        ]

    async def retry(self, element: str) -> bool:
        """Requeue a set-aside element at its old position. Return False if there is none."""
        place = element.encode()
        while (found := await self._store.get(self._failed + place)) is not None:
            key = await self._unused_key(self._elements, place, found.create_revision)
            if await self._end_failure(found, Put(key, found.value, found.lease)):
                return True
        return False

    async def delete(self, element: str) -> bool:
        """Delete an element that was set aside. Return False if there is none."""
        found = await self._store.get(self._failed + element.encode())
        return found is not None and await self._end_failure(found)

    @deprecated("use delete", category=None)
    async def drop(self, element: str) -> bool:
        """Call `delete`."""
        return await self.delete(element)

    async def _end_failure(self, found: KeyValue, *puts: Put) -> bool:
        when = [create_revision(found.key) == found.create_revision]
        when += [version(put.key) == 0 for put in puts]
        return (await self._store.commit(when=when, then=[Delete(found.key), *puts])).succeeded

    async def _unused_key(self, prefix: bytes, place: bytes, revision: int) -> bytes:
        """Return a key at or just after a place, which does not exist and no `put` will get."""
        while _COUNTED_PLACE.fullmatch(place) or await self._store.get(prefix + place):
            place = place[: len(b"80/0123456789")] + b"%06x" % (revision % 16**6)
            revision += 1
        return prefix + place

    async def _take(self, timeout: float | None) -> _Taken:  # noqa: ASYNC109  as with a lock
        until = deadline(timeout)
        what = f"the queue {self._name!r} had no element available"
        scan = await self._look()
        if scan.taken is not None:
            return scan.taken
        # One idle task of a client waits, so that an element wakes no others.
        has_waited = not self._turns.begin(self._claims)
        if has_waited:
            await in_time(self._turns.enter(self._claims), until, what)
        # A dead worker must not keep its place for as long as it may keep an element.
        line = Standby(self._context, self._workers, min(self._ttl, DEFAULT_TTL_SECONDS))
        try:
            if has_waited:
                scan = await self._look()
            is_long = timeout is None or timeout > SHORT_SECONDS
            if is_long and scan.taken is None:
                arrived = None
                with suppress(TimeoutError):
                    async with asyncio.timeout(LINGER_SECONDS):
                        arrived = await self._watch(scan)
                scan = scan if arrived is None else await self._look(arrived)
            while scan.taken is None:
                if is_long and self._may_join:
                    scan = await self._wait_in_line(line, scan, until, what)
                if scan.taken is None:
                    scan = await self._look(await in_time(self._watch(scan), until, what))
            return scan.taken
        finally:
            line.leave()
            self._turns.exit(self._claims)

    async def _wait_in_line(
        self, line: Standby, scan: _Scan, until: float | None, what: str
    ) -> _Scan:
        """Return the last scan when it has taken an element, or this worker has to watch."""
        is_first = False
        try:
            is_first = await in_time(line.is_first(), until, what)
            while not is_first and scan.taken is None:
                is_first = await in_time(line.wait(), until, what)
                scan = await self._look()
        except QuorateError as error:
            if isinstance(error, WaitTimeout) or self._keeper.is_closed:
                raise
            # The line only saves requests. A watch needs no write, and outlasts an outage.
            self._may_join = not isinstance(error, PermissionDenied)
            line.leave()
        if not is_first:
            line.pass_over_first()
        return scan

    async def _look(self, arrived: Sequence[KeyValue] = ()) -> _Scan:
        """Take one of the elements that have just arrived, or else the first free one."""
        revision = arrived[0].mod_revision if arrived else 0
        while True:
            lease = await self._keeper.lease(self._ttl)
            self._scanning += 1
            try:
                with lease:
                    if taken := await self._take_first(list(arrived), lease, {}, revision):
                        return _Scan(taken, revision, math.inf)
                    scan = await self._scan(lease)
            finally:
                self._scanning -= 1
            if scan.taken is not None or lease.proven:
                return scan

    async def _scan(self, lease: SharedLease) -> _Scan:
        """Take the first free element. It reads only keys, since a worker needs one value."""
        start: bytes | None = self._elements
        taken, began, pause = None, 0, math.inf
        # A power of two, so that tasks which scan together ask the same.
        limit = min(1 << (self._busy + self._scanning + AT_ONCE).bit_length(), SCAN_ELEMENTS)
        while start is not None and taken is None:
            now = self._clock.monotonic() / SECOND
            start, skipped_for = self._waiting.skip(start, now)
            everything = Range(start, prefix_end(self._elements), limit, content=Content.KEYS)
            page = await read_page(self._store, everything)
            began = began or page.revision
            end = page.items[-1].key + b"\x00" if page.more else None
            items = list(filter(self._is_element, page.items))
            claims = await self._read_claims(start, end)
            await self._sweep(claims, items, page.revision)
            free, wait = await self._free(items, claims)
            if (
                end is not None
                and not free
                and not any(self._claim_of(x.key) in claims for x in items)
            ):
                self._waiting.add(start, end, now, wait)
            self._busy = len(page.items) - len(free) if start == self._elements else SCAN_ELEMENTS
            taken = await self._take_first(free, lease, claims, page.revision)
            start, pause, limit = (
                end,
                min(pause, wait, max(skipped_for, TICK_SECONDS)),
                SCAN_ELEMENTS,
            )
        return _Scan(taken, began, asyncio.get_running_loop().time() + pause)

    async def _with_value(self, taken: _Taken) -> _Taken | None:
        """Read the value of an element, where the commit that took it could not."""
        try:
            found = await self._read_again(taken.item)
        except BaseException:
            await self._give_back(taken, failed=False)
            raise
        if found is None:
            await self._give_back(taken, failed=False)
            return None
        taken.element.value = found.value
        return _Taken(found, taken.element)

    async def _watch(self, scan: _Scan) -> list[KeyValue]:
        """Wait until an element may be free after a scan. Return the new ones, if that is all."""
        everything = WatchRequest(self._claims, prefix_end(self._elements), scan.revision + 1)
        watch = self._store.watch(everything)
        try:
            with suppress(TimeoutError, Compacted):
                async with asyncio.timeout_at(None if scan.due_at == math.inf else scan.due_at):
                    async for batch in watch:
                        if self._needs_scan(batch.events):
                            break
                        put = (each.kv for each in batch.events if each.kind is EventKind.PUT)
                        if arrived := sorted(filter(self._is_element, put), key=lambda x: x.key):
                            return arrived[:AT_ONCE]
        finally:
            await watch.close()
        return []

    def _needs_scan(self, events: Sequence[Event]) -> bool:
        """Return whether a claim has ended without its element, or the other way round."""
        gone = [each.kv.key for each in events if each.kind is EventKind.DELETE]
        finished = {self._claim_of(key) for key in gone if key.startswith(self._elements)}
        return finished != {key for key in gone if _PLACE.fullmatch(key.removeprefix(self._claims))}

    async def _read_claims(self, start: bytes, end: bytes | None) -> dict[bytes, KeyValue]:
        """Return the workers' keys, counts and backoffs for a range of elements' keys."""

        def bound(key: bytes) -> bytes:
            # A page ends just after an element, whose other keys must be on the same side.
            claim = self._claim_of(key)
            return claim[:-1] + DUE + b"\x00" if claim.endswith(b"\x00") else claim

        query = Range(bound(start), prefix_end(self._claims) if end is None else bound(end))
        found, _ = await read_range(self._store, query)
        return {item.key: item for item in found}

    async def _sweep(
        self, claims: Mapping[bytes, KeyValue], items: list[KeyValue], revision: int
    ) -> None:
        """Delete the counts and backoffs of elements that were gone at `revision`."""
        present = {item.key for item in items}
        orphans: list[tuple[bytes, bytes]] = []
        for key, found in claims.items():
            place, mark, rest = key.removeprefix(self._claims).partition(COUNT)
            element = self._elements + place
            is_ours = mark + rest in (COUNT, DUE) and _PLACE.fullmatch(place)
            if is_ours and element not in present and found.mod_revision <= revision:
                orphans.append((key, element))
        for first in range(0, len(orphans), SWEPT):
            some = orphans[first : first + SWEPT]
            with suppress(OutcomeUnknown):  # the next worker tries again
                await self._store.commit(
                    when=[version(each) == 0 for each in dict.fromkeys(each for _, each in some)],
                    then=[Delete(key) for key, _ in some],
                )

    def _is_element(self, item: KeyValue) -> bool:
        """Return False for a key of something else, whose name begins with this queue's."""
        place = _PLACE.fullmatch(item.key.removeprefix(self._elements))
        return place is not None and place[1] != b"%x" % item.lease

    async def _free(
        self, items: list[KeyValue], claims: Mapping[bytes, KeyValue]
    ) -> tuple[list[KeyValue], float]:
        """Return the elements that can be taken, and the seconds until the next backoff ends.

        Sets those aside that were taken too often.
        """
        free: list[KeyValue] = []
        pause = math.inf
        for item in items:
            claim = self._claim_of(item.key)
            if claim in claims:
                continue
            tries = self._tries_of(item, claims)
            if 0 < self._tries <= tries:
                await self._set_aside(item, tries)
            elif tries and (left := self._backoff_left(claims.get(claim + DUE))):
                pause = min(pause, left)
            else:
                free.append(item)
        return free, pause

    def _tries_of(self, item: KeyValue, claims: Mapping[bytes, KeyValue]) -> int:
        count = claims.get(self._claim_of(item.key) + COUNT)
        return 0 if count is None else count.version

    def _backoff_left(self, due: KeyValue | None) -> float:
        """Return how many seconds an element still has to wait."""
        if due is None:
            return 0.0
        failed_at, backoff = map(int, due.value.split())
        passed = self._clock.wall() - failed_at
        # A failure far in the future was timed by another clock, which must not block the element.
        return max((backoff - passed) / SECOND, TICK_SECONDS) if abs(passed) < backoff else 0.0

    async def _take_first(
        self,
        free: list[KeyValue],
        lease: SharedLease,
        claims: Mapping[bytes, KeyValue],
        revision: int,
    ) -> _Taken | None:
        """Take the first of the elements that were free at a revision, and still are."""
        able = self._store.capabilities
        several = AT_ONCE if able.nested_commits and able.otherwise_branch else 1
        while free:
            # What other tasks of this client take comes last. Else all would try the same ones.
            free = sorted(free, key=lambda item: self._tried.get(item.key, 0) > revision)
            tried, free = free[:several], free[several:]
            taken = await self._try(tried, lease, claims)
            if isinstance(taken, LeaseNotFound):
                lease.lost.set()
                return None
            if isinstance(taken, QuorateError):
                raise taken
            if taken is not None and not taken.has_value:
                taken = await self._with_value(taken)
            if taken is not None:
                return taken
        return None

    async def _try(
        self, items: list[KeyValue], lease: SharedLease, claims: Mapping[bytes, KeyValue]
    ) -> _Taken | QuorateError | None:
        """Claim one of some elements. If the caller is cancelled, that is undone."""
        tries = {item.key: self._tries_of(item, claims) for item in items}
        taking = self._scope.spawn(self._claim(items, lease, tries), name="queue-take")
        self._tried[items[0].key] = math.inf
        try:
            taken = await self._scope.wait(taking)
        except BaseException:
            self._scope.clean_up(self._undo(taking), name="queue-undo")
            raise
        finally:
            self._tried.pop(items[0].key, None)
        if isinstance(taken, _Taken):
            self._tried[taken.item.key] = taken.element.token
            while len(self._tried) > self._scanning + SCAN_ELEMENTS:
                del self._tried[next(iter(self._tried))]
        return taken

    async def _claim(
        self, items: list[KeyValue], lease: SharedLease, tries: dict[bytes, int]
    ) -> _Taken | QuorateError | None:
        """Take the first of these elements that is still free. Errors are returned."""
        mark = b"%x" % self._turns.number()
        sent_before = False
        while True:
            attempt = self._attempt(items, lease, mark, tries)
            try:
                result: object = await self._store.commit(
                    when=attempt.when, then=attempt.then, otherwise=attempt.otherwise
                )
                for item in items:
                    assert isinstance(result, CommitResult)
                    claim = self._claim_of(item.key)
                    token = result.revision if result.succeeded else 0
                    if not token and sent_before:
                        token = await self._token_if_mine(claim, mark, lease)
                    if token:
                        read = result.results[-1] if result.succeeded else None
                        full = read if isinstance(read, KeyValue) else item
                        element = Element(full.value, claim, token, lease, tries[item.key] + 1)
                        is_sure = bool(item.value and self._still_there(item))
                        return _Taken(full, element, has_value=full is read or is_sure)
                    result = result.results[0] if result.results else result
            except OutcomeUnknown as error:
                if not lease.proven:
                    return error
                sent_before = True
            except QuorateError as error:
                if not isinstance(error, PermissionDenied) or not any(map(self._lease_of, items)):
                    return error
                # Attaching a key to a lease needs the right to write all of its keys.
                self._shares_leases = False
            else:
                return None

    async def _token_if_mine(self, claim: bytes, mark: bytes, lease: SharedLease) -> int:
        """Return the token of a key that an attempt with an unknown outcome has created, or 0."""
        found = await self._store.get(claim)
        is_mine = found is not None and (found.value, found.lease) == (mark, lease.id)
        return found.create_revision if found is not None and is_mine else 0

    def _attempt(
        self, items: list[KeyValue], lease: SharedLease, mark: bytes, tries: dict[bytes, int]
    ) -> Commit:
        """Return a commit that takes the first of these elements that is still free.

        Many workers find the same free elements at once. With one commit per element, a worker
        might lose each of them.
        """
        attempt: tuple[Commit, ...] = ()
        for item in reversed(items):
            claim = self._claim_of(item.key)
            still_free = (
                version(claim) == 0,
                *self._still_there(item),
                # Else it has failed meanwhile, and its backoff has begun.
                version(claim + COUNT) == tries[item.key],
            )
            take = Put(claim, mark, lease.id), Put(claim + COUNT, b"", self._lease_of(item))
            waited = (Delete(claim + DUE),) if tries[item.key] else ()
            can_read = self._store.capabilities.reads_in_commits
            read = (Get(item.key),) if can_read and not item.value else ()
            attempt = (Commit(still_free, (*take, *waited, *read), attempt),)
        return attempt[0]

    def _still_there(self, item: KeyValue) -> list[Compare]:
        """Return the condition that an element exists. Without one, the caller has to read it."""
        if item.lease and not self._store.capabilities.foreign_leases:
            return []
        return [create_revision(item.key) == item.create_revision]

    async def _read_again(self, item: KeyValue) -> KeyValue | None:
        """Return an element with its value; None if it is gone, or another one has its key."""
        found = await self._store.get(item.key)
        return found if found and found.create_revision == item.create_revision else None

    def _lease_of(self, item: KeyValue) -> int:
        """Return the lease for the keys that belong to an element."""
        return item.lease if self._shares_leases else 0

    async def _set_aside(self, item: KeyValue, tries: int) -> None:
        claim = self._claim_of(item.key)
        place = item.key.removeprefix(self._elements)
        if (found := await self._read_again(item)) is None:  # the scan has left out the value
            return
        key = await self._unused_key(self._failed, place, item.create_revision)
        lease = item.lease if self._store.capabilities.foreign_leases else 0
        await self._store.commit(
            when=[
                version(claim) == 0,
                version(claim + COUNT) == tries,
                version(key) == 0,
                *self._still_there(item),
            ],
            then=[
                Delete(item.key),
                Delete(claim + COUNT),
                Delete(claim + DUE),
                Put(key, found.value, lease),
            ],
        )

    async def _undo(self, taking: asyncio.Task[_Taken | QuorateError | None]) -> None:
        """Give back what was taken for a caller that does not wait any more."""
        taken = await shielded(taking)
        if isinstance(taken, _Taken):
            await self._give_back(taken, failed=False)

    async def _finish(self, taken: _Taken) -> None:
        element, claim = taken.element, taken.element.key
        ending = [Delete(claim), Delete(claim + COUNT)]
        may_repeat = _COUNTED_PLACE.fullmatch(claim.removeprefix(self._claims))
        if not may_repeat or await self._read_again(taken.item):
            ending.append(Delete(taken.item.key))
        sent_before = False
        while True:
            try:
                result = await self._store.commit(
                    when=[create_revision(claim) == element.token], then=ending
                )
                may_be_done = sent_before and not result.succeeded
                is_gone = may_be_done and await self._store.get(taken.item.key) is None
            except OutcomeUnknown:
                if element.lost:
                    raise
                sent_before = True
                continue
            element.release()
            if result.succeeded or (is_gone and not element.lost):
                return
            if is_gone:
                raise OutcomeUnknown(
                    f"the element with token {element.token} is finished, but its lease has "
                    "ended: another client may have done it as well"
                )
            raise LockLost(
                f"the element with token {element.token} was not finished: its lease had ended, "
                "and another client may have it"
            )

    async def _finish_later(self, taken: _Taken) -> None:
        element = taken.element
        while element.lease.proven and not element.released:
            await asyncio.sleep(RETRY_SECONDS)
            with suppress(QuorateError):
                await self._finish(taken)
        element.release()

    async def _give_back(self, taken: _Taken, *, failed: bool) -> None:
        """Return an element to the queue. If the store does not answer, repeat it later."""
        taken.element._give_back()  # noqa: SLF001  not for programs
        try:
            await self._return(taken, failed=failed)
        except BaseException as error:
            self._scope.clean_up(self._return_later(taken, failed=failed), name="queue-return")
            if not isinstance(error, QuorateError):
                raise

    async def _return_later(self, taken: _Taken, *, failed: bool) -> None:
        while taken.element.lease.proven:
            await asyncio.sleep(RETRY_SECONDS)
            with suppress(QuorateError):
                await self._return(taken, failed=failed)
                return

    async def _return(self, taken: _Taken, *, failed: bool) -> None:
        item, claim, tries = taken.item, taken.element.key, taken.element.tries
        still_mine = create_revision(claim) == taken.element.token
        if failed:
            then: list[Operation] = [Delete(claim)]
            if self._backoff and tries > 1:
                factor = backoffs.backoff(1, BACKOFF_FACTOR_MAX, tries - 2)
                due = b"%d %d" % (self._clock.wall(), self._backoff * factor * SECOND)
                then.append(Put(claim + DUE, due, self._lease_of(item)))
            when = [still_mine, *self._still_there(item)]
            if (await self._store.commit(when=when, then=then)).succeeded:
                return
        elif 1 < tries <= self._tries:
            with suppress(LeaseNotFound):  # the element has ended, and its count with it
                await self._uncount(taken)
            await self._store.commit(when=[still_mine], then=[Delete(claim)])
            return
        await self._store.commit(when=[still_mine], then=[Delete(claim), Delete(claim + COUNT)])

    async def _uncount(self, taken: _Taken) -> None:
        """Count the earlier failures again, without this attempt. A version can only rise."""
        claim = taken.element.key
        still_mine = create_revision(claim) == taken.element.token
        put = Put(claim + COUNT, b"", self._lease_of(taken.item))
        changes: list[Operation] = [Delete(claim + COUNT), *[put] * (taken.element.tries - 1)]
        for change in changes:
            await self._store.commit(when=[still_mine], then=[change])

    def _claim_of(self, element: bytes) -> bytes:
        return self._claims + element.removeprefix(self._elements)


def _is_failure(error: BaseException) -> bool:
    """Return False if the worker was only stopped, which says nothing about the element."""
    return bool(error.code) if isinstance(error, SystemExit) else isinstance(error, Exception)
