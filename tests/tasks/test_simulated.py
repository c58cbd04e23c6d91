"""Under crashes, partitions and wrong clocks: no committed task is lost, none starts for a
rolled-back row, no try is forgotten, and each tick of a schedule starts once.
"""

from __future__ import annotations

import asyncio
import sqlite3
from collections import Counter
from contextlib import closing, suppress
from dataclasses import dataclass, field
from itertools import count
from random import Random

import pytest
from tests.tasks.test_outbox import Database

import quorate
from quorate import AsyncClient, QuorateError
from quorate.tasks import Retry, create_outbox, current_task
from quorate.tasks.outbox import table
from quorate.testing import simulate

ORDERS, TICK_SECONDS, TRIES = 40, 2, 3


@dataclass
class Truth:
    """What has really happened, outside of all simulated processes."""

    database: sqlite3.Connection
    rng: Random
    orders: count = field(default_factory=count)
    committed: dict[int, str] = field(default_factory=dict)
    rolled_back: set[int] = field(default_factory=set)
    tries: list[tuple[int, str, int]] = field(default_factory=list)


truth: list[Truth] = []


@quorate.task(retry=Retry(tries=TRIES, pause=1))
async def ships(order: int) -> int:
    running = current_task()
    truth[0].tries.append((order, running.id, running.tries))
    await asyncio.sleep(truth[0].rng.choice((0, 0.1, 3)))
    if running.failures < order % 4:
        raise ConnectionError
    return order


async def ticks() -> None: ...


async def worker(client: AsyncClient) -> None:
    client.tasks._outboxes.add(Database(truth[0].database))
    await client.tasks.work("default", "limited", "cron", concurrency=3)


async def answered(request):
    while True:
        with suppress(QuorateError):
            return await request()
        await asyncio.sleep(0.5)


async def order_one(client: AsyncClient, order: int) -> None:
    real, commits = truth[0], truth[0].rng.random() < 0.8
    task = ships.using(
        queue=real.rng.choice(("default", "limited")), delay=real.rng.choice((0, 0, 4))
    )
    if not commits:
        real.rolled_back.add(order)
    if real.rng.random() < 0.5:
        real.database.execute("BEGIN")
        started = task.start_in(real.database, order)
        real.database.execute("COMMIT" if commits else "ROLLBACK")
    else:
        async with client.transaction() as tx:
            started = tx.start(task, order)
            if not commits:
                tx.require(quorate.version("never") > 0)
    if commits:
        real.committed[order] = started


async def shop(client: AsyncClient) -> None:
    real, tasks = truth[0], client.tasks
    await answered(lambda: tasks.limit("limited", concurrency=2, rate=5))
    await answered(
        lambda: tasks.schedule("tick", quorate.task(ticks).using(queue="cron"), every=TICK_SECONDS)
    )
    while (order := next(real.orders)) < ORDERS:
        await asyncio.sleep(real.rng.expovariate(2))
        with suppress(QuorateError):
            await order_one(client, order)
    for order, task_id in list(real.committed.items()):
        while not (info := await answered(lambda at=task_id: tasks.info(at))).state.is_finished:  # noqa: ASYNC110  virtual time
            await asyncio.sleep(1)
        own = [tries for each, _, tries in real.tries if each == order]
        assert len(own) == len(set(own)), f"a try of order {order} was forgotten: {own}"
        assert info.tries >= max(own)
        if "were lost" not in info.error:
            assert info.state == ("failed" if order % 4 >= TRIES else "succeeded")
    assert not real.rolled_back & {order for order, _, _ in real.tries}
    assert max(Counter(order for order, _ in {each[:2] for each in real.tries}).values()) == 1
    started = await answered(lambda: tasks.find(queue="cron", limit=1000))
    (schedule,) = await answered(tasks.schedules)
    periods = [
        (each.created - schedule.next_tick).total_seconds() // TICK_SECONDS for each in started
    ]
    assert 0 < len(periods) == len(set(periods)), f"a tick has started twice: {periods}"


@pytest.mark.parametrize(
    "seed",
    [
        *(pytest.param(each, marks=pytest.mark.slow) for each in range(4)),
        *(pytest.param(each, marks=pytest.mark.soak) for each in range(4, 40)),
    ],
)
def test_tasks_keep_their_promises(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    numbers = count()
    monkeypatch.setattr(table._numbers, "next", lambda: f"{next(numbers):026x}")
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as database:
        database.create_function("julianday", 1, lambda _: 0.0, deterministic=True)  # no real clock
        create_outbox(database)
        truth[:] = [Truth(database, Random(seed))]
        simulate(shop, background=[worker] * 3, seeds=[seed], overtime=300)
        assert len(truth.pop().committed) > ORDERS / 4
