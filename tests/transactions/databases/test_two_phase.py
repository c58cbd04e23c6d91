"""Branches in databases that commit in two phases, with every driver."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import count

import pytest
from sqlalchemy import Connection, create_engine, text
from sqlalchemy.exc import DBAPIError, SQLAlchemyError
from sqlalchemy.orm import Session
from tests.transactions.databases.accounts import RAISE, autocommit, balances, execute, use
from tests.transactions.databases.conftest import engine_for, in_short
from tests.transactions.databases.servers import (
    HOW_TO_GET,
    MariaDb,
    PostgreSql,
    Server,
    is_installed,
)

from quorate.errors import BranchLost, BranchRefused, ConfigurationError, InvalidRequest
from quorate.transactions.databases.connections import AnyEngine, run, sync_engine
from quorate.transactions.databases.two_phase import (
    Branch,
    branches_in_doubt,
    check_two_phase,
    commit_branch,
    open_branch,
    rollback_branch,
)

pytestmark = pytest.mark.slow

DRIVERS = {
    "psycopg": "postgresql+psycopg",
    "psycopg2": "postgresql+psycopg2",
    "psycopg-async": "postgresql+psycopg",
    "asyncpg": "postgresql+asyncpg",
    "pymysql": "mysql+pymysql",
    "aiomysql": "mysql+aiomysql",
    "asyncmy": "mysql+asyncmy",
}
NUMBERS = count()


@pytest.fixture(params=in_short(DRIVERS))
def engine(request: pytest.FixtureRequest, databases: Callable[[str], str]) -> AnyEngine:
    """An engine for each driver."""
    is_async = request.param.endswith("async")
    return engine_for(databases(DRIVERS[request.param]), is_async=is_async)


@pytest.fixture
def name() -> str:
    """A name that no other branch has."""
    return f"test:{os.getpid()}.{next(NUMBERS)}"


async def prepared(engine: AnyEngine, name: str) -> tuple[Branch, str]:
    """Return a prepared branch that raised a balance, with its mark."""
    branch = await open_branch(engine, name)
    await execute(branch.connection, RAISE)
    vote = await branch.prepare(20)
    assert vote.prepared
    return branch, vote.mark


def test_two_branches_of_a_server_end_as_they_are_told(engine: AnyEngine, name: str) -> None:
    async def body() -> None:
        first, _ = await prepared(engine, f"{name}.1")
        second = await open_branch(engine, f"{name}.2")
        await execute(second.connection, "UPDATE account SET balance = 7 WHERE id = 2")
        await second.prepare(20)
        assert await balances(engine) == [0, 0]
        await asyncio.gather(first.commit(), second.rollback())
        assert await balances(engine) == [1, 0]

    use(engine, body)


def test_a_branch_that_seems_only_to_have_read_keeps_its_locks_until_the_end(
    engine: AnyEngine, name: str
) -> None:
    is_postgresql = engine.dialect.name == "postgresql"
    lock = "LOCK TABLE account" if is_postgresql else "SELECT * FROM account FOR UPDATE"

    async def body() -> None:
        branch = await open_branch(engine, name)
        await execute(branch.connection, lock)
        mark = (await branch.prepare(20)).mark
        assert await branches_in_doubt(engine, name) == [name]
        async with autocommit(engine) as other:
            with pytest.raises(DBAPIError):
                await execute(
                    other,
                    "DO 'BEGIN LOCK TABLE account NOWAIT; END'"
                    if is_postgresql
                    else "SELECT * FROM account FOR UPDATE NOWAIT",
                )
        await branch.commit()
        await commit_branch(engine, name, mark)

    use(engine, body)


def test_a_message_is_not_sent_before_the_decision(
    databases: Callable[[str], str], name: str
) -> None:
    engine = engine_for(databases("postgresql+asyncpg"))

    async def body() -> None:
        branch = await open_branch(engine, name)
        await execute(branch.connection, "SELECT pg_notify('moved', '30')")
        with pytest.raises(BranchRefused, match="NOTIFY"):
            await branch.prepare(20)

    use(engine, body)


def test_any_process_ends_a_prepared_branch_any_number_of_times(
    engine: AnyEngine, name: str
) -> None:
    async def body() -> None:
        branch, mark = await prepared(engine, f"{name}.1")
        await branch.abandon()
        assert await branches_in_doubt(engine, name) == [f"{name}.1"]
        for _ in range(2):
            await commit_branch(engine, f"{name}.1", mark)
        branch, mark = await prepared(engine, f"{name}.2")
        await branch.abandon()
        for _ in range(2):
            await rollback_branch(engine, f"{name}.2")
        assert await balances(engine) == [1, 0]
        assert await branches_in_doubt(engine, name) == []
        with pytest.raises(BranchLost, match=name):
            await commit_branch(engine, f"{name}.2", mark)

    use(engine, body)


def test_a_mark_proves_the_commit_also_after_later_branches(engine: AnyEngine, name: str) -> None:
    async def body() -> None:
        marks = []
        for number in range(3):
            branch, mark = await prepared(engine, f"{name}.{number}")
            marks.append(mark)
            await branch.commit()
        lost, mark = await prepared(engine, f"{name}.lost")
        await lost.rollback()
        for number, each in enumerate(marks):
            await commit_branch(engine, f"{name}.{number}", each)
        branch, _ = await prepared(engine, f"{name}.last")
        await branch.commit()
        with pytest.raises(BranchLost):
            await commit_branch(engine, f"{name}.lost", mark)

    use(engine, body)


def test_a_failed_statement_makes_the_branch_fail_or_is_as_if_it_never_ran(
    engine: AnyEngine, name: str
) -> None:
    async def body() -> None:
        branch = await open_branch(engine, name)
        await execute(branch.connection, RAISE)
        with pytest.raises(DBAPIError):
            await execute(branch.connection, "INSERT INTO account VALUES (2, 5)")
        if engine.dialect.name == "postgresql":
            with pytest.raises(BranchRefused):
                await branch.prepare(20)
            assert await balances(engine) == [0, 0]
        else:
            await branch.prepare(20)
            await branch.commit()
            assert await balances(engine) == [1, 0]

    use(engine, body)


def test_the_program_can_not_end_a_branch_by_itself(engine: AnyEngine, name: str) -> None:
    async def body() -> None:
        for end in (Connection.commit, lambda connection: connection.execute(text("COMMIT"))):
            branch = await open_branch(engine, f"{name}.1")
            await execute(branch.connection, RAISE)
            with pytest.raises(InvalidRequest, match="transaction"):
                await run(branch.connection, end)
            await branch.rollback()
        for end in (Connection.rollback, Connection.close):
            branch = await open_branch(engine, f"{name}.2")
            await execute(branch.connection, RAISE)
            await run(branch.connection, end)
            with suppress(InvalidRequest, SQLAlchemyError):
                await execute(branch.connection, RAISE)
            with pytest.raises(BranchRefused, match="rolled it back"):
                await branch.prepare(20)
        assert await balances(engine) == [0, 0]
        assert await branches_in_doubt(engine, name) == []

    use(engine, body)


def test_a_session_and_savepoints_leave_the_end_to_the_branch(engine: AnyEngine, name: str) -> None:
    def work(connection: Connection) -> None:
        with Session(connection) as session:
            session.execute(text(RAISE))
            with suppress(ValueError), session.begin_nested():
                session.execute(text(RAISE))
                raise ValueError
            session.commit()

    async def body() -> None:
        branch = await open_branch(engine, name)
        await run(branch.connection, work)
        assert await balances(engine) == [0, 0]
        await branch.prepare(20)
        await branch.commit()
        assert await balances(engine) == [1, 0]

    use(engine, body)


@pytest.mark.parametrize("step", ["begin", "write", "prepare"])
def test_a_connection_that_breaks_after_any_step(engine: AnyEngine, name: str, step: str) -> None:
    async def body() -> None:
        branch = await open_branch(engine, name)
        if step != "begin":
            await execute(branch.connection, RAISE)
        if step == "prepare":
            await branch.prepare(20)
        await end_connections(engine)
        if step == "prepare":
            await branch.commit()
            assert await balances(engine) == [1, 0]
        else:
            with pytest.raises(BranchRefused):
                await branch.prepare(20)
            await branch.rollback()
            assert await balances(engine) == [0, 0]
        assert await branches_in_doubt(engine, name) == []
        # The pool gives working connections again.
        branch, _ = await prepared(engine, f"{name}.next")
        await branch.rollback()

    use(engine, body)


async def end_connections(engine: AnyEngine) -> None:
    """Let the server close all connections to the test's database, as an operator can."""
    url = sync_engine(engine).url
    is_postgresql = url.get_backend_name() == "postgresql"
    driver = "postgresql+psycopg" if is_postgresql else "mysql+pymysql"
    other = create_engine(url.set(drivername=driver), isolation_level="AUTOCOMMIT")
    with other.connect() as connection:
        if is_postgresql:
            connection.exec_driver_sql(
                "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity "
                "WHERE datname = current_database() AND pid <> pg_backend_pid()"
            )
        else:
            ids = connection.exec_driver_sql(
                "SELECT id FROM information_schema.processlist "
                "WHERE db = DATABASE() AND id <> CONNECTION_ID()"
            )
            for (number,) in ids.all():
                connection.exec_driver_sql(f"KILL {number}")
    other.dispose()


