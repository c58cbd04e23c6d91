"""The common part of locks, semaphores and elections: their methods, and the queue in the store.

Each client creates a key under the common prefix, attached to its lease. The order of creation
decides who holds the lock, and the revision that created the key is the fencing token. The
subclasses decide which position in the queue is good enough, and which keys a waiter watches.
"""

from __future__ import annotations

import abc
import asyncio
import inspect
import logging
import re
from collections.abc import Awaitable, Callable, Generator
from contextlib import suppress
from functools import wraps
from types import TracebackType
from typing import Any, ClassVar, Final, NamedTuple, cast

import msgspec

from quorate.errors import (
    CLIENT_CLOSED,
    InvalidRequest,
    LeaseNotFound,
    LockError,
    LockLost,
    LockTimeout,
    OutcomeUnknown,
    QuorateError,
    Unavailable,
)
from quorate.recipes.body_canceller import BodyCanceller
from quorate.recipes.callers import Caller, asking_task, calling_task, knows_callers
from quorate.recipes.changes import deadline, in_time
from quorate.recipes.context import ClaimContext
from quorate.recipes.held_lock import (
    HeldLock,
    Tenure,
    Ticket,
    created_at,
    drop_traceback,
    tenure_of,
)
from quorate.recipes.holders import Block, Holders
from quorate.recipes.leases import Hold, SharedLease
from quorate.runtime.interpreter.with_blocks import WithBlock, begin_block, own_exit
from quorate.store.arguments import checked, checked_method
from quorate.store.optional import counts_key_by_key, read_page
from quorate.store.types import (
    Commit,
    Content,
    Get,
    KeyValue,
    Put,
    Range,
    RangeResult,
    prefix_end,
)

DEFAULT_TTL_SECONDS: Final = 10.0
READER: Final = b"r-"
WRITER: Final = b"w-"
HOLDER: Final = b"s-"
"""How the keys of read locks, write locks and semaphores begin."""
ANSWER_SECONDS: Final = 2.0
"""How long a store may take to tell if a lock is free, also if the caller's timeout is shorter."""
FIRST_PAGE: Final = 64
PAGE: Final = 4096
"""How many keys of a queue are read at first, and at most."""
_FOREIGN: Final = re.compile(rb"[0-9a-f]+[g-z]|[^/]*/")
"""A beginning that no key of a lock has below its name, such as a directory."""


logger: logging.Logger = logging.getLogger("quorate.client")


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
    """A new key in the queue. `found` is the queue's first page, or None if it must be read."""

    token: int
    revision: int
    found: RangeResult | None = None
    alone: bool = False
    """Whether the queue was empty before."""


class _Answer(Awaitable[bool]):
    """The result of `locked()`. `if lock.locked():`, as with an `asyncio.Lock`, would be true."""

    def __init__(self, ask: Callable[[], Awaitable[bool]]) -> None:
        self._ask = ask

    def __await__(self) -> Generator[Any, None, bool]:
        return self._ask().__await__()

    def __bool__(self) -> bool:
        raise TypeError("locked() has to ask the store: write `await lock.locked()`")


