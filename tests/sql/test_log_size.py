"""Readers can't make SQLite's own log grow without bound."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
from tests.conformance.cluster import Cluster, within

from quorate.errors import StatementFailed, Unavailable
from quorate.sql.client.connection import DatabaseConnection
from quorate.sql.client.database import Database
from quorate.sql.server.reading import log_limit

pytestmark = pytest.mark.slow

LIMIT = 1024 * 1024
COUNT = "SELECT count(*) FROM t"
MANY = (
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 9000) SELECT i FROM n, t"
)


class Shop:
    """A small database, whose writes add about 100 KB to the log in each second."""

    def __init__(self, database: Database, log: Path) -> None:
        self.database = database
        self.log = log

    async def write(self, seconds: int) -> int:
        """Write for so long, and return the largest size of the leader's log."""
        largest = 0
        for _ in range(4 * seconds):
            with within(0.5):
                await self.database.execute("UPDATE t SET v = randomblob(15000)")
                await self.database.execute(COUNT)
            largest = max(largest, self.log.stat().st_size)
            await asyncio.sleep(0.25)
        return largest

    async def begin(self, connection: DatabaseConnection | None = None) -> DatabaseConnection:
        connection = connection or DatabaseConnection(self.database)
        await connection.run("BEGIN")
        await connection.run(COUNT)
        return connection


@pytest.fixture
def run(monkeypatch: pytest.MonkeyPatch) -> Callable[[Callable[[Shop], Awaitable[None]]], None]:
    monkeypatch.setattr(log_limit, "LOG_BYTES_MAX", LIMIT)

    def run(test: Callable[[Shop], Awaitable[None]]) -> None:
        async def main(cluster: Cluster) -> None:
            async with cluster.client() as client:
                database = client.database("shop")
                await database.execute("CREATE TABLE t AS SELECT 1 AS v")
                await cluster.replicated(client)
                leader = await cluster.leader_of("databases")
                (copy,) = [
                    copy
                    for each in leader.node._parts.groups._sets.values()
                    if each.kind.name == "databases"
                    for copy in each.hosted.values()
                ]
                await test(Shop(database, Path(f"{copy.replica.path}-wal")))

        Cluster().run(main)

    return run


def test_transactions_that_overlap_all_succeed_and_leave_the_log_short(run) -> None:
    async def test(shop: Shop) -> None:
        async def read(delay: float) -> None:
            await asyncio.sleep(delay)
            connection = DatabaseConnection(shop.database)
            for _ in range(50):
                with within(1):
                    await shop.begin(connection)
                await asyncio.sleep(0.9 + delay / 10)
                await connection.run(COUNT)
                await connection.run("COMMIT")

        largest, *_ = await asyncio.gather(shop.write(45), read(0), read(0.3), read(0.6))
        assert largest < 1.5 * LIMIT

    run(test)


def test_a_silent_transaction_is_ended_only_once_the_log_is_too_long(run) -> None:
    async def test(shop: Shop) -> None:
        silent = await shop.begin()
        await shop.write(2)
        await asyncio.sleep(3 * log_limit.SILENCE_SECONDS)
        await silent.run(COUNT)
        assert await shop.write(45) < 2.5 * LIMIT
        with pytest.raises(StatementFailed, match="idle while others wrote"):
            await silent.run(COUNT)

    run(test)


def test_a_silent_stream_is_ended_once_the_log_is_too_long(run) -> None:
    async def test(shop: Shop) -> None:
        rows = aiter(shop.database.stream(MANY))
        await anext(rows)
        assert await shop.write(75) < 5 * LIMIT
        with pytest.raises(Unavailable, match="idle for 30 s during heavy writes"):
            _ = [row async for row in rows]

    run(test)


def test_a_long_transaction_that_works_goes_on_and_delays_others_only_briefly(run) -> None:
    async def test(shop: Shop) -> None:
        report, waits = await shop.begin(), 0
        writing = asyncio.create_task(shop.write(45))
        while not writing.done():
            await report.run(COUNT)
            begun = asyncio.get_running_loop().time()
            with within(log_limit.HOLD_SECONDS + 0.5):
                await (await shop.begin()).run("COMMIT")
            waits += asyncio.get_running_loop().time() - begun > 1
            await asyncio.sleep(1)
        assert 0 < waits <= (await writing // LIMIT).bit_length()

    run(test)


def test_nobody_waits_or_is_ended_in_vain_while_a_snapshot_keeps_the_log(run, tmp_path) -> None:
    async def test(shop: Shop) -> None:
        async with await shop.database.snapshot() as snapshot:
            silent = await shop.begin()
            for _ in range(25):
                await shop.write(1)
                with within(0.5):
                    await (await shop.begin()).run("COMMIT")
            await silent.run(COUNT)
            await silent.run("COMMIT")
            await snapshot.save(tmp_path / "saved")
        await shop.write(1)
        assert shop.log.stat().st_size < LIMIT

    run(test)


def test_readers_that_never_pause_are_ended_at_the_hard_limit(run, monkeypatch) -> None:
    monkeypatch.setattr(log_limit, "HARD_LIMIT_FACTOR", 2)

    async def read_for_ever(report: DatabaseConnection) -> None:
        while True:
            await report.run(COUNT)
            await asyncio.sleep(1)

    async def test(shop: Shop) -> None:
        reading = asyncio.create_task(read_for_ever(await shop.begin()))
        assert await shop.write(45) < 2.5 * LIMIT
        with pytest.raises(StatementFailed, match="run it again"):
            await reading

    run(test)