def test_a_task_that_is_cancelled_at_any_moment_leaves_no_harm(
    engine: AnyEngine, name: str
) -> None:
    async def transfer(name: str) -> None:
        branch = await open_branch(engine, name)
        try:
            await execute(branch.connection, RAISE)
            await branch.prepare(20)
            await branch.commit()
        finally:
            await branch.rollback()

    async def body() -> None:
        await transfer(f"{name}.first")
        moments, is_done = 0, False
        while not is_done:
            task = asyncio.ensure_future(transfer(f"{name}.{moments}"))
            for _ in range(moments):
                await asyncio.sleep(0)
            is_done = task.done()
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task
            await rollback_branch(engine, f"{name}.{moments}")
            assert await branches_in_doubt(engine, name) == []
            moments += 1 + moments // 4
        # Every commit that was reported has happened, and no connection kept a lock or is in use.
        before, _ = await balances(engine)
        await transfer(f"{name}.last")
        assert await balances(engine) == [before + 1, 0]
        assert "Current Checked out connections: 0" in sync_engine(engine).pool.status()

    use(engine, body)


@pytest.fixture(params=[PostgreSql, MariaDb])
def server(request: pytest.FixtureRequest) -> Iterator[Server]:
    """A server of the test's own, that has to be started."""
    made = request.param()
    yield made
    made.remove()


