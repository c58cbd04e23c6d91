"""A task costs the same beside idle workers, delayed tasks and a backlog."""

from __future__ import annotations

import asyncio

import pytest
from tests.tasks.test_tasks import notes, sleeps
from tests.tasks.world import EPOCH, in_world

from quorate.errors import OutcomeUnknown
from quorate.ledger.task_records import QueueKeys
from quorate.store.types import Commit, prefix_range
from quorate.tasks.definition import start_of


async def fill(world, task, count: int, *arguments) -> None:
    start, keys, now_ms = start_of(task, arguments, {}), QueueKeys("default"), int(EPOCH * 1000)
    for first in range(0, count, 250):
        numbers = (f"{each:026x}" for each in range(first, min(first + 250, count)))
        writes = [each for number in numbers for each in start.operations(keys, number, now_ms)]
        await world.client.store.commit(then=writes)


async def cost_of_tasks(world, count: int = 20, seconds: float = 0) -> dict[str, float]:
    """Return what one task costs, from its start to its end, beyond the time that passes."""
    await asyncio.sleep(10)
    world.costs.clear()
    await asyncio.sleep(count * 0.3)
    idle = world.costs.copy()
    world.costs.clear()
    for _ in range(count):
        await world.tasks.start(sleeps, seconds)
        await asyncio.sleep(0.3)
    assert world.notes.count("begins") == count
    return {name: (world.costs[name] - idle[name]) / count for name in ("requests", "keys")}


@pytest.mark.parametrize(("seconds", "requests"), [(0, 4), (1, 12)])
@in_world
async def test_a_task_wakes_one_of_40_idle_workers(world, seconds: int, requests: int) -> None:
    for _ in range(40):
        world.worker(concurrency=1)
    assert (await cost_of_tasks(world, seconds=seconds))["requests"] <= requests


@pytest.mark.parametrize(("workers", "seconds"), [(1, 0), (8, 0.005), (8, 0.015), (8, 0.03)])
@in_world
async def test_idle_workers_do_a_burst_about_as_fast_as_a_backlog(
    world, workers: int, seconds: float
) -> None:
    async def start_tasks() -> None:
        await asyncio.gather(*(world.tasks.start(sleeps, seconds) for _ in range(200)))

    async def seconds_until_all_have_begun() -> float:
        began = world.now
        while world.notes.count("begins") < 200:  # noqa: ASYNC110  virtual time
            await asyncio.sleep(0.01)
        return world.now - began

    await start_tasks()
    for _ in range(workers):
        world.worker(concurrency=1)
    backlog = await seconds_until_all_have_begun()
    await asyncio.sleep(1)
    world.notes.clear()
    await start_tasks()
    assert await seconds_until_all_have_begun() < 2 * backlog


@in_world
async def test_a_worker_with_many_slots_gets_more_than_a_page_after_it_has_waited(world) -> None:
    frozen = world.worker()
    await asyncio.sleep(1)
    world.worker(concurrency=200)
    await asyncio.sleep(0.5)
    frozen.store.is_reachable.clear()
    await fill(world, sleeps, 150, 1000)
    first = (await world.client.store.range(prefix_range(QueueKeys("default").idle))).items[0]
    await world.client.kv.delete(first.key)
    await asyncio.sleep(0.2)
    assert len(world.notes) == 150


@in_world
async def test_frozen_workers_delay_a_task_by_a_second_or_their_lease(world) -> None:
    workers = []
    for _ in range(4):
        workers.append(world.worker())
        await asyncio.sleep(0.1)
    workers[0].store.is_reachable.clear()
    await (await world.tasks.start(notes)).result(timeout=1.1)
    for each in workers[:3]:
        each.store.is_reachable.clear()
    await (await world.tasks.start(notes)).result(timeout=30)


@pytest.mark.parametrize("count", [1_000, pytest.param(100_000, marks=pytest.mark.soak)])
@in_world
async def test_delayed_tasks_cost_a_worker_nothing(world, count: int) -> None:
    await fill(world, notes.using(delay=3600), count)
    world.costs.clear()
    world.worker()
    await asyncio.sleep(10)
    assert world.costs["keys"] < 20
    cost = await cost_of_tasks(world)
    assert cost["requests"] <= 4
    assert cost["keys"] < 1


@pytest.mark.slow
@pytest.mark.parametrize(("workers", "slots", "requests"), [(1, 1, 2.2), (1, 32, 1.3), (8, 4, 4)])
@in_world
async def test_a_backlog_takes_about_two_requests_for_each_task(
    world, workers: int, slots: int, requests: float
) -> None:
    await fill(world, notes, 2000)
    world.costs.clear()
    for _ in range(workers):
        world.worker(concurrency=slots)
    while len(world.notes) < 2000:  # noqa: ASYNC110  virtual time
        await asyncio.sleep(0.01)
    assert world.costs["requests"] / 2000 <= requests
    await asyncio.sleep(1)
    assert len(world.notes) == 2000


@in_world
async def test_claims_that_share_a_commit_run_once_if_its_answer_is_lost(world) -> None:
    await fill(world, notes, 20)
    store = world.worker(concurrency=20).store
    commit, sizes = store.commit, []

    async def loses_first_answer(**branches):
        result = await commit(**branches)
        if claims := sum(isinstance(each, Commit) for each in branches.get("then", ())):
            sizes.append(claims)
            if len(sizes) == 1:
                raise OutcomeUnknown("the answer is lost")
        return result

    store.commit = loses_first_answer
    await asyncio.sleep(5)
    assert sizes == [16, 4, 16]
    assert len(world.notes) == 20
    assert [each.tries for each in await world.tasks.find(state="succeeded")] == [1] * 20
