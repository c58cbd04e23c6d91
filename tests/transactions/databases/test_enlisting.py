"""Which database an engine reaches, and what no use of its connection can commit early."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from contextvars import copy_context
from pathlib import Path

import pytest
from sqlalchemy import Engine, create_engine, make_url, text
from sqlalchemy.exc import DBAPIError

from quorate import AsyncClient, Client
from quorate.errors import BranchLost, BranchRefused, InvalidRequest, TransactionConflict
from quorate.store.compare import version
from quorate.transactions.databases.two_phase import commit_branch

pytestmark = pytest.mark.peer

TAKE = text("UPDATE purse SET coins = coins - 1")
POSTGRESQL, MARIADB = "postgresql+psycopg", "mysql+pymysql"


def fill(engine: Engine) -> Engine:
    with engine.begin() as connection:
        connection.execute(text("DROP TABLE IF EXISTS purse"))
        connection.execute(text("CREATE TABLE purse (id int PRIMARY KEY, coins int)"))
        connection.execute(text("INSERT INTO purse VALUES (1, 10)"))
    return engine


def coins(engine: Engine) -> int:
    with engine.connect() as connection:
        return connection.execute(text("SELECT coins FROM purse")).scalar_one()


@pytest.fixture
def connect() -> Iterator[Callable[..., Engine]]:
    engines: list[Engine] = []

    def make(url, **options) -> Engine:
        engines.append(create_engine(url, **options))
        return engines[-1]

    yield make
    for engine in engines:
        engine.dispose()


@pytest.fixture(params=[POSTGRESQL, MARIADB])
def engine(request, databases, connect) -> Engine:
    return fill(connect(databases(getattr(request, "param", POSTGRESQL))))


@pytest.fixture
def client() -> Iterator[Client]:
    with Client("memory:") as client:
        yield client


@pytest.mark.slow
def test_an_engine_that_is_enlisted_again_gives_the_same_connection(client, engine) -> None:
    with client.transaction() as tx:
        tx.enlist(engine).execute(TAKE)
        with client.transaction() as inner:
            inner.enlist(engine).execute(TAKE)
    assert coins(engine) == 8


def test_a_transaction_does_not_wait_for_its_own_lock(client, databases, connect, caplog) -> None:
    engine, errors = fill(connect(databases(POSTGRESQL))), []

    def in_another_thread() -> None:
        try:
            with client.transaction() as inner:
                inner.enlist(engine).execute(TAKE)
        except DBAPIError as error:
            errors.append(error)

    with pytest.raises(TransactionConflict), client.transaction() as tx:
        tx.enlist(engine).execute(TAKE)
        thread = threading.Thread(target=copy_context().run, args=(in_another_thread,))
        thread.start()
        thread.join()
    assert (len(errors), coins(engine)) == (1, 10)
    assert "deadlock" in caplog.text


def test_a_database_of_the_store_that_is_enlisted_again_is_one_branch(client) -> None:
    client.database("shop").execute("CREATE TABLE t (x)")
    with client.transaction() as tx:
        for _ in range(2):
            tx.enlist(client.database("shop")).execute("INSERT INTO t VALUES (1)")
    assert client.database("shop").execute("SELECT count(*) FROM t").scalar() == 2


def test_what_the_drivers_cursor_writes_is_rolled_back(client, engine) -> None:
    with pytest.raises(TransactionConflict), client.transaction() as tx:
        tx.enlist(engine).connection.cursor().execute(TAKE.text)
        tx.require(version("absent") == 3)
    assert coins(engine) == 10


@pytest.mark.parametrize(
    "attempt",
    [
        lambda connection: connection.connection.commit(),
        lambda connection: connection.exec_driver_sql("/* done */ COMMIT"),
        lambda connection: connection.exec_driver_sql("SELECT ';'; -- and\nCOMMIT"),
        lambda connection: (connection.connection.rollback(), connection.execute(TAKE)),
    ],
)
def test_nothing_commits_a_branch_early(client, engine, attempt) -> None:
    with suppress(Exception), client.transaction() as tx:
        tx.enlist(engine).execute(TAKE)
        attempt(tx.enlist(engine))
        raise LookupError
    assert coins(engine) == 10
    with engine.begin() as connection:  # the pool's connection commits as before
        connection.execute(TAKE)
    assert coins(engine) == 9


def test_a_semicolon_in_quotes_ends_no_statement(client, databases, connect) -> None:
    engine = fill(connect(databases(POSTGRESQL)))
    with client.transaction() as tx:
        tx.enlist(engine).exec_driver_sql("DO $$ BEGIN UPDATE purse SET coins = 1; END $$")
        tx.enlist(engine).exec_driver_sql(r"SELECT '; end', E'\'; commit'")
    assert coins(engine) == 1


@pytest.mark.slow
def test_a_table_that_cannot_roll_back_is_refused(client, databases, connect, caplog) -> None:
    engine = fill(connect(databases(MARIADB)))
    with engine.begin() as connection:
        connection.execute(text("ALTER TABLE purse ENGINE=MyISAM"))
    with pytest.raises(InvalidRequest, match="MyISAM can't roll back"), client.transaction() as tx:
        tx.enlist(engine).execute(text("/* pay */ update IGNORE `purse` SET coins = 0"))
    assert coins(engine) == 10
    with suppress(LookupError), client.transaction() as tx:
        tx.enlist(engine).connection.cursor().execute(TAKE.text)
        raise LookupError
    assert "these changes stay" in caplog.text


@pytest.mark.slow
def test_a_user_who_may_only_read_takes_part(client, databases, connect) -> None:
    engine, user = fill(connect(databases(MARIADB))), f"reader{os.getpid()}"
    with client.transaction() as tx:
        tx.enlist(engine)
    with engine.begin() as connection:
        for host in ("127.0.0.1", "localhost"):
            connection.execute(text(f"GRANT SELECT ON * TO {user}@'{host}' IDENTIFIED BY 'word'"))
        connection.execute(text("INSERT INTO quorate_branches VALUES ('old', 1, '2001-01-01')"))
    reader = connect(engine.url.set(username=user, password="word"))
    with client.transaction() as tx:
        tx.put("coins", str(tx.enlist(reader).execute(text("SELECT coins FROM purse")).scalar()))
    assert client.kv.get("coins").value == b"10"


def test_engines_with_one_url_and_two_schemas_are_two_databases(client, databases, connect) -> None:
    url, engines = make_url(databases(POSTGRESQL)), []
    where = {"host": url.host, "port": url.port, "user": url.username, "dbname": url.database}
    for schema in ("north", "south"):
        arguments = {**where, "options": f"-csearch_path={schema}"}
        engines.append(connect(f"{POSTGRESQL}://", connect_args=arguments))
        with engines[-1].begin() as connection:
            connection.execute(text(f"CREATE SCHEMA IF NOT EXISTS {schema}"))
    with pytest.raises(LookupError), client.transaction() as tx:
        for engine in map(fill, engines):
            connection = tx.enlist(engine, undo=True)
            connection.execute(TAKE)
            connection.commit()
        assert [part.action for part in client.transactions.parts(tx.id)] == [
            f"postgresql://{url.host}:{url.port}/{url.database}?schema={schema}"
            for schema in ("north", "south")
        ]
        raise LookupError
    assert list(map(coins, engines)) == [10, 10]


def test_two_databases_cannot_have_one_name(client, connect, tmp_path: Path) -> None:
    named = {"execution_options": {"quorate_name": "purses"}}
    first, same, other = (connect(f"sqlite:///{tmp_path}/{name}", **named) for name in "aab")
    with client.transaction() as tx:
        tx.enlist(first, undo=True)
        tx.enlist(same, undo=True)
        with pytest.raises(InvalidRequest, match="two databases have the name purses"):
            tx.enlist(other, undo=True)


def test_a_worker_finds_a_database_under_any_spelling(databases, connect) -> None:
    url = make_url(databases(POSTGRESQL))
    engine = connect(url.set(host="localhost"), execution_options={"quorate_name": "bank"})

    async def body() -> None:
        async with AsyncClient("memory:") as client:
            client.transactions.add(engine)
            engines = client.transactions._engines
            await engines.identify_all()
            for name in ("bank", f"postgresql://127.0.0.1:{url.port}/{url.database}"):
                assert engines.of(name) is engine
            assert f"postgresql://127.0.0.1:{url.port}/other" not in engines

    asyncio.run(body())


def test_a_branch_of_another_server_does_not_count_as_committed(databases, connect) -> None:
    engine = connect(databases(POSTGRESQL))
    with engine.begin() as connection:
        committed = connection.execute(text("SELECT pg_current_xact_id()::text")).scalar()
    asyncio.run(commit_branch(engine, "elsewhere", committed))  # a mark of older versions
    with pytest.raises(BranchLost, match="another server"):
        asyncio.run(commit_branch(engine, "elsewhere", f"{committed}@1"))


def test_an_undo_in_another_database_of_the_same_name_is_not_done(connect, tmp_path: Path) -> None:
    named = {"execution_options": {"quorate_name": "purses"}}
    right, wrong = (fill(connect(f"sqlite:///{tmp_path}/{name}", **named)) for name in "ab")
    with Client("memory:") as client:
        with suppress(LookupError), client.transaction() as tx:
            connection = tx.enlist(right, undo=True)
            connection.execute(TAKE)
            connection.commit()
            client.transactions.add(wrong)
            raise LookupError
        (parked,) = client.transactions.unfinished()
    assert "another database" in parked.parked


@pytest.mark.slow
def test_callers_with_undo_share_an_idle_connection(client, engine, monkeypatch) -> None:
    # On a busy machine, twenty undos take so long that they would finish in the background.
    monkeypatch.setattr("quorate.transactions.transaction.COMPLETION_TIMEOUT_SECONDS", 600)
    with suppress(LookupError), client.transaction() as tx:
        outer = tx.enlist(engine, undo=True)
        for _ in range(20):
            with tx.enlist(engine, undo=True) as connection:
                connection.execute(TAKE)
                connection.commit()
        assert outer.execute(text("SELECT coins FROM purse")).scalar() == -10
        assert engine.pool.checkedout() == 1
        raise LookupError
    assert coins(engine) == 10


def test_closing_a_connection_with_undo_drops_no_change_silently(client, engine) -> None:
    with (
        pytest.raises(BranchRefused, match="neither committed nor rolled back"),
        client.transaction() as tx,
        tx.enlist(engine, undo=True) as connection,
    ):
        connection.execute(TAKE)


def test_rows_that_refer_to_themselves_are_undone(client, engine) -> None:
    create = "CREATE TABLE twig (id int PRIMARY KEY, up int, FOREIGN KEY (up) REFERENCES twig (id))"
    with engine.begin() as connection:
        connection.execute(text(create))
    with suppress(LookupError), client.transaction() as tx:
        connection = tx.enlist(engine, undo=True)
        connection.execute(text("INSERT INTO twig VALUES (1, 1), (2, 1)"))
        connection.commit()
        raise LookupError
    with engine.begin() as connection:
        assert connection.execute(text("SELECT * FROM twig")).all() == []
        connection.execute(text("DROP TABLE twig"))
