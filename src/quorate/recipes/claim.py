"""The common part of locks, semaphores and elections: queueing, holding, and noticing the loss.

Each client creates a key under the common prefix, attached to its lease. The order of creation
decides who holds the lock, and the revision that created the key is the fencing token. The
subclasses decide which position in the queue is good enough, and which keys a waiter watches.
"""

from __future__ import annotations

import abc
import asyncio
import itertools
import logging
import math
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from types import TracebackType
from typing import ClassVar, Final, NamedTuple, TypeAlias, TypeVar
from weakref import WeakValueDictionary, ref

import msgspec

from quorate.errors import (
    CLIENT_CLOSED,
    InvalidRequest,
    LeaseNotFound,
    LockError,
    LockLost,
    LockNotHeld,
    LockTimeout,
    OutcomeUnknown,
    QuorateError,
    Unavailable,
)
from quorate.recipes.changes import deadline, in_time, read_range
from quorate.recipes.leases import RETRY_SECONDS, Hold, LeaseKeeper, SharedLease
from quorate.runtime.concurrency.tasks import TaskScope, current_owner, shielded
from quorate.runtime.ports import Clock
from quorate.store.arguments import checked
from quorate.store.compare import create_revision
from quorate.store.optional import is_lost
from quorate.store.port import Store
from quorate.store.types import (
    Commit,
    CommitResult,
    Compare,
    CompareOperator,
    CompareTarget,
    Delete,
    Get,
    KeyValue,
    Put,
    Range,
    RangeResult,
)

DEFAULT_TTL_SECONDS: Final = 10.0
READER: Final = b"r-"
WRITER: Final = b"w-"
HOLDER: Final = b"s-"
"""How the keys of read locks, write locks and semaphores begin."""
ANSWER_SECONDS: Final = 2.0
"""How long a store may take to tell if a lock is free, also if the caller's timeout is shorter."""
LOSSES_MIN: Final = 100
"""So often a conditional change is tried, however slow the store is."""
QUEUED_MAX: Final = 32
"""So many tasks of one client wait for a shared lock in the store. Each follows all others."""

Owner: TypeAlias = Callable[[], object]
"""A weak reference to a task or thread."""
Result = TypeVar("Result")

logger: logging.Logger = logging.getLogger("quorate.client")


class HeldLock(Hold):
    """A lock that is held: its fencing token, and whether it was lost."""

    def __init__(self, name: str, key: bytes, token: int, lease: SharedLease) -> None:
        super().__init__(key, token, lease)
        self.name = name

    def check(self) -> None:
        """Raise LockLost if the lock may have been lost.

        After a release, this raises only once the lease has ended: it is up to a fence to reject
        the old token.
        """
        if self.lost or not self.lease.proven:
            raise LockLost(
                f"the lease of the lock {self.name!r} (token {self.token}) may have expired: stop "
                "writing, because another client may hold it"
            )


class Claimant(NamedTuple):
    """A client that holds a lock, or waits for it."""

    client: str
    """The host and process id, such as "web-1/4711". Empty if the client did not report them."""
    token: int
    """The fencing token. Those of waiting clients are higher than the holder's."""
    key: bytes


class Place(msgspec.Struct, frozen=True, gc=False):
    """A waiter's position in the queue: its token, and the keys before it that matter."""

    token: int
    before: tuple[bytes, ...]
    revision: int
    """The revision of this position."""


class Queued(msgspec.Struct, frozen=True, gc=False):
    """A new key in the queue. `found` is the queue at this moment, or None if it must be read."""

    token: int
    revision: int
    found: RangeResult | None
    alone: bool = False
    """Whether the queue was empty before."""


class BucketRead(NamedTuple):
    """What a client's reads of a rate limit tell about its last write, in monotonic ns."""

    revision: int
    written_after: int | None
    """The last read that did not see this revision, if there was one."""
    written_before: int
    """The first read that saw it."""
    read_at: int


