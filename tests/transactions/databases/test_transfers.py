"""Money moves between databases as a whole, or not at all."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterator

import pytest
from sqlalchemy import Engine, create_engine, text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import create_async_engine
from tests.shared_servers import SharedServers

from quorate import AsyncClient, Client, InvalidRequest
from quorate.errors import ConfigurationError, TransactionConflict

pytestmark = pytest.mark.slow

DRIVERS = ("postgresql+psycopg", "mysql+pymysql")
ADD = text("UPDATE purses SET money = money + :amount WHERE owner = 'kim'")


@pytest.fixture(scope="module")
def urls(databases: Callable[[str], str]) -> list[str]:
    return [databases(driver) for driver in DRIVERS]


@pytest.fixture
def engines(urls: list[str]) -> Iterator[list[Engine]]:
    """Two databases with 100 each."""
    engines = [create_engine(url) for url in urls]
    for engine in engines:
        with engine.begin() as connection:
            connection.execute(text("DROP TABLE IF EXISTS purses"))
            connection.execute(
                text("CREATE TABLE purses (owner VARCHAR(20) PRIMARY KEY, money INT NOT NULL)")
            )
            connection.execute(text("INSERT INTO purses VALUES ('kim', 100)"))
    yield engines
    for engine in engines:
        engine.dispose()


def money(engines: list[Engine]) -> list[int]:
    found = []
    for engine in engines:
        with engine.connect() as connection:
            found.append(connection.execute(text("SELECT money FROM purses")).scalar_one())
    return found


def test_two_databases_commit_together(engines: list[Engine]) -> None:
    with Client("memory:") as client:
        with client.transaction() as tx:
            for engine, amount in zip(engines, (-30, 30), strict=True):
                tx.enlist(engine).execute(ADD, {"amount": amount})
            tx.put("moved", "30")
        assert money(engines) == [70, 130]
        assert client.kv.get("moved") is not None
        assert client.transactions.unfinished() == []


def test_one_that_refuses_undoes_the_other(engines: list[Engine]) -> None:
    with Client("memory:") as client:
        with pytest.raises(IntegrityError), client.transaction() as tx:
            first, second = map(tx.enlist, engines)
            first.execute(ADD, {"amount": -30})
            second.execute(text("INSERT INTO purses VALUES ('kim', 1)"))
        assert money(engines) == [100, 100]
        assert client.transactions.unfinished() == []


def test_async_engines_take_part_as_well(urls: list[str], engines: list[Engine]) -> None:
    async def body() -> None:
        paths = [url.partition("://")[2] for url in urls]
        mine = [
            create_async_engine(f"{driver}://{path}")
            for driver, path in zip(("postgresql+asyncpg", "mysql+aiomysql"), paths, strict=True)
        ]
        async with AsyncClient("memory:") as client:
            async with client.transaction() as tx:
                for engine, amount in zip(mine, (-30, 30), strict=True):
                    connection = await tx.enlist(engine)
                    await connection.execute(ADD, {"amount": amount})
            with pytest.raises(ValueError, match="no"):
                async with client.transaction() as tx:
                    await (await tx.enlist(mine[0])).execute(ADD, {"amount": 1})
                    raise ValueError("no")
        for engine in mine:
            await engine.dispose()

    asyncio.run(body())
    assert money(engines) == [70, 130]


def test_what_can_t_take_part_is_refused() -> None:
    with Client("memory:") as client:
        with pytest.raises(InvalidRequest, match="SQLAlchemy"), client.transaction() as tx:
            tx.enlist("postgresql://localhost/shop")
        with pytest.raises(ConfigurationError, match="sqlite"), client.transaction() as tx:
            tx.enlist(create_engine("sqlite://"))


def test_local_commits_are_undone_with_the_transaction(engines: list[Engine]) -> None:
    with Client("memory:") as client:
        with client.transaction() as tx:
            for engine, amount in zip(engines, (-30, 30), strict=True):
                connection = tx.enlist(engine, undo=True)
                connection.execute(ADD, {"amount": amount})
                connection.commit()
            assert money(engines) == [70, 130]
        with pytest.raises(ValueError, match="no"), client.transaction() as tx:
            for engine in engines:
                for _ in range(2):
                    connection = tx.enlist(engine, undo=True)
                    connection.execute(ADD, {"amount": 1})
                    connection.commit()
            assert money(engines) == [72, 132]
            raise ValueError("no")
        assert money(engines) == [70, 130]
        assert client.transactions.unfinished() == []


def test_others_can_t_change_the_same_row_until_the_end(engines: list[Engine]) -> None:
    with Client("memory:") as client:
        with client.transaction() as tx:
            connection = tx.enlist(engines[0], undo=True)
            connection.execute(ADD, {"amount": 1})
            connection.commit()
            with pytest.raises(TransactionConflict), client.transaction(join=False) as other:
                other.enlist(engines[0], undo=True).execute(ADD, {"amount": 1})
        with client.transaction() as tx:
            tx.enlist(engines[0], undo=True).execute(ADD, {"amount": 1})
        assert money(engines) == [102, 100]


@pytest.mark.parametrize("place", [0, 1])
def test_a_single_database_commits_without_the_store(engines: list[Engine], place: int) -> None:
    with Client("memory:") as client:
        with client.transaction() as tx:
            tx.enlist(engines[place]).execute(ADD, {"amount": 1})
        assert money(engines)[place] == 101
        assert list(client.kv.items(prefix="quorate.transactions/owners/")) == []


@pytest.mark.system
def test_databases_of_a_cluster_take_part_with_undo(shared_servers: SharedServers) -> None:
    """They are SQLite for SQLAlchemy."""
    url = shared_servers.cluster()
    engine = create_engine(f"{url.partition(',')[0]}/purses{os.getpid()}")
    with engine.begin() as connection:
        connection.execute(text("CREATE TABLE purses (owner TEXT PRIMARY KEY, money INT)"))
        connection.execute(text("INSERT INTO purses VALUES ('kim', 100)"))
    with Client(url) as client:
        with client.transaction() as tx:
            tx.enlist(engine, undo=True).execute(ADD, {"amount": -30})
        with pytest.raises(ValueError, match="no"), client.transaction() as tx:
            connection = tx.enlist(engine, undo=True)
            connection.execute(ADD, {"amount": 1})
            connection.commit()
            raise ValueError("no")
    assert money([engine]) == [70]
    engine.dispose()
