"""Locks: exclusive, re-entrant and read-write locks, and semaphores.

All are fair: the first to come is the first to get the lock. So many readers can't keep a writer
waiting for ever.

The key of a `Lock` is `<name>/<lease in hex>`, as in etcd. So locks of etcd's clients and these
exclude each other on one cluster. The key with the lowest create revision under `<name>/` holds the
lock, and this revision is the fencing token. It rises with each holder. A waiter watches only the
key before its own, so a release wakes only one waiter.

Tasks of one client share its lease, and so the key: they first take turns within the client.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import ClassVar, Final

from quorate.errors import Compacted, InvalidRequest, LockError, LockLost
from quorate.recipes.callers import Caller
from quorate.recipes.changes import deadline
from quorate.recipes.claim import (
    DEFAULT_TTL_SECONDS,
    HOLDER,
    READER,
    WRITER,
    Claim,
    Place,
)
from quorate.recipes.context import ClaimContext
from quorate.recipes.held_lock import HeldLock, Ticket, drop_traceback
from quorate.recipes.holders import Block, Holds, ReentrantHolders
from quorate.recipes.leases import SharedLease
from quorate.store.arguments import checked
from quorate.store.types import Content, Event, EventKind, KeyValue, RangeResult, WatchRequest


class Lock(Claim):
    """A named lock. `async with lock as held:` cancels its body if the lock is lost.

    Any number of tasks and threads may use one object: each acquires the lock for itself. `ttl`
    (seconds) is how long others wait if the holder dies.
    """

    kind = "lock"

    def _key(self, lease: SharedLease) -> bytes:
        return self._prefix + b"%x" % lease.id

    def _is_claim(self, item: KeyValue) -> bool:
        return is_lock_key(self._prefix, item)

    def _is_enough(self, place: Place) -> bool:
        return not place.before

    async def _join(self, key: bytes, lease: SharedLease) -> Place:
        queued = await self._create(key, lease)
        if queued.alone:
            return Place(queued.token, (), queued.revision)
        return await self._look(key, queued.token, queued.revision, queued.found)

    async def _reach(self, key: bytes, place: Place) -> Place:
        while place.before:
            gone_at = await self._gone(place.before[0], place.revision)
            place = await self._look(key, place.token, gone_at)
        return place

    async def _look(
        self, key: bytes, token: int, revision: int, found: RangeResult | None = None
    ) -> Place:
        """Read the position of this waiter's key, at `revision` or later.

        A stale read is enough: create revisions only rise, so a deleted key before this one never
        comes back, and the lease proves that the waiter's own key exists. Raises LockLost if it
        does not.
        """
        items, revision = await self._read_queue(self._content, revision, found)
        if not any(each.key == key and each.create_revision == token for each in items):
            raise LockLost("the waiter's lease ended")
        before = (each for each in items if each.create_revision < token and self._is_claim(each))
        last = max(before, key=lambda each: each.create_revision, default=None)
        if last is not None:
            return Place(token, (last.key,), revision)
        return Place(token, (), revision)

    async def _gone(self, key: bytes, revision: int) -> int:
        """Wait until a key that existed at `revision` is deleted. Return when it was."""
        watch = self._store.watch(WatchRequest(key, from_revision=revision + 1))
        try:
            async for batch in watch:
                if any(event.kind for event in batch.events):
                    return batch.revision
        except Compacted as error:
            drop_traceback(error)
            # The needed history was compacted meanwhile: read the queue again.
            return error.compact_revision
        finally:
            await watch.close()
        raise LockLost("the watch on the queue was closed")


def is_lock_key(prefix: bytes, item: KeyValue) -> bool:
    """Return True for the key of a lock, as etcd's clients and these write it."""
    return item.lease != 0 and item.key == prefix + b"%x" % item.lease


# Semaphores and read-write locks.

SIZE: Final = b"!permits"
"""The key of a resized semaphore's number of permits. It sorts before the holders' keys."""
DECLARED: Final = re.compile(rb"-of-(\d+)$")
"""The end of a semaphore's key: the permits that its client named. Older releases write none."""


