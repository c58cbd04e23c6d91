"""Automatic undo: what local transactions have changed is put back, on every database."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable, Sequence
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import Connection, create_engine, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session
from tests.transactions.databases.accounts import RAISE, autocommit, balances, execute, use
from tests.transactions.databases.conftest import engine_for, in_short

from quorate.errors import BranchRefused, InvalidRequest, RowChanged, TransactionConflict
from quorate.transactions.databases.connections import AnyEngine, run
from quorate.transactions.databases.undo.branch import forget_undo, open_undoable, undo

pytestmark = pytest.mark.peer

DRIVERS = {
    "psycopg": "postgresql+psycopg",
    "asyncpg": "postgresql+asyncpg",
    "pymysql": "mysql+pymysql",
    "aiomysql": "mysql+aiomysql",
    "asyncmy": "mysql+asyncmy",
    "sqlite": "sqlite",
    "aiosqlite": "sqlite+aiosqlite",
}
NUMBERS = count()


@pytest.fixture(params=in_short(DRIVERS))
def engine(
    request: pytest.FixtureRequest, databases: Callable[[str], str], tmp_path: Path
) -> AnyEngine:
    """An engine for each driver."""
    driver = DRIVERS[request.param]
    if driver.startswith("sqlite"):
        return engine_for(f"{driver}:///{tmp_path}/database")
    return engine_for(databases(driver))


@pytest.fixture
def name() -> str:
    """A name that no other transaction has."""
    return f"test {os.getpid()} {next(NUMBERS)}"


async def allow(_number: int, _rows: Sequence[str]) -> None:
    """Claim rows that nobody else has."""


def test_local_commits_are_undone_in_reverse(engine: AnyEngine, name: str) -> None:
    claims: list[tuple[int, list[str]]] = []

    async def claim(number: int, rows: Sequence[str]) -> None:
        claims.append((number, [row.partition("/")[2] for row in rows]))

    async def body() -> None:
        branch = await open_undoable(engine, name, claim)
        await execute(branch.connection, RAISE)
        await execute(branch.connection, "SELECT 1")
        await run(branch.connection, Connection.commit)
        assert await balances(engine) == [1, 0]
        await execute(branch.connection, "INSERT INTO account (id, balance) VALUES (3, 5), (4, 6)")
        await execute(branch.connection, "DELETE FROM account WHERE id < 3")
        await branch.commit()
        assert await balances(engine) == [5, 6]
        assert branch.number == 2
        for number, expected in ((2, [1, 0]), (1, [0, 0]), (1, [0, 0])):
            await undo(engine, name, number)
            assert await balances(engine) == expected

    use(engine, body)
    numbers, rows = zip(*claims, strict=True)
    assert numbers == (1, 2)
    assert [sorted(row.rpartition("/")[2] for row in each) for each in rows] == [
        ["1"],
        ["1", "2", "3", "4"],
    ]


def test_a_row_is_claimed_though_it_keeps_its_values(engine: AnyEngine, name: str) -> None:
    claimed: list[str] = []

    async def claim(_number: int, rows: Sequence[str]) -> None:
        claimed.extend(row.rpartition("/")[2] for row in rows)

    async def body() -> None:
        branch = await open_undoable(engine, name, claim)
        await execute(branch.connection, "UPDATE account SET balance = 0 WHERE id = 2")
        await execute(branch.connection, RAISE)
        await execute(branch.connection, "UPDATE account SET balance = 0 WHERE id = 1")
        await branch.commit()

    use(engine, body)
    assert sorted(claimed) == ["1", "2"]


def test_a_claim_that_fails_rolls_the_local_transaction_back(engine: AnyEngine, name: str) -> None:
    async def refuse(_number: int, _rows: Sequence[str]) -> None:
        # Whoever has the rows can go on: the local locks are gone, or this would be a deadlock.
        raise TransactionConflict("somebody else has them")

    async def body() -> None:
        branch = await open_undoable(engine, name, refuse)
        await execute(branch.connection, RAISE)
        with pytest.raises(TransactionConflict):
            await run(branch.connection, Connection.commit)
        async with autocommit(engine) as other:
            await execute(other, RAISE)
        await branch.rollback()
        assert await balances(engine) == [1, 0]

    use(engine, body)


def test_a_row_that_somebody_else_has_changed_stops_the_undo(engine: AnyEngine, name: str) -> None:
    async def body() -> None:
        branch = await open_undoable(engine, name, allow)
        await execute(branch.connection, "UPDATE account SET balance = 7")
        await branch.commit()
        async with autocommit(engine) as other:
            await execute(other, RAISE)
        with pytest.raises(RowChanged, match="1 rows") as caught:
            await undo(engine, name, 1)
        assert [row.rpartition("/")[2] for row in caught.value.rows] == ["1"]
        assert await balances(engine) == [8, 7]
        async with autocommit(engine) as other:
            await execute(other, "UPDATE account SET balance = 7 WHERE id = 1")
        await undo(engine, name, 1)
        assert await balances(engine) == [0, 0]

    use(engine, body)


def test_rows_that_have_swapped_a_unique_value_are_put_back(engine: AnyEngine, name: str) -> None:
    async def body() -> None:
        async with autocommit(engine) as connection:
            await execute(connection, "DROP TABLE IF EXISTS seat")
            await execute(connection, "CREATE TABLE seat (id INT PRIMARY KEY, guest INT UNIQUE)")
            await execute(connection, "INSERT INTO seat VALUES (1, 1), (2, 2)")
        branch = await open_undoable(engine, name, allow)
        for guest, seat in ((0, 1), (1, 2), (2, 1)):
            await execute(branch.connection, f"UPDATE seat SET guest = {guest} WHERE id = {seat}")
        await branch.commit()
        await undo(engine, name, 1)
        async with autocommit(engine) as connection:
            assert await execute(connection, "SELECT * FROM seat ORDER BY id") == [(1, 1), (2, 2)]

    use(engine, body)


def test_a_new_row_that_others_refer_to_stops_the_undo(engine: AnyEngine, name: str) -> None:
    if engine.dialect.name == "sqlite":
        pytest.skip("SQLite does not check foreign keys by default")

    async def body() -> None:
        async with autocommit(engine) as connection:
            await execute(connection, "DROP TABLE IF EXISTS card")
            await execute(
                connection,
                "CREATE TABLE card (id INT PRIMARY KEY, account INT NOT NULL, "
                "FOREIGN KEY (account) REFERENCES account (id))",
            )
        branch = await open_undoable(engine, name, allow)
        await execute(branch.connection, "INSERT INTO account VALUES (3, 0)")
        await execute(branch.connection, RAISE)
        await branch.commit()
        async with autocommit(engine) as connection:
            await execute(connection, "INSERT INTO card VALUES (1, 3)")
        with pytest.raises(RowChanged, match="can't be restored"):
            await undo(engine, name, 1)
        assert await balances(engine) == [1, 0, 0]
        async with autocommit(engine) as connection:
            await execute(connection, "DROP TABLE card")
        await undo(engine, name, 1)
        assert await balances(engine) == [0, 0]

    use(engine, body)


def test_a_commit_that_comes_after_its_undo_fails(engine: AnyEngine, name: str) -> None:
    async def body() -> None:
        branch = await open_undoable(engine, name, allow)
        if engine.dialect.name != "sqlite":  # whose only writer would keep the undo waiting
            await execute(branch.connection, RAISE)
        await undo(engine, name, 1)
        await execute(branch.connection, RAISE)
        with pytest.raises(BranchRefused, match="was undone"):
            await branch.commit()
        assert await balances(engine) == [0, 0]
        await forget_undo(engine, [name])
        branch = await open_undoable(engine, name, allow)
        await execute(branch.connection, RAISE)
        await branch.commit()
        assert await balances(engine) == [1, 0]

    use(engine, body)


def test_a_locking_read_claims_its_rows(engine: AnyEngine, name: str) -> None:
    if engine.dialect.name == "sqlite":
        pytest.skip("SQLite has no SELECT ... FOR UPDATE")
    claimed: list[str] = []

    async def claim(_number: int, rows: Sequence[str]) -> None:
        claimed.extend(row.rpartition("/")[2] for row in rows)

    async def body() -> None:
        branch = await open_undoable(engine, name, claim)
        query = "SELECT balance FROM account WHERE id = 2 ORDER BY id LIMIT 1 FOR UPDATE"
        assert await execute(branch.connection, query) == [(0,)]
        await branch.commit()
        await undo(engine, name, 1)

    use(engine, body)
    assert claimed == ["2"]


@pytest.mark.slow
@pytest.mark.parametrize("driver", ["postgresql+psycopg", "mysql+pymysql", "sqlite"])
def test_rows_have_one_name_for_all_ways_to_write_their_key(
    driver: str, databases: Callable[[str], str], tmp_path: Path, name: str
) -> None:
    is_sqlite = driver == "sqlite"
    engine = engine_for(f"sqlite:///{tmp_path}/database" if is_sqlite else databases(driver))
    ignores_case = engine.dialect.name == "mysql"
    names: list[str] = []

    async def claim(_number: int, rows: Sequence[str]) -> None:
        names.extend(rows)

    async def body() -> None:
        async with autocommit(engine) as connection:
            await execute(connection, "DROP TABLE IF EXISTS named")
            await execute(connection, "CREATE TABLE named (id VARCHAR(500) PRIMARY KEY)")
        for number, key in enumerate(("a/b", "A/B", "a", "x" * 300, "x" * 301, "%2F", "/")):
            branch = await open_undoable(engine, f"{name} {number}", claim)
            await execute(
                branch.connection,
                f"INSERT INTO named VALUES ('{key}')".replace("%", "%%" if not is_sqlite else "%"),
            )
            await branch.commit()
            await undo(engine, f"{name} {number}", 1)

    use(engine, body)
    assert len(names) == 7
    assert len(set(names)) == (6 if ignores_case else 7)
    assert max(map(len, names)) < 300


def test_a_schema_for_each_customer(databases: Callable[[str], str], name: str) -> None:
    """The same statement means another table after SET search_path."""
    engine = engine_for(databases("postgresql+asyncpg"))

    async def balance(customer: str) -> Any:
        async with autocommit(engine) as connection:
            return await execute(connection, f"SELECT balance FROM {customer}.purse")

    async def body() -> None:
        customers = ("kim", "lee")
        async with autocommit(engine) as connection:
            for customer in customers:
                await execute(connection, f"DROP SCHEMA IF EXISTS {customer} CASCADE")
                await execute(connection, f"CREATE SCHEMA {customer}")
                await execute(
                    connection, f"CREATE TABLE {customer}.purse (id INT PRIMARY KEY, balance INT)"
                )
                await execute(connection, f"INSERT INTO {customer}.purse VALUES (1, 0)")
        for customer in customers * 2:
            branch = await open_undoable(engine, f"{name} {customer}", allow)
            await execute(branch.connection, f"SET LOCAL search_path TO {customer}")
            await execute(branch.connection, "UPDATE purse SET balance = 5")
            await branch.commit()
            assert await balance(customer) == [(5,)]
            await undo(engine, f"{name} {customer}", 1)
            assert await balance(customer) == [(0,)]
            await forget_undo(engine, [f"{name} {customer}"])

    use(engine, body)


def test_work_that_goes_back_to_a_savepoint_is_not_undone(engine: AnyEngine, name: str) -> None:
    def work(connection: Connection) -> None:
        with Session(connection, join_transaction_mode="create_savepoint") as session:
            session.execute(text("INSERT INTO account VALUES (5, 5)"))
            session.rollback()
        connection.execute(text(RAISE))
        connection.commit()
        # Somebody else may use the key since then.

    async def body() -> None:
        branch = await open_undoable(engine, name, allow)
        await run(branch.connection, work)
        async with autocommit(engine) as other:
            await execute(other, "INSERT INTO account VALUES (5, 1)")
        await branch.commit()
        await undo(engine, name, 1)
        assert await balances(engine) == [0, 0, 1]

    use(engine, body)


def test_others_may_change_a_row_once_a_savepoint_has_released_it(
    databases: Callable[[str], str], name: str
) -> None:
    engine = engine_for(databases("postgresql+psycopg"))

    def work(connection: Connection) -> None:
        connection.execute(text(RAISE))
        with connection.begin_nested() as savepoint:
            connection.execute(text("UPDATE account SET balance = 5 WHERE id = 2"))
            savepoint.rollback()

    async def body() -> None:
        branch = await open_undoable(engine, name, allow)
        await run(branch.connection, work)
        async with autocommit(engine) as other:
            await execute(other, "UPDATE account SET balance = 8 WHERE id = 2")
        await branch.commit()
        await undo(engine, name, 1)
        assert await balances(engine) == [0, 8]

    use(engine, body)


class Owners:
    """Who has which rows, as the coordinator would keep it for all processes."""

    def __init__(self) -> None:
        self._owners: dict[str, str] = {}

    def claim(self, owner: str) -> Callable[[int, Sequence[str]], Awaitable[None]]:
        """Return what claims rows for a transaction."""

        async def claim(_number: int, rows: Sequence[str]) -> None:
            if any(self._owners.setdefault(row, owner) != owner for row in rows):
                raise TransactionConflict("somebody else has them")

        return claim

    def release(self, owner: str) -> None:
        """Let others have the rows of a transaction that has ended."""
        self._owners = {row: each for row, each in self._owners.items() if each != owner}


@pytest.mark.slow
def test_changes_at_the_same_time_are_undone_alone(engine: AnyEngine, name: str) -> None:
    """Every second one is undone, and nobody else changes its rows until then."""
    owners = Owners()

    async def change(number: int) -> None:
        for attempt in count():
            own = f"{name}.{number}.{attempt}"
            branch = await open_undoable(engine, own, owners.claim(own))
            try:
                await execute(branch.connection, f"UPDATE account SET balance = balance - {number}")
                await branch.commit()
                await asyncio.sleep(0)
                if number % 2:
                    await undo(engine, own, 1)
            except TransactionConflict, DBAPIError:
                await branch.rollback()
            else:
                return
            finally:
                owners.release(own)

    async def body() -> None:
        await asyncio.gather(*map(change, range(1, 9)))
        assert await balances(engine) == [-20, -20]

    use(engine, body)


REFUSED = {
    "CREATE TABLE other (id INTEGER)": "CREATE can't be undone",
    "DROP TABLE account": "DROP can't be undone",
    "TRUNCATE account": "TRUNCATE can't be undone",
    "UPDATE account SET balance = 1; DELETE FROM account": "several statements",
    "SET @a = 1; UPDATE account SET balance = 1": "several statements",
    "COMMIT": "COMMIT can't be undone",
    "UPDATE keyless SET number = 1": "no primary key",
    "DELETE FROM parent": "cascade",
    "INSERT INTO watched VALUES (1)": "triggers",
    "UPDATE account SET id = id + 1": "one by one",
}
TABLES = (
    "CREATE TABLE keyless (number INTEGER)",
    "CREATE TABLE parent (id INTEGER PRIMARY KEY)",
    (
        "CREATE TABLE child (id INTEGER PRIMARY KEY, parent INTEGER, "
        "FOREIGN KEY (parent) REFERENCES parent (id) ON DELETE CASCADE)"
    ),
    "CREATE TABLE watched (id INTEGER PRIMARY KEY)",
)
TRIGGERS = {
    "postgresql": "CREATE TRIGGER watch BEFORE UPDATE ON watched FOR EACH ROW "
    "EXECUTE FUNCTION suppress_redundant_updates_trigger()",
    "mysql": "CREATE TRIGGER watch AFTER INSERT ON watched FOR EACH ROW DELETE FROM account",
    "sqlite": "CREATE TRIGGER watch AFTER INSERT ON watched BEGIN DELETE FROM account; END",
}


def test_changes_that_could_not_be_undone_are_refused(engine: AnyEngine, name: str) -> None:
    async def body() -> None:
        async with autocommit(engine) as connection:
            for table in ("child", "parent", "watched", "keyless"):
                await execute(connection, f"DROP TABLE IF EXISTS {table}")
            for statement in (*TABLES, TRIGGERS[engine.dialect.name]):
                await execute(connection, statement)
            await execute(connection, "INSERT INTO parent VALUES (1)")
        refused = dict(REFUSED)
        if engine.dialect.name != "mysql":  # the others tell which keys have moved
            del refused["UPDATE account SET id = id + 1"]
        if engine.dialect.name == "sqlite":  # whose temporary triggers see cascades
            del refused["DELETE FROM parent"]
        for statement, reason in refused.items():
            branch = await open_undoable(engine, name, allow)
            with pytest.raises(InvalidRequest, match=reason):
                await execute(branch.connection, statement)
            await branch.rollback()
        assert await balances(engine) == [0, 0]

    use(engine, body)


def test_a_blocking_commit_in_the_event_loop_is_refused(tmp_path: Path, name: str) -> None:
    engine = create_engine(f"sqlite:///{tmp_path}/database")

    async def body() -> None:
        branch = await open_undoable(engine, name, allow)
        assert isinstance(branch.connection, Connection)
        branch.connection.execute(text(RAISE))
        with pytest.raises(InvalidRequest, match="in a thread"):
            branch.connection.commit()
        await branch.rollback()

    use(engine, body)