def driver_of(server: Server) -> str:
    return "postgresql+asyncpg" if isinstance(server, PostgreSql) else "mysql+asyncmy"


@pytest.mark.slow
def test_prepared_branches_survive_the_death_of_the_server(server: Server) -> None:
    server.start()
    engine = engine_for(f"{driver_of(server)}://{server.address}")

    async def body() -> None:
        one, mark = await prepared(engine, "one")
        two = await open_branch(engine, "two")
        await execute(two.connection, "UPDATE account SET balance = 7 WHERE id = 2")
        await two.prepare(20)
        server.kill()
        server.start()
        assert sorted(await branches_in_doubt(engine, "")) == ["one", "two"]
        await one.commit()
        await two.rollback()
        await commit_branch(engine, "one", mark)
        assert await balances(engine) == [1, 0]

    use(engine, body)


@pytest.mark.skipif(not is_installed(), reason=HOW_TO_GET)
def test_servers_without_two_phase_commit_are_named(name: str) -> None:
    server = PostgreSql()
    server.start("-c", "max_prepared_transactions=0")
    refusing = create_engine(f"postgresql+psycopg://{server.address}")

    async def prepare() -> None:
        await (await open_branch(refusing, name)).prepare(60)

    try:
        with pytest.raises(BranchRefused, match="max_prepared_transactions"):
            asyncio.run(prepare())
    finally:
        refusing.dispose()
        server.remove()
    with pytest.raises(ConfigurationError, match="sqlite has no two-phase commit"):
        asyncio.run(check_two_phase(create_engine("sqlite://")))


def test_a_name_that_could_be_more_than_a_name_is_refused(engine: AnyEngine) -> None:
    with pytest.raises(InvalidRequest, match="invalid branch name"):
        asyncio.run(rollback_branch(engine, "x'; DROP TABLE account; --"))
