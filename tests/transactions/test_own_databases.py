"""Databases of the cluster take part in transactions by two-phase commit."""

from __future__ import annotations

import asyncio
import os
import sqlite3
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from operator import methodcaller
from pathlib import Path

import pytest
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import create_async_engine
from tests.shared_servers import SharedServers
from tests.waiting import until

from quorate import AsyncClient, Client
from quorate.errors import (
    BranchRefused,
    InvalidRequest,
    OutcomeUnknown,
    StatementFailed,
    TransactionConflict,
)
from quorate.sql.client.database import Database
from quorate.sql.requests import End
from quorate.sql.server.writing import timeouts
from quorate.store.compare import version
from quorate.transactions.enlisting import enlistments

NAMES = [f"{side}-{os.getpid()}" for side in ("left", "right")]
ADD = "INSERT INTO t VALUES (?)"


@pytest.fixture(params=["memory", "file", "quorate"])
def client(
    request: pytest.FixtureRequest, shared_servers: SharedServers, tmp_path: Path
) -> Iterator[Client]:
    urls = {"memory": "memory:", "file": f"file:{tmp_path}/store"}
    with Client(urls.get(request.param) or shared_servers.cluster()) as client:
        for name in NAMES:
            client.database(name).batch(
                ["CREATE TABLE IF NOT EXISTS t(x INTEGER PRIMARY KEY)", "DELETE FROM t"]
            )
        yield client


def rows(client: Client) -> list[list[int]]:
    return [[row[0] for row in client.database(name).execute("SELECT x FROM t")] for name in NAMES]


def test_two_databases_commit_together(client: Client) -> None:
    with client.transaction() as tx:
        for name in NAMES:
            tx.enlist(client.database(name)).execute(ADD, [1])
    with client.transaction() as tx:
        tx.enlist(client.database(NAMES[0])).execute(ADD, [2])
    assert rows(client) == [[1, 2], [1]]


def test_two_databases_are_undone_together(client: Client) -> None:
    with pytest.raises(StatementFailed, match="UNIQUE"), client.transaction() as tx:
        first, second = (tx.enlist(client.database(name)) for name in NAMES)
        first.execute(ADD, [1])
        second.execute(ADD, [1])
        second.execute(ADD, [1])
    assert rows(client) == [[], []]
    assert tx.id not in {each.id for each in client.transactions.unfinished()}


@pytest.mark.parametrize("end", [methodcaller("commit"), methodcaller("prepare", "mine")])
def test_a_branch_can_not_be_committed_alone(client: Client, end) -> None:
    with pytest.raises(InvalidRequest, match="alone"), client.transaction() as tx:
        first, second = (tx.enlist(client.database(name)) for name in NAMES)
        first.execute(ADD, [1])
        second.execute(ADD, [1])
        end(second)
    assert rows(client) == [[], []]


def test_the_block_of_a_branch_leaves_its_end_to_the_transaction(client: Client) -> None:
    for x in (0, 3):
        with suppress(TransactionConflict), client.transaction() as tx:
            for name in NAMES:
                with tx.enlist(client.database(name)) as branch:
                    branch.execute(ADD, [x])
            tx.require(version("absent") == x)
    assert rows(client) == [[0], [0]]


@pytest.mark.parametrize("others", [0, 1])
def test_a_failed_block_of_a_branch_undoes_the_transaction(client: Client, others: int) -> None:
    with pytest.raises(BranchRefused, match="rolled it back"), client.transaction() as tx:
        for name in NAMES[:others]:
            tx.enlist(client.database(name)).execute(ADD, [1])
        with suppress(LookupError), tx.enlist(client.database(NAMES[1])) as branch:
            branch.execute(ADD, [1])
            raise LookupError
    assert rows(client) == [[], []]


def nothing() -> None:
    pass


@pytest.mark.parametrize("store", ["memory:engines", "memory:another"])
def test_an_engine_for_a_database_of_quorate_commits_in_two_phases(store: str) -> None:
    engine = create_engine("quorate:///memory:engines/shop")
    with Client(store) as client:
        with engine.begin() as connection:
            connection.exec_driver_sql("CREATE TABLE t (x)")
        for x in (0, 3):
            with suppress(TransactionConflict), client.transaction() as tx:
                tx.enlist(engine).exec_driver_sql(f"INSERT INTO t VALUES ({x})")
                with pytest.raises(InvalidRequest, match="alone"):
                    tx.enlist(engine).connection.commit()
                tx.run(nothing, undo=nothing)
                action = client.transactions.parts(tx.id)[0].action
                assert (action == "quorate:shop") == (store == "memory:engines")
                tx.require(version("absent") == x)
        with engine.begin() as connection:
            assert connection.exec_driver_sql("SELECT x FROM t").all() == [(0,)]
            connection.exec_driver_sql("DROP TABLE t")
    engine.dispose()


