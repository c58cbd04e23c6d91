"""One acquisition of a lock, and the ways in which it ends.

Invariant: a key is deleted only under the condition that it has the hold's token. A lock's next
holder in the same client has the same key, so a late deletion could otherwise end that hold.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, NamedTuple

from quorate.errors import InvalidRequest, LockLost, LockNotHeld, QuorateError
from quorate.recipes.callers import Caller, asking_task, has_ended
from quorate.recipes.context import ClaimContext
from quorate.recipes.leases import RETRY_SECONDS, Hold, SharedLease
from quorate.runtime.concurrency.observations import OF_PROCESS
from quorate.runtime.concurrency.tasks import current_owner, shielded
from quorate.runtime.interpreter.process_bound import not_picklable
from quorate.store.optional import is_lost
from quorate.store.port import Store
from quorate.store.types import Compare, CompareOperator, CompareTarget, Delete

_CREATE_REVISION: Final = CompareTarget.CREATE_REVISION
_EQUAL: Final = CompareOperator.EQUAL

logger: logging.Logger = logging.getLogger("quorate.client")


class Ticket(NamedTuple):
    """A key in a lock's queue, with this client's turn to use it. `token` is 0 if unknown."""

    context: ClaimContext
    key: bytes
    token: int
    lease: SharedLease

    def give_up(self, creation: asyncio.Task[None] | None = None) -> None:
        """Remove the key in the background, after its `creation`, which it could overtake.

        The turn ends only after that, so that the next task does not find the old key.
        """
        if self.lease.is_inherited:  # the parent may still hold it
            return
        self.context.turns.end(self.key)
        if not self.context.scope.clean_up(self._remove(creation), name="claim-withdraw"):
            # The client was closed, which has ended its leases and deleted their keys.
            self.context.turns.exit(self.key)

    async def delete(self) -> None:
        """Delete the key, and repeat that until it succeeds or the lease has ended."""
        while not await self._deleted() and self.lease.proven:  # noqa: ASYNC110  it asks the store
            await asyncio.sleep(RETRY_SECONDS)

    async def _remove(self, creation: asyncio.Task[None] | None) -> None:
        try:
            if creation is not None:
                await shielded(creation)
            await self.delete()
        finally:
            self.context.turns.exit(self.key)

    async def _deleted(self) -> bool:
        try:
            await delete_if_created_at(self.context.store, self.key, self.token)
        except QuorateError:
            return False
        return True


def created_at(key: bytes, token: int, end: bytes | None = None) -> Compare:
    """Return the condition that a key, or each up to `end`, has this token; 0 if it is absent."""
    return Compare(key, _CREATE_REVISION, _EQUAL, token, end)


async def delete_if_created_at(store: Store, key: bytes, token: int) -> None:
    """Delete a key, but not a later key of that name. With token 0, the one that exists now."""
    if not token and (found := await store.get(key)) is not None:
        token = found.create_revision
    if token:
        await store.commit(when=(created_at(key, token),), then=(Delete(key),))


@not_picklable
class HeldLock(Hold):
    """A lock that is held: its fencing token, and whether it was lost.

    It lasts until it is released or lost, or until the program has dropped both this object and
    the lock object.
    """

    def __init__(self, name: str, key: bytes, token: int, lease: SharedLease) -> None:
        super().__init__(key, token, lease)
        self.name = name
        self._tenure: Tenure | None = None

    def check(self) -> None:
        """Raise LockLost if the lock may have been lost.

        It also raises after an exception has ended the lock's block, since a thread that the body
        has started may still be working. After any other release, it raises only once the lease has
        ended: it is up to a fence to reject the old token.
        """
        if self.released and self._tenure is not None and self._tenure.was_cut_short:
            raise LockLost(
                f"the block of the lock {self.name!r} (token {self.token}) has ended with an "
                "exception: stop writing, because another client may hold it"
            )
        if self.lost or not self.lease.proven:
            raise LockLost(
                f"the lock {self.name!r} (token {self.token}) may have been lost, and its lease "
                "may have expired: stop writing, because another client may hold it"
            )

    def release(self) -> Awaitable[None]:  # type: ignore[override]  # awaiting it is optional
        """Release this hold, and never another one. Await the result to know that it is free.

        Raises LockNotHeld if it was released before, and InvalidRequest in another thread.
        """
        tenure = tenure_of(self)
        if not tenure.is_on_its_loop():
            raise InvalidRequest(
                "a lock of AsyncClient must be released in the client's event loop: use "
                "`loop.call_soon_threadsafe(held.release)`, or the blocking Client"
            )
        if tenure.let_go(self, asking_task(), is_named=True):
            return shielded(tenure.ticket.context.scope.spawn(tenure.withdraw(), "claim-release"))
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        done.set_result(None)
        return done

    def end(self, *, deleted: bool = False) -> None:
        """Tell those who wait for its end. With `deleted`, it is lost although its lease lives."""
        super().end(deleted=deleted)
        if self._tenure is not None and self.lost:
            self._tenure.pass_turn()


class Tenure:
    """What the lock objects know about a hold: who took it, how often, and in how many blocks.

    It has no reference to its hold, so that a dropped hold is noticed without a garbage collection.
    """

    def __init__(self, title: str, ticket: Ticket, caller: Caller, *, is_reentrant: bool) -> None:
        self.is_reentrant = is_reentrant
        self.ticket = ticket
        self.caller = caller
        self.released_by: Caller | None = None
        self.depth: int = 1
        """How often it has to be released. Only a re-entrant lock has more than 1."""
        self.blocks = 0
        """How many of these releases are up to the ends of `with` blocks."""
        self.title = title
        self._loop = asyncio.get_running_loop()
        self.on_release: Callable[[], None] | None = None
        self.is_ended_by_block = False
        self.was_cut_short = False
        """Whether its block has ended with an exception."""
        self._has_turn = True
        """Whether other tasks of this client have to wait for the key."""
        self._must_withdraw = False

    def hold(self, name: str) -> HeldLock:
        """Return the hold, which the program gets."""
        held = HeldLock(name, *self.ticket[1:])
        OF_PROCESS.record()  # a read scope must see what the last holder wrote
        held._tenure = self  # noqa: SLF001  hidden from programs, not from this module
        if isinstance(owner := current_owner(), threading.Thread):
            held.thread = owner
        held.abandoned = self._abandon
        return held

    def is_on_its_loop(self) -> bool:
        """Return whether the caller runs in the event loop that has granted the hold."""
        try:
            return asyncio.get_running_loop() is self._loop
        except RuntimeError:
            return False

    def let_go(self, held: HeldLock, by: Caller, *, is_named: bool = False) -> bool:
        """Release once, in this process. Return True if `withdraw` has to follow.

        If another caller releases it, a holder that may still be working has lost it. If that
        caller has named the hold, it was handed over, unless a block has it.
        """
        if held.released:
            raise LockNotHeld(f"{self.title} (token {held.token}) was released before")
        self.depth -= 1
        if self.depth:
            return False
        self.released_by = by
        if held.lost:
            self._log_loss()
            # The store may be unreachable, and the end of the lease releases the lock anyway.
            self._give_up()
        else:
            self._must_withdraw, self._has_turn = True, False
        if by != self.caller and (self.blocks or not (is_named or has_ended(self.caller))):
            held.end(deleted=True)
        Hold.release(held)
        if self.on_release is not None:
            self.on_release()
            self.on_release = None
        return True

    def pass_turn(self) -> None:
        """Let the client's other tasks go on after a loss: the holder may never release it.

        The key stays until the release, so the holder has the rest of its lease to stop.
        """
        if self._has_turn:
            self._has_turn = False
            self.ticket.context.turns.exit(self.ticket.key)

    async def withdraw(self) -> None:
        """Delete the key. If that fails, it is repeated in the background."""
        context, key, token, _ = self.ticket
        if self._must_withdraw:
            try:
                await delete_if_created_at(context.store, key, token)
            except BaseException:
                self.ticket.give_up()
                raise
            context.turns.exit(key)
        if is_lost(context.store, token):
            raise LockLost(
                f"{self.title} (token {token}) was lost in a failover of the store while it was "
                "held: another client may have held it, too"
            )

    def _give_up(self) -> None:
        if self._has_turn:
            self._has_turn = False
            self.ticket.give_up()
        elif not self.ticket.lease.is_inherited:
            self.ticket.context.scope.clean_up(self.ticket.delete(), name="claim-withdraw")

    def _log_loss(self) -> None:
        """A block raises an error, but a release is often in a `finally`, and does not."""
        if not (self.is_ended_by_block or self.ticket.lease.is_inherited):
            logger.warning(
                "%s (token %d) was lost before its release: another client may have held it",
                self.title,
                self.ticket.token,
            )

    def _abandon(self) -> None:
        """Free a lock that nobody can release. For its ttl, the program may still rely on it."""
        context, _, _, lease = self.ticket
        if lease.is_inherited:
            return

        def begin() -> None:
            context.scope.clean_up(free(), name="claim-abandoned")

        async def free() -> None:
            with suppress(TimeoutError):
                async with asyncio.timeout(lease.ttl):
                    await lease.lost.wait()
            self._give_up()

        if lease.proven:
            logger.warning(
                "%s was not released before its last reference was dropped: others can take it "
                "after its ttl",
                self.title,
            )
        with suppress(RuntimeError):  # the event loop has been closed
            self._loop.call_soon_threadsafe(begin)


def drop_traceback(error: BaseException) -> None:
    """Keep an error that a lock has handled from referring to the lock object, and so its holds.

    An error that came through a future is in a reference cycle. A dropped hold would be renewed
    until the next garbage collection, which an idle program never runs.
    """
    error.__traceback__ = None


def tenure_of(held: HeldLock) -> Tenure:
    """Return the tenure of a hold that a lock has granted."""
    tenure = held._tenure  # noqa: SLF001  hidden from programs, not from the locks
    assert tenure is not None
    return tenure
