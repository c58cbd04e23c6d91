"""What a recipe leaves behind when the store does not answer at its end, in virtual time."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest
from tests.engines.virtual_time import VirtualClock, run

from quorate.errors import Unavailable
from quorate.recipes import Queue
from quorate.recipes.context import ClaimContext
from quorate.recipes.counters import Counter
from quorate.recipes.locks import ReadLock, WriteLock
from quorate.recipes.turns import LocalTurns

from .virtual_clients import context_on


def refuse_writes(context: ClaimContext, seconds: float) -> None:
    async def refuse(*_: object, **__: object) -> None:
        raise Unavailable("it restarts")

    vars(context.store).update(commit=refuse, delete=refuse)
    for name in ("commit", "delete"):
        asyncio.get_running_loop().call_later(seconds, vars(context.store).pop, name)


def test_an_element_is_finished_once_the_store_is_back() -> None:
    async def body(clock: VirtualClock) -> None:
        context = context_on(clock)
        queue = Queue(context, "jobs", ttl=30)
        await queue.put("job")
        with pytest.raises(Unavailable):
            async with queue.take():
                refuse_writes(context, 11)
        await asyncio.sleep(12)
        assert await queue.size() == 0

    run(body)


def test_a_read_lock_whose_release_has_failed_is_not_held_any_more() -> None:
    async def body(clock: VirtualClock) -> None:
        context = context_on(clock)
        with suppress(Unavailable):
            async with ReadLock(context, "a"):
                refuse_writes(context, 1)
        with pytest.raises(Unavailable):  # not LockError
            await WriteLock(context, "a").acquire()

    run(body)


def test_a_lock_is_released_once_the_store_is_back() -> None:
    async def body(clock: VirtualClock) -> None:
        context = context_on(clock)
        with suppress(Unavailable):
            async with WriteLock(context, "a", ttl=30) as held:
                refuse_writes(context, 5)
        await asyncio.sleep(6)
        assert await context.store.get(held.key) is None

    run(body)


def test_a_client_that_loses_every_race_gives_up() -> None:
    async def body(clock: VirtualClock) -> None:
        store, near = context_on(clock).store, Counter(context_on(clock).store, "visits")
        commit = store.commit

        async def arrive_late(**request):
            await asyncio.sleep(0.03)
            await near.add()
            return await commit(**request)

        store.commit = arrive_late
        with pytest.raises(Unavailable, match="too much contention"):
            await Counter(store, "visits", LocalTurns(10)).add()

    run(body)
