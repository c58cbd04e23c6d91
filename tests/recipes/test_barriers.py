"""Barriers leave nobody waiting for ever, in virtual time."""

from __future__ import annotations

import asyncio

import pytest
from tests.engines.virtual_time import VirtualClock, run

from quorate.errors import InvalidRequest
from quorate.recipes import Barrier, DoubleBarrier

from .virtual_clients import context_on


def test_a_waiter_passes_a_barrier_that_is_lifted_and_raised_before_it_runs() -> None:
    async def body(clock: VirtualClock) -> None:
        barrier = Barrier(context_on(clock), "gate")
        await barrier.raise_()
        waiter = asyncio.create_task(barrier.wait(timeout=10))
        await asyncio.sleep(1)
        await barrier.raise_()
        await asyncio.sleep(1)
        assert not waiter.done()
        await barrier.lift()
        await barrier.raise_()
        await waiter

    run(body)


def test_one_object_of_a_double_barrier_is_one_party() -> None:
    async def body(clock: VirtualClock) -> None:
        context = context_on(clock)
        one, two = (DoubleBarrier(context, "meeting", 2) for _ in range(2))
        entering = asyncio.create_task(one.enter(timeout=5))
        await asyncio.sleep(0)
        with pytest.raises(InvalidRequest, match="once for each party"):
            await one.enter(timeout=5)
        await asyncio.gather(entering, two.enter(timeout=5))
        await asyncio.gather(one.leave(timeout=5), two.leave(timeout=5))
        await context.scope.close()

    run(body)
