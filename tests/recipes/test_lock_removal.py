"""A waiter's key is removed from the queue, even if its own calls fail or are cancelled."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress

import pytest
from tests.engines.virtual_time import VirtualClock, run

from quorate.engines.memory import MemoryStore
from quorate.errors import Unavailable
from quorate.recipes import claim
from quorate.recipes.context import ClaimContext
from quorate.recipes.leases import LeaseKeeper
from quorate.recipes.locks import Lock, Semaphore
from quorate.recipes.turns import LocalTurns
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.real.ports import RealClock
from quorate.store.types import CommitResult, Compare, Delete, Operation, Range, prefix_end

QUEUE = Range(b"orders/", prefix_end(b"orders/"))


class RoughStore(MemoryStore):
    """One whose commits can be held back, and whose next writes can be made to fail."""

    def __init__(self) -> None:
        super().__init__()
        self.open = asyncio.Event()
        self.open.set()
        self.began = asyncio.Event()
        self.deletes = asyncio.Event()
        self.may_delete = asyncio.Event()
        self.may_delete.set()
        self.deletions = []
        self.failures = 0

    async def commit(
        self,
        *,
        when: Sequence[Compare] = (),
        then: Sequence[Operation] = (),
        otherwise: Sequence[Operation] = (),
    ) -> CommitResult:
        self.began.set()
        is_deletion = any(isinstance(each, Delete) for each in then)
        await (self.may_delete if is_deletion else self.open).wait()
        self._may_fail()
        result = await super().commit(when=when, then=then, otherwise=otherwise)
        if is_deletion:
            self.deletions.append((when, then))
            self.deletes.set()
        return result

    def _may_fail(self) -> None:
        if self.failures:
            self.failures -= 1
            raise Unavailable("nobody is there")

    async def waiting(self) -> int:
        return len((await self.range(QUEUE)).items)


def context_of(store: RoughStore, clock=None) -> ClaimContext:
    errors: list[BaseException] = []
    scope = TaskScope(lambda _, error: errors.append(error))
    clock = clock or RealClock()
    return ClaimContext(store, LeaseKeeper(store, clock, scope), LocalTurns(), scope, clock)


def maker(store: RoughStore) -> Lock:
    return Lock(context_of(store), "orders", ttl=60)


def test_a_failed_try_does_not_take_the_permit_of_the_next() -> None:
    async def body() -> None:
        store = RoughStore()
        holder, other = (Semaphore(context_of(store), "orders", 1) for _ in range(2))
        await holder.acquire()
        store.may_delete.clear()
        assert await other.try_acquire() is None
        await store.delete(holder.held.key)
        assert await other.try_acquire() is not None
        assert await store.waiting() == 2
        assert await Semaphore(holder._context, "orders", 1).try_acquire() is None
        store.may_delete.set()

    asyncio.run(body())


def test_a_waiter_cancelled_during_its_creation_is_removed() -> None:
    async def body() -> None:
        store = RoughStore()
        store.open.clear()
        waiter = asyncio.ensure_future(maker(store).acquire())
        await store.began.wait()
        waiter.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiter
        # Whatever was done before the creation would be done in vain.
        assert not store.deletes.is_set()
        store.open.set()
        await store.deletes.wait()
        assert await store.waiting() == 0

    asyncio.run(body())


def test_an_old_waiter_does_not_block_a_new_attempt(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(claim, "ANSWER_SECONDS", 0.01)

    async def body() -> None:
        store = RoughStore()
        lock = maker(store)
        store.open.clear()
        with pytest.raises(Unavailable):
            await lock.acquire(timeout=0.01)
        # The new attempt gets its answer, however busy the machine is.
        monkeypatch.setattr(claim, "ANSWER_SECONDS", 60)
        attempt = asyncio.ensure_future(lock.try_acquire())
        await asyncio.sleep(0)
        store.open.set()
        assert await attempt is not None
        assert await store.waiting() == 1

    asyncio.run(body())


def test_a_failed_release_is_repeated_while_the_lease_lives() -> None:
    async def body() -> None:
        store = RoughStore()
        lock = maker(store)
        await lock.acquire()
        store.failures = 3
        with pytest.raises(Unavailable):
            await lock.release()
        assert await store.waiting() == 1
        await store.deletes.wait()
        assert await store.waiting() == 0
        first = await lock.acquire()
        await lock.release()
        second = await lock.acquire()
        assert second.token > first.token

    asyncio.run(body())


@pytest.mark.parametrize("how", ["released", "cancelled", "release failed", "dropped"])
def test_a_deletion_that_arrives_again_does_not_end_the_next_hold(how: str) -> None:
    async def body(clock: VirtualClock) -> None:
        store = RoughStore()
        context = context_of(store, clock)
        first = asyncio.ensure_future(Lock(context, "orders").acquire())
        await store.began.wait()
        if how == "cancelled":
            first.cancel()
        elif how == "dropped":
            await first
        else:
            held = await first
            store.failures = int(how == "release failed")
            with suppress(Unavailable):
                await held.release()
        del first
        await store.deletes.wait()
        held = await Lock(context, "orders").acquire()
        for when, then in list(store.deletions):
            await store.commit(when=when, then=then)
        assert (await store.get(held.key)).create_revision == held.token
        await held.release()

    run(body)
