"""The holds that were taken through one lock object, and which of them a release ends.

Both clients use this, on the client's event loop. Other threads only call `shown_to`.
"""

from __future__ import annotations

import asyncio
from contextvars import Context
from weakref import WeakValueDictionary

from quorate.errors import LockLost, LockNotHeld, QuorateError
from quorate.recipes.body_canceller import BodyCanceller
from quorate.recipes.callers import Caller, has_ended, in_same_thread
from quorate.recipes.held_lock import HeldLock, tenure_of
from quorate.runtime.interpreter.with_blocks import WithBlock


class Block:
    """A `with` block of a lock."""

    caller: Caller

    def __init__(self) -> None:
        self.held: HeldLock | None = None
        """None before the block has the lock, and after its end."""
        self.canceller: BodyCanceller | None = None
        self.is_paired: bool = False

    def pair_with(self, statement: WithBlock | None) -> None:
        """Let the `__exit__` of a statement find this block."""
        if statement is not None:
            statement.state, self.is_paired = self, True


class Holders:
    """The holds and the open blocks of a lock object. `title` names the lock in messages."""

    is_reentrant = False

    def __init__(self, title: str) -> None:
        self._title = title
        self._holds: list[HeldLock] = []
        """The oldest first. It is replaced and never changed, since other threads read it."""
        self._blocks: list[Block] = []

    def of(self, caller: Caller) -> HeldLock | None:
        """Return the caller's own hold, also if it is lost. Of several, one outside a block."""
        if not self._holds:
            return None
        own = (each for each in self._open() if tenure_of(each).caller == caller)
        return min(own, key=lambda each: tenure_of(each).blocks, default=None)

    def shown_to(self, caller: Caller) -> HeldLock | None:
        """Return the caller's own hold, or else the newest one."""
        return self.of(caller) or next(reversed(self._open()), None)

    def add(self, held: HeldLock, block: Block | None) -> None:
        """Keep an acquisition for as long as the lock object exists. Its `block` will end it."""
        self._holds = [each for each in self._holds if not (each.released or each is held)] + [held]
        tenure = tenure_of(held)
        if block is not None:
            block.caller = tenure.caller
            self._blocks.append(block)
        elif (block := self._block_released_by(tenure.caller)) is None:
            return
        block.held = held
        tenure.blocks += 1
        if block.canceller is not None:
            block.canceller.watch(held)

    async def release(self, caller: Caller) -> None:
        """Release the hold that the caller means. Raises LockNotHeld if there is none."""
        await self._release(self._meant_by(caller), caller)

    async def end(
        self, block: Block | None, caller: Caller, error: BaseException | None, *, strict: bool
    ) -> None:
        """End a block whose body raised `error`, if any. Raises LockLost if its lock was lost.

        If it is `strict`, it also raises LockNotHeld if the body has released the lock.
        """
        if block is None:
            block = self._unpaired_block(caller)
        elif block.held is None:  # it has ended, or a test has replaced `acquire`
            return
        is_cancelled_by_us = False
        if block is None:  # as with `lock.acquire()` and `ExitStack.push(lock)`
            held = self._meant_by(caller)
        else:
            is_cancelled_by_us = block.canceller is not None and block.canceller.stop()
            held, caller = self._close(block), block.caller
        was_released = held.released
        if not was_released:
            await self._release_at_end(held, caller, error)
        if is_cancelled_by_us and isinstance(error, asyncio.CancelledError):
            reason = "the block was cancelled, because another client may hold it"
            raise self._loss(held, reason) from error
        if error is None and held.lost:
            raise self._loss(held, "another client may have held it before the block finished")
        if error is None and was_released and strict:
            raise LockNotHeld(f"{self._title} was released before the end of its block")

    async def end_interrupted(self, block: Block) -> None:
        """End a block whose thread was interrupted before it could do so, if it is still open."""
        if block.held is not None:  # else it may have no caller yet
            await self.end(block, block.caller, asyncio.CancelledError(), strict=False)

    def _open(self) -> list[HeldLock]:
        return [each for each in self._holds if not each.released]

    def _meant_by(self, caller: Caller) -> HeldLock:
        """Return the caller's hold, or else the one whose holder is least likely to be working."""

        def in_use(held: HeldLock) -> tuple[bool, bool, bool]:
            tenure = tenure_of(held)
            return tenure.blocks > 0, not held.lost, not has_ended(tenure.caller)

        held = self.of(caller) or min(self._open(), key=in_use, default=None)
        if held is None:
            raise LockNotHeld(f"{self._title} is not held by this object")
        return held

    async def _release(self, held: HeldLock, caller: Caller) -> None:
        tenure = tenure_of(held)
        if tenure.let_go(held, caller):
            self._holds = self._open()
            await tenure.withdraw()

    def _unpaired_block(self, caller: Caller) -> Block | None:
        """Return the block that a plain call of `__exit__` ends: the caller's, or the oldest."""
        blocks = [each for each in self._blocks if not each.is_paired]
        own = (each for each in reversed(blocks) if each.caller == caller)
        return next(own, None) or min(blocks, key=lambda x: not has_ended(x.caller), default=None)

    def _block_released_by(self, caller: Caller) -> Block | None:
        """Return the caller's block if its body has released the lock, to acquire it again."""
        for block in reversed(self._blocks):
            if (
                block.caller == caller
                and block.held
                and tenure_of(block.held).released_by == caller
            ):
                return block
        return None

    def _loss(self, held: HeldLock, reason: str) -> LockLost:
        return LockLost(f"{self._title} (token {held.token}) was lost while it was held: {reason}")

    async def _release_at_end(
        self, held: HeldLock, caller: Caller, error: BaseException | None
    ) -> None:
        tenure = tenure_of(held)
        if tenure.depth == 1:
            tenure.is_ended_by_block, tenure.was_cut_short = True, error is not None
        try:
            await self._release(held, caller)
        except QuorateError:
            # The lease ends by itself, so an error of the body is more important.
            if error is None and not held.lost:
                raise

    def _close(self, block: Block) -> HeldLock:
        held = block.held
        assert held is not None
        block.held = block.canceller = None
        self._blocks.remove(block)
        tenure_of(held).blocks -= 1
        return held


