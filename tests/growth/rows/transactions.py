"""Transactions over the store, queues, topics and functions."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

from tests.growth.row import Run, alone, at_once, grows, stays
from tests.transactions.working import worker

from quorate import AsyncClient
from quorate.handover.copies import disown
from quorate.handover.takeover import become_owner
from quorate.transactions import Plan

PACKAGES = ("transactions", "ledger", "handover")


async def ended(client: AsyncClient) -> None:
    """Wait in virtual time, since each poll would list all that are left."""
    await asyncio.sleep(2)
    assert not await client.transactions.unfinished()


async def step(number: int) -> int:
    return number


async def commit(run: Run, name: str) -> None:
    async with run.client.transaction(name) as changes:
        changes.put(f"key/{name}", b"value")
        await changes.run(step, 1, undo=step)


@grows(10, quick=True, cluster=alone)
async def transactions_at_the_same_time(run: Run) -> None:
    await commit(run, "first")
    with run.measured():
        await at_once(commit(run, f"t{number}") for number in range(run.size))
        await ended(run.client)


@stays(30, cluster=alone)
async def a_transaction_after_many(run: Run) -> None:
    await at_once(commit(run, f"t{number}") for number in range(run.size))
    await ended(run.client)
    with run.measured():
        for number in range(5):
            await commit(run, f"later{number}")
        await run.client.transactions.was_committed("t0")
        await run.client.transactions.finished(limit=5)
        await asyncio.sleep(5)


async def hangs() -> None:
    await asyncio.Event().wait()


async def queue_plans(run: Run, count: int, *step: Any) -> None:
    plan = Plan()
    plan.step(*step)
    await at_once(run.client.transactions.start(plan, here=False) for _ in range(count))


@stays(200, cluster=alone)
async def a_worker_that_starts_before_many_queued_plans(run: Run) -> None:
    await queue_plans(run, run.size, hangs)
    with run.measured():
        async with worker(run.client, at_once=5):
            for _ in range(5):
                await asyncio.sleep(1)
                await queue_plans(run, 1, hangs)


@grows(30, cluster=alone)
async def running_queued_plans(run: Run) -> None:
    with run.measured():
        async with worker(run.client, at_once=20):
            await queue_plans(run, run.size, step, 1)
            await ended(run.client)


@grows(150, cluster=alone)
async def a_copy_that_inherits_queued_plans(run: Run) -> None:
    await queue_plans(run, run.size, step, 1)
    with run.measured():
        await disown(run.client.store, "a" * 12)
        await become_owner(run.client.store)


@grows(20, cluster=alone)
async def a_transaction_with_many_steps(run: Run) -> None:
    with run.measured():
        async with run.client.transaction() as changes:
            for number in range(run.size):
                await changes.run(step, number, undo=step)
        await ended(run.client)


@grows(20, cluster=alone)
async def undoing_many_steps(run: Run) -> None:
    with run.measured():
        with suppress(LookupError):
            async with run.client.transaction() as changes:
                for number in range(run.size):
                    await changes.run(step, number, undo=step)
                raise LookupError
        await ended(run.client)


@grows(20, cluster=alone)
async def a_transaction_with_many_messages(run: Run) -> None:
    topic, queue = run.client.topic("t"), run.client.queue("q")
    await topic.create()
    with run.measured():
        async with run.client.transaction() as changes:
            for _ in range(run.size):
                changes.send(topic, b"message")
                changes.send(queue, b"message")
        await ended(run.client)


@grows(10, cluster=alone)
async def messages_in_one_order(run: Run) -> None:
    topic = run.client.topic("t")
    await topic.create()

    async def send() -> None:
        async with run.client.transaction() as changes:
            changes.send(topic, b"message", order="account")

    with run.measured():
        await at_once(send() for _ in range(run.size))
        await ended(run.client)
