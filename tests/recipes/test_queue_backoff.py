"""An element waits longer after each failure, in virtual time."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import pairwise

import pytest
from tests.engines.virtual_time import VirtualClock, run

from quorate.errors import LockTimeout
from quorate.recipes import Queue

from .virtual_clients import context_on


async def fail(queue: Queue) -> None:
    with suppress(ConnectionError):
        async with queue.take():
            raise ConnectionError


def test_the_wait_doubles_up_to_a_limit_whichever_worker_comes() -> None:
    async def body(clock: VirtualClock) -> list[float]:
        await Queue(context_on(clock), "jobs").put("job")
        times = []
        for _ in range(11):
            await fail(Queue(context_on(clock), "jobs"))
            times.append(clock.now)
        return [later - earlier for earlier, later in pairwise(times)]

    assert run(body) == pytest.approx([0, 0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 10, 10], abs=0.002)


def test_an_outage_of_a_second_sets_nothing_aside() -> None:
    async def body(clock: VirtualClock) -> None:
        queue = Queue(context_on(clock), "jobs")
        for number in range(10):
            await queue.put(str(number))
        done = []
        with suppress(LockTimeout):
            while True:
                with suppress(ConnectionError):
                    async with queue.take(timeout=60) as job:
                        await asyncio.sleep(0.001)
                        if clock.now < 1:
                            raise ConnectionError
                        done.append(job.value)
        assert (len(done), await queue.failed()) == (10, [])

    run(body)


def test_other_elements_pass_one_that_waits() -> None:
    async def body(clock: VirtualClock) -> None:
        queue = Queue(context_on(clock), "jobs")
        await queue.put("first")
        await queue.put("second")
        await fail(queue)
        await fail(queue)
        async with queue.take(timeout=0) as job:
            assert job.value == b"second"
        with pytest.raises(LockTimeout):
            await queue.take(timeout=0.05).__aenter__()

    run(body)


def test_a_worker_whose_clock_is_ahead_blocks_no_element() -> None:
    async def body(clock: VirtualClock) -> None:
        ahead = Queue(context_on(clock, ahead=3600), "jobs")
        await ahead.put("job")
        await fail(ahead)
        await fail(ahead)
        async with Queue(context_on(clock), "jobs").take(timeout=1) as job:
            assert job.tries == 3

    run(body)


def test_without_a_backoff_an_element_is_set_aside_without_a_wait() -> None:
    async def body(clock: VirtualClock) -> None:
        queue = Queue(context_on(clock), "jobs", tries=5, backoff=0)
        await queue.put("job")
        for _ in range(5):
            await fail(queue)
        with pytest.raises(LockTimeout):
            await queue.take(timeout=0).__aenter__()
        assert (clock.now, len(await queue.failed())) == (0, 1)

    run(body)


@pytest.mark.slow
def test_elements_that_wait_are_not_read_again_for_each_take() -> None:
    async def pages(clock: VirtualClock, count: int) -> int:
        context, read = context_on(clock), []
        queue = Queue(context, f"jobs{count}", backoff=600)
        for _ in range(count):
            await queue.put("job")
        plain = context.store.range
        context.store.range = lambda *query, **options: read.append(1) or plain(*query, **options)
        for _ in range(2 * count):
            await fail(queue)
        await queue.put("urgent", priority=0)
        await queue.put("late")
        for expected in (b"urgent", b"late"):
            async with queue.take(timeout=0) as element:
                assert element.value == expected
        return len(read)

    few, many = (run(lambda clock, count=count: pages(clock, count)) for count in (200, 2_000))
    assert many < 15 * few
