"""The key of a client that gave up is removed, even if its own calls fail or are cancelled."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from quorate.engines.memory import MemoryStore
from quorate.errors import LeaseNotFound, Unavailable
from quorate.recipes.barriers import DoubleBarrier
from quorate.recipes.context import ClaimContext
from quorate.recipes.groups import Group
from quorate.recipes.leases import LeaseKeeper
from quorate.recipes.turns import LocalTurns
from quorate.runtime.concurrency.tasks import TaskScope
from quorate.runtime.real.ports import RealClock
from quorate.store.types import DeleteResult, Range, prefix_end

PATIENCE = 60
MEMBERS = Range(b"api/members/", prefix_end(b"api/members/"))
PARTIES = Range(b"meeting/parties/", prefix_end(b"meeting/parties/"))


class RoughStore(MemoryStore):
    """One whose puts can be held back, and whose next puts or deletes can be made to fail."""

    def __init__(self) -> None:
        super().__init__()
        self.open = asyncio.Event()
        self.open.set()
        self.began = asyncio.Event()
        self.deleted = asyncio.Event()
        self.failing_deletes = 0
        self.ended_leases = 0

    async def put(self, key: bytes, value: bytes, *, lease: int = 0) -> int:
        self.began.set()
        await self.open.wait()
        if self.ended_leases:
            self.ended_leases -= 1
            raise LeaseNotFound("it ended while the write was on its way")
        return await super().put(key, value, lease=lease)

    async def delete(self, key: bytes) -> DeleteResult:
        if self.failing_deletes:
            self.failing_deletes -= 1
            raise Unavailable("nobody is there")
        result = await super().delete(key)
        self.deleted.set()
        return result

    async def count(self, query: Range) -> int:
        return len((await self.range(query)).items)

    async def reaches(self, query: Range, count: int) -> None:
        async with asyncio.timeout(PATIENCE):
            while await self.count(query) != count:  # noqa: ASYNC110  the store knows
                await asyncio.sleep(0)


@asynccontextmanager
async def workshop(store: RoughStore) -> AsyncIterator[ClaimContext]:
    errors: list[BaseException] = []
    scope = TaskScope(lambda _, error: errors.append(error))
    clock = RealClock()
    yield ClaimContext(store, LeaseKeeper(store, clock, scope), LocalTurns(), scope, clock)
    await scope.close()
    assert not errors


def test_a_member_cancelled_while_joining_is_removed() -> None:
    async def body() -> None:
        store = RoughStore()
        async with workshop(store) as tools:
            store.open.clear()
            joining = asyncio.ensure_future(Group(tools, "api", ttl=60).join().__aenter__())
            await store.began.wait()
            joining.cancel()
            with pytest.raises(asyncio.CancelledError):
                await joining
            # Whatever was deleted before the key was written would be deleted in vain.
            assert not store.deleted.is_set()
            store.open.set()
            await store.deleted.wait()
            assert await store.count(MEMBERS) == 0

    asyncio.run(body())


def test_a_failed_removal_is_repeated_while_the_lease_lives() -> None:
    async def body() -> None:
        store = RoughStore()
        async with workshop(store) as tools:
            with pytest.raises(Unavailable):
                async with Group(tools, "api", ttl=60).join():
                    store.failing_deletes = 3
            assert await store.count(MEMBERS) == 1
            await store.deleted.wait()
            assert await store.count(MEMBERS) == 0

    asyncio.run(body())


def test_a_member_that_loses_its_lease_while_joining_uses_a_new_one() -> None:
    async def body() -> None:
        store = RoughStore()
        async with workshop(store) as tools:
            store.ended_leases = 1
            async with Group(tools, "api", ttl=60).join("here") as own:
                assert not own.lost
                await own.update("still here")
                assert await store.count(MEMBERS) == 1
            assert await store.count(MEMBERS) == 0

    asyncio.run(body())


def test_a_party_that_tries_again_is_counted_once() -> None:
    async def body() -> None:
        store = RoughStore()
        async with workshop(store) as tools:
            first, second = (DoubleBarrier(tools, "meeting", 3, ttl=60) for _ in range(2))
            entering = asyncio.ensure_future(first.enter())
            await store.reaches(PARTIES, 1)
            entering.cancel()
            with pytest.raises(asyncio.CancelledError):
                await entering
            store.failing_deletes = 2
            with pytest.raises(Unavailable):
                # What it left behind is in the way until it is gone.
                await first.enter()
            await store.reaches(PARTIES, 0)
            both = [asyncio.ensure_future(each.enter()) for each in (first, second)]
            await store.reaches(PARTIES, 2)
            assert not any(each.done() for each in both)
            third = DoubleBarrier(tools, "meeting", 3, ttl=60)
            async with asyncio.timeout(PATIENCE):
                await asyncio.gather(*both, third.enter())
                await asyncio.gather(first.leave(), second.leave(), third.leave())

    asyncio.run(body())
