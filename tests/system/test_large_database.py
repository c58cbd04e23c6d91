"""A database far larger than the memory of its nodes is loaded, read and saved."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

import quorate
import quorate.sql
from quorate.errors import LimitExceeded
from quorate.local_cluster import LocalCluster

pytestmark = [pytest.mark.system, pytest.mark.soak]
ROWS = 1_000_000
TEXT_BYTES = 1_000
MEMORY_BYTES_MAX = 600 * 1024 * 1024
NUMBERS = f"WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n LIMIT {ROWS}) "


def peak_bytes(process: int) -> int:
    """Return the most memory that a process has used so far."""
    for line in Path(f"/proc/{process}/status").read_text().splitlines():
        if line.startswith("VmHWM:"):
            return int(line.split()[1]) * 1024
    raise AssertionError


def running(cluster: LocalCluster) -> list[int]:
    return [node.process.pid for node in cluster.nodes if node.process is not None]


@pytest.mark.timeout(1200)
def test_a_gigabyte_goes_in_and_out_with_little_memory(
    cluster: LocalCluster, tmp_path: Path
) -> None:
    with closing(sqlite3.connect(tmp_path / "large.db")) as file:
        file.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, text)")
        file.execute(f"{NUMBERS} INSERT INTO t SELECT x, hex(randomblob({TEXT_BYTES // 2})) FROM n")
        file.commit()
    with quorate.Client(cluster.url, timeout=60) as client:
        shop = client.database("shop")
        assert shop.load(tmp_path / "large.db") == ROWS
        assert sum(len(rows) for rows in shop.batches("SELECT * FROM t")) == ROWS
        assert shop.save(tmp_path / "saved.db") > ROWS * TEXT_BYTES
        with pytest.raises(LimitExceeded, match="the limit is"):
            shop.execute("INSERT INTO t VALUES (0, ?)", [bytes(100_000_000)])
    assert max(map(peak_bytes, running(cluster))) < MEMORY_BYTES_MAX


@pytest.mark.timeout(1200)
def test_a_table_of_ten_million_rows_is_rebuilt_within_a_gibibyte(
    cluster: LocalCluster, tmp_path: Path
) -> None:
    rows = 10 * ROWS
    with closing(sqlite3.connect(tmp_path / "large.db")) as file:
        file.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, name)")
        numbers = NUMBERS.replace(str(ROWS), str(rows))
        file.execute(f"{numbers} INSERT INTO t SELECT x, hex(randomblob(30)) FROM n")
        file.commit()
    with quorate.Client(cluster.url, timeout=60) as client:
        client.database("shop").load(tmp_path / "large.db")
        with closing(quorate.sql.connect(f"{cluster.url}/shop")) as connection:
            connection.executescript(
                "BEGIN; CREATE TABLE new(id INTEGER PRIMARY KEY, name TEXT NOT NULL, age); "
                "INSERT INTO new SELECT id, name, id % 90 FROM t; DROP TABLE t; "
                "ALTER TABLE new RENAME TO t; CREATE INDEX by_age ON t(age); COMMIT"
            )
            assert connection.execute("SELECT count(age) FROM t").fetchall() == [(rows,)]
        assert [copy.is_equal for copy in client.database("shop").check()] == [True] * 3
    peaks = list(map(peak_bytes, running(cluster)))
    assert max(peaks) < 1 << 30, peaks
