"""A result of any size is read in parts, from one state of the database."""

from __future__ import annotations

import asyncio
import sqlite3
import threading
from collections.abc import Awaitable, Callable
from contextlib import aclosing, closing
from pathlib import Path

import pytest
from tests.deadlines import LONG
from tests.sql.test_replicas import query_of

import quorate
from quorate.errors import InvalidRequest, LimitExceeded, StatementFailed, Unavailable
from quorate.files.memory import InlineBackground
from quorate.kv.commands import Refusal
from quorate.sql.client.database import Database
from quorate.sql.requests import Statement
from quorate.sql.server.reading import streams
from quorate.sql.server.reading.readers import Reader
from quorate.sql.server.statements.allowed_functions import ALLOWED

NUMBERS = "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n LIMIT {}) "
ENDLESS = "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n) SELECT max(x) FROM n"


def with_database(body: Callable[[Database], Awaitable[None]], timeout: float = 10.0) -> None:
    async def run() -> None:
        async with quorate.AsyncClient("memory:", timeout=timeout) as client:
            await body(client.database("shop"))

    asyncio.run(run())


async def fill(database: Database, rows: int, text: str = "x") -> None:
    await database.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, text)")
    await database.execute(f"{NUMBERS.format(rows)} INSERT INTO t SELECT x, ? FROM n", [text])


def query_threads() -> int:
    return sum(thread.name == "quorate-sql-query" for thread in threading.enumerate())


