"""An engine of SQLAlchemy does what it does with pysqlite or aiosqlite on a file."""

from __future__ import annotations

import asyncio
import signal
import sqlite3
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, nullcontext, suppress
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy.ext.asyncio import create_async_engine

import quorate.sql

pytestmark = pytest.mark.peer

SCHEMA = """
CREATE TABLE parent(id INTEGER PRIMARY KEY, name TEXT);
CREATE TABLE child(id REFERENCES parent(id) ON DELETE CASCADE);
INSERT INTO parent VALUES (1, 'one'); INSERT INTO child VALUES (1);
"""


class Place:
    """A file or a database, with a connection that does not wait for the writer."""

    def __init__(self, name: str, url: str, async_url: str, connect: Callable[..., Any]) -> None:
        self.url, self.async_url = url, async_url
        self.other = connect(name, timeout=0, isolation_level=None)
        self.other.executescript(SCHEMA)
        self.engines: list[sa.Engine] = []

    def engine(self, options: str = "", **named: Any) -> sa.Engine:
        self.engines.append(sa.create_engine(f"{self.url}?uri=true{options}", **named))
        return self.engines[-1]

    def rows(self, text: str) -> Any:
        return self.other.execute(text).fetchall()


@pytest.fixture(params=["file", "database"])
def place(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Place]:
    """Run a test on a file, which proves its expectations, and on a database."""
    if request.param == "file":
        name = f"{tmp_path}/shop.db"
        made = Place(name, f"sqlite:///file:{name}", f"sqlite+aiosqlite:///{name}", sqlite3.connect)
    else:
        in_directory = request.param == "directory"
        name = f"file:{tmp_path}/store" if in_directory else f"memory:{uuid4().hex}/shop"
        made = Place(name, f"quorate:///{name}", f"quorate:///{name}", quorate.sql.connect)
    yield made
    for engine in made.engines:
        engine.dispose()
    made.other.close()


only_here = pytest.mark.parametrize("place", ["database"], indirect=True)


@pytest.mark.parametrize("level", [None, "SERIALIZABLE", "AUTOCOMMIT"])
def test_a_migration_turns_foreign_keys_off_after_a_change_of_the_schema(
    place: Place, level: str | None
) -> None:
    engine = place.engine(isolation_level=level)
    sa.event.listen(engine, "connect", lambda raw, _: raw.execute("PRAGMA foreign_keys = ON"))
    with engine.begin() as connection:
        operations = Operations(MigrationContext.configure(connection))
        operations.add_column("parent", sa.Column("age", sa.Integer))
        operations.execute("PRAGMA foreign_keys = OFF")
        with operations.batch_alter_table("parent") as batch:
            batch.alter_column("name", nullable=False)
    assert place.rows("SELECT * FROM child") == [(1,)]


@pytest.mark.parametrize("level", [None, "SERIALIZABLE"])
@pytest.mark.parametrize(
    ("before", "works"),
    [
        ("SELECT 1", True),
        ("CREATE TABLE new AS SELECT 1; ANALYZE; PRAGMA user_version = 1", True),
        ("CREATE TEMP TABLE new(x)", True),
        ("SAVEPOINT a; DELETE FROM child; RELEASE a", True),
        ("WITH n AS (SELECT 1) INSERT INTO child SELECT * FROM n", True),
        ("DELETE FROM missing", True),
        ("INSERT INTO parent VALUES (1, 'twice')", False),
        ("SAVEPOINT a", False),
        ("DELETE FROM child WHERE false", False),
    ],
)
def test_foreign_keys_can_be_set_until_rows_change(
    place: Place, level: str | None, before: str, *, works: bool
) -> None:
    with place.engine(isolation_level=level).connect() as connection:
        for text in (*before.split(";"), "PRAGMA foreign_keys = ON"):
            fails = "missing" in text or "twice" in text
            with pytest.raises(sa.exc.DBAPIError) if fails else nullcontext():
                connection.exec_driver_sql(text)
        assert connection.exec_driver_sql("PRAGMA foreign_keys").scalar() == works