class Holds(WeakValueDictionary[tuple[str, Caller], HeldLock]):
    """The re-entrant locks that one client holds, by name and owner."""


class ReentrantHolders(Holders):
    """The same for a re-entrant lock, all of whose objects in one client share their holds."""

    is_reentrant = True

    def __init__(self, title: str, name: str, shared: Holds) -> None:
        super().__init__(title)
        self._name = name
        self._shared = shared

    def of(self, caller: Caller) -> HeldLock | None:
        """Return the caller's own hold, also if it is lost."""
        held = self._shared.get((self._name, caller))
        return None if held is None or held.released else held

    def shown_to(self, caller: Caller) -> HeldLock | None:
        """Return the caller's own hold."""
        return self.of(caller)

    def add(self, held: HeldLock, block: Block | None) -> None:
        """Keep an acquisition for as long as the lock object exists, or its owner."""
        super().add(held, block)
        tenure = tenure_of(held)
        if tenure.depth == 1:
            self._shared[self._name, tenure.caller] = held
            _keep_for_owner(held)

    def _meant_by(self, caller: Caller) -> HeldLock:
        """Return the caller's hold, or else one whose owner can't release it any more."""
        if (held := self.of(caller)) is not None:
            return held
        for (name, owner), held in list(self._shared.items()):
            if name == self._name and not held.released:
                is_left = has_ended(owner) or in_same_thread(owner, caller)
                if is_left and tenure_of(held).blocks < tenure_of(held).depth:
                    return held
        raise LockNotHeld(
            f"this task or thread does not hold {self._title}: only its owner can release it"
        )


def _keep_for_owner(held: HeldLock) -> None:
    """Refer to a hold while its owner lives, which may release it through a new lock object."""
    tenure = tenure_of(held)
    tenure.on_release = None
    if not has_ended(tenure.caller):
        loop = asyncio.get_running_loop()
        timer = loop.call_later(held.lease.ttl, _keep_for_owner, held, context=Context())
        tenure.on_release = timer.cancel