@checked
class SharedClaim(Claim):
    """The base class of locks whose waiters depend on all earlier keys, not only on the last one.

    A waiter reads the queue once when it joins, and then follows its changes. So only some tasks of
    a client join at a time, and the others wait for their turn within the client.
    """

    part: ClassVar[bytes] = b""
    """The prefix of this lock's keys, under the common prefix."""

    def _key(self, lease: SharedLease) -> bytes:
        return self._prefix + self.part + b"%x-%x" % (lease.id, self._turns.number())

    def _is_claim(self, item: KeyValue) -> bool:
        return _is_shared_key(self._prefix + self.part, item)

    async def _take(self, caller: Caller, timeout: float | None) -> HeldLock:  # noqa: ASYNC109  as in Claim
        async with self._turns.admitted(self._start, deadline(timeout)) as left:
            return await super()._take(caller, timeout if left is None else left)

    async def _join(self, key: bytes, lease: SharedLease) -> Place:
        # The key of this client's last attempt may still be in the queue, but it holds nothing.
        given_up = self._turns.ending()
        queued = await self._create(key, lease)
        if queued.alone:
            return Place(queued.token, (), queued.revision)
        items, revision = await self._read_queue(self._content, queued.revision, queued.found)
        place = self._place(key, items, revision)
        before = tuple(each for each in place.before if each not in given_up)
        return Place(place.token, before, place.revision)

    async def _reach(self, key: bytes, place: Place) -> Place:
        while not self._is_enough(place):
            place = await self._watch_queue(key, place)
        return place

    async def _watch_queue(self, key: bytes, place: Place) -> Place:
        """Follow the queue until the position is good enough. After a compaction, read it again."""
        before = dict.fromkeys(place.before)
        request = WatchRequest(self._start, self._end, from_revision=place.revision + 1)
        watch = self._store.watch(request)
        try:
            async for batch in watch:
                for event in batch.events:
                    if event.kv.key == key and event.kind is EventKind.DELETE:
                        raise LockLost("the waiter's lease ended")
                    self._follow(event, before)
                place = Place(place.token, tuple(before), batch.revision)
                if self._is_enough(place):
                    return place
        except Compacted as error:
            drop_traceback(error)
            return self._place(key, *await self._read_queue(self._content))
        finally:
            await watch.close()
        raise LockLost("the watch on the queue was closed")

    def _follow(self, event: Event, before: dict[bytes, None]) -> None:
        """Apply one change of the queue."""
        if event.kind is EventKind.DELETE:
            before.pop(event.kv.key, None)

    def _place(self, key: bytes, items: list[KeyValue], revision: int) -> Place:
        """Return the position from the whole queue. Raises LockLost if the key is not there."""
        own = next((item for item in items if item.key == key), None)
        if own is None:
            raise LockLost("the waiter's lease ended")
        before = [item for item in items if item.create_revision < own.create_revision]
        return Place(own.create_revision, self._counted(before), revision)

    def _counted(self, before: list[KeyValue]) -> tuple[bytes, ...]:
        """Return those of the earlier keys that matter."""
        return tuple(item.key for item in before if self._is_claim(item))


@checked
class Semaphore(SharedClaim):
    """A lock that `permits` clients can hold at once.

    All clients must use the same number: `acquire` raises InvalidRequest while others hold it or
    wait for it with a different number. After a `resize`, the new number applies to all clients.
    """

    kind = "semaphore"
    span: ClassVar[tuple[bytes, bytes]] = (SIZE[:1], HOLDER[:1] + b".")
    part = HOLDER
    _content = Content.FULL

    def __init__(
        self,
        workshop: ClaimContext,
        name: str,
        permits: int,
        *,
        ttl: float = DEFAULT_TTL_SECONDS,
        timeout: float | None = None,
    ) -> None:
        super().__init__(workshop, name, ttl=ttl, timeout=timeout)
        if permits < 1:
            raise InvalidRequest(f"a semaphore needs at least one permit, not {permits}")
        self._permits = self._declared = permits

    def _key(self, lease: SharedLease) -> bytes:
        return super()._key(lease) + b"-of-%d" % self._declared

    def _is_claim(self, item: KeyValue) -> bool:
        # Clients of older releases have keys without the first part.
        return super()._is_claim(item) or _is_shared_key(self._prefix, item)

    async def resize(self, permits: int) -> None:
        """Set the number of permits for all clients, whatever number they were created with.

        Nobody loses a permit. If there are too many holders, released permits are not given to
        others.
        """
        if permits < 1:
            raise InvalidRequest(f"a semaphore needs at least one permit, not {permits}")
        await self._store.put(self._prefix + SIZE, b"%d" % permits)

    def _is_enough(self, place: Place) -> bool:
        return len(place.before) < self._permits

    def _check_free(self, caller: Caller) -> None:
        # A caller may take permits for its workers, which release them.
        if self._permits == 1:
            super()._check_free(caller)

    def _capacity(self, items: list[KeyValue]) -> int:
        resized = (int(item.value) for item in items if item.key == self._prefix + SIZE)
        return next(resized, self._declared)

    def _follow(self, event: Event, before: dict[bytes, None]) -> None:
        super()._follow(event, before)
        if event.kv.key == self._prefix + SIZE and event.kind is EventKind.PUT:
            self._permits = int(event.kv.value)

    def _place(self, key: bytes, items: list[KeyValue], revision: int) -> Place:
        resized = next((item for item in items if item.key == self._prefix + SIZE), None)
        if resized is None:
            self._check_permits(items)
        else:
            self._permits = int(resized.value)
        return super()._place(key, items, revision)

    def _check_permits(self, items: Sequence[KeyValue]) -> None:
        """Raise InvalidRequest if the first in the queue has named another number of permits.

        Later ones don't count: they may be on their way out, since they were refused.
        """
        declared = (
            (item.create_revision, int(named[1]))
            for item in items
            if (named := DECLARED.search(item.key)) and self._is_claim(item)
        )
        _, permits = min(declared, default=(0, self._declared))
        if permits != self._declared:
            raise InvalidRequest(
                f"other clients use the semaphore {self._name!r} with {permits} permits, not "
                f"{self._declared}: pass the same number, or change it for everyone with resize()"
            )


