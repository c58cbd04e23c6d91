"""The parts of the blocking locks and of their holds that are written by hand."""

# ruff: noqa: SLF001  a blocking lock is the other face of the async one, and tells it the thread

from __future__ import annotations

import inspect
from collections.abc import Callable, Coroutine, Generator
from contextlib import suppress
from functools import partial, wraps
from types import TracebackType
from typing import Any, Self, TypeVar, cast

from quorate.client.portal import Portal
from quorate.errors import InvalidRequest, LockTimeout, QuorateError
from quorate.recipes.blocks import Block, exit_of_block, new_block
from quorate.recipes.callers import Caller, calling_job, calling_thread
from quorate.recipes.claim import Claim
from quorate.recipes.election import Election
from quorate.recipes.held_lock import HeldLock, tenure_of
from quorate.recipes.leases import Hold, HoldState
from quorate.recipes.queues import Element
from quorate.store.arguments import checked_method

Function = TypeVar("Function", bound=Callable[..., Any])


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

        async def release(caller: Caller) -> None:
            if tenure.let_go(self, caller, is_handover=True):
                await tenure.withdraw()

        tenure = self._tenure
        _release(self._portal, release, calling_thread if tenure.is_reentrant else calling_job)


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

    @checked_method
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
        _release(self._portal, self._wrapped._holders.release, self._caller)

    def __enter__(self) -> SyncHeldLock:
        block = new_block(self, self._end_skipped)

        async def undo(_: HeldLock) -> None:
            self._wrapped._holders.end_skipped(block)

        return self._portal.call(partial(self._acquire, self._caller(), None, block), undo)

    @exit_of_block
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
        *,
        block: Block | None = None,
    ) -> None:
        try:
            end = partial(self._wrapped._holders.end, block, error=error, strict=True)
            _release(self._portal, end, self._caller)
        except QuorateError:
            # The lease ends by itself, so an error of the body is more important.
            if error is None:
                raise

    def __call__(self, function: Function) -> Function:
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

    async def _acquire(
        self, caller: Caller, seconds: float | None, block: Block | None = None
    ) -> SyncHeldLock:
        held = await self._wrapped._acquire_for(caller, seconds, block)
        return SyncHeldLock._of(self._portal, held)

    def _end_skipped(self, block: Block) -> None:
        if block.held is not None:
            self._portal.post(partial(self._wrapped._holders.end_skipped, block))


class ElectionBody(ClaimBody):
    """Publishes a value in the name of the calling thread."""

    _wrapped: Election

    @checked_method
    def proclaim(self, value: bytes | str) -> None:
        """Publish a new value as the leader. Raises LockNotHeld and LockLost."""
        self._portal.call(partial(self._wrapped._proclaim, self.held, value))


async def _undo(held: HeldLock) -> None:
    """Release a lock whose caller was interrupted before it got it."""
    tenure = tenure_of(held)
    if tenure.let_go(held, tenure.caller):
        await tenure.withdraw()


def _release(
    portal: Portal,
    release: Callable[[Caller], Coroutine[Any, Any, None]],
    find_caller: Callable[[], Caller],
) -> None:
    """Run a release exactly once, even if the thread is interrupted before it has begun."""
    has_begun = False

    async def release_once(caller: Caller) -> None:
        nonlocal has_begun
        if not has_begun:
            has_begun = True
            await release(caller)

    try:
        portal.finish(partial(release_once, find_caller()))
    except BaseException as error:
        if not has_begun and not isinstance(error, QuorateError):
            with suppress(QuorateError):
                portal.finish(partial(release_once, find_caller()))
        raise


def _not_for_async(function: object) -> InvalidRequest:
    return InvalidRequest(
        f"{function!r} is async, so it would run after a lock of the blocking Client was released: "
        "use a lock of AsyncClient"
    )