@pytest.mark.parametrize("level", [None, "SERIALIZABLE", "AUTOCOMMIT"])
def test_a_read_only_engine_reads_and_never_writes(place: Place, level: str | None) -> None:
    with place.engine("&mode=ro", isolation_level=level).connect() as connection:
        with suppress(sa.exc.OperationalError):
            connection.exec_driver_sql("PRAGMA query_only = OFF")
        for text in ("DELETE FROM child", "DROP TABLE child", "PRAGMA user_version = 1"):
            with pytest.raises(sa.exc.OperationalError, match="readonly"):
                connection.exec_driver_sql(text)
        assert connection.exec_driver_sql("SELECT * FROM child").all() == [(1,)]


def test_options_of_a_url_reach_the_driver(place: Place) -> None:
    with place.engine("&detect_types=2").connect() as connection:
        assert list(connection.exec_driver_sql('SELECT 1 AS "a [b]"').keys()) == ["a"]


@pytest.mark.parametrize(
    ("url", "named"),
    [
        ("quorate:///shop?immutable=1", "immutable"),
        ("quorate:///shop?mode=memory", "mode=memory"),
        ("quorate:///shop?mode=ro&mode=rwc", "twice"),
        ("quorate:///shop?timeout=long", "timeout"),
        ("quorate:///shop?database=other", "database"),
        ("quorate://127.0.0.1/shop?host=127.0.0.1:1", "host"),
        ("quorate://me:secret@/shop", "user"),
    ],
)
def test_a_part_of_a_url_that_would_have_no_effect_is_refused(url: str, named: str) -> None:
    with pytest.raises(sa.exc.ArgumentError, match=named):
        sa.create_engine(url)


@pytest.mark.parametrize("level", ["", "DEFERRED"])
def test_the_levels_of_sqlite3_hold_nothing_before_a_write(place: Place, level: str) -> None:
    with place.engine(connect_args={"isolation_level": level}).connect() as connection:
        assert connection.exec_driver_sql("SELECT count(*) FROM child").scalar() == 1
        place.rows("INSERT INTO child VALUES (1)")
        assert connection.exec_driver_sql("DELETE FROM child").rowcount == 2
    assert place.rows("SELECT count(*) FROM child") == [(2,)]


@only_here
@pytest.mark.parametrize("level", ["IMMEDIATE", "EXCLUSIVE"])
def test_the_levels_of_sqlite3_that_take_the_writer_serialize(place: Place, level: str) -> None:
    with place.engine(connect_args={"isolation_level": level}).connect() as connection:
        assert connection.get_isolation_level() == "SERIALIZABLE"


@only_here
def test_with_the_driver_s_autocommit_each_statement_is_committed(place: Place) -> None:
    with place.engine(connect_args={"autocommit": True}).begin() as connection:
        connection.exec_driver_sql("DELETE FROM child")
    assert place.rows("SELECT * FROM child") == []


@pytest.mark.parametrize("writes", [False, True])
@pytest.mark.parametrize(("end", "kept"), [("commit", [1, 2]), ("rollback", [1])])
def test_temporary_tables_hold_nobody_up_and_end_with_the_transaction(
    place: Place, end: str, kept: list[int], *, writes: bool
) -> None:
    with place.engine().connect() as connection:
        run = connection.exec_driver_sql
        run("CREATE TEMP TABLE report AS SELECT id FROM child")
        place.rows("INSERT INTO child VALUES (1)")
        connection.commit()
        run("INSERT INTO report VALUES (2)")
        place.rows("INSERT INTO child VALUES (1)")
        assert run("SELECT count(*) FROM child").scalar() == 3
        if writes:
            run("INSERT INTO parent SELECT max(id), '' FROM report")
        getattr(connection, end)()
        assert run("SELECT id FROM report").scalars().all() == kept
    assert place.rows("SELECT id FROM parent") == [(each,) for each in (kept if writes else [1])]


@pytest.mark.parametrize(("clause", "kept"), [("ABORT", [1]), ("FAIL", [1, 2]), ("ROLLBACK", [])])
def test_a_conflict_in_a_temporary_table_does_what_its_clause_says(
    place: Place, clause: str, kept: list[int]
) -> None:
    with place.engine().connect() as connection:
        run = connection.exec_driver_sql
        run("CREATE TEMP TABLE report(id UNIQUE)")
        connection.commit()
        run("INSERT INTO report VALUES (1)")
        with pytest.raises(sa.exc.IntegrityError):
            run(f"INSERT OR {clause} INTO report VALUES (2), (1)")
        assert run("SELECT id FROM report").scalars().all() == kept


