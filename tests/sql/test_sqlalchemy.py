"""SQLAlchemy, pandas and Alembic use a database like any other."""

from __future__ import annotations

import asyncio
import gc
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from uuid import uuid4

import pandas as pd
import pytest
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import Column, Engine, MetaData, String, create_engine, inspect, select, text
from sqlalchemy.engine import make_url
from sqlalchemy.exc import IntegrityError, NoSuchTableError, OperationalError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
from sqlalchemy.util import greenlet_spawn

from quorate.drivers.dbapi.urls import parse_url
from quorate.errors import StatementFailed
from quorate.sql.sqlalchemy import AwaitingLink, database_url

pytestmark = pytest.mark.peer


class Base(DeclarativeBase):
    pass


class Fruit(Base):
    __tablename__ = "fruit"
    name: Mapped[str] = mapped_column(String(20), primary_key=True)
    number: Mapped[int]


@pytest.fixture
def url() -> str:
    return f"quorate:///memory:{uuid4().hex}/shop"


@pytest.fixture
def engine(url: str) -> Iterator[Engine]:
    made = create_engine(url)
    Base.metadata.create_all(made)
    yield made
    made.dispose()


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ("quorate://", "memory:"),
        ("quorate:///shop", "quorate:///shop"),
        ("quorate://127.0.0.1:7400/shop", "quorate://127.0.0.1:7400/shop"),
        ("quorate:///shop?host=a:1&host=b:2", "quorate://a:1,b:2/shop"),
        ("quorate://me:p%40ss@a/shop", "quorate://me:p%40ss@a/shop"),
        ("quorate:///file:/data/store?database=shop", "file:/data/store?database=shop"),
    ],
)
def test_a_url_says_where_the_database_is(given: str, expected: str) -> None:
    assert database_url(make_url(given)) == expected


def test_a_session_keeps_objects(engine: Engine) -> None:
    with Session(engine) as session, session.begin():
        session.add_all([Fruit(name="apple", number=10), Fruit(name="pear", number=3)])
    with Session(engine) as session, session.begin():
        session.get_one(Fruit, "pear").number = 4
        with pytest.raises(IntegrityError), session.begin_nested():  # noqa: PT012  one transaction
            session.add(Fruit(name="apple", number=1))
            session.flush()
    with Session(engine) as session:
        numbers = session.scalars(select(Fruit.number).order_by(Fruit.name)).all()
    assert numbers == [10, 4]


def test_a_transaction_takes_back_changes_of_the_schema(engine: Engine) -> None:
    with engine.connect() as connection:
        connection.execute(text("CREATE TABLE new(x)"))
        connection.rollback()
    with pytest.raises(NoSuchTableError):
        inspect(engine).get_columns("new")


