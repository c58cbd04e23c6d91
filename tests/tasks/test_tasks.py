"""What a task promises: its result, its order, its tries, its name and its end."""

from __future__ import annotations

import asyncio
import importlib
import sys
import threading
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from itertools import pairwise

import pytest
from tests.tasks.world import EPOCH, in_world, kill, note, stop

import quorate
from quorate import (
    Client,
    InvalidRequest,
    LimitExceeded,
    QuotaExceeded,
    RetryLater,
    TaskCancelled,
    TaskFailed,
    TaskMissing,
)
from quorate.cli.tasks.worker_program import load_program
from quorate.tasks import Retry, current_task, transitions
from quorate.transactions.encoding.imports import find

DAY = 24 * 3600


@dataclass
class Bill:
    total: Decimal


@quorate.task
async def notes(what: object = None, *, task: str = "") -> object:
    note(what)
    return task or what


@quorate.task
async def sleeps(seconds: float, what: object = "begins") -> int:
    note(what)
    await asyncio.sleep(seconds)
    return current_task().tries


def deep_helper(row: dict) -> object:
    return row["id"]


@quorate.task
async def fails(times: int = 1000) -> str:
    if note("try") <= times:
        deep_helper({})
    return "at last"


@quorate.task
async def snoozes(times: int) -> int:
    if note("try") <= times:
        raise RetryLater(600)
    return current_task().tries


@quorate.task
async def returns_a_lock() -> object:
    note("ran")
    return threading.Lock()


@quorate.task(queue="mail")
def doubles(bill: Bill) -> Bill:
    return Bill(bill.total * 2)


def test_a_blocking_task_gets_and_returns_typed_values() -> None:
    with Client("memory:") as client:
        handle = client.tasks.start(doubles, Bill(Decimal("1.10")))
        assert handle.info().state == "ready"
        worker = threading.Thread(target=_work_until_closed, args=[client])
        worker.start()
        assert handle.result(timeout=60) == doubles(Bill(Decimal("1.10"))) == Bill(Decimal("2.20"))
    worker.join()


def _work_until_closed(client: Client) -> None:
    try:
        client.tasks.work("mail")
    except quorate.Unavailable:
        return


@in_world
async def test_the_record_shows_what_ran(world) -> None:
    world.worker()
    handle = await world.tasks.start(sleeps, 2, what="postgresql://ann:secret@db/shop")
    assert await handle.result() == 1
    info = await handle.info()
    assert (info.function, info.state, info.tries) == (f"{__name__}:sleeps", "succeeded", 1)
    assert (info.arguments, info.result) == ("2, what='postgresql://ann@db/shop'", "1")
    assert info.duration == pytest.approx(2, abs=0.01)
    assert await world.tasks.find(search="SLEEPS") == [info]
    assert await world.tasks.find(state="cancelled") == await world.tasks.find(search="x.y") == []


@in_world
async def test_a_keyword_may_have_any_name(world) -> None:
    world.worker()
    assert await (await world.tasks.start(notes, task="laundry")).result() == "laundry"


@pytest.mark.parametrize(
    ("start", "error", "words"),
    [
        (lambda t: t.start(notes, threading.Lock()), InvalidRequest, "can't be stored"),
        (lambda t: t.start(notes, 1, 2), InvalidRequest, "too many positional"),
        (lambda t: t.start(notes, whom=1), InvalidRequest, "whom"),
        (lambda t: t.start(lambda: 1), InvalidRequest, "top level"),
        (lambda t: t.start(notes, bytes(1 << 20)), LimitExceeded, "pass an id"),
        (lambda _: notes.using(priority=101), InvalidRequest, "-100 to 100"),
        (lambda _: notes.using(queue="a/b"), InvalidRequest, "queue name"),
        (lambda _: notes.using(at=datetime(2030, 1, 1)), InvalidRequest, "time zone"),  # noqa: DTZ001  the zone is what is missing
        (lambda _: notes.using(at=datetime.max.replace(tzinfo=UTC)), InvalidRequest, "between"),
        (lambda _: notes.using(delay=float("nan")), InvalidRequest, "delay"),
        (lambda _: notes.using(countdown=1), InvalidRequest, "no option 'countdown'"),
        (lambda _: notes.using(retry=3), InvalidRequest, "Retry"),
    ],
)
@in_world
async def test_what_no_worker_could_run_is_refused_at_the_call(world, start, error, words) -> None:
    with pytest.raises(error, match=words):
        await start(world.tasks)
    assert await world.keys() == []


