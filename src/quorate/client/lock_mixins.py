"""The parts of the blocking locks and of their holds that are written by hand."""

# ruff: noqa: SLF001  a blocking lock is the other face of the async one, and tells it the thread

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Coroutine, Generator
from functools import partial, wraps
from types import TracebackType
from typing import Any, Self, TypeAlias, cast

from quorate.client.portal import Cleanup, Portal
from quorate.errors import InvalidRequest, LockTimeout, QuorateError
from quorate.recipes.callers import Caller, calling_job, calling_thread
from quorate.recipes.claim import Claim
from quorate.recipes.election import Election
from quorate.recipes.held_lock import HeldLock, tenure_of
from quorate.recipes.holders import Block
from quorate.recipes.leases import Hold, HoldState
from quorate.recipes.queues import Element
from quorate.runtime.interpreter.with_blocks import WithBlock, begin_block, own_exit
from quorate.store.arguments import checked_method

_Release: TypeAlias = tuple[
    Portal, Callable[[Caller], Coroutine[Any, Any, None]], Callable[[], Caller], list[bool]
]
"""The work, how to find its caller, and whether it has begun. Nothing can interrupt making it."""


class _SyncHold(Hold):
    _portal: Portal

    @classmethod
    def _of(cls, portal: Portal, hold: Hold) -> Self:
        # Not a wrapper: an acquisition stays one object, whose life the client watches.
        hold.__class__ = cls
        blocking = cast("Self", hold)
        blocking._portal = portal
        return blocking

    @checked_method
    def wait_lost(self, *, timeout: float | None = None) -> None:  # type: ignore[override]  # it blocks
        """Wait until it may have been lost, or is released.

        Raises WaitTimeout if it is still held after `timeout` seconds.
        """
        if self.state is HoldState.HELD:
            self._portal.call(partial(Hold.wait_lost, self, timeout=timeout))


class SyncHeldLock(_SyncHold, HeldLock):
    """A lock that the blocking client holds. Any thread may use it."""

    def release(self) -> None:  # type: ignore[override]  # it blocks
        """Release this hold, and never another one. Raises LockNotHeld if it was released."""

        async def end(caller: Caller) -> None:
            if tenure.let_go(self, caller, is_named=True):
                await tenure.withdraw()

        tenure = tenure_of(self)
        find_caller = calling_thread if tenure.is_reentrant else calling_job
        release: _Release = self._portal, end, find_caller, []
        try:
            _release(release)
        except BaseException as error:
            _release(release, after=error)
            raise


class SyncElement(_SyncHold, Element):
    """An element of a queue that the blocking client is working on."""


def blocking_element(portal: Portal, element: Element) -> SyncElement:
    """Return the element with blocking methods."""
    return SyncElement._of(portal, element)