@pytest.fixture(params=["database", "engine"])
def shop(request: pytest.FixtureRequest, tmp_path: Path):
    """A client, its database, and a function that enlists this and runs a statement there."""
    url = f"memory:{tmp_path.name}"
    engine = create_engine(f"quorate:///{url}/shop", connect_args={"timeout": 3600})
    with Client(url) as client:
        database = client.database("shop")
        database.execute("CREATE TABLE t (x)")

        def run(tx, sql: str) -> None:
            if request.param == "engine":
                tx.enlist(engine).exec_driver_sql(sql)
            else:
                tx.enlist(database).execute(sql)

        yield client, database, run
        engine.dispose()


def test_a_branch_that_has_only_read_keeps_the_lock_until_the_decision(shop, monkeypatch) -> None:
    client, database, run = shop
    ask, waiting = Database._ask_in_transaction, []

    async def watched(self, number, statements, end, **named):
        results = await ask(self, number, statements, end, **named)
        if end is End.PREPARE:
            waiting.append(await self.prepared())
        return results

    monkeypatch.setattr(Database, "_ask_in_transaction", watched)
    with client.transaction() as tx:
        run(tx, "SELECT * FROM t")
        tx.put("paid", "yes")
    assert [tx.id in name for name in filter(None, waiting)] == [True]
    assert database.prepared() is None
    database.execute("INSERT INTO t VALUES (1)")


def test_a_branch_is_not_idle_while_its_body_does_something_else(shop, monkeypatch) -> None:
    client, database, run = shop
    monkeypatch.setattr(enlistments, "KEEP_ALIVE_SECONDS", 0.01)
    keep_alive, answered = Database._keep_alive, []

    async def counted(self, number):
        await keep_alive(self, number)
        answered.append(number)

    monkeypatch.setattr(Database, "_keep_alive", counted)
    watch, idle_since = timeouts.IdleTimeout.watch, set()

    def watched(self):
        idle_since.add(getattr(self._scheduler.current, "idle_since", None))
        watch(self)

    monkeypatch.setattr(timeouts.IdleTimeout, "watch", watched)
    with ThreadPoolExecutor() as pool, client.transaction() as tx:
        run(tx, "INSERT INTO t VALUES (1)")
        other = pool.submit(database.execute, "INSERT INTO t VALUES (2)")
        idle_since.clear()
        until(lambda: len(answered) > 5 and len(idle_since) > 5)
        run(tx, "INSERT INTO t VALUES (3)")
    other.result()
    assert [x for (x,) in database.execute("SELECT x FROM t")] == [1, 3, 2]


def test_the_timeout_ends_the_wait_for_another_writer(tmp_path: Path) -> None:
    url, is_over = f"memory:{tmp_path.name}", threading.Event()
    engine = create_engine(f"quorate:///{url}/shop", connect_args={"timeout": 3600})
    with Client(url) as client, client.database("shop").transaction() as writer:
        writer.execute("CREATE TABLE t (x)")

        def stay_busy() -> None:
            while not is_over.wait(0.1):
                writer.execute("SELECT 1")

        with ThreadPoolExecutor() as pool:
            busy = pool.submit(stay_busy)
            try:
                with pytest.raises(TimeoutError), client.transaction(timeout=0.3) as tx:
                    tx.enlist(engine)
            finally:
                is_over.set()
            busy.result()
    engine.dispose()


def test_a_commit_without_an_answer_is_not_reported_as_refused(shop, monkeypatch) -> None:
    client, database, run = shop
    ask = Database._ask_in_transaction

    async def unanswered(self, number, statements, end, **named):
        results = await ask(self, number, statements, end, **named)
        if end is End.COMMIT:
            raise OutcomeUnknown("no answer")
        return results

    monkeypatch.setattr(Database, "_ask_in_transaction", unanswered)
    with pytest.raises(OutcomeUnknown), client.transaction() as tx:
        run(tx, "INSERT INTO t VALUES (1)")
    assert database.execute("SELECT x FROM t").scalar() == 1


def test_an_async_engine_takes_part_with_undo(tmp_path: Path) -> None:
    url = f"memory:{tmp_path.name}"

    async def main() -> None:
        engine = create_async_engine(f"quorate:///{url}/shop")
        async with AsyncClient(url) as client:
            await client.database("shop").execute("CREATE TABLE t (x INTEGER PRIMARY KEY)")
            for x in (0, 3):
                with suppress(TransactionConflict):
                    async with client.transaction() as tx:
                        connection = await tx.enlist(engine, undo=True)
                        await connection.exec_driver_sql(ADD, (x,))
                        await connection.commit()
                        tx.require(version("absent") == x)
            assert list(await client.database("shop").execute("SELECT x FROM t")) == [(0,)]
            await engine.dispose()

    asyncio.run(main())