@in_world
async def test_higher_priorities_run_first_and_equal_ones_in_order(world) -> None:
    order = [(priority, number) for number in range(50) for priority in (-100, 0, 9, 100)]
    handles = [await world.tasks.start(notes.using(priority=each[0]), each) for each in order]
    world.worker(concurrency=1)
    await handles[-4].result()
    assert world.notes == sorted(order, key=lambda each: (-each[0], each[1]))


@in_world
async def test_a_full_queue_does_not_starve_another(world) -> None:
    for _ in range(100):
        await world.tasks.start(sleeps, 1)
    other = await world.tasks.start(notes.using(queue="other"), "other")
    world.worker("default", "other", concurrency=1)
    await other.result()
    assert world.notes.index("other") <= 2


@pytest.mark.parametrize("clock_error", [0, 3600, -3600])
@in_world
async def test_a_delay_goes_by_the_clock_of_the_store(world, clock_error: int) -> None:
    world.worker(clock_error=clock_error)
    tasks, noon = world.connect(-clock_error).tasks, datetime.fromtimestamp(EPOCH + 90, UTC)
    await tasks.start(notes.using(delay=timedelta(minutes=1)), "delay")
    await (await tasks.start(notes.using(at=noon), "at")).result()
    assert world.notes == ["delay", "at"]
    assert 60 <= world.times[0] < 60.1
    assert 90 <= world.times[1] < 90.1


@in_world
async def test_tries_and_pauses_outlive_workers_and_take_no_slot(world) -> None:
    failing = await world.tasks.start(
        fails.using(retry=Retry(tries=3, pause=100, longest_pause=1000))
    )
    for _ in range(40):
        worker = world.worker(concurrency=1)
        await (await world.tasks.start(notes, "other")).result(timeout=1)
        await asyncio.sleep(10)
        await stop(worker)
    with pytest.raises(TaskFailed, match="KeyError: 'id'") as raised:
        await failing.result()
    first, second, third = (
        at for at, what in zip(world.times, world.notes, strict=True) if what == "try"
    )
    assert 50 <= second - first <= 101
    assert 100 <= third - second <= 201
    assert "in deep_helper" in raised.value.__notes__[0]
    assert "/quorate/" not in (await failing.info()).traceback.replace(__file__, "")


@pytest.mark.parametrize(
    ("retry", "tries"),
    [
        (Retry(), 1),
        (Retry(tries=4, never_for=(LookupError,)), 1),
        (Retry(tries=4, only_for=(ConnectionError,)), 1),
        (Retry(tries=4, only_for=(LookupError,)), 4),
        (Retry(tries=2, tries_in_outage=9), 2),
    ],
)
@in_world
async def test_the_policy_says_which_errors_are_retried(world, retry: Retry, tries: int) -> None:
    world.worker()
    with pytest.raises(TaskFailed):
        await (await world.tasks.start(fails.using(retry=retry))).result()
    assert len(world.notes) == tries


@in_world
async def test_a_task_can_ask_to_run_later_without_failing(world) -> None:
    world.worker()
    assert await (await world.tasks.start(snoozes, 2)).result() == 3
    assert [round(b - a) for a, b in pairwise(world.times)] == [600, 600]


@in_world
async def test_a_failed_task_is_retried_by_hand_with_all_its_tries(world) -> None:
    world.worker()
    handle = await world.tasks.start(fails.using(retry=Retry(tries=2)), 3)
    with pytest.raises(TaskFailed):
        await handle.result()
    assert [each.id for each in await world.tasks.find(state="failed")] == [handle.id]
    await world.tasks.retry(handle.id)
    assert await handle.result() == "at last"
    info = await handle.info()
    assert (info.tries, len(info.earlier_errors), (await world.tasks.queues())[0].failed) == (
        4,
        3,
        0,
    )
    with pytest.raises(InvalidRequest, match="has succeeded"):
        await world.tasks.retry(handle.id)


