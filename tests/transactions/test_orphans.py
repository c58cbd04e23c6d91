"""Nodes end the branches of dead processes in their databases, without any worker."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import pytest
from tests.waiting import until

import quorate
from quorate import AsyncClient, Client, Credentials
from quorate.errors import TransactionExists
from quorate.local_cluster import LocalCluster
from quorate.store.transaction_keys import OWNERS, STORE

pytestmark = [pytest.mark.system, pytest.mark.slow]
ROOT = Credentials(user="root", password="a password")
PROGRAM = """
import signal, sys, quorate
from quorate.transactions.enlisting.own_databases import DatabaseBranch

url, method, calls, name = sys.argv[1:]
original, seen = getattr(DatabaseBranch, method), []

async def stopping(branch, *arguments):
    seen.append(branch)
    is_last = len(seen) == int(calls)
    result = await original(branch, *arguments) if method == "prepare" or not is_last else None
    if is_last:
        print("stopped", flush=True)
        signal.raise_signal(signal.SIGSTOP)
    return result

setattr(DatabaseBranch, method, stopping)
with quorate.Client(url) as client, client.transaction(name) as tx:
    for side in ("left", "right"):
        tx.enlist(client.database(side)).execute("INSERT INTO t VALUES (?)", [name])
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    started = LocalCluster(tmp_path_factory.mktemp("orphans"), 3, 0)
    started.start()
    try:
        asyncio.run(started.ready())
        with Client(started.url) as client:
            for side in ("left", "right"):
                client.database(side).execute("CREATE TABLE t(name)")
            client.accounts.add_user("root", ROOT.password)
            client.accounts.grant_role("root", "root")
            client.accounts.enable()
        yield started
    finally:
        started.stop()


@pytest.fixture
def client(cluster: LocalCluster) -> Iterator[Client]:
    with Client(cluster.url, credentials=ROOT, timeout=60) as opened:
        yield opened


def stopped_in(url: str, method: str, calls: int, name: str) -> subprocess.Popen[bytes]:
    """Return a process that is frozen after some prepares, or before some commit."""
    program = subprocess.Popen(
        [sys.executable, "-c", PROGRAM, url, method, str(calls), name],
        env=os.environ | {"QUORATE_USER": "root", "QUORATE_PASSWORD": ROOT.password},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )
    assert program.stdout is not None
    assert program.stdout.readline() == b"stopped\n"
    return program


def counts(client: Client, name: str) -> list[int]:
    """Count a transaction's rows by a write, which waits while a branch is prepared."""
    count = "UPDATE t SET name = name WHERE name = ?"
    return [client.database(side).execute(count, [name]).rowcount for side in ("left", "right")]


def problems(cluster: LocalCluster) -> str:
    async def ask() -> Any:
        async with AsyncClient(cluster.url, credentials=ROOT) as client:
            return await client.store.health()

    return "\n".join(each.text for each in asyncio.run(ask()).problems)


@pytest.mark.parametrize(
    ("method", "calls", "rows"), [("prepare", 1, 0), ("commit", 1, 1), ("commit", 2, 1)]
)
def test_the_branches_of_a_dead_process_end_as_decided(
    cluster: LocalCluster, client: Client, method: str, calls: int, rows: int
) -> None:
    name = f"{method}-{calls}"
    with stopped_in(cluster.url, method, calls, name) as program:
        program.kill()
    assert counts(client, name) == [rows, rows]
    until(lambda: not client.transactions.unfinished())
    try:
        with client.transaction(name):
            is_free = True
    except TransactionExists:
        is_free = False
    assert is_free == (not rows)


def test_a_process_that_wakes_up_can_not_commit(cluster: LocalCluster, client: Client) -> None:
    with stopped_in(cluster.url, "prepare", 2, "frozen") as program:
        try:
            assert counts(client, "frozen") == [0, 0]
        finally:
            program.send_signal(signal.SIGCONT)
        assert b"TransactionLost" in program.communicate(timeout=60)[1]
    assert counts(client, "frozen") == [0, 0]


def test_the_branch_of_a_living_process_stays(cluster: LocalCluster, client: Client) -> None:
    with stopped_in(cluster.url, "prepare", 2, "alive") as program:
        owners = list(client.kv.items(prefix=OWNERS))
        for owner in owners:
            client.kv.put(owner.key, owner.value)  # without its lease
        program.kill()
    until(lambda: "its process is alive" in problems(cluster))
    assert client.database("left").prepared() or client.database("right").prepared()
    for owner in owners:
        client.kv.delete(owner.key)
    assert counts(client, "alive") == [0, 0]


def test_only_a_branch_of_this_store_is_ended(cluster: LocalCluster, client: Client) -> None:
    with client.transaction() as tx:
        tx.enlist(client.database("left")).execute("SELECT 1")
    own = client.kv.get(STORE)
    assert own is not None
    names = {
        "left": f"q-{own.value.decode()}-{'0' * 26}-0",
        "right": f"q-{'0' * 12}-{'0' * 26}-0",
        "third": "of another coordinator",
    }
    for database, name in names.items():
        transaction = client.database(database).transaction()
        transaction.execute("CREATE TABLE more(x)")
        assert transaction.prepare(name)
    until(lambda: problems(cluster).count("does not have its decision") == 2)
    until(lambda: client.database("left").prepared() is None)
    logs = "".join((node.directory / "log.jsonl").read_text() for node in cluster.nodes)
    for database in ("right", "third"):
        assert names[database] in problems(cluster)
        assert names[database] in logs
        client.database(database).commit_prepared(names[database])
    until(lambda: not problems(cluster))


def test_a_store_in_a_directory_ends_its_branches(tmp_path_factory: pytest.TempPathFactory) -> None:
    url = f"file:{tmp_path_factory.mktemp('store')}/store"
    with quorate.Client(url) as client:
        for side in ("left", "right"):
            client.database(side).execute("CREATE TABLE t(name)")
    with stopped_in(url, "commit", 1, "embedded") as program:
        program.kill()
    with quorate.Client(url, timeout=60) as client:
        assert counts(client, "embedded") == [1, 1]
