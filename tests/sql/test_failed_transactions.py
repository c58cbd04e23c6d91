"""What is left of a transaction after a statement, and after one or its commit has failed."""

from __future__ import annotations

import asyncio
import sqlite3
from contextlib import closing, suppress

import pytest
from tests.conformance.cluster import Cluster

from quorate.errors import StatementFailed, Unavailable
from quorate.sql.client.database import TRIES_AFTER_CONFLICT, Transaction
from quorate.sql.requests import ROLLED_BACK

pytestmark = pytest.mark.slow

TABLES = (
    "CREATE TABLE shelf(id INTEGER PRIMARY KEY ON CONFLICT ROLLBACK)",
    "CREATE TABLE book(shelf REFERENCES shelf DEFERRABLE INITIALLY DEFERRED)",
    "INSERT INTO shelf VALUES (1)",
)


def test_a_failed_commit_frees_the_database_and_fails_again() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            database = client.database("shop")
            await database.batch(TABLES)
            transaction = database.transaction()
            await transaction.execute("INSERT INTO book VALUES (9)")
            for _ in range(2):
                with pytest.raises(StatementFailed, match="FOREIGN KEY"):
                    await transaction.commit()
            async with asyncio.timeout(1):  # virtual time
                await database.execute("INSERT INTO book VALUES (1)")

    Cluster().run(test)


def test_a_function_that_rolls_itself_back_is_not_repeated_until_the_timeout() -> None:
    calls = []

    async def add_again(transaction: Transaction) -> None:
        calls.append(transaction)
        with suppress(StatementFailed):
            await transaction.execute("INSERT INTO shelf VALUES (1)")

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.database("shop").batch(TABLES)
            with pytest.raises(StatementFailed, match="rolled back") as raised:
                await client.database("shop").run(add_again)
            assert "UNIQUE" in str(raised.value.__cause__)

    Cluster().run(test)
    assert len(calls) == TRIES_AFTER_CONFLICT


def test_a_first_statement_that_cannot_be_sent_begins_nothing() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client, client.database("shop").transaction() as open_one:
            with pytest.raises(UnicodeError):
                await open_one.execute("SELECT ?", ["\ud800"])
            assert (await open_one.execute("SELECT 1")).scalar() == 1

    Cluster().run(test)


def test_a_transaction_that_has_only_waited_has_no_unknown_outcome() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as other, cluster.client(timeout=2) as client:
            await client.database("shop").batch(TABLES)
            async with other.database("shop").transaction() as holder:
                await holder.execute("INSERT INTO book VALUES (1)")
                with pytest.raises(Unavailable):
                    await client.database("shop").run(lambda each: each.execute("SELECT 1"))

    Cluster().run(test)


def test_a_first_statement_that_was_unavailable_is_never_committed() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as other, cluster.client(timeout=2) as client:
            database = client.database("shop")
            await database.batch(TABLES)
            async with database.transaction() as transaction:
                async with other.database("shop").transaction() as holder:
                    await holder.execute("SELECT 1")
                    with pytest.raises(Unavailable):
                        await transaction.execute("INSERT INTO book VALUES (1)")
                await transaction.execute("INSERT INTO book VALUES (1)")
            assert (await database.execute("SELECT count(*) FROM book")).scalar() == 1

    Cluster().run(test)


def test_a_function_that_has_worked_for_longer_than_the_timeout_is_repeated() -> None:
    calls = []

    async def work(transaction: Transaction) -> None:
        calls.append(transaction)
        if len(calls) == 1:
            await asyncio.sleep(60)  # virtual time
            raise StatementFailed("its node is gone", ROLLED_BACK)

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.database("shop").run(work)

    Cluster().run(test)
    assert len(calls) == 2


def test_statements_see_the_counters_of_earlier_ones_as_in_a_file() -> None:
    counters = "SELECT last_insert_rowid(), changes(), total_changes()"
    statements = (
        "INSERT INTO job VALUES (7, 0), (8, 0)",
        counters,
        "INSERT INTO job VALUES (last_insert_rowid() + 1, CHANGES ())",
        "UPDATE job SET state = state + 1",
        "SELECT last_insert_rowid()",
        counters,
        "DELETE FROM job WHERE id = 0",
        counters,
        "INSERT INTO job VALUES (7, changes())",
        "SELECT * FROM job",
    )
    table = "CREATE TABLE job(id INTEGER PRIMARY KEY, state)"

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.database("jobs").execute(table)
            async with client.database("jobs").transaction() as transaction:
                for text in statements:
                    try:
                        expected = file.execute(text).fetchall()
                    except sqlite3.IntegrityError:
                        with pytest.raises(StatementFailed, match="UNIQUE"):
                            await transaction.execute(text)
                    else:
                        assert list(map(tuple, await transaction.execute(text))) == expected

    with closing(sqlite3.connect(":memory:")) as file:
        file.execute(table)
        Cluster().run(test)


def test_parameters_may_have_keys_that_name_no_placeholder() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            found = await client.database("shop").execute("SELECT :name", {"name": "a", 0: "b"})
            assert found.scalar() == "a"

    Cluster().run(test)
