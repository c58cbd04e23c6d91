"""Plans, undos and messages wait for a retry as tasks do: on record, and without a slot."""

from __future__ import annotations

import asyncio
import threading

import pytest
from msgspec.structs import replace
from tests.tasks.world import in_world, kill, note, stop
from tests.transactions.working import left_by_the_dead

from quorate import Client, TransactionUndone
from quorate.ledger.records import Part, PartKind
from quorate.protocol.commit import PartState, Phase
from quorate.runtime.real.ports import RealRandomness
from quorate.transactions import Plan, Retry
from quorate.transactions.encoding import values
from quorate.transactions.steps.caller import DEFAULT_RETRY
from quorate.transactions.steps.retries import TryTimeoutError, failure_of

HOURLY = Retry(tries=3, pause=3600, longest_pause=3600)


async def webhook(what: object = "try") -> None:
    note(what)
    raise ConnectionError("the partner is down")


async def quick(what: object = "quick") -> None:
    note(what)


async def start(world, action, *arguments, **options) -> str:
    plan = Plan()
    plan.step(action, *arguments, **options)
    return await world.client.transactions.start(plan, here=False)


@in_world
async def test_plans_in_backoff_block_no_other(world) -> None:
    world.worker(plans=2)
    for _ in range(20):
        await start(world, webhook, retry=HOURLY)
    await world.client.transactions.result(await start(world, quick), timeout=1)
    waiting = await world.client.transactions.unfinished()
    assert [(each.owner, each.next_try is None) for each in waiting] == [("", False)] * 20


@pytest.mark.parametrize("end", [stop, kill])
@in_world
async def test_the_tries_of_a_step_outlive_its_workers(world, end) -> None:
    plan = await start(world, webhook, retry=Retry(tries=3, pause=100, longest_pause=100))
    for _ in range(12):
        worker = world.worker(plans=1)
        await asyncio.sleep(20)
        await end(worker)
    with pytest.raises(TransactionUndone, match="partner is down"):
        await world.client.transactions.result(plan, timeout=0)
    assert len(world.times) == 3
    assert 100 <= world.times[2] - world.times[0] <= 201
    assert "in webhook" in (await world.client.transactions.info(plan)).traceback


@pytest.mark.parametrize("here", [False, True])
@in_world
async def test_a_cancelled_plan_does_not_wait_for_its_next_try(world, here) -> None:
    world.worker(plans=1)
    plan = Plan()
    plan.step(webhook, undo=quick, retry=HOURLY)
    started = await world.client.transactions.start(plan, here=here)
    await asyncio.sleep(10)
    await world.client.transactions.cancel(started)
    with pytest.raises(TransactionUndone, match="cancelled"):
        await world.client.transactions.result(started, timeout=6)
    assert world.notes == ["try", "quick"]


@in_world
async def test_nor_does_one_that_an_earlier_release_has_cancelled(world) -> None:
    world.worker(plans=1)
    started = await start(world, webhook, undo=quick, retry=HOURLY)
    await asyncio.sleep(10)
    ledger = await world.client.transactions._repairs._read(started)
    await ledger.write(replace(ledger.transaction, phase=Phase.UNDOING))  # the owner stays
    with pytest.raises(TransactionUndone):
        await world.client.transactions.result(started, timeout=60)
    assert world.notes == ["try", "quick"]


@in_world
async def test_a_step_in_backoff_lets_the_other_steps_of_its_plan_run(world) -> None:
    world.worker(plans=1)
    plan = Plan()
    plan.step(webhook, retry=Retry(tries=3, pause=60, longest_pause=60))
    plan.step(quick, "second", after=[plan.step(quick, "first")])
    await world.client.transactions.start(plan, here=False)
    await asyncio.sleep(180)
    assert world.notes == ["try", "first", "second", "try", "try"]


@in_world
async def test_a_failing_message_takes_no_slot_and_is_parked_after_all_its_tries(world) -> None:
    def message(function) -> Part:
        path, none = f"{__name__}:{function.__name__}", values.encode([], "nothing")
        return Part(PartKind.MESSAGE, PartState.DONE, confirm=path, arguments=none)

    failing = await left_by_the_dead(world.client, Phase.COMMITTING, message(webhook))
    for _ in range(20):
        worker = world.worker(plans=1)
        other = await left_by_the_dead(world.client, Phase.COMMITTING, message(quick))
        await world.client.transactions.result(other, timeout=3)
        await asyncio.sleep(20)
        await stop(worker)
    assert "partner is down" in (await world.client.transactions.info(failing)).parked
    assert world.notes.count("try") == 17


def test_a_blocking_step_that_times_out_waits_out_an_outage_with_few_tries() -> None:
    failure = failure_of(TryTimeoutError())
    pauses = [DEFAULT_RETRY.pause_after(failure, each, RealRandomness()) for each in range(1, 6)]
    assert all(15 <= each <= 30 for each in pauses[:4])
    assert pauses[4] is None


running: list[int] = []
may_end = threading.Event()


def hangs() -> None:
    running.append(1)
    may_end.wait()


def test_threads_that_outlive_their_timeout_do_not_pile_up() -> None:
    with Client("memory:") as client, client.transaction() as tx:
        with pytest.raises(TimeoutError):
            tx.run(hangs, timeout=0.01, retry=Retry(tries=6, pause=0))
        may_end.set()
    assert len(running) <= 2