ONE = "INSERT INTO t VALUES (1)"


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("SAVEPOINT s", [ONE, ONE, "RELEASE s"]),
        ("SAVEPOINT s", [f"{ONE}; {ONE}; RELEASE s"]),
        ("DELETE FROM t; SAVEPOINT s", [ONE]),
        (f"SAVEPOINT s; {ONE}; {ONE}", []),
        ("SAVEPOINT 's'", [ONE]),
    ],
)
def test_keys_follow_the_savepoints_that_have_really_run(client: Client, before, after) -> None:
    with client.transaction() as tx:
        branch = tx.enlist(client.database(NAMES[0]))
        with suppress(StatementFailed):
            branch.execute(before)
        tx.put(NAMES[0], "paid")
        with suppress(StatementFailed):
            branch.batch(after or ["SELECT 1"])
        assert len(branch.batch(["SELECT 1", "ROLLBACK TO s", "INSERT INTO t VALUES (2)"])) == 3
    assert (rows(client), client.kv.get(NAMES[0])) == ([[2], []], None)


def test_a_rollback_that_may_not_have_run_undoes_the_transaction(client: Client) -> None:
    with pytest.raises(BranchRefused, match="on its own"), client.transaction() as tx:
        branch = tx.enlist(client.database(NAMES[0]))
        branch.execute("SAVEPOINT s")
        tx.put(NAMES[0], "paid")
        with suppress(StatementFailed):
            branch.execute(f"{ONE}; {ONE}; ROLLBACK TO s")
    assert (rows(client), client.kv.get(NAMES[0])) == ([[], []], None)


def roll_back(_connection, raw) -> None:
    raw.rollback()


def lose_a_conflict(_connection, raw) -> None:
    with suppress(sqlite3.IntegrityError):
        raw.execute("INSERT OR ROLLBACK INTO t (rowid) VALUES (1)")


def begin_again(_connection, raw) -> None:
    raw.rollback()
    raw.begin()


def commit_after_the_end(connection, raw) -> None:
    connection.rollback()
    raw.execute(ONE)
    raw.commit()


def set_autocommit(_connection, raw) -> None:
    raw.autocommit = True


@pytest.mark.parametrize("shop", ["engine"], indirect=True)
@pytest.mark.parametrize(
    "end", [roll_back, lose_a_conflict, begin_again, commit_after_the_end, set_autocommit]
)
def test_the_raw_connection_can_not_split_a_branch(shop, tmp_path: Path, end) -> None:
    client, database, _ = shop
    engine = create_engine(f"quorate:///memory:{tmp_path.name}/shop")
    with pytest.raises(InvalidRequest, match="branch"), client.transaction() as tx:
        connection = tx.enlist(engine)
        connection.exec_driver_sql(ONE)
        tx.put("paid", "yes")
        end(connection, raw := connection.connection.driver_connection)
        raw.execute("INSERT INTO t VALUES (2)")
    assert (list(database.execute("SELECT x FROM t")), client.kv.get("paid")) == ([], None)
    with engine.connect() as afterwards:
        assert afterwards.get_isolation_level() == "READ COMMITTED"
        afterwards.connection.driver_connection.execute(ONE)
    engine.dispose()


def test_tasks_that_enlist_a_database_at_once_share_its_branch() -> None:
    async def main() -> None:
        async with AsyncClient("memory:") as client, client.transaction() as tx:
            first, second = await asyncio.gather(*(tx.enlist(client.database("a")) for _ in "12"))
            assert first is second

    asyncio.run(main())


def test_a_savepoint_leaves_the_keys_of_a_task_that_was_started_before_it() -> None:
    async def mark_paid(tx, is_due: asyncio.Event) -> None:
        await is_due.wait()
        tx.put("paid", "yes")

    async def main() -> None:
        async with AsyncClient("memory:") as client:
            async with client.transaction() as tx:
                branch, is_due = await tx.enlist(client.database("a")), asyncio.Event()
                await branch.execute("SAVEPOINT payment")
                marking = asyncio.create_task(mark_paid(tx, is_due))
                await branch.execute("SAVEPOINT bonus")
                is_due.set()
                await marking
                await branch.execute("ROLLBACK TO bonus")
            assert await client.kv.get("paid")

    asyncio.run(main())


def test_a_prepare_that_violates_a_deferred_key_frees_the_database(monkeypatch) -> None:
    monkeypatch.setattr(timeouts, "IDLE_SECONDS", 3600)
    with Client("memory:") as client:
        database = client.database("a")
        database.execute("CREATE TABLE t (x PRIMARY KEY)")
        database.execute("CREATE TABLE child (x REFERENCES t DEFERRABLE INITIALLY DEFERRED)")
        branch = database.transaction()
        branch.execute("INSERT INTO child VALUES (9)")
        with pytest.raises(StatementFailed, match="FOREIGN KEY"):
            branch.prepare("order")
        database.execute("INSERT INTO t VALUES (1)")


def test_a_value_is_stored_as_it_was_when_it_was_put() -> None:
    with Client("memory:") as client:
        with client.transaction() as tx:
            tx.put("state", buffer := bytearray(b"paid"))
            buffer[:] = b"next"
        assert client.kv.get("state").value == b"paid"
