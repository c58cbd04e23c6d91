"""Of the processes in a line, the first watches, the second checks, and the others sleep."""

from __future__ import annotations

import asyncio

import pytest
from tests.engines.virtual_time import VirtualClock, run

from quorate.recipes.standby import Standby
from quorate.store.types import Range

from .virtual_clients import context_on


async def line_of(clock: VirtualClock, count: int) -> list[Standby]:
    line = [Standby(context_on(clock), b"line/", 10) for _ in range(count)]
    for each in line:
        await each.join()
        await asyncio.sleep(0.01)
    return line


def test_each_moves_up_when_the_first_leaves() -> None:
    async def body(clock: VirtualClock) -> None:
        first, second, *others = await line_of(clock, 4)
        third, fourth = (asyncio.create_task(each.wait()) for each in others)
        assert [await first.wait(), await second.wait()] == [True, False]
        await asyncio.sleep(60)
        assert not third.done()
        first.leave()
        assert [await second.wait(), await third] == [True, False]
        assert not fourth.done()
        second.leave()
        others[0].leave()
        assert await fourth
        others[1].leave()
        await asyncio.sleep(0.01)
        assert (await context_on(clock).store.range(Range())).count == 0

    run(body)


def test_a_first_that_was_passed_over_returns_to_the_line() -> None:
    async def body(clock: VirtualClock) -> None:
        first, second = await line_of(clock, 2)
        assert not await second.wait()
        second.pass_over_first()
        assert await second.wait()
        await asyncio.sleep(10)
        assert await first.wait()
        assert await context_on(clock).store.get(first.key.key) is not None

    run(body)


@pytest.mark.parametrize("foreign", [1, 2])
def test_keys_of_something_else_are_neither_waited_for_nor_removed(foreign: int) -> None:
    async def body(clock: VirtualClock) -> None:
        store = context_on(clock).store
        for number in range(foreign):
            await store.put(b"line/00%d" % number, b"")
        (only,) = await line_of(clock, 1)
        async with asyncio.timeout(60):
            assert await only.wait()
        only.pass_over_first()
        only.leave()
        await asyncio.sleep(0.01)
        assert (await store.range(Range())).count == foreign

    run(body)