@in_world
async def test_a_timeout_ends_each_try_and_is_no_outage(world) -> None:
    world.worker()
    slow = sleeps.using(timeout=5, retry=Retry(tries=2, tries_in_outage=9))
    with pytest.raises(TaskFailed, match="took more than 5 seconds"):
        await (await world.tasks.start(slow, 100)).result()
    assert (len(world.notes), round(world.now)) == (2, 10)


@pytest.mark.parametrize(
    ("errors", "tries"),
    [
        ({"never_for": (TimeoutError,)}, 1),
        ({"only_for": (KeyError,)}, 1),
        ({"only_for": (OSError,)}, 3),
    ],
)
@in_world
async def test_the_policy_also_says_whether_a_timeout_is_retried(world, errors, tries) -> None:
    world.worker()
    slow = sleeps.using(timeout=5, retry=Retry(tries=3, **errors))
    with pytest.raises(TaskFailed, match="took more than 5 seconds"):
        await (await world.tasks.start(slow, 100)).result()
    assert len(world.notes) == tries


async def cancels_itself() -> None:
    note("try")
    asyncio.current_task().cancel()
    await asyncio.sleep(1)


@in_world
async def test_a_task_that_cancels_its_own_coroutine_fails(world) -> None:
    world.worker()
    with pytest.raises(TaskFailed, match="CancelledError"):
        await (await world.tasks.start(cancels_itself)).result(timeout=1)
    assert world.notes == ["try"]


@in_world
async def test_timers_fire_while_the_oldest_workers_drain(world) -> None:
    old = [world.worker(concurrency=1, grace=1000) for _ in range(2)]
    for _ in old:
        await world.tasks.start(sleeps, 100)
    await asyncio.sleep(1)
    world.worker()
    for each in old:
        each.working.cancel()
    await (await world.tasks.start(notes.using(delay=5))).result(timeout=6)
    await asyncio.sleep(100)


@in_world
async def test_a_result_that_cannot_be_stored_fails_without_another_try(world) -> None:
    world.worker()
    with pytest.raises(TaskFailed, match="result can't be stored"):
        await (await world.tasks.start(returns_a_lock.using(retry=Retry(tries=5)))).result()
    assert world.notes == ["ran"]


@in_world
async def test_a_name_is_taken_until_a_success_is_forgotten(world) -> None:
    named = notes.using(name="receipt/7", keep=100)
    starts = await asyncio.gather(*(world.connect().tasks.start(named, each) for each in range(5)))
    assert len({each.id for each in starts}) == 1
    world.worker()
    first = await world.tasks.result(world.tasks.id_of(named))
    assert await (await world.tasks.start(named, "again")).result() == first
    await asyncio.sleep(110)
    assert await (await world.tasks.start(named, "later")).result() == "later"
    assert world.notes == [first, "later"]


@in_world
async def test_two_functions_can_use_the_same_name(world) -> None:
    world.worker()
    for each in (notes, sleeps):
        await (await world.tasks.start(each.using(name="order/7"), 1)).result()
    assert world.notes == [1, "begins"]


@in_world
async def test_a_cancelled_task_frees_its_name_and_cannot_take_it_back(world) -> None:
    reminder = notes.using(name="reminder", delay=2 * DAY)
    old = await world.tasks.start(reminder, "old")
    await old.cancel()
    new = await world.tasks.start(reminder.using(delay=0), "new")
    with pytest.raises(InvalidRequest, match="newer task"):
        await world.tasks.retry(old.id)
    await world.tasks.delete(old.id)
    assert (await world.tasks.start(reminder, "third")).id == new.id


@in_world
async def test_what_is_asked_right_after_a_cancellation_is_not_lost(world) -> None:
    worker = world.worker()
    old = await world.tasks.start(sleeps.using(name="import"), DAY)
    await asyncio.sleep(1)
    worker.store.is_reachable.clear()
    await old.cancel()
    with pytest.raises(InvalidRequest, match="still being cancelled"):
        await world.tasks.retry(old.id)
    new = await world.tasks.start(sleeps.using(name="import"), 0)
    worker.store.is_reachable.set()
    assert await new.result() == 1
    assert (await world.tasks.start(sleeps.using(name="import"), 0)).id == new.id