@only_here
def test_a_rollback_takes_back_temporary_tables_of_any_size(place: Place) -> None:
    with place.engine().connect() as connection:
        run = connection.exec_driver_sql
        for end in (connection.rollback, connection.commit):
            run("CREATE TEMP TABLE large AS SELECT zeroblob(2000000) AS x")
            run("INSERT INTO large VALUES (1)")
            place.rows("INSERT INTO child VALUES (1)")
            end()
        run("DELETE FROM large")
        connection.rollback()
        assert run("SELECT count(*) FROM large").scalar() == 2


def test_floor_gives_integers(place: Place) -> None:
    asked = sa.select(sa.func.floor(2.5), sa.func.floor(-2.5), sa.literal(7.5) // 2, 1)
    with place.engine().connect() as connection:
        assert repr(connection.execute(asked).one()) == "(2, -3, 3, 1)"


@pytest.mark.parametrize("place", ["file", "directory"], indirect=True)
def test_an_async_engine_streams_in_one_event_loop_after_the_other(place: Place) -> None:
    engine = create_async_engine(place.async_url)

    async def read() -> list[Any]:
        async with engine.connect() as connection:
            return [row async for row in await connection.stream(sa.text("SELECT * FROM child"))]

    with closing(asyncio.new_event_loop()) as idle:
        seen = [asyncio.run(read()), idle.run_until_complete(read()), asyncio.run(read())]
    asyncio.run(engine.dispose())
    assert seen == [[(1,)]] * 3


@pytest.mark.parametrize("place", ["directory"], indirect=True)
def test_a_cancelled_task_gives_the_writer_back(place: Place) -> None:
    endless = "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n) SELECT max(x) FROM n"

    async def run() -> None:
        engine = create_async_engine(place.async_url)
        with suppress(TimeoutError):
            async with engine.begin() as connection:
                await connection.exec_driver_sql("DELETE FROM child")
                await asyncio.wait_for(connection.exec_driver_sql(endless), 0.05)
        async with engine.begin() as connection:
            assert (await connection.exec_driver_sql("DELETE FROM child")).rowcount == 1
        await engine.dispose()

    asyncio.run(run())


@pytest.mark.parametrize("verb", ["", "INSERT INTO parent(name)"])
def test_the_exception_of_a_signal_handler_leaves_the_transaction_open(
    place: Place, verb: str
) -> None:
    handled, main = threading.Event(), threading.get_ident()

    def handler(*_: object) -> None:
        handled.set()
        raise TimeoutError

    def send() -> None:
        signal.pthread_kill(main, signal.SIGUSR1)
        handled.wait(10)

    connection, before = place.other, signal.signal(signal.SIGUSR1, handler)
    connection.create_function("send", 0, send)
    connection.executescript("BEGIN; DELETE FROM child")
    try:
        # On a file, the handler runs within the function, which fails.
        with pytest.raises((TimeoutError, sqlite3.OperationalError)):
            connection.execute(f"{verb} SELECT send()")
    finally:
        signal.signal(signal.SIGUSR1, before)
        connection.create_function("send", 0, None)
    connection.commit()
    assert place.rows("SELECT * FROM child") == []


@only_here
@pytest.mark.parametrize("begin", ["", "BEGIN"])
@pytest.mark.parametrize("schema", ["main", "temp"])
@pytest.mark.parametrize(
    "change", ["DELETE FROM t", "UPDATE t SET x = 0", "INSERT INTO t SELECT * FROM t"]
)
def test_a_change_whose_result_is_too_large_has_no_effect(
    place: Place, begin: str, schema: str, change: str
) -> None:
    place.other.executescript(f"CREATE TABLE {schema}.t(x); {begin}; INSERT INTO t VALUES (1), (2)")
    with pytest.raises(sqlite3.DataError, match="the result has over"):
        place.rows(f"{change} RETURNING zeroblob(9000000)")
    assert place.rows("INSERT INTO t VALUES (3) RETURNING x") == [(3,)]
    place.other.commit()
    assert place.rows("SELECT x FROM t") == [(1,), (2,), (3,)]
