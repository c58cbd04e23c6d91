"""Processes move money between accounts while the database's leader is killed again and again."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
import time
from contextlib import closing

import apsw
import pytest

import quorate
from quorate.local_cluster import LocalCluster
from quorate.sql.client.router import ClusterRouter
from quorate.sql.server.copies.checksums import connect

pytestmark = [pytest.mark.slow, pytest.mark.system]
ACCOUNTS = 10
BALANCE = 1_000
BANKER = """
import json, os, random, sys, time
import quorate

url, who, seconds = sys.argv[1], int(sys.argv[2]), float(sys.argv[3])
random.seed(f"{os.environ.get('QUORATE_TEST_SEED')} {who}")
done = []
with quorate.Client(url, timeout=30) as client:
    bank = client.database("bank")

    def transfer(transaction):
        source, target = random.sample(range(10), 2)
        ((held,),) = transaction.execute("SELECT balance FROM account WHERE id = ?", (source,))
        amount = random.randrange(min(held, 50) + 1)
        move = "UPDATE account SET balance = balance + ? WHERE id = ?"
        transaction.executemany(move, [(-amount, source), (amount, target)])
        transaction.execute("INSERT INTO transfer VALUES (?)", (number,))

    until = time.monotonic() + seconds
    while time.monotonic() < until:
        number = who * 1_000_000 + len(done)
        bank.run(transfer)
        done.append(number)
print(json.dumps(done))
"""


async def kill_leaders(cluster: LocalCluster, seconds: float, pause: float) -> int:
    """Kill the database's leader every `pause` seconds, and start it again."""
    kills = 0
    until = time.monotonic() + seconds
    async with quorate.AsyncClient(cluster.url, timeout=30) as client:
        bank = client.database("bank")
        while time.monotonic() < until:
            await bank.execute("UPDATE account SET balance = balance WHERE id = 0")
            router = client._databases
            assert isinstance(router, ClusterRouter)
            address = router._routes["bank"].leader
            leader = next(node for node in cluster.nodes if node.address == address)
            leader.kill()
            kills += 1
            await asyncio.sleep(pause / 2)
            leader.start()
            await asyncio.sleep(pause / 2)
    return kills


@pytest.mark.soak
@pytest.mark.timeout(600)
def test_no_transfer_is_lost_or_done_twice(cluster: LocalCluster) -> None:
    processes, seconds = 8, 60.0
    with quorate.Client(cluster.url, timeout=30) as client:
        bank = client.database("bank")
        bank.batch(
            [
                "CREATE TABLE account(id INTEGER PRIMARY KEY, balance INTEGER)",
                "CREATE TABLE transfer(number INTEGER PRIMARY KEY)",
            ]
        )
        rows = [(each, BALANCE) for each in range(ACCOUNTS)]
        bank.executemany("INSERT INTO account VALUES (?, ?)", rows)
        bankers = [
            subprocess.Popen(
                [sys.executable, "-c", BANKER, cluster.url, str(who), str(seconds)],
                stdout=subprocess.PIPE,
            )
            for who in range(processes)
        ]
        kills = asyncio.run(kill_leaders(cluster, seconds, 2.0))
        acknowledged = [number for each in bankers for number in json.loads(each.communicate()[0])]
        balances, numbers = bank.batch(
            ["SELECT sum(balance), min(balance) FROM account", "SELECT number FROM transfer"]
        )
        assert kills >= seconds / 4
        assert balances[0][0] == ACCOUNTS * BALANCE
        assert balances[0][1] >= 0
        assert sorted(row[0] for row in numbers) == sorted(acknowledged)
        assert len(acknowledged) > processes


def test_the_command_finds_a_copy_that_differs_and_the_status_names_its_file(
    cluster: LocalCluster,
) -> None:
    def command(*arguments: str) -> subprocess.CompletedProcess[str]:
        words = [sys.executable, "-m", "quorate", *arguments, "--url", cluster.url]
        return subprocess.run(words, capture_output=True, text=True, check=False)

    assert command("sql", "shop", "CREATE TABLE t AS SELECT 1 AS x").returncode == 0
    assert command("sql", "--check").returncode == 0
    with quorate.Client(cluster.url) as client:
        (about,) = client.databases()
    follower = next(node for node in cluster.nodes if node.address != about.leader)
    (path,) = follower.directory.glob("databases/*/*.db")
    follower.stop()
    with closing(connect(str(path))) as file:  # the checksums fit afterwards
        file.execute("UPDATE t SET x = 2")
    follower.start()
    asyncio.run(cluster.ready())
    checked = command("sql", "shop", "--check")
    assert checked.returncode == 1
    (finding,) = (line for line in checked.stdout.splitlines() if "differs" in line)
    assert follower.address in finding
    kept = finding.rpartition(" kept as ")[2]
    while kept not in command("status").stdout:
        pass  # the file is being written
    with closing(apsw.Connection(kept)) as file:
        assert file.execute("SELECT x FROM t").fetchall() == [(2,)]