def test_serializable_transactions_run_one_after_the_other(engine: Engine) -> None:
    with engine.begin() as connection:
        connection.execute(text("INSERT INTO fruit VALUES ('apple', 0)"))

    def add_ten() -> None:
        for _ in range(10):
            with engine.connect().execution_options(isolation_level="SERIALIZABLE") as connection:
                number = connection.execute(text("SELECT number FROM fruit")).scalar_one()
                connection.execute(text("UPDATE fruit SET number = :n"), {"n": number + 1})
                connection.commit()

    threads = [threading.Thread(target=add_ten) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    with engine.connect() as connection:
        assert connection.execute(text("SELECT number FROM fruit")).scalar() == 40


def test_the_table_of_the_replicas_is_not_seen(engine: Engine) -> None:
    found = MetaData()
    found.reflect(engine)
    assert list(found.tables) == ["fruit"]


def test_async_sessions_see_the_same(url: str) -> None:
    async def run() -> list[str]:
        engine = create_async_engine(url)
        async with engine.begin() as connection:
            await connection.run_sync(Base.metadata.create_all)
        async with AsyncSession(engine) as session:
            session.add(Fruit(name="apple", number=10))
            await session.commit()
            with pytest.raises(OperationalError, match="no such table"):
                await session.execute(text("SELECT * FROM missing"))
            await session.rollback()
            names = (await session.scalars(select(Fruit.name))).all()
        await engine.dispose()
        return list(names)

    assert asyncio.run(run()) == ["apple"]


def test_an_async_stream_fetches_rows_when_they_are_wanted(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("quorate.sql.server.statements.connection.RESULT_BYTES_MAX", 20_000)
    endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT i FROM n"

    async def run() -> None:
        engine = create_async_engine(url)
        async with engine.connect() as connection:
            async with connection.stream(text(endless)) as rows:
                assert (await rows.fetchmany(9_000))[-1] == (9_000,)
            whole = await connection.execute(text(f"{endless} LIMIT 9000"))
            assert len(whole.fetchall()) == 9_000
        await engine.dispose()

    asyncio.run(run())


FORKING = """
import os, sys
from sqlalchemy import create_engine, text

engine = create_engine(sys.argv[1], pool_pre_ping=True)
with engine.begin() as connection:
    connection.execute(text("CREATE TABLE t(x)"))
child = os.fork()
with engine.begin() as connection:
    connection.execute(text("INSERT INTO t VALUES (1)"))
if child:
    assert os.waitpid(child, 0)[1] == 0
    with engine.connect() as connection:
        print(connection.execute(text("SELECT count(*) FROM t")).scalar())
engine.dispose()
"""


def test_a_forked_process_gets_connections_of_its_own(tmp_path: Path) -> None:
    url = f"quorate:///file:{tmp_path}/store"
    done = subprocess.run(
        [sys.executable, "-c", FORKING, url], capture_output=True, text=True, check=False
    )
    assert done.stdout == "2\n", done.stderr


def test_pandas_writes_and_reads_frames(engine: Engine) -> None:
    frame = pd.DataFrame({"day": pd.to_datetime(["2030-01-01", "2030-01-02"]), "sold": [5, 7]})
    frame.to_sql("sales", engine, index=False)
    read = pd.read_sql("SELECT * FROM sales WHERE sold > 5", engine, parse_dates=["day"])
    assert read.to_dict("records") == [{"day": pd.Timestamp("2030-01-02"), "sold": 7}]


def test_alembic_changes_tables(engine: Engine) -> None:
    with engine.begin() as connection:
        connection.execute(text("INSERT INTO fruit VALUES ('apple', 10)"))
        operations = Operations(MigrationContext.configure(connection))
        operations.add_column("fruit", Column("colour", String(10), server_default="red"))
        with operations.batch_alter_table("fruit") as batch:
            batch.alter_column("number", new_column_name="stock", type_=String(5))
    with engine.connect() as connection:
        assert connection.execute(text("SELECT stock, colour FROM fruit")).all() == [("10", "red")]


def test_a_session_may_begin_its_transaction_itself_and_set_pragmas(engine: Engine) -> None:
    with Session(engine) as session:
        session.execute(text("PRAGMA foreign_keys = ON"))
        assert session.scalar(text("PRAGMA foreign_keys")) == 1
        session.execute(text("VACUUM"))
        session.execute(text("BEGIN IMMEDIATE"))
        session.add(Fruit(name="apples", number=1))
        session.flush()
        with pytest.raises(OperationalError, match="within a transaction"):
            session.execute(text("BEGIN"))
        session.commit()
        assert session.scalar(select(Fruit.number)) == 1


def test_a_forgotten_session_is_rolled_back_by_a_collection_in_the_client_s_thread(
    engine: Engine, caplog: pytest.LogCaptureFixture
) -> None:
    sessions = [Session(engine)]
    sessions[0].execute(text("INSERT INTO fruit VALUES ('apples', 1)"))
    portal = sessions[0].connection().connection.dbapi_connection._link._portal
    portal.run(lambda: (sessions.clear(), gc.collect()))
    with engine.begin() as connection:
        assert connection.scalar(text("SELECT count(*) FROM fruit")) == 0
    assert not caplog.records


@pytest.mark.parametrize("is_nested", [False, True])
def test_for_update_keeps_other_writers_out_until_the_commit(
    engine: Engine, *, is_nested: bool
) -> None:
    locking = select(Fruit).with_for_update()
    at_once = select(Fruit).with_for_update(nowait=True)
    with Session(engine) as first, Session(engine) as second:
        for _ in range(2):  # the second time, the statements are compiled already
            first.execute(select(locking.subquery()) if is_nested else locking)
            assert second.execute(select(Fruit)).all() == []
            with pytest.raises(OperationalError, match="database is locked"):
                second.execute(at_once)
            first.commit()
            second.execute(at_once)
            second.commit()


def test_an_error_after_its_caller_was_cancelled_is_not_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    has_begun, has_failed = threading.Event(), threading.Event()

    async def fail_when_cancelled() -> None:
        has_begun.set()
        try:
            await asyncio.Event().wait()
        finally:
            has_failed.set()
            raise StatementFailed("interrupted")

    async def main() -> None:
        link = AwaitingLink(parse_url("memory:"))
        call = asyncio.create_task(greenlet_spawn(link.call, fail_when_cancelled))
        await asyncio.to_thread(has_begun.wait)
        call.cancel()
        await asyncio.to_thread(has_failed.wait)
        await greenlet_spawn(link.close)

    asyncio.run(main())
    gc.collect()
    assert "never retrieved" not in caplog.text
