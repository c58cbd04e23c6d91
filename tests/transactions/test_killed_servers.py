"""If the leader or the databases die at a step, all of a transaction happens, or nothing."""

from __future__ import annotations

import asyncio
import itertools
from contextlib import suppress
from pathlib import Path

import pytest
from sqlalchemy import create_engine
from sqlalchemy.exc import DBAPIError
from tests.transactions.databases.servers import Server
from tests.transactions.dying_buyers import PROGRAMS, at_step
from tests.transactions.shops import Order
from tests.transactions.test_crashes import DRIVERS, create_orders, outcomes_of

from quorate import AsyncClient, QuorateError
from quorate.local_cluster import LocalCluster

DATABASES = ("buy_in_databases", "buy_undoably")
"""The programs that use databases."""


async def kill_leader(cluster: LocalCluster) -> None:
    leader = await cluster.ready()
    leader.kill()
    leader.start()  # not in another thread: Linux ends a node with the thread that started it


def kill_databases(servers: list[Server]) -> None:
    for server in servers:
        server.kill()
    for server in servers:
        server.start()


@pytest.mark.soak
@pytest.mark.system
@pytest.mark.timeout(900)
@pytest.mark.parametrize("victim", ["leader", "databases"])
def test_what_dies_at_any_step_leaves_all_or_nothing(
    victim: str, own_servers: list[Server], own_cluster: LocalCluster, tmp_path: Path
) -> None:
    urls = tuple(
        f"{driver}://{server.address}" for driver, server in zip(DRIVERS, own_servers, strict=True)
    )
    engines = [create_engine(url, pool_pre_ping=True) for url in urls]
    create_orders(engines)
    was_killed = True

    async def kill() -> None:
        nonlocal was_killed
        was_killed = True
        if victim == "leader":
            await kill_leader(own_cluster)
        else:
            await asyncio.to_thread(kill_databases, own_servers)

    async def run(program: str, customer: str) -> None:
        async with AsyncClient(own_cluster.url, timeout=60) as client:
            # The program may be told that nothing has happened, or that nobody knows.
            with suppress(QuorateError, DBAPIError):
                await PROGRAMS[program](client, Order(str(tmp_path), customer, urls))

    customers = []
    for program in PROGRAMS if victim == "leader" else DATABASES:
        for step in itertools.count():
            was_killed = False
            customers.append(f"{program}-{step}")
            with pytest.MonkeyPatch.context() as patch:
                at_step(step, kill, patch.setattr)
                asyncio.run(run(program, customers[-1]))
            if not was_killed:  # there is no such step
                break
    asyncio.run(own_cluster.ready())
    outcomes = outcomes_of(customers, own_cluster.url, engines, str(tmp_path))
    assert {program for program, _ in outcomes} >= set(DATABASES)