class _ReadWriteLock(SharedClaim):
    """One side of a read-write lock."""

    span: ClassVar[tuple[bytes, bytes]] = (READER, WRITER[:1] + b".")
    _excluded: ClassVar[tuple[bytes, ...]]
    """The sides that the caller must not hold itself, or it would wait for itself."""

    def _check_free(self, caller: Caller) -> None:
        super()._check_free(caller)
        for held, (prefix, holder) in self._turns.read_write.items():
            side = held.removeprefix(prefix)
            if prefix == self._prefix and holder == caller and side.startswith(self._excluded):
                what = "read" if side.startswith(READER) else "write"
                raise LockError(
                    f"this task or thread holds the {what} lock {self._name!r}: release it before "
                    f"you acquire the {self.kind}, or it would deadlock"
                )

    def _hold(self, ticket: Ticket, caller: Caller) -> HeldLock:
        self._turns.read_write[ticket.key] = self._prefix, caller
        return super()._hold(ticket, caller)


class ReadLock(_ReadWriteLock):
    """Any number of readers can hold it at once, but no writer at the same time."""

    kind = "read lock"
    part = READER
    _excluded = (WRITER,)

    def _is_claim(self, item: KeyValue) -> bool:
        return super()._is_claim(item) or _is_shared_key(self._prefix + WRITER, item)

    def _is_enough(self, place: Place) -> bool:
        return not place.before

    def _counted(self, before: list[KeyValue]) -> tuple[bytes, ...]:
        writer = self._prefix + WRITER
        return tuple(item.key for item in before if _is_shared_key(writer, item))


class WriteLock(_ReadWriteLock):
    """One writer can hold it, and no reader at the same time."""

    kind = "write lock"
    part = WRITER
    _excluded = (READER, WRITER)

    def _is_claim(self, item: KeyValue) -> bool:
        return super()._is_claim(item) or _is_shared_key(self._prefix + READER, item)

    def _is_enough(self, place: Place) -> bool:
        return not place.before


def _is_shared_key(prefix: bytes, item: KeyValue) -> bool:
    """Return True for the key of a semaphore or read-write lock."""
    start = prefix + b"%x-" % item.lease
    return item.lease != 0 and item.key.startswith(start) and b"/" not in item.key[len(start) :]


# Re-entrant locks.


class ReentrantLock(Lock):
    """A named lock that its owner can acquire repeatedly, and must release as many times.

    The owner is a task, or a thread with the blocking client. A child task is a different owner.
    Only the owner can release it, until the owner has ended. All objects of one client with the
    same name are the same lock, and any number of tasks may use them. `ttl` (seconds) is how long
    others wait if the holder dies; the value of the outermost acquisition applies.

    If the lock was lost, `acquire` raises LockLost until the owner has released it.
    """

    kind = "re-entrant lock"

    def __init__(
        self,
        workshop: ClaimContext,
        holds: Holds,
        name: str,
        *,
        ttl: float = DEFAULT_TTL_SECONDS,
        timeout: float | None = None,
    ) -> None:
        super().__init__(workshop, name, ttl=ttl, timeout=timeout)
        self._holders = ReentrantHolders(self._title, name, holds)

    async def _acquire_for(
        self, caller: Caller, seconds: float | None, block: Block | None = None
    ) -> HeldLock:
        # A signal handler may come while its thread acquires the lock, and is the same owner.
        turn = b"%s\0%d" % (self._prefix, id(caller()))
        if not self._turns.begin(turn):
            until = deadline(self._timeout if seconds is None else seconds)
            await self._in_time(self._turns.enter(turn), until)
        try:
            return await super()._acquire_for(caller, seconds, block)
        finally:
            self._turns.exit(turn)
