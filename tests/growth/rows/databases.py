"""SQL databases: statements, changes, files, and the background work of their copies."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest
from tests.growth.row import Row, Run, at_once, grows, stays
from tests.sql.test_damaged_copies import scrub

from quorate.sql.client.connection import DatabaseConnection
from quorate.sql.client.database import Database
from quorate.sql.server.hosted import Databases
from quorate.sql.server.reading import change_feed

PACKAGES = ("sql",)
NUMBERS = "WITH RECURSIVE n(i) AS (SELECT ?1 UNION ALL SELECT i + 1 FROM n WHERE i < ?2 - 1)"
INSERT = f"{NUMBERS} INSERT INTO t(k, v) SELECT i, printf('%0100d', i) FROM n"
PLAIN = "(k INTEGER PRIMARY KEY, v)"
SETTLE_SECONDS = 0.5
"""In virtual time: the followers have applied all by then."""
SLEEP_SECONDS = 15
"""By then the copies have closed their files, and SQLite's logs are gone."""


async def table(run: Run, rows: int, shape: str = PLAIN) -> Database:
    shop = run.client.database("shop")
    await shop.execute(f"CREATE TABLE t{shape}")
    if rows:
        await shop.execute(INSERT, (0, rows))
    await asyncio.sleep(SETTLE_SECONDS)
    return shop


def on_all_rows(work: Callable[[Database, Run], Awaitable[object]]) -> Row:
    """Make a row whose work is about all rows of a table."""

    async def row(run: Run) -> None:
        shop = await table(run, run.size)
        await asyncio.sleep(SLEEP_SECONDS)
        with run.measured():
            await work(shop, run)
            await asyncio.sleep(SETTLE_SECONDS)

    return grows(600)(row)  # both sizes fit into the cache of SQLite


def on_few_rows(*statements: str, shape: str = PLAIN, quick: bool = False) -> Row:
    """Make a row whose statements are about few rows of a large table."""

    async def row(run: Run) -> None:
        connection = DatabaseConnection(await table(run, run.size, shape))
        with run.measured():
            for statement in statements:
                await connection.run(statement)
            await asyncio.sleep(SETTLE_SECONDS)

    return stays(2_000, quick=quick)(row)


FEW = (
    "UPDATE t SET v = 1 WHERE k = 7",
    "REPLACE INTO t(k, v) VALUES (8, 1)",
    "INSERT INTO t(k, v) VALUES (9, 1) ON CONFLICT DO UPDATE SET v = 2",
    "DELETE FROM t WHERE k = 10",
    "SELECT v FROM t WHERE k = 11",
)
changing_few_rows = on_few_rows(*FEW)
changing_few_rows_with_hidden_rowids = on_few_rows(*FEW, shape="(k PRIMARY KEY, v)")
changing_few_rows_without_rowids = on_few_rows(*FEW, shape="(k PRIMARY KEY, v) WITHOUT ROWID")
changing_few_rows_with_a_virtual_column = on_few_rows(
    *FEW, shape="(k PRIMARY KEY, v, g AS (k + 1)) WITHOUT ROWID", quick=True
)
changing_few_rows_of_a_text_index = on_few_rows(
    "CREATE VIRTUAL TABLE words USING fts5(body)", "INSERT INTO words VALUES ('one')"
)
changing_the_schema_of_a_large_table = on_few_rows(
    "ALTER TABLE t ADD w", "ALTER TABLE t RENAME w TO x", "ALTER TABLE t RENAME TO u", "VACUUM"
)
rolling_back_a_change_of_the_schema = on_few_rows(
    "BEGIN", "SAVEPOINT s", "ALTER TABLE t RENAME TO u", "ROLLBACK TO s", FEW[0], "COMMIT"
)


async def stream(shop: Database, run: Run) -> None:
    assert len([row async for row in shop.stream("SELECT * FROM t")]) == run.size


async def save_and_load(shop: Database, run: Run) -> None:
    await shop.save(run.directory / "saved.db")
    await shop.load(run.directory / "saved.db", replace=True)


async def back_up_and_restore(_: Database, run: Run) -> None:
    backups = run.client.backups(run.directory / "backups")
    await backups.save()
    await backups.restore_database("shop", replace=True)


