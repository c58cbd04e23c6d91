"""Each tick of a schedule starts one task, at the time that cron would choose."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import zoneinfo
from datetime import UTC, datetime

import pytest
from tests.tasks.test_tasks import notes, sleeps
from tests.tasks.world import EPOCH, in_world, kill, note, stop

import quorate
from quorate import InvalidRequest
from quorate.tasks import definition
from quorate.tasks.queue import TaskQueue
from quorate.tasks.schedules import Schedules
from quorate.tasks.timing import next_tick


def ticks(cron: str, zone: str, after: str, count: int) -> list[str]:
    at_ms, found = int(datetime.fromisoformat(after).timestamp() * 1000), []
    for _ in range(count):
        at_ms = next_tick(cron, zone, at_ms)
        found.append(f"{datetime.fromtimestamp(at_ms / 1000, UTC):%d %H:%M}")
    return found


# In 2026 Rome goes from UTC+1 to UTC+2 on 29 March at 01:00 UTC, and back on 25 October.
@pytest.mark.parametrize(
    ("cron", "after", "in_utc"),
    [
        ("30 2 * * *", "2026-03-28T00:00Z", ["28 01:30", "29 01:00", "30 00:30"]),
        ("30 2 * * *", "2026-10-24T00:00Z", ["24 00:30", "25 00:30", "26 01:30"]),
        ("30 2 * * *", "2026-10-25T01:10Z", ["26 01:30", "27 01:30", "28 01:30"]),
        ("30 * * * *", "2026-10-25T00:00Z", ["25 00:30", "25 01:30", "25 02:30"]),
        ("0 9 * * MON", "2026-01-01T00:00Z", ["05 08:00", "12 08:00", "19 08:00"]),
    ],
)
def test_a_time_of_day_comes_once_also_when_the_clocks_change(cron, after, in_utc) -> None:
    assert ticks(cron, "Europe/Rome", after, 3) == in_utc


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"cron": "61 * * * *"}, "invalid cron"),
        ({"cron": "daily"}, "invalid cron"),
        ({"cron": "0 0 30 2 *"}, "invalid cron|never"),
        ({"cron": "* * * * *", "zone": "Mars/Olympus"}, "time zone"),
        ({"cron": "* * * * *", "every": 5}, "either"),
        ({"zone": "UTC"}, "either"),
    ],
)
def test_an_invalid_timetable_is_refused_where_it_is_declared(options, words: str) -> None:
    with pytest.raises(InvalidRequest, match=words):
        quorate.task(**options)


@in_world
async def test_each_tick_starts_once_whatever_the_workers_and_their_clocks_do(world) -> None:
    await world.tasks.schedule("report", notes, cron="* * * * *", args=["tick"])
    workers = [world.worker(clock_error=error) for error in (3600, 0, -3600)]
    for minute in range(1, 6):
        await asyncio.sleep(minute * 60 + 30 - world.now)
        await kill(workers.pop(0))
        workers.append(world.worker())
        await world.tasks.schedule("report", notes, cron="* * * * *", args=["tick"])
    assert [int(each) for each in world.times] == [60, 120, 180, 240, 300]


@in_world
async def test_two_workers_that_both_find_a_tick_due_start_one_task(world) -> None:
    await world.tasks.schedule("report", notes, every=60, args=["tick"])
    schedules, due_ms = Schedules(TaskQueue(world.client.store, "default")), int(EPOCH + 61) * 1000
    await asyncio.gather(*(schedules.tick("report", due_ms, (x * 26).lower, []) for x in "ab"))
    assert len(await world.tasks.find()) == 1


@in_world
async def test_missed_ticks_start_one_task_and_keep_the_rhythm(world) -> None:
    await world.tasks.schedule("sync", notes, every=100)
    await asyncio.sleep(1050)
    world.worker()
    await asyncio.sleep(200)
    assert [int(each) for each in world.times] == [1050, 1100, 1200]


@pytest.mark.parametrize(("overlap", "starts"), [(True, [10, 20, 30, 40]), (False, [10, 40])])
@in_world
async def test_a_tick_can_be_skipped_while_the_last_one_runs(world, overlap, starts) -> None:
    await world.tasks.schedule("sync", sleeps, every=10, overlap=overlap, args=[25])
    world.worker()
    await asyncio.sleep(45)
    assert [int(each) for each in world.times] == starts


@in_world
async def test_a_new_timetable_remembers_the_task_that_still_runs(world) -> None:
    world.worker()
    for every in (10, 3):
        await world.tasks.schedule("sync", sleeps, every=every, overlap=False, args=[100])
        await asyncio.sleep(15)
    assert len(world.notes) == 1


@in_world
async def test_a_schedule_follows_its_task_to_another_queue_and_leaves_nothing(world) -> None:
    await world.tasks.schedule("sync", notes, every=10)
    await world.tasks.schedule("sync", notes.using(queue="other"), every=10)
    assert [each.queue for each in await world.tasks.schedules()] == ["other"]
    assert [await world.tasks.unschedule("sync") for _ in range(2)] == [True, False]
    assert await world.keys() == []


async def nightly() -> None:
    note("nightly")


@pytest.fixture
def deploy(monkeypatch: pytest.MonkeyPatch):
    """Start a worker whose code declares `nightly` with some options."""
    name = f"{__name__}.nightly"
    monkeypatch.setitem(definition.declarations, name, None)

    async def start(world, **options):
        quorate.task(queue="cron", **options)(nightly)
        worker = world.worker("cron")
        await asyncio.sleep(0.1)
        return worker

    return start


@in_world
async def test_workers_keep_the_store_in_step_with_the_code(world, deploy) -> None:
    await world.tasks.schedule("by hand", notes.using(queue="cron"), every=10_000)
    for options, times in (({"every": 10}, [10]), ({"every": 7}, [10, 22, 29]), ({}, [10, 22, 29])):
        worker = await deploy(world, **options)
        await asyncio.sleep(15)
        await stop(worker)
        assert [int(each) for each in world.times] == times
    assert [each.name for each in await world.tasks.schedules()] == ["by hand"]


@pytest.mark.parametrize("old", [{}, {"every": 1000}])
@in_world
async def test_an_old_worker_that_restarts_in_a_rollout_changes_no_schedule_for_good(
    world, deploy, old
) -> None:
    await deploy(world, every=10)
    await stop(await deploy(world, **old))
    await asyncio.sleep(50)
    assert len(world.times) >= 3


@in_world
async def test_a_tick_is_made_up_for_if_only_other_workers_were_running(world, deploy) -> None:
    await deploy(world)
    await stop(await deploy(world, every=100))
    await asyncio.sleep(150)
    assert world.notes == []
    await deploy(world, every=100)
    assert [int(each) for each in world.times] == [150]


@in_world
async def test_a_schedule_waits_for_a_worker_that_knows_its_zone(world, monkeypatch) -> None:
    def unknown(name: str):
        raise zoneinfo.ZoneInfoNotFoundError(name)

    await world.tasks.schedule("report", notes, cron="0 2 * * *", zone="Europe/Rome", args=["tick"])
    with monkeypatch.context() as patched:
        patched.setattr(zoneinfo, "ZoneInfo", unknown)
        world.worker()
        await asyncio.sleep(2 * 3600)
        await (await world.tasks.start(notes.using(delay=1), "other")).result(timeout=10)
    await asyncio.sleep(3600)
    assert world.notes == ["other", "tick"]


def test_zones_are_known_on_a_system_without_any() -> None:
    code = "from quorate.tasks.timing import next_tick; next_tick('0 2 * * *', 'US/Eastern', 0)"
    subprocess.run([sys.executable, "-c", code], env={**os.environ, "PYTHONTZPATH": ""}, check=True)


@in_world
async def test_a_schedule_is_back_after_a_canary_whoever_the_oldest_worker_is(
    world, deploy
) -> None:
    for _ in range(2):
        await deploy(world)
    await deploy(world, every=10)
    await stop(await deploy(world, every=10, timeout=5))
    await asyncio.sleep(60)
    before = len(world.times)
    await asyncio.sleep(100)
    assert len(world.times) - before == 10