@in_world
async def test_the_oldest_task_runs_first_whatever_the_clocks_of_their_starters(world) -> None:
    for error in (3600, 0, -3600):
        await world.connect(error).tasks.start(notes, error)
        await asyncio.sleep(0.1)
    world.worker(concurrency=1)
    await asyncio.sleep(1)
    assert world.notes == [3600, 0, -3600]


has_begun, may_end = threading.Event(), threading.Event()


def blocks() -> int:
    has_begun.set()
    may_end.wait()
    return current_task().tries


def test_a_stopped_worker_keeps_a_task_until_its_thread_returns(monkeypatch) -> None:
    async def main() -> None:
        async with quorate.AsyncClient("memory:") as client:
            handle = await client.tasks.start(blocks)
            working = asyncio.create_task(client.tasks.work("default", grace=0))
            await asyncio.to_thread(has_begun.wait)
            working.cancel()
            await asyncio.gather(working, return_exceptions=True)
            may_end.set()
            assert await handle.result(timeout=30) == 1

    monkeypatch.setattr("quorate.tasks.worker.worker.RELEASE_SECONDS", 0)
    asyncio.run(main())


@pytest.mark.parametrize("moment", [0, 0.001, 0.002, 0.003, 0.004, 0.005, 1])
@in_world
async def test_a_task_is_cancelled_at_any_moment(world, moment: float) -> None:
    world.worker(concurrency=1)
    await asyncio.sleep(1)
    handle = await world.tasks.start(sleeps.using(retry=Retry(tries=5)), DAY)
    await asyncio.sleep(moment)
    assert await handle.cancel()
    with pytest.raises(TaskCancelled):
        await handle.result(timeout=1)
    after = await world.tasks.start(notes, "after")
    assert await after.result(timeout=1) == "after"
    assert not await after.cancel()


@in_world
async def test_the_task_of_a_dead_worker_runs_again_and_the_try_counts(world) -> None:
    worker, handle = world.worker(), await world.tasks.start(sleeps, 60)
    await asyncio.sleep(1)
    await kill(worker)
    world.worker()
    assert await handle.result() == 2
    assert world.times[1] < 20


@in_world
async def test_a_task_that_kills_every_worker_fails(world) -> None:
    handle = await world.tasks.start(sleeps, DAY)
    for _ in range(transitions.CRASHES_MAX + 1):
        worker = world.worker()
        await asyncio.sleep(30)
        await kill(worker)
    with pytest.raises(TaskFailed, match="5 of its tries were lost"):
        await handle.result(timeout=0)


@in_world
async def test_a_worker_that_was_cut_off_ends_what_another_has_taken(world) -> None:
    frozen, handle = world.worker(concurrency=1), await world.tasks.start(sleeps, 1000)
    await asyncio.sleep(1)
    frozen.store.is_reachable.clear()
    world.worker(concurrency=1)
    await asyncio.sleep(30)
    frozen.store.is_reachable.set()
    assert await (await world.tasks.start(notes, "free")).result(timeout=5) == "free"
    assert await handle.result() == 2


@in_world
async def test_an_outage_of_the_store_ends_no_task(world) -> None:
    worker, handle = world.worker(), await world.tasks.start(sleeps, 100)
    await asyncio.sleep(1)
    worker.store.is_reachable.clear()
    await asyncio.sleep(8.5)  # it can't trust its lease any more, though that still lives
    worker.store.is_reachable.set()
    world.worker()
    assert await handle.result() == 1


@in_world
async def test_a_stopping_worker_finishes_short_tasks_and_hands_back_long_ones(world) -> None:
    short, long = [await world.tasks.start(sleeps, each, each) for each in (5, 1000)]
    waiting = await world.tasks.start(notes)
    for _ in range(transitions.CRASHES_MAX + 1):
        worker = world.worker(concurrency=2 - len(world.notes[:1]), grace=20)
        await asyncio.sleep(1)
        await stop(worker)
    states = [(await each.info()).state for each in (short, long, waiting)]
    assert states == ["succeeded", "ready", "ready"]


@in_world
async def test_a_worker_with_other_code_leaves_a_task_for_the_next_deploy(
    world, monkeypatch
) -> None:
    handle = await world.tasks.start(notes, "ran")
    with monkeypatch.context() as old_code:
        old_code.delitem(globals(), "notes")
        (misfit,) = await world.tasks.check()
        assert (misfit.id, "can't find the function" in misfit.reason) == (handle.id, True)
        world.worker()
        await asyncio.sleep(600)
    assert await handle.result() == "ran"
    assert (await handle.info()).tries == 1


