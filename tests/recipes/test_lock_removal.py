"""A waiter's key is removed from the queue, even if its own calls fail or are cancelled."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import pytest

from quorate.engines.memory import MemoryStore
from quorate.errors import Unavailable
from quorate.recipes import claim
from quorate.recipes.claim import ClaimContext, LocalTurns
from quorate.recipes.leases import LeaseKeeper
from quorate.recipes.locks import Lock, Semaphore
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.real.ports import RealClock
from quorate.store.types import CommitResult, Compare, DeleteResult, Operation, Range, prefix_end

QUEUE = Range(b"orders/", prefix_end(b"orders/"))


class RoughStore(MemoryStore):
    """One whose commits can be held back, and whose next writes can be made to fail."""

    def __init__(self) -> None:
        super().__init__()
        self.open = asyncio.Event()
        self.open.set()
        self.began = asyncio.Event()
        self.deletes = asyncio.Event()
        self.failures = 0

    async def commit(
        self,
        *,
        when: Sequence[Compare] = (),
        then: Sequence[Operation] = (),
        otherwise: Sequence[Operation] = (),
    ) -> CommitResult:
        self.began.set()
        await self.open.wait()
        self._may_fail()
        return await super().commit(when=when, then=then, otherwise=otherwise)

    async def delete(self, key: bytes) -> DeleteResult:
        self._may_fail()
        try:
            return await super().delete(key)
        finally:
            self.deletes.set()

    def _may_fail(self) -> None:
        if self.failures:
            self.failures -= 1
            raise Unavailable("nobody is there")

    async def waiting(self) -> int:
        return len((await self.range(QUEUE)).items)


def context_of(store: RoughStore) -> ClaimContext:
    errors: list[BaseException] = []
    scope = TaskScope(lambda _, error: errors.append(error))
    clock = RealClock()
    return ClaimContext(store, LeaseKeeper(store, clock, scope), LocalTurns(), scope, clock)


def maker(store: RoughStore) -> Lock:
    return Lock(context_of(store), "orders", ttl=60)


def test_a_failed_try_does_not_take_the_permit_of_the_next(monkeypatch: pytest.MonkeyPatch) -> None:
    async def body() -> None:
        store = RoughStore()
        holder, other = (Semaphore(context_of(store), "orders", 1) for _ in range(2))
        delete, may_delete = store.delete, asyncio.Event()

        async def delete_late(key: bytes) -> DeleteResult:
            await may_delete.wait()
            return await delete(key)

        monkeypatch.setattr(store, "delete", delete_late)
        await holder.acquire()
        assert await other.try_acquire() is None
        await holder.release()
        assert await other.try_acquire() is not None
        assert await store.waiting() == 2
        assert await holder.try_acquire() is None
        may_delete.set()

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