class LocalTurns:
    """Makes the tasks of one client take turns when they use the same key for a lock."""

    def __init__(self, timeout: float = math.inf) -> None:
        self._timeout = timeout
        self._waiting: dict[bytes, dict[asyncio.Future[None], None]] = {}
        """For each key that a task uses, the tasks that wait for it."""
        self._ending: set[bytes] = set()
        self._gates: WeakValueDictionary[bytes, asyncio.Semaphore] = WeakValueDictionary()
        self._numbers = itertools.count(1)
        self.read_write: dict[bytes, tuple[bytes, object]] = {}
        """The key of each held read or write lock, with what it locks and its owner."""

        self.buckets: dict[bytes, BucketRead] = {}
        """The last read of each rate limit."""

    def number(self) -> int:
        """Return a number that is unique within this client."""
        return next(self._numbers)

    def begin(self, key: bytes) -> bool:
        """Begin the caller's turn if no other task uses the key. Return whether it did."""
        if key in self._waiting:
            return False
        self._waiting[key] = {}
        return True

    async def enter(self, key: bytes) -> None:
        """Wait for the caller's turn."""
        if self.begin(key):
            return
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting[key][turn] = None
        try:
            await turn
        except asyncio.CancelledError:
            if turn.cancelled():
                self._waiting.get(key, {}).pop(turn, None)
            elif turn.exception() is None:
                self.exit(key)
            raise

    def exit(self, key: bytes) -> None:
        """End the turn, so that the next task continues."""
        self.read_write.pop(key, None)
        self._ending.discard(key)
        waiting = self._waiting[key]
        for turn in waiting:
            if not turn.done():
                del waiting[turn]
                turn.set_result(None)
                return
        del self._waiting[key]

    async def win(self, key: bytes, attempt: Callable[[], Awaitable[Result | None]]) -> Result:
        """Repeat a conditional change of a key until it returns something.

        Tasks that have lost take turns: else each change would make all the others try again.
        Raises Unavailable if other clients were faster each time, for as long as the timeout.
        """
        if key not in self._waiting and (result := await attempt()) is not None:
            return result
        await self.enter(key)
        try:
            return await self._repeat(key, attempt)
        except (Unavailable, OutcomeUnknown) as error:
            # Else each would wait for its own timeout, one after the other.
            for turn in (each for each in self._waiting[key] if not each.done()):
                turn.set_exception(Unavailable(f"nothing was changed: {error}"))
            raise
        finally:
            self.exit(key)

    async def _repeat(self, key: bytes, attempt: Callable[[], Awaitable[Result | None]]) -> Result:
        now = asyncio.get_running_loop().time
        until, losses = now() + self._timeout, 0
        while (result := await attempt()) is None:
            losses += 1
            if losses >= LOSSES_MIN and now() > until:
                raise Unavailable(
                    f"other clients changed {key.decode(errors='replace')!r} first, {losses} "
                    "times in a row: there is too much contention for a client with this much "
                    "latency"
                )
        return result

    @asynccontextmanager
    async def admitted(self, name: bytes, until: float | None) -> AsyncIterator[float | None]:
        """Let `QUEUED_MAX` tasks into the body, and each other one at its deadline.

        Gives the seconds that are left after a wait, or else None.
        """
        gate = self._gates.setdefault(name, asyncio.Semaphore(QUEUED_MAX))
        has_waited, is_counted = gate.locked(), False
        with suppress(TimeoutError):
            async with asyncio.timeout_at(until if has_waited else None):
                is_counted = await gate.acquire()
        now = asyncio.get_running_loop().time()
        try:
            yield max(until - now, 0) if has_waited and until is not None else None
        finally:
            if is_counted:
                gate.release()

    def end(self, key: bytes) -> None:
        """Note that the current task only removes its old key."""
        self.read_write.pop(key, None)
        self._ending.add(key)

    def ending(self) -> frozenset[bytes]:
        """Return the keys that this client has given up, and is still removing."""
        return frozenset(self._ending)

    def taken(self, key: bytes) -> bool:
        """Return whether a task uses the key or waits for it, except to remove it."""
        waiting = self._waiting.get(key)
        return waiting is not None and (bool(waiting) or key not in self._ending)


