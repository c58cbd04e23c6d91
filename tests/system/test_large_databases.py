"""Large tables are read with little memory, and loaded while nodes die."""

from __future__ import annotations

import asyncio
import os
import re
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

import quorate
from quorate.local_cluster import LocalCluster

pytestmark = [pytest.mark.system, pytest.mark.soak]
ROWS_AT_ONCE = 200_000
ROWS = 15 * ROWS_AT_ONCE
FILL = (
    f"WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n LIMIT {ROWS_AT_ONCE}) "
    "INSERT INTO t(name, price) SELECT 'article number ' || x, x / 7.0 FROM n"
)
GROWTH_BYTES_MAX = 32 * 1024 * 1024


def memory_of(process: int) -> int:
    """Return the resident memory of a process in bytes."""
    status = Path(f"/proc/{process}/status").read_text()
    found = re.search(r"VmRSS:\s+(\d+) kB", status)
    assert found is not None
    return int(found[1]) * 1024


def test_neither_the_client_nor_the_node_needs_more_memory_for_more_rows(tmp_path: Path) -> None:
    cluster = LocalCluster(tmp_path, 1, 0)
    cluster.start()
    try:
        asyncio.run(cluster.ready())
        processes = (os.getpid(), cluster.nodes[0].pid)
        with quorate.Client(cluster.url, timeout=60) as client:
            database = client.database("shop")
            database.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, name, price)")
            for _ in range(ROWS // ROWS_AT_ONCE):
                database.execute(FILL)
            begun: list[int] = []
            growth = 0
            for number, _ in enumerate(database.stream("SELECT * FROM t"), 1):
                if number == ROWS_AT_ONCE:
                    begun = list(map(memory_of, processes))
                elif number % ROWS_AT_ONCE == 0:
                    now = map(memory_of, processes)
                    growth = max(growth, *(new - old for new, old in zip(now, begun, strict=True)))
            assert number == ROWS
            assert growth < GROWTH_BYTES_MAX
    finally:
        cluster.stop()


def test_a_load_goes_on_when_the_leader_dies(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "old.db")) as file:
        file.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, name, price)")
        file.execute(FILL)
        file.execute("CREATE INDEX by_name ON t(name)")
        file.commit()
    cluster = LocalCluster(tmp_path / "cluster", 3, 0)
    killed: list[str] = []

    def kill_leader(done: int, total: int) -> None:
        if not killed and done * 3 > total:
            leader = next(node for node in cluster.nodes if node.address == leads)
            leader.kill()
            killed.append(leader.name)

    cluster.start()
    try:
        asyncio.run(cluster.ready())
        with quorate.Client(cluster.url, timeout=30) as client:
            database = client.database("shop")
            database.batch(["CREATE TABLE t(x)", "DROP TABLE t"])
            about = database.about()
            assert about is not None
            leads = about.leader
            assert database.load(tmp_path / "old.db", on_progress=kill_leader) == ROWS_AT_ONCE
            assert killed
            found = database.execute("SELECT count(*), sum(id), count(DISTINCT name) FROM t")
            assert tuple(found[0]) == (
                ROWS_AT_ONCE,
                ROWS_AT_ONCE * (ROWS_AT_ONCE + 1) // 2,
                ROWS_AT_ONCE,
            )
    finally:
        cluster.stop()