@in_world
async def test_finished_tasks_leave_no_keys(world) -> None:
    for each in (
        notes,
        notes.using(keep=0, name="a"),
        notes.using(name="b"),
        fails.using(name="c"),
    ):
        await world.tasks.start(each)
    cancelled = await world.tasks.start(notes.using(delay=60, name="d"))
    await cancelled.cancel()
    worker = world.worker()
    await asyncio.sleep(10)
    await stop(worker)
    assert len(await world.tasks.find()) == 4
    await asyncio.sleep(7 * DAY)
    world.worker()
    await asyncio.sleep(10)
    assert await world.keys() == []
    with pytest.raises(TaskMissing):
        await cancelled.result()


@in_world
async def test_a_concurrency_limit_holds_for_all_workers_and_blocks_no_other_queue(world) -> None:
    await world.tasks.limit("default", concurrency=3)
    handles = [await world.tasks.start(sleeps, 10) for _ in range(30)]
    for _ in range(4):
        world.worker("default", "other", concurrency=2)
    await (await world.tasks.start(notes.using(queue="other"))).result(timeout=1)
    await asyncio.gather(*(each.result() for each in handles))
    begins = [at for at, what in zip(world.times, world.notes, strict=True) if what]
    assert all(later - at >= 10 for at, later in zip(begins, begins[3:], strict=False))
    assert world.now < 102


@pytest.mark.parametrize(("rate", "per"), [(10, 60), (50, 1)])
@in_world
async def test_a_rate_limit_holds_for_all_workers(world, rate: int, per: int) -> None:
    for _ in range(3):
        world.worker()
    await asyncio.sleep(1)
    await world.tasks.limit("default", rate=rate, per=per)
    handles = await asyncio.gather(*(world.tasks.start(notes) for _ in range(3 * rate)))
    await asyncio.gather(*(each.result() for each in handles))
    times = world.times
    assert all(later - at >= per - 0.06 for at, later in zip(times, times[rate:], strict=False))
    assert times[-1] - times[0] < 3.1 * per


@pytest.mark.parametrize("step", [-3600, -10, 3600])
@in_world
async def test_a_rate_limit_neither_stalls_nor_lapses_when_the_stores_clock_is_set(
    world, step: int
) -> None:
    await world.tasks.limit("default", rate=1)
    for _ in range(3):  # so each learns of the new time at another moment
        world.worker()
        await asyncio.sleep(7)
    handles = await asyncio.gather(*(world.tasks.start(notes) for _ in range(60)))
    await asyncio.sleep(3)
    wall = world.clock.wall
    world.clock.wall = lambda: wall() + step * 10**9
    await asyncio.gather(*(each.result() for each in handles))
    pauses = sorted(later - at for at, later in pairwise(world.times))
    assert pauses[1] >= 0.94  # one start may come early when the clock jumps ahead
    assert sum(pauses) < 60 + 35


@in_world
async def test_a_paused_queue_starts_nothing(world) -> None:
    world.worker()
    await asyncio.sleep(1)
    await world.tasks.pause("default")
    handle = await world.tasks.start(notes)
    await asyncio.sleep(100)
    (queue,) = await world.tasks.queues()
    assert (queue.paused, queue.ready, round(queue.oldest_wait), queue.workers) == (True, 1, 100, 1)
    await world.tasks.resume("default")
    await handle.result(timeout=0.1)


@in_world
async def test_a_full_queue_refuses_newcomers_until_there_is_room(world) -> None:
    await world.tasks.limit("default", max_tasks=20)
    with pytest.raises(QuotaExceeded, match="max_tasks"):  # noqa: PT012  any start of the loop may raise it
        for _ in range(25):
            await world.tasks.start(notes.using(keep=0))
    world.worker()
    await asyncio.sleep(1)
    await world.tasks.start(notes)


