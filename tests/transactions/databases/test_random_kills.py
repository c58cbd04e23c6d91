"""Money neither appears nor vanishes, whichever process is killed."""

from __future__ import annotations

import asyncio
import random
import subprocess
import sys
import threading
from collections.abc import Callable

import pytest
from sqlalchemy import Engine, create_engine, text
from tests.seeds import SEED
from tests.transactions.databases.servers import (
    Server,
)
from tests.transactions.databases.transferring import ACCOUNTS
from tests.transactions.ending import end_unfinished

from quorate import AsyncClient, Client
from quorate.local_cluster import LocalCluster

TRANSFERS = 1_000


@pytest.mark.soak
@pytest.mark.system
@pytest.mark.timeout(1800)
def test_a_thousand_transfers_keep_the_sum(
    own_servers: list[Server], own_cluster: LocalCluster
) -> None:
    servers, cluster = own_servers, own_cluster
    urls = [
        f"{driver}://{server.address}"
        for driver, server in zip(("postgresql+psycopg", "mysql+pymysql"), servers, strict=True)
    ]
    engines = [create_engine(url) for url in urls]
    for engine in engines:
        with engine.begin() as connection:
            connection.execute(text("CREATE TABLE purse (id INT PRIMARY KEY, money INT)"))
            rows = [{"id": each} for each in range(ACCOUNTS)]
            connection.execute(text("INSERT INTO purse VALUES (:id, 100)"), rows)
    chance = random.Random(SEED + 1)

    def start_program() -> subprocess.Popen[bytes]:
        program = [sys.executable, "-m", "tests.transactions.databases.transferring"]
        return subprocess.Popen([*program, str(chance.getrandbits(32)), cluster.url, *urls])

    programs = [start_program() for _ in range(3)]

    def kill_program() -> None:
        victim = programs.pop(0)
        victim.kill()
        victim.wait()
        programs.append(start_program())

    def kill_database() -> None:
        server = chance.choice(servers)
        server.kill()
        server.start()

    def kill_node() -> None:
        node = chance.choice(cluster.nodes)
        node.kill()
        node.start()

    with Client(cluster.url, timeout=60) as client:
        moved = client.counter("moved")
        kills: list[Callable[[], None]] = [kill_program, kill_program, kill_database, kill_node]
        while moved.get() < TRANSFERS:
            threading.Event().wait(chance.uniform(1, 4))
            chance.choice(kills)()
        for each in programs:
            each.kill()
            each.wait()
    asyncio.run(end_all(cluster.url, engines))
    assert sum(map(money, engines)) == 2 * ACCOUNTS * 100


async def end_all(url: str, engines: list[Engine]) -> None:
    async with AsyncClient(url, timeout=60) as client:
        await end_unfinished(client, engines)


def money(engine: Engine) -> int:
    engine.dispose()  # its pool may hold a connection to a server that was killed since
    with engine.connect() as connection:
        found = int(connection.execute(text("SELECT sum(money) FROM purse")).scalar_one())
    engine.dispose()
    return found