async def replace_a_copy(_: Database, run: Run) -> None:
    node = run.cluster.nodes[0]
    (copy,) = node.node.service(Databases).all.hosted.values()
    node.process.loop.call_soon(lambda: copy.replica.wake().found_damage("a test says so"))
    await asyncio.sleep(SETTLE_SECONDS)
    await run.cluster.replicated(run.client)


inserting_rows = on_all_rows(lambda shop, run: shop.execute(INSERT, (run.size, 2 * run.size)))
updating_rows = on_all_rows(lambda shop, _: shop.execute("UPDATE t SET v = k"))
deleting_rows = on_all_rows(lambda shop, _: shop.execute("DELETE FROM t"))
indexing_rows = on_all_rows(lambda shop, _: shop.execute("CREATE INDEX i ON t(v)"))
reading_rows = on_all_rows(lambda shop, _: shop.execute("SELECT * FROM t"))
streaming_rows = on_all_rows(stream)
saving_and_loading = on_all_rows(save_and_load)
backing_up_and_restoring = on_all_rows(back_up_and_restore)
comparing_copies = on_all_rows(lambda shop, _: shop.check())
scrubbing = on_all_rows(lambda _, run: scrub(run.cluster.nodes[0]))
replacing_a_damaged_copy = on_all_rows(replace_a_copy)


@grows(2_000, flat=("left",))
async def dropping_a_database(run: Run) -> None:
    with run.measured():
        await (await table(run, run.size)).drop()
        await asyncio.sleep(SETTLE_SECONDS)


# A few hundred rows fit into one page, so each commit writes less than it ever does later.
@grows(2_000)
async def writing_at_once(run: Run) -> None:
    shop = await table(run, 0)
    with run.measured():
        await at_once((shop.execute(INSERT, (n, n + 1)) for n in range(run.size)), run.size)


@grows(20)
async def transactions_that_wait_for_each_other(run: Run) -> None:
    shop = await table(run, 1)
    with run.measured():
        await at_once(shop.run(lambda each: each.execute(FEW[1])) for _ in range(run.size))


@grows(50)
async def statements_and_savepoints_of_one_transaction(run: Run) -> None:
    connection = DatabaseConnection(await table(run, 0))
    with run.measured():
        for number in range(run.size):
            await connection.run(f"SAVEPOINT s{number}")
            await connection.run(INSERT, ((number, number + 1),))
        await connection.commit()
        # A commit is answered once the logs have it. A read waits until the file has it too.
        await connection.run("SELECT count(*) FROM t")


@grows(500, quick=True)
async def catching_up_with_changes(run: Run) -> None:
    shop, part = await table(run, 0), 100
    position = await shop.position()
    for first in range(0, run.size, part):
        await shop.execute(INSERT, (first, first + part))
    with run.measured(), pytest.MonkeyPatch.context() as patch:
        patch.setattr(change_feed, "PART_MAX", part)
        told = []
        while len(told) < run.size:
            changes, position = await shop.poll_changes("t", position)
            told += [change.after["k"] for change in changes]
    assert told == list(range(run.size))


@stays(30)
async def writing_beside_many_tables(run: Run) -> None:
    shop = await table(run, 20)
    await shop.batch([f"CREATE TABLE other{n}{PLAIN}" for n in range(run.size)])
    await shop.execute(FEW[1])
    await asyncio.sleep(SETTLE_SECONDS)
    with run.measured():
        for statement in FEW * 4:
            await shop.execute(statement)


async def many_databases(run: Run) -> None:
    await at_once(run.client.database(f"{n}").execute("CREATE TABLE t(x)") for n in range(run.size))
    await asyncio.sleep(SLEEP_SECONDS)


@grows(2)
async def listing_databases(run: Run) -> None:
    await many_databases(run)
    with run.measured():
        assert len(await run.client.databases()) == run.size


@stays(2)
async def writing_beside_many_databases(run: Run) -> None:
    await many_databases(run)
    with run.measured():
        for _ in range(10):
            await run.client.database("0").execute("INSERT INTO t VALUES (1)")