@in_world
async def test_a_task_starts_only_if_its_transaction_commits(world) -> None:
    world.worker()
    with pytest.raises(LookupError):  # noqa: PT012  the error leaves a transaction's block
        async with world.client.transaction() as tx:
            tx.start(notes, "undone")
            raise LookupError
    async with world.client.transaction() as tx:
        tx.put("orders/1", "kettle")
        started = [tx.start(notes.using(name="ship/1"), each) for each in ("once", "twice")]
    assert [await world.tasks.result(each) for each in started] == ["once", "once"]
    assert world.notes == ["once"]


@in_world
async def test_a_key_that_is_no_task_stops_no_worker(world) -> None:
    await world.client.kv.put("quorate.tasks/default/work/queued/00/0", b"\xc1")
    world.worker()
    await (await world.tasks.start(notes)).result(timeout=1)


SCRIPT = """
import quorate

@quorate.task
def add(a, b):
    return a + b

with quorate.Client("memory:") as client:
    client.tasks.start(add, 1, 2)
"""


@pytest.mark.parametrize(
    "load",
    [lambda: find("unguarded:add", "function"), lambda: load_program(["unguarded"])],
    ids=["for a task", "from its command line"],
)
def test_a_script_without_a_main_guard_starts_no_task_when_a_worker_imports_it(
    tmp_path, monkeypatch, load
) -> None:
    monkeypatch.delenv("DJANGO_SETTINGS_MODULE", raising=False)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr("quorate.tasks.definition.declarations", {})
    (tmp_path / "unguarded.py").write_text(SCRIPT)
    with pytest.raises(InvalidRequest, match="put that code below `if __name__"):
        load()
    try:
        assert importlib.import_module("unguarded").add(1, 2) == 3, "a program may import it"
    finally:
        del sys.modules["unguarded"]


def never_run() -> None: ...


def test_a_wait_that_times_out_says_that_no_worker_runs() -> None:
    with quorate.Client("memory:") as client, pytest.raises(TimeoutError, match="has no worker"):
        client.tasks.start(never_run).result(timeout=0)


@in_world
async def test_a_worker_that_is_back_before_its_key_has_ended_stays_back(world) -> None:
    await world.tasks.limit("default", concurrency=1)
    worker = world.worker()
    await asyncio.sleep(1)
    worker._keeper._give_up_all()  # as after an outage, in which the store's leases stood still
    await asyncio.sleep(1)
    assert await (await world.tasks.start(sleeps, 30)).result(timeout=100) == 1


@in_world
async def test_a_task_runs_again_if_a_failover_has_lost_its_end(world) -> None:
    worker, store = world.worker(), world.client.store
    handle, neighbour = await world.tasks.start(sleeps, 2), await world.tasks.start(sleeps, 100)
    await asyncio.sleep(1)
    before = {each.key: each async for each in world.client.kv.items(prefix="quorate.tasks/")}
    assert await handle.result() == 1
    for key in set(await world.keys()) - set(before):
        await store.delete(key)
    for each in before.values():
        if await store.get(each.key) is None and not each.lease:
            await store.put(each.key, each.value)
    worker._keeper._give_up_all()  # as when it notices that revisions are gone
    assert await handle.result(timeout=60) == 2
    assert await neighbour.result() == 1


@in_world
async def test_a_task_runs_again_if_a_failover_has_lost_its_claim(world) -> None:
    handle = await world.tasks.start(sleeps, 10)
    (ready,) = [x async for x in world.client.kv.items(prefix="quorate.tasks/default/work/queued/")]
    worker = world.worker(concurrency=1)
    await asyncio.sleep(1)
    await world.client.kv.delete_range(prefix="quorate.tasks/default/work/running/")
    revision = await world.client.kv.put(ready.key, ready.value)
    (feed,) = next(iter(worker.tasks._workers))._feeds
    feed._tried[ready.key] = revision  # after a failover, the key has its old revision again
    worker._keeper._give_up_all()
    assert await handle.result(timeout=60) == 1


@in_world
async def test_a_busy_worker_obeys_a_new_limit_of_one_when_it_is_cut_off(world) -> None:
    first = world.worker(concurrency=1)
    await world.tasks.start(sleeps, 1000)
    await asyncio.sleep(1)
    await world.tasks.limit("default", concurrency=1)
    await asyncio.sleep(1)
    first.store.is_reachable.clear()
    await asyncio.sleep(9.5)
    assert not next(iter(first.tasks._workers))._slots