class ClaimContext(NamedTuple):
    """The objects that all recipes of one client share."""

    store: Store
    keeper: LeaseKeeper
    turns: LocalTurns
    scope: TaskScope
    clock: Clock
    client: bytes = b""
    """What others see of this client: its host and process id."""


class _Body:
    """The body of an `async with`, which is cancelled if the lock is lost."""

    def __init__(self, held: HeldLock, task: asyncio.Task[object]) -> None:
        self.held = held
        self.task = task
        self.cancelled = False
        held.on_end = self._cancel_if_lost

    def end(self) -> bool:
        """Stop watching. Return True if the body was cancelled."""
        self.held.on_end = None
        if self.cancelled:
            self.task.uncancel()
        return self.cancelled

    def _cancel_if_lost(self) -> None:
        if self.held.lost and not self.held.released and not self.cancelled:
            self.cancelled = True
            self.task.cancel()


@checked
class Claim(abc.ABC):
    """The base class of locks. `async with` cancels its body if the lock is lost.

    Any number of tasks and threads may use one object: each acquires the lock for itself. `ttl`
    (seconds) is how long others wait if the holder dies. The lock's key holds `value`, which
    defaults to the client's host and process id.
    """

    kind: ClassVar[str]
    """The name of this recipe in messages."""
    span: ClassVar[tuple[bytes, bytes]] = (b"0", b"g")
    """Where its keys are below the common prefix: they begin with a hexadecimal number."""

    def __init__(
        self,
        workshop: ClaimContext,
        name: str,
        *,
        ttl: float = DEFAULT_TTL_SECONDS,
        value: bytes | None = None,
    ) -> None:
        if not name:
            raise InvalidRequest(f"the name of a {self.kind} can't be empty")
        if ttl <= 0:
            raise InvalidRequest(f"the ttl must be a positive number of seconds, not {ttl}")
        self._context = workshop
        self._store, self._keeper, self._turns, self._scope, _, client = workshop
        self._value = client if value is None else value
        self._name = name
        self._prefix = name.encode() + b"/"
        self._start, self._end = self._prefix + self.span[0], self._prefix + self.span[1]
        self._ttl = ttl
        self._holds: list[tuple[Owner, HeldLock]] = []
        """What tasks and threads hold through this object."""
        self._bodies: list[_Body] = []
        self._creations: dict[bytes, asyncio.Task[None]] = {}

    @abc.abstractmethod
    def _key(self, lease: SharedLease) -> bytes:
        """Return the key for this claim."""

    @abc.abstractmethod
    async def _join(self, key: bytes, lease: SharedLease) -> Place:
        """Create the key, and return its position. Raises LeaseNotFound and LockLost."""

    @abc.abstractmethod
    async def _reach(self, key: bytes, place: Place) -> Place:
        """Wait until the position is good enough. Raises LockLost if the key was deleted."""

    @abc.abstractmethod
    def _is_enough(self, place: Place) -> bool:
        """Return whether a position is good enough."""

    @abc.abstractmethod
    def _is_claim(self, item: KeyValue) -> bool:
        """Return whether a key under the prefix belongs to a client that wants this lock.

        The others are keys of something else, whose name begins with the name of this lock.
        """

    @property
    def held(self) -> HeldLock | None:
        """The lock that the caller holds, else one that another task holds, or None."""
        holds = self._holds  # other threads read this while a release replaces the list
        for by, held in holds[:-1]:
            if by() is current_owner():
                return held
        return holds[-1][1] if holds else None

    async def acquire(self, *, timeout: float | None = None) -> HeldLock:  # noqa: ASYNC109  a deadline of the claim, with an error of its own
        """Wait for the lock and return it.

        Raises LockTimeout if it is not free within `timeout` seconds; with 0 it tries only once.
        Raises Unavailable if the store does not answer. If the call fails or is cancelled, its
        place in the queue is removed.
        """
        self._check_free()
        until = deadline(timeout)
        while True:
            lease = self._keeper.living(self._ttl)
            if lease is None:
                lease = await self._answer_of(self._keeper.lease(self._ttl), until)
            key = self._key(lease)
            with lease:
                if not self._turns.begin(key):
                    wait = self._in_time if self._turns.taken(key) else self._answer_of
                    await wait(self._turns.enter(key), until)
                try:
                    held = await self._acquire_with(key, lease, until)
                except BaseException:
                    self._give_up(key, lease)
                    raise
            if held is not None:
                return held
            self._turns.exit(key)

    async def try_acquire(self) -> HeldLock | None:
        """Return the lock if it is free now, else None. Does not wait for others."""
        try:
            return await self.acquire(timeout=0)
        except LockTimeout:
            return None

    async def release(self) -> None:
        """Release the lock. Raises LockNotHeld if nobody holds it through this object.

        As with a `threading.Lock`, a task other than the holder may release it. Raises LockLost if
        the store has lost the grant in a failover. If another error is raised, the lock may still
        be held. It is then released in the background, or when its lease ends.
        """
        held = self.held
        if held is None:
            raise LockNotHeld(f"the {self.kind} {self._name!r} is not held by this object")
        await self._release(held)

    async def holder(self) -> Claimant | None:
        """Return the client that holds the lock, or None. If there are several, the first."""
        return next(iter(await self.queue()), None)

    async def queue(self) -> list[Claimant]:
        """Return all clients that hold the lock or are waiting for it, in order of arrival."""
        everybody = Range(self._start, self._end)
        items, _ = await read_range(self._store, everybody)
        claims = sorted(filter(self._is_claim, items), key=lambda item: item.create_revision)
        return [claimant_of(item) for item in claims]

    async def __aenter__(self) -> HeldLock:
        held = await self.acquire()
        task = asyncio.current_task()
        assert task is not None
        self._bodies.append(_Body(held, task))
        return held

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        body = self._own_body()
        self._bodies.remove(body)
        lost, held = body.end(), body.held
        if not held.released:
            try:
                await self._release(held)
            except QuorateError:
                # The lease ends by itself, so an error of the body is more important.
                if error is None and not held.lost:
                    raise
        if lost and (error is None or isinstance(error, asyncio.CancelledError)):
            raise LockLost(
                f"the {self.kind} {self._name!r} (token {held.token}) was lost while it was held: "
                "the block was cancelled, because another client may hold it"
            ) from error

    def _own_body(self) -> _Body:
        """Return the caller's body, else the last: some frameworks leave it in another task."""
        for body in self._bodies[:-1]:
            if body.task is asyncio.current_task():
                return body
        return self._bodies[-1]

    def _check_free(self) -> None:
        """Raise LockError if the caller would wait for itself."""
        for by, _ in self._holds:
            holder = by()
            ended = holder is None or (isinstance(holder, asyncio.Task) and holder.done())
            if ended or holder is current_owner():
                raise LockError(
                    f"this object already holds the {self.kind} {self._name!r}: create a new "
                    "object for each use"
                )

    async def _answer_of(self, request: Awaitable[Result], until: float | None) -> Result:
        """Wait for a request, also if that takes a bit longer than the caller wants to wait.

        Only its answer tells if the lock is free. Raises Unavailable if there is none.
        """
        if until is None:
            return await request
        now = asyncio.get_running_loop().time()
        try:
            async with asyncio.timeout_at(max(until, now + ANSWER_SECONDS)):
                return await request
        except TimeoutError as error:
            raise Unavailable(
                f"the store did not answer in time, so it is unknown who holds the {self.kind} "
                f"{self._name!r}"
            ) from error

    async def _in_time(self, waiting: Awaitable[Result], until: float | None) -> Result:
        """Wait for other holders. Raises LockTimeout."""
        what = f"the {self.kind} {self._name!r} was not free"
        return await in_time(waiting, until, what, LockTimeout)

    async def _acquire_with(
        self, key: bytes, lease: SharedLease, until: float | None
    ) -> HeldLock | None:
        """Queue, wait, and take the lock.

        Returns None if the lease ended meanwhile: then start again.
        """
        try:
            joining = self._join(key, lease)
            place = await (joining if until is None else self._answer_of(joining, until))
        except LeaseNotFound:
            lease.lost.set()
            return None
        try:
            if not self._is_enough(place):
                place = await self._in_time(self._reach(key, place), until)
        except LockLost:
            return None
        if not lease.proven:
            return None
        return self._hold(key, place.token, lease)

    def _hold(self, key: bytes, token: int, lease: SharedLease) -> HeldLock:
        held = HeldLock(self._name, key, token, lease)
        owner = current_owner()
        if isinstance(owner, threading.Thread):
            held.thread = owner
        loop = asyncio.get_running_loop()
        held.abandoned = partial(_abandon, loop, self._context, self.kind, self._name, key, lease)
        self._holds.append((ref(owner), held))
        return held

    async def _release(self, held: HeldLock) -> None:
        self._holds = [each for each in self._holds if each[1] is not held]
        held.release()
        if held.lost:
            # The store may be unreachable, and the end of the lease releases the lock anyway.
            self._give_up(held.key, held.lease)
        else:
            try:
                await self._withdraw(held.key, held.token)
            except BaseException:
                self._give_up(held.key, held.lease)
                raise
            self._turns.exit(held.key)
        if is_lost(self._store, held.token):
            raise LockLost(
                f"the {self.kind} {self._name!r} (token {held.token}) was lost in a failover of "
                "the store while it was held: another client may have held it, too"
            )

    async def _create(self, key: bytes, lease: SharedLease, look: Range) -> Queued:
        """Create the key. If the engine can, read the queue in the same step.

        If the caller is cancelled, the creation continues, so that the removal can wait for its
        end.
        """
        if self._store.capabilities.answers_at_once:
            # Other tasks get a turn here, as with every engine.
            await asyncio.sleep(0)
            return await self._queue(key, lease, look)
        queued: asyncio.Future[Queued] = asyncio.get_running_loop().create_future()
        creating = self._queue_into(queued, key, lease, look)
        self._creations[key] = self._scope.spawn(creating, name="claim-queue")
        result = await queued
        del self._creations[key]
        return result

    async def _queue_into(
        self, queued: asyncio.Future[Queued], key: bytes, lease: SharedLease, look: Range
    ) -> None:
        """Create the key, and tell the caller if it still waits."""
        try:
            result = await self._queue(key, lease, look)
        except QuorateError as error:
            if not queued.done():
                queued.set_exception(error)
        except asyncio.CancelledError:
            if not queued.done():
                queued.set_exception(Unavailable(CLIENT_CLOSED))
            raise
        else:
            if not queued.done():
                queued.set_result(result)

    async def _queue(self, key: bytes, lease: SharedLease, look: Range) -> Queued:
        able = self._store.capabilities
        in_one_step = able.nested_commits and able.reads_in_commits and able.range_compare
        attempt = self._queue_and_look if in_one_step else self._queue_first
        put = Put(key, self._value, lease.id)
        while True:
            try:
                queued = await attempt(put, look)
            except OutcomeUnknown:
                # Only this client creates this key, so the next attempt finds it if it exists.
                if not lease.proven:
                    raise
                continue
            if queued is not None:
                return queued

    async def _queue_and_look(self, put: Put, look: Range) -> Queued | None:
        """Create the key, and read the queue only if it is not empty."""
        join = _joining(put, look)
        result = await self._store.commit(when=join.when, then=join.then, otherwise=join.otherwise)
        if result.succeeded:
            return Queued(result.revision, result.revision, None, alone=True)
        queued, own, found = result.results
        assert isinstance(queued, CommitResult)
        assert isinstance(own, KeyValue)
        assert isinstance(found, RangeResult)
        return Queued(own.create_revision, result.revision, found if queued.succeeded else None)

    async def _queue_first(self, put: Put, _look: Range) -> Queued | None:
        """Create the key. The queue must then be read in another step."""
        result = await self._store.commit(when=[create_revision(put.key) == 0], then=[put])
        if result.succeeded:
            return Queued(result.revision, result.revision, None)
        own = await self._store.get(put.key)
        return None if own is None else Queued(own.create_revision, result.revision, None)

    async def _withdraw(self, key: bytes, revision: int) -> None:
        """Delete this claim's key, but not a newer key with the same name."""
        same = Compare(key, CompareTarget.CREATE_REVISION, CompareOperator.EQUAL, revision)
        await self._store.commit(when=(same,), then=(Delete(key),))

    def _give_up(self, key: bytes, lease: SharedLease) -> None:
        """Remove this claim's key in the background, while the caller's cancellation continues.

        The local turn ends only after that, so that the next task does not find the old key.
        """
        self._turns.end(key)
        removal = _remove(self._context, key, lease, self._creations.pop(key, None))
        if not self._scope.clean_up(removal, name="claim-withdraw"):
            # The client was closed, which has ended its leases and deleted their keys.
            self._turns.exit(key)


