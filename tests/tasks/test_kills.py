"""On a stock PostgreSQL, while shops, workers and the server itself are killed."""

from __future__ import annotations

import subprocess
import sys
from collections import Counter
from pathlib import Path
from random import Random

import psycopg
import pytest
from tests.tasks import jobs
from tests.tasks.workers import ROOT, Workers
from tests.transactions.databases.servers import HOW_TO_GET, PostgreSql, is_installed
from tests.waiting import until

from quorate import Client
from quorate.tasks import create_outbox

pytestmark = [pytest.mark.peer, pytest.mark.system]

STOCK = ("-c", "max_prepared_transactions=0")
SHOP = """
import sys, time, psycopg
from tests.tasks import jobs

with psycopg.connect(sys.argv[1]) as connection:
    for _ in range(2000):
        (order,) = connection.execute("INSERT INTO orders DEFAULT VALUES RETURNING id").fetchone()
        jobs.ships.start_in(connection, order)
        time.sleep(0.03)
        connection.rollback() if order % 3 == 0 else connection.commit()
"""


@pytest.fixture
def server():
    if not is_installed():
        pytest.skip(HOW_TO_GET)
    server = PostgreSql()
    server.start(*STOCK)
    yield server
    server.remove()


def test_each_committed_order_is_shipped_and_no_other(server, tmp_path: Path) -> None:
    url, rng = f"postgresql://{server.address}", Random(1)
    with psycopg.connect(url) as connection:
        connection.execute("CREATE TABLE orders (id serial)")
        create_outbox(connection)
    with (
        Client(f"{url}?failover_wait=0", timeout=60) as client,
        Workers(tmp_path, f"{url}?failover_wait=0") as workers,
    ):
        client.tasks.schedule("tick", jobs.ticks, every=0.5)
        running = [
            workers.start("--concurrency", "2", "--only-tasks", short_leases=True) for _ in range(2)
        ]
        for turn in range(4):
            with subprocess.Popen([sys.executable, "-c", SHOP, url], cwd=ROOT) as shop:
                goal = len(workers.lines()) + rng.randrange(20, 40)
                until(lambda goal=goal: len(workers.lines()) >= goal)
                if turn == 1:
                    server.kill()
                    server.start(*STOCK)
                shop.kill()
            running.pop(0).kill()
            running.append(workers.start("--concurrency", "2", "--only-tasks", short_leases=True))
        with psycopg.connect(url) as connection:
            orders = sorted(each for (each,) in connection.execute("SELECT id FROM orders"))

        def shipped() -> list:
            return client.tasks.find(state="succeeded", search="ships", limit=10_000)

        until(lambda: len(shipped()) >= len(orders))
        records = {each.id: each for each in client.tasks.find(search="ships", limit=10_000)}
        ticks = client.tasks.find(search="ticks", limit=10_000)
        (schedule,) = client.tasks.schedules()
    tries = [line.split()[1:] for line in workers.lines() if line.startswith("order")]
    assert sorted(int(each.arguments) for each in records.values()) == orders
    assert {int(order) for order, _, _ in tries} == set(orders)
    assert max(Counter(map(tuple, tries)).values()) == 1
    assert all(records[task].tries >= int(number) for _, task, number in tries)
    periods = [(each.created - schedule.next_tick).total_seconds() // 0.5 for each in ticks]
    assert 1 < len(periods) == len(set(periods))
