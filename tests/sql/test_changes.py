"""Programs follow the changes of a database's rows: in order, each once, and from any entry on."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import islice
from random import Random
from typing import Any

import pytest
from tests.shared_servers import SharedServers
from tests.waiting import next_items

import quorate
from quorate.errors import Compacted, InvalidRequest, StatementFailed
from quorate.sql.client.database import Database, Position
from quorate.sql.server.reading import change_feed

Told = tuple[str, dict[str, Any] | None, dict[str, Any] | None]


@pytest.fixture(params=["memory", "cluster"])
def url(request: pytest.FixtureRequest, shared_servers: SharedServers) -> str:
    return "memory:" if request.param == "memory" else shared_servers.cluster()


async def told(database: Database, count: int, **options: Any) -> list[Told]:
    found: list[Told] = []
    async for change in database.changes(**options):
        found.append((change.table, change.before, change.after))
        if len(found) == count:
            break
    return found


async def tell_again(database: Database, since: Position) -> None:
    """Ask until an error. Nodes that have not heard of the latest entries still answer."""
    while True:
        await told(database, 1, since=since)


def test_each_change_comes_once_with_the_whole_row(url: str) -> None:
    async def body() -> None:
        async with quorate.AsyncClient(url) as client:
            shop = client.database("changes/whole")
            await shop.execute("CREATE TABLE item(id INTEGER PRIMARY KEY, name, price)")
            since = await shop.position()
            await shop.execute("INSERT INTO item VALUES (1, 'pen', 2), (2, 'ink', 5)")
            await shop.batch(
                ["UPDATE item SET price = 3 WHERE id = 1", "DELETE FROM item WHERE id = 2"]
            )
            await shop.execute("UPDATE item SET name = 'quill'")
            pen = {"id": 1, "name": "pen", "price": 2}
            ink = {"id": 2, "name": "ink", "price": 5}
            assert sorted(await told(shop, 5, since=since), key=repr) == sorted(
                [
                    ("item", None, pen),
                    ("item", None, ink),
                    ("item", pen, {**pen, "price": 3}),
                    ("item", ink, None),
                    ("item", {**pen, "price": 3}, {"id": 1, "name": "quill", "price": 3}),
                ],
                key=repr,
            )

    asyncio.run(body())


def test_a_reader_goes_on_where_another_one_ended(url: str) -> None:
    async def body() -> None:
        async with quorate.AsyncClient(url) as client:
            shop = client.database("changes/resumed")
            await shop.execute("CREATE TABLE t(x)")
            since = await shop.position()
            await shop.executemany("INSERT INTO t VALUES (?)", [(each,) for each in range(5)])
            await shop.execute("INSERT INTO t VALUES (5)")
            seen: list[int] = []
            while len(seen) < 6:
                async for change in shop.changes("t", since=since):
                    assert change.after is not None
                    seen.append(change.after["x"])
                    since = change.position
                    break
            assert seen == list(range(6))

    asyncio.run(body())


def test_a_reader_waits_for_the_next_change_of_its_table(url: str) -> None:
    async def body() -> None:
        async with quorate.AsyncClient(url) as client:
            shop = client.database("changes/waiting")
            await shop.batch(["CREATE TABLE t(x)", "CREATE TABLE u(x)"])
            since = await shop.position()
            waiting = asyncio.ensure_future(told(shop, 1, table="u", since=since))
            await shop.execute("INSERT INTO t VALUES (1)")
            await shop.execute("INSERT INTO u VALUES (2)")
            assert await waiting == [("u", None, {"x": 2})]

    asyncio.run(body())


def test_changes_from_before_a_new_schema_are_refused_by_name(url: str) -> None:
    async def body() -> None:
        async with quorate.AsyncClient(url) as client:
            shop = client.database("changes/schema")
            await shop.execute("CREATE TABLE t(x)")
            since = await shop.position()
            await shop.execute("INSERT INTO t VALUES (1)")
            await shop.execute("ALTER TABLE t ADD COLUMN y")
            with pytest.raises(Compacted, match="the schema changed"):
                await tell_again(shop, since)

    asyncio.run(body())


MIRRORED = (
    "INSERT INTO {t} VALUES ({0}, {1})",
    "REPLACE INTO {t} VALUES ({0}, {1})",
    "UPDATE OR REPLACE {t} SET k = {0} WHERE x = {1}",
    "UPDATE {t} SET x = x + {0}",
    "DELETE FROM {t} WHERE k >= {0}; INSERT INTO {t} VALUES ({1}, {0})",
)
RESHAPING = (
    "DROP TABLE {t}; CREATE TABLE {t}(k PRIMARY KEY, x)",
    "ALTER TABLE t RENAME TO old; ALTER TABLE u RENAME TO T; ALTER TABLE old RENAME TO u",
    "ALTER TABLE {t} ADD y; ALTER TABLE {t} DROP y",
    "CREATE INDEX IF NOT EXISTS i ON {t}(x)",
)


@pytest.mark.slow
@pytest.mark.parametrize("table", ["t", ""])
def test_a_mirror_that_reads_again_when_it_is_told_stays_right(table: str) -> None:
    rng, reloads = Random(table), 0
    with quorate.Client("memory:") as client:
        shop = client.database("shop")
        shop.batch([f"CREATE TABLE {name}(k PRIMARY KEY, x)" for name in "Tu"])
        mirror, since = {}, shop.position()
        for _ in range(60):
            for text in rng.choices(MIRRORED * 5 + RESHAPING, k=3):
                with suppress(StatementFailed):
                    shop.execute(text.format(*rng.choices(range(6), k=2), t=rng.choice("tu")))
            rows = dict(map(tuple, shop.execute("SELECT k, x FROM t")))
            shop.execute("REPLACE INTO t VALUES ('end', random())")
            rows["end"] = shop.execute("SELECT x FROM t WHERE k = 'end'").scalar()
            try:
                changes = shop.changes(table, since=since)
                while mirror.get("end") != rows["end"]:
                    change = next(changes)
                    if change.before and change.table.lower() == "t":
                        assert mirror.pop(change.before["k"]) == change.before["x"]
                    if change.after and change.table.lower() == "t":
                        mirror[change.after["k"]] = change.after["x"]
            except Compacted:
                mirror, reloads = rows, reloads + 1
            assert mirror == rows
            since = shop.position()
    assert 0 < reloads < 30


def test_a_backlog_comes_in_answers_of_bounded_size(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(change_feed, "PART_BYTES_MAX", 5_000)
    with quorate.Client("memory:") as client:
        shop = client.database("shop")
        shop.batch(["CREATE TABLE t(x)", "CREATE VIRTUAL TABLE words USING fts5(body)"])
        since = shop.position()
        for _ in range(5):
            shop.execute("INSERT INTO t VALUES (zeroblob(2000))")
        assert len(list(islice(shop.changes(since=since), 5))) == 5
        with pytest.raises(InvalidRequest, match="virtual table"):
            next(shop.changes("words", since=since))
        since = shop.position()
        shop.execute("UPDATE t SET x = 1")
        with pytest.raises(Compacted, match="too large"):
            next(shop.changes(since=since))
        assert list(shop.changes(since=shop.position(), timeout=0.05)) == []


def test_threads_follow_changes_too() -> None:
    with quorate.Client("memory:") as client:
        shop = client.database("shop")
        shop.execute("CREATE TABLE t(x)")
        since = shop.position()
        shop.execute("INSERT INTO t VALUES (1)")
        changes = next_items(shop.changes(since=since, timeout=0.05))
        assert [change.after for change in changes] == [{"x": 1}]