@knows_callers("acquire", "try_acquire", "release")
@checked
class Claim(abc.ABC):
    """The base class of locks. `async with` cancels its body if the lock is lost.

    Any number of tasks and threads may use one object: each acquires the lock for itself. `ttl`
    (seconds) is how long others wait if the holder dies. `timeout` limits the wait of a block or a
    decorated function, and is the default of `acquire`. The lock's key holds `value`, which
    defaults to the client's host and process id.
    """

    kind: ClassVar[str]
    """The name of this recipe in messages."""
    span: ClassVar[tuple[bytes, bytes]] = (b"0", b"g")
    """Where its keys are below the common prefix: they begin with a hexadecimal number."""
    _content: ClassVar[Content] = Content.KEYS

    def __init__(
        self,
        workshop: ClaimContext,
        name: str,
        *,
        ttl: float = DEFAULT_TTL_SECONDS,
        value: bytes | None = None,
        timeout: float | None = None,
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
        self._timeout = timeout
        self._title = f"the {self.kind} {name!r}"
        self._holders = Holders(self._title)
        self._entering: dict[Caller, Block] = {}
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
        """The caller's hold, or else another task's (unless the lock is re-entrant), or None."""
        return self._holders.shown_to(asking_task())

    def locked(self) -> Awaitable[bool]:
        """Ask whether any client holds the lock, or all permits of a semaphore. Await it."""
        return _Answer(self._is_locked)

    async def acquire(self, *, timeout: float | None = None) -> HeldLock:  # noqa: ASYNC109  a deadline of the claim, with an error of its own
        """Wait for the lock and return it.

        Raises LockTimeout if it is not free within `timeout` seconds; with 0 it tries only once.
        Raises Unavailable if the store does not answer, and LockError if the caller would wait for
        itself. If the call fails or is cancelled, its place in the queue is removed.
        """
        block = self._entering.pop(asking_task(), None)
        return await self._acquire_for(calling_task(), timeout, block)

    async def try_acquire(self) -> HeldLock | None:
        """Return the lock if it is free now, else None. Does not wait for others."""
        try:
            return await self._acquire_for(calling_task(), 0)
        except LockTimeout:
            return None

    async def release(self) -> None:
        """Release the caller's hold. Raises LockNotHeld if nobody holds it through this object.

        As with an `asyncio.Lock`, another task may release it, unless it is re-entrant. A holder
        that is still running has then lost it. `held.release()` names the hold to release.

        Raises LockLost if the store has lost the grant in a failover. If another error is raised,
        the lock may still be held. It is then released in the background, or when its lease ends.
        """
        await self._holders.release(asking_task())

    async def holder(self) -> Claimant | None:
        """Return the client that holds the lock, or None. If there are several, the first."""
        return next(iter(await self.queue()), None)

    async def queue(self) -> list[Claimant]:
        """Return all clients that hold the lock or are waiting for it, in order of arrival."""
        items, _ = await self._read_queue(Content.FULL)
        claims = sorted(filter(self._is_claim, items), key=lambda item: item.create_revision)
        return [claimant_of(item) for item in claims]

    async def __aenter__(self) -> HeldLock:
        block = Block()
        block.pair_with(begin_block(self))
        if getattr(self.acquire, "__func__", None) is _ACQUIRE:
            held = await self._acquire_in(block)
        else:  # a subclass or a test has replaced it
            self._entering[caller := asking_task()] = block
            try:
                held = await self.acquire()
            finally:
                self._entering.pop(caller, None)
        if block.held is not None:
            block.canceller = BodyCanceller(held, inspect.currentframe())
        return held

    @own_exit
    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
        *,
        block: WithBlock | None = None,
    ) -> None:
        own = None if block is None else block.state
        await self._holders.end(own, asking_task(), error, strict=self._holders.is_reentrant)

    def __call__[Function: Callable[..., Any]](self, function: Function) -> Function:
        """Decorate an async function, so that each call holds the lock."""
        if not inspect.iscoroutinefunction(function):
            raise InvalidRequest(
                f"a lock of AsyncClient can only decorate an `async def` without `yield`, not "
                f"{function!r}: use `async with` in it, or a lock of the blocking Client"
            )

        @wraps(function)
        async def call(*arguments: Any, **named: Any) -> Any:
            async with self:
                return await function(*arguments, **named)

        return cast("Function", call)

    @checked_method
    async def _acquire_in(self, block: Block) -> HeldLock:
        return await self._acquire_for(calling_task(), None, block)

    async def _acquire_for(
        self, caller: Caller, seconds: float | None, block: Block | None = None
    ) -> HeldLock:
        held = self._holders.of(caller) if self._holders.is_reentrant else None
        if held is None:
            self._check_free(caller)
            held = await self._take(caller, self._timeout if seconds is None else seconds)
        else:
            held.check()
            tenure_of(held).depth += 1
        self._holders.add(held, block)
        return held

    async def _take(self, caller: Caller, timeout: float | None) -> HeldLock:  # noqa: ASYNC109  as in `acquire`
        """Queue in the store, and wait until the lock is this client's."""
        until = deadline(timeout)
        while True:
            lease = self._keeper.living(self._ttl)
            if lease is None:
                lease = await self._answer_of(self._keeper.lease(self._ttl), until)
            key = self._key(lease)
            with lease:
                if not self._turns.begin(key):
                    if until is None:
                        self._warn_of_own_hold(lease.holds.get(key), caller)
                    wait = self._in_time if self._turns.taken(key) else self._answer_of
                    await wait(self._turns.enter(key), until)
                if lease.proven and (token := await self._take_with(key, lease, until)):
                    return self._hold(Ticket(self._context, key, token, lease), caller)
            self._turns.exit(key)

    @checked_method
    async def _is_locked(self) -> bool:
        items, _ = await self._read_queue(Content.FULL)
        given_up = self._turns.ending()
        claims = sum(self._is_claim(item) and item.key not in given_up for item in items)
        return claims >= self._capacity(items)

    async def _read_queue(
        self, content: Content, since: int = 0, found: RangeResult | None = None
    ) -> tuple[list[KeyValue], int]:
        """Return the keys of the queue, with a few of other things, and the revision at the start.

        It jumps over what else is stored below the name, such as a million jobs. A key that comes
        or goes meanwhile may be missing. With `since`, any state from that revision on is enough.
        `found` is the first page, if the caller has it.
        """
        items: list[KeyValue] = []
        start, limit, began = self._start, FIRST_PAGE, 0
        while start < self._end:
            query = Range(start, self._end, limit, content=content)
            page, found = found or await read_page(self._store, query, may_be_stale=since > 0), None
            if page.revision < since:
                # After a failover, the new node may be behind the old one.
                page = await read_page(self._store, query)
            items += page.items
            began = min(began or page.revision, page.revision)
            if not page.more:
                break
            last = page.items[-1].key
            if foreign := _FOREIGN.match(last, len(self._prefix)):
                start, limit = prefix_end(last[: foreign.end()]), min(limit * 2, PAGE)
            else:
                start, limit = last + b"\x00", PAGE
        return items, began

    async def _until_withdrawn(self) -> None:
        """Wait until the keys that this client has given up are gone, unless the store is slow."""
        keys = {key for key in self._turns.ending() if key.startswith(self._prefix)}
        with suppress(TimeoutError):
            async with asyncio.timeout(ANSWER_SECONDS):
                while keys := keys & self._turns.ending():  # noqa: ASYNC110  rare, and short
                    await asyncio.sleep(0.001)

    def _capacity(self, _items: list[KeyValue]) -> int:
        """Return how many keys in the queue make the lock count as locked."""
        return 1

    def _check_free(self, caller: Caller) -> None:
        """Raise LockError if the caller would wait for itself."""
        if self._holders.of(caller) is not None:
            raise LockError(
                f"the caller already holds {self._title} through this object: release it first, "
                "or use a re-entrant lock"
            )

    def _warn_of_own_hold(self, hold: Hold | None, caller: Caller) -> None:
        """It is no error, since another task may release that hold, or it may have been dropped."""
        if isinstance(hold, HeldLock) and tenure_of(hold).caller == caller:
            logger.warning(
                "the caller is waiting for %s, which it holds through another lock object: call "
                "release() on that object, or on its hold",
                self._title,
            )

    async def _answer_of[Result](self, request: Awaitable[Result], until: float | None) -> Result:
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
                f"the store did not answer in time, so it is unknown who holds {self._title}"
            ) from error

    async def _in_time[Result](self, waiting: Awaitable[Result], until: float | None) -> Result:
        """Wait for other holders. Raises LockTimeout."""
        return await in_time(waiting, until, f"{self._title} was not free", LockTimeout)

    async def _take_with(self, key: bytes, lease: SharedLease, until: float | None) -> int:
        """Create the key, wait, and return its token. If this fails, the key is removed.

        Returns 0 if the lease or the key ended meanwhile: then start again.
        """
        token = 0
        try:
            joining = self._join(key, lease)
            place = await (joining if until is None else self._answer_of(joining, until))
            token = place.token
            if not self._is_enough(place):
                await self._in_time(self._reach(key, place), until)
        except LeaseNotFound as error:
            drop_traceback(error)
            self._creations.pop(key, None)
            lease.lost.set()
        except LockLost:
            return 0
        except BaseException:
            Ticket(self._context, key, token, lease).give_up(self._creations.pop(key, None))
            raise
        return token if lease.proven else 0

    def _hold(self, ticket: Ticket, caller: Caller) -> HeldLock:
        tenure = Tenure(self._title, ticket, caller, is_reentrant=self._holders.is_reentrant)
        return tenure.hold(self._name)

    async def _create(self, key: bytes, lease: SharedLease) -> Queued:
        """Create the key. If the engine can, learn in the same step whether it is alone.

        If the caller is cancelled, the creation continues, so that the removal can wait for its
        end.
        """
        if self._store.capabilities.answers_at_once:
            # Other tasks get a turn here, as with every engine.
            await asyncio.sleep(0)
            return await self._queue(key, lease)
        queued: asyncio.Future[Queued] = asyncio.get_running_loop().create_future()
        creating = self._queue_into(queued, key, lease)
        self._creations[key] = self._scope.spawn(creating, name="claim-queue")
        result = await queued
        del self._creations[key]
        return result

    async def _queue_into(
        self, queued: asyncio.Future[Queued], key: bytes, lease: SharedLease
    ) -> None:
        """Create the key, and tell the caller if it still waits."""
        try:
            result = await self._queue(key, lease)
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

    async def _queue(self, key: bytes, lease: SharedLease) -> Queued:
        able = self._store.capabilities
        in_one_step = able.nested_commits and able.reads_in_commits and able.range_compare
        attempt = self._queue_and_look if in_one_step else self._queue_first
        put = Put(key, self._value, lease.id)
        while True:
            try:
                queued = await attempt(put)
            except OutcomeUnknown as error:
                # Only this client creates this key, so the next attempt finds it if it exists.
                if not lease.proven:
                    raise
                drop_traceback(error)
                continue
            if queued is not None:
                return queued

    async def _queue_and_look(self, put: Put) -> Queued | None:
        """Create the key, and read the queue only if it is not empty."""
        # This fails at the first key, however many there are.
        empty = created_at(self._start, 0, self._end)
        # The key may exist already, from an attempt whose outcome was unknown.
        join = Commit((created_at(put.key, 0),), (put,))
        page = Range(self._start, self._end, FIRST_PAGE, content=self._content)
        look = (Get(put.key),) if counts_key_by_key(self._store) else (Get(put.key), page)
        result = await self._store.commit(when=[empty], then=[put], otherwise=[join, *look])
        if result.succeeded:
            return Queued(result.revision, result.revision, alone=True)
        own, last = result.results[1], result.results[-1]
        assert isinstance(own, KeyValue)
        found = last if isinstance(last, RangeResult) else None
        return Queued(own.create_revision, result.revision, found)

    async def _queue_first(self, put: Put) -> Queued | None:
        """Create the key. The queue must then be read in another step."""
        result = await self._store.commit(when=[created_at(put.key, 0)], then=[put])
        if result.succeeded:
            return Queued(result.revision, result.revision)
        own = await self._store.get(put.key)
        return None if own is None else Queued(own.create_revision, result.revision)


_ACQUIRE: Final = Claim.acquire


def claimant_of(item: KeyValue) -> Claimant:
    """Return the client behind a key in the queue."""
    return Claimant(item.value.decode(errors="replace"), item.create_revision, item.key)