async def eventually(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(30):
        while not condition():  # noqa: ASYNC110  threads tell no event
            await asyncio.sleep(0.01)


@pytest.mark.slow
def test_a_result_may_be_larger_than_one_message() -> None:
    async def body(database: Database) -> None:
        await fill(database, 20_000, "x" * 1_000)
        with pytest.raises(LimitExceeded, match="read it in parts"):
            await database.execute("SELECT * FROM t")
        numbers = [row["id"] async for row in database.stream("SELECT * FROM t ORDER BY id")]
        assert numbers == list(range(1, 20_001))

    with_database(body)


def test_a_query_is_stopped_if_its_next_rows_take_too_long() -> None:
    async def body(database: Database) -> None:
        before = query_threads()
        with pytest.raises(StatementFailed, match="too long"):
            async for _ in database.stream(ENDLESS, timeout=0.1):
                pass
        # The limit is for each part, so that a slow reader loses nothing.
        some = f"{NUMBERS.format(20_000)} SELECT x FROM n"
        assert sum([len(rows) async for rows in database.batches(some, timeout=5)]) == 20_000
        # One stays for the next query.
        await eventually(lambda: query_threads() <= before + 1)

    with_database(body)


def test_the_blocking_client_streams_too() -> None:
    with quorate.Client("memory:") as client:
        database = client.database("shop")
        rows = database.stream(f"{NUMBERS.format(5_000)} SELECT x FROM n WHERE x > ?", [10])
        assert sum(row[0] for row in rows) == sum(range(11, 5_001))
        sizes = [len(rows) for rows in database.batches(f"{NUMBERS.format(5_000)} SELECT x FROM n")]
        assert sum(sizes) == 5_000
        assert len(sizes) > 1


@pytest.mark.slow
def test_a_stream_sees_one_state_and_holds_up_no_writer() -> None:
    async def body(database: Database) -> None:
        await fill(database, 10_000)
        rows = database.stream("SELECT text FROM t")
        seen = [(await anext(rows))[0]]
        await database.execute("UPDATE t SET text = 'new'")
        await database.execute("DELETE FROM t WHERE id > 5000")
        seen += [row[0] async for row in rows]
        assert seen == ["x"] * 10_000

    with_database(body)


def test_columns_are_known_without_rows() -> None:
    async def body(database: Database) -> None:
        await fill(database, 1)
        found = [rows async for rows in database.batches("SELECT id, text FROM t WHERE id > 1")]
        assert [(rows.columns, len(rows)) for rows in found] == [(("id", "text"), 0)]

    with_database(body)


@pytest.mark.parametrize(
    ("statement", "error", "reason"),
    [
        ("INSERT INTO t VALUES (7, 'y') RETURNING id", InvalidRequest, "a stream only reads"),
        ("SELECT 1; SELECT 2", InvalidRequest, "rows of one statement"),
        ("SELECT absent FROM t", StatementFailed, "no such column"),
        ("SELECT key FROM sqlite_quorate", InvalidRequest, "belongs to the replica"),
        ("SELECT zeroblob(id * 15000000) FROM t", LimitExceeded, "row 2 .* 30000000 bytes"),
    ],
)
def test_what_cannot_be_streamed_is_refused(
    statement: str, error: type[Exception], reason: str
) -> None:
    async def body(database: Database) -> None:
        await fill(database, 2)
        with pytest.raises(error, match=reason):
            [row async for row in database.stream(statement)]
        assert (await database.execute("SELECT count(*) FROM t")).scalar() == 2

    with_database(body)


def test_a_query_may_take_longer_than_a_client_waits_for_an_answer(monkeypatch) -> None:
    async def body(database: Database) -> None:
        loop, skipped = asyncio.get_running_loop(), 0.0
        real_time = loop.time
        monkeypatch.setattr(loop, "time", lambda: real_time() + skipped)
        async with aclosing(database.stream("SELECT work()")) as rows:
            row = asyncio.ensure_future(anext(rows))
            try:
                for _ in range(4):
                    await eventually(lambda: reads or row.done())
                    reads.clear()
                    skipped += 0.6 * LONG
                    await asyncio.sleep(0)
            finally:
                may_end.set()
            assert (await row)[0] == 1

    def noting(*arguments: object) -> None:
        read(*arguments)
        reads.append(arguments)

    may_end, reads, read = threading.Event(), [], streams.Stream.read
    monkeypatch.setattr(streams.Stream, "read", noting)
    monkeypatch.setattr(ALLOWED, "_functions", {})
    ALLOWED.allow("work", may_end.wait)
    with_database(body, timeout=LONG)


def test_a_stream_ends_with_its_reader() -> None:
    async def body(database: Database) -> None:
        await fill(database, 10_000)
        await database.execute("SELECT 1")
        before = query_threads()
        async for _ in database.stream("SELECT * FROM t"):
            break
        reader = asyncio.ensure_future(anext(database.stream(ENDLESS)))
        await eventually(lambda: query_threads() > before)
        reader.cancel()
        await eventually(lambda: query_threads() <= before)

    with_database(body)


def test_a_silent_reader_loses_its_stream(monkeypatch: pytest.MonkeyPatch) -> None:
    async def body(database: Database) -> None:
        await fill(database, 10_000)
        before = query_threads()
        rows = database.stream("SELECT * FROM t")
        await anext(rows)
        await eventually(lambda: query_threads() <= before)
        with pytest.raises(Unavailable, match=r"idle for 0\.05 s"):
            [row async for row in rows]

    monkeypatch.setattr(streams, "SILENCE_SECONDS", 0.05)
    with_database(body)


def test_too_many_streams_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    async def body(database: Database) -> None:
        await fill(database, 10_000)
        open_ones = [database.stream("SELECT * FROM t") for _ in range(2)]
        for rows in open_ones:
            await anext(rows)
        with pytest.raises(LimitExceeded, match="serves 2 streams"):
            await anext(database.stream("SELECT 1"))
        await open_ones[0].aclose()
        assert (await anext(database.stream("SELECT 1")))[0] == 1

    monkeypatch.setattr(streams, "STREAMS_MAX", 2)
    with_database(body)


def test_a_query_that_begins_while_its_reader_ends_is_stopped(tmp_path: Path) -> None:
    # An interrupt alone is lost before the query begins, and closing waited for ever.
    path = str(tmp_path / "shop.db")
    with closing(sqlite3.connect(path)) as file:
        file.execute("CREATE TABLE t(x)")
    reader = Reader(path, InlineBackground())
    reader.end()
    endless = query_of((Statement(ENDLESS),))
    (outcome,) = reader.run([endless], 0)
    assert isinstance(outcome, Refusal)
    reader.close()