async def _remove(
    context: ClaimContext, key: bytes, lease: SharedLease, creation: asyncio.Task[object] | None
) -> None:
    """Delete a claim's key, and repeat this until it succeeds or the lease has ended.

    It must wait for the key's creation, because a deletion could overtake it.
    """
    try:
        if creation is not None:
            await shielded(creation)
        while not await _deleted(context.store, key) and lease.proven:  # noqa: ASYNC110  it asks the store
            await asyncio.sleep(RETRY_SECONDS)
    finally:
        context.turns.exit(key)


async def _deleted(store: Store, key: bytes) -> bool:
    try:
        await store.delete(key)
    except QuorateError:
        return False
    return True


def _abandon(
    loop: asyncio.AbstractEventLoop,
    context: ClaimContext,
    kind: str,
    name: str,
    key: bytes,
    lease: SharedLease,
) -> None:
    """Free a lock that nobody will release. Until its ttl is over, the program may still use it."""

    def begin() -> None:
        context.scope.clean_up(free(), name="claim-abandoned")

    async def free() -> None:
        await asyncio.sleep(lease.ttl)
        await _remove(context, key, lease, None)

    if lease.proven:
        logger.warning(
            "the %s %r was not released before its holder exited: others must wait for its ttl to "
            "expire",
            kind,
            name,
        )
        with suppress(RuntimeError):  # the event loop has been closed
            loop.call_soon_threadsafe(begin)


def claimant_of(item: KeyValue) -> Claimant:
    """Return the client behind a key in the queue."""
    return Claimant(item.value.decode(errors="replace"), item.create_revision, item.key)


def _joining(put: Put, look: Range) -> Commit:
    """Return the commit that creates a key, and reads the queue only if it is not empty."""
    # Other keys than those of clients have no lease.
    nobody = Compare(look.start, CompareTarget.LEASE, CompareOperator.EQUAL, 0, look.end)
    # The key may exist already, from an attempt whose outcome was unknown.
    absent = Compare(put.key, CompareTarget.CREATE_REVISION, CompareOperator.EQUAL, 0)
    return Commit((nobody,), (put,), (Commit((absent,), (put,)), Get(put.key), look))