class ClaimBody:
    """Acquires and releases a lock for threads.

    A thread can't be cancelled, so a lost lock raises an error only at the end of its block.
    """

    _portal: Portal
    _wrapped: Claim

    @property
    def held(self) -> SyncHeldLock | None:
        """The caller's hold, or else another thread's (unless the lock is re-entrant), or None."""
        held = self._wrapped._holders.shown_to(self._caller())
        return None if held is None else SyncHeldLock._of(self._portal, held)

    def locked(self) -> bool:
        """Ask whether any client holds the lock, or all permits of a semaphore."""
        return self._portal.call(self._wrapped._is_locked)

    def acquire(self, *, timeout: float | None = None) -> SyncHeldLock:
        """Wait for the lock and return it.

        Raises LockTimeout if it is not free within `timeout` seconds; with 0 it tries only once.
        Raises Unavailable if the store does not answer, and LockError if the caller would wait for
        itself. If the call fails or is interrupted, its place in the queue is removed.
        """
        return self._portal.call(partial(self._acquire, self._caller(), timeout), _undo)

    def try_acquire(self) -> SyncHeldLock | None:
        """Return the lock if it is free now, else None. Does not wait for others."""
        try:
            return self.acquire(timeout=0)
        except LockTimeout:
            return None

    def release(self) -> None:
        """Release the caller's hold. Raises LockNotHeld if nobody holds it through this object.

        As with a `threading.Lock`, another thread may release it, unless it is re-entrant. A holder
        that is still running has then lost it. `held.release()` names the hold to release.

        Raises LockLost if the store has lost the grant in a failover. If another error is raised,
        the lock may still be held. It is then released in the background, or when its lease ends.
        """
        release: _Release = self._portal, self._wrapped._holders.release, self._caller, []
        try:
            _release(release)
        except BaseException as error:
            _release(release, after=error)
            raise

    def __enter__(self) -> SyncHeldLock:
        block = Block()
        end = partial(self._wrapped._holders.end_interrupted, block)
        block.pair_with(begin_block(self, partial(_end_later, self._portal, block, end)))
        acquire = partial(self._acquire, self._caller(), None, block)
        return self._portal.call(acquire, lambda _: end())

    @own_exit
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
        *,
        block: WithBlock | None = None,
    ) -> None:
        own = None if block is None else block.state
        end = partial(self._wrapped._holders.end, own, error=error, strict=True)
        release: _Release = self._portal, end, self._caller, []
        try:
            _release(release)
        except BaseException as raised:
            _release(release, after=raised)
            # The lease ends by itself, so an error of the body is more important.
            if error is None or not isinstance(raised, QuorateError):
                raise
        if block is not None:
            block.rescue = None

    def __call__[Function: Callable[..., Any]](self, function: Function) -> Function:
        """Decorate a function, so that each call holds the lock; a generator, while it is open."""
        if inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function):
            raise _not_for_async(function)

        def generate(*arguments: Any, **named: Any) -> Generator[Any, Any, Any]:
            with self:
                return (yield from function(*arguments, **named))

        def call(*arguments: Any, **named: Any) -> Any:
            with self:
                result = function(*arguments, **named)
            if inspect.iscoroutine(result):
                result.close()
                raise _not_for_async(function)
            return result

        wrapper = generate if inspect.isgeneratorfunction(function) else call
        return cast("Function", wraps(function)(wrapper))

    def _caller(self) -> Caller:
        # As with a `threading.RLock`, the jobs that one thread of a pool runs are one owner.
        return calling_thread() if self._wrapped._holders.is_reentrant else calling_job()

    # Not `acquire` itself: an interruption may come when a wrapper's call returns, with the lock.
    @checked_method
    async def _acquire(
        self,
        caller: Caller,
        timeout: float | None,  # noqa: ASYNC109  as in `acquire`
        block: Block | None = None,
    ) -> SyncHeldLock:
        try:
            held = await self._wrapped._acquire_for(caller, timeout, block)
        except asyncio.CancelledError:
            # The thread's next call waits for this one, and should not find its key.
            await self._wrapped._until_withdrawn()
            raise
        return SyncHeldLock._of(self._portal, held)


class ElectionBody(ClaimBody):
    """Publishes a value in the name of the calling thread."""

    _wrapped: Election

    @checked_method
    def proclaim(self, value: bytes | str) -> None:
        """Publish a new value as the leader. Raises LockNotHeld and LockLost."""
        self._portal.call(partial(self._wrapped._proclaim, self.held, value), goes_on=True)


async def _undo(held: HeldLock) -> None:
    """Release a lock whose caller was interrupted before it got it."""
    tenure = tenure_of(held)
    if tenure.let_go(held, tenure.caller):
        await tenure.withdraw()


def _end_later(portal: Portal, block: Block, end: Cleanup) -> None:
    if block.held is not None:
        portal.finish_later(end)


def _release(release: _Release, *, after: BaseException | None = None) -> None:
    """Run a release, unless it has begun.

    An interruption may come before the portal knows of it, even at the entry of this function. So
    callers call it again `after` any exception.
    """
    portal, work, find_caller, begun = release

    async def release_once(caller: Caller) -> None:
        if not begun:
            begun.append(True)
            await work(caller)

    if after is None:
        # A finalizer, such as that of a generator, may run where nobody can wait.
        run = portal.finish if portal.can_wait else portal.release
        run(partial(release_once, find_caller()))
    elif not begun and not isinstance(after, QuorateError):
        portal.finish_later(partial(release_once, find_caller()))


def _not_for_async(function: object) -> InvalidRequest:
    return InvalidRequest(
        f"{function!r} is async, so it would run after a lock of the blocking Client was released: "
        "use a lock of AsyncClient"
    )
