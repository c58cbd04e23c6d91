"""A missing database reads as empty, its first write creates it, and `drop` deletes it."""

from __future__ import annotations

import asyncio
import sqlite3
import uuid
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path

import pytest
from tests.shared_servers import SharedServers

import quorate
import quorate.sql
from quorate.errors import Compacted, InvalidRequest, StatementFailed
from quorate.sql.client.database import Database
from quorate.sql.requests import ROLLED_BACK


@pytest.fixture(params=["memory", "cluster"])
def url(request: pytest.FixtureRequest, shared_servers: SharedServers) -> str:
    return "memory:dropping" if request.param == "memory" else shared_servers.cluster()


def with_database(url: str, body: Callable[[Database, Database], Awaitable[None]]) -> None:
    """Call `body` with a new database, as two clients see it."""

    async def main() -> None:
        name = uuid.uuid4().hex
        async with quorate.AsyncClient(url) as one, quorate.AsyncClient(url) as other:
            await body(one.database(name), other.database(name))

    asyncio.run(main())


def test_no_way_of_reading_creates_a_database(url: str, tmp_path: Path) -> None:
    async def body(shop: Database, _: Database) -> None:
        assert (await shop.execute("/* a comment */ SELECT 1 + 1")).scalar() == 2
        assert (await shop.execute("PRAGMA user_version")).scalar() == 0
        assert not list(await shop.execute("PRAGMA table_info(item)"))
        assert [row[0] async for row in shop.stream("SELECT 7")] == [7]
        assert await shop.prepared() is None
        await shop.position()
        await shop.save(tmp_path / "saved.db")
        for failing in ("SELECT * FROM item", "INSERT INTO item VALUES (1)", "DELETE FROM item"):
            with pytest.raises(StatementFailed, match="no such table"):
                await shop.execute(failing)
        with pytest.raises(InvalidRequest, match="no database"):
            await shop.set_copies(3)
        assert await shop.about() is None
        assert not await shop.drop()

    with_database(url, body)
    with closing(sqlite3.connect(tmp_path / "saved.db")) as saved:
        assert saved.execute("SELECT count(*) FROM sqlite_schema").fetchall() == [(0,)]


def test_changes_are_followed_from_before_the_first_write(url: str) -> None:
    async def body(shop: Database, other: Database) -> None:
        since = await other.position()
        await shop.batch(["CREATE TABLE item(id)", "INSERT INTO item VALUES (1)"])
        await shop.execute("INSERT INTO item VALUES (2)")
        changes = other.changes(since=since)
        assert [(await anext(changes)).after for _ in range(2)] == [{"id": 1}, {"id": 2}]
        await shop.drop()
        with pytest.raises(Compacted, match="deleted"):
            await anext(changes)

    with_database(url, body)


def test_a_dropped_database_begins_anew_for_all_clients(url: str) -> None:
    async def body(shop: Database, other: Database) -> None:
        for number in range(3):
            await other.execute("CREATE TABLE item(id)")
            await shop.execute("INSERT INTO item VALUES (?)", [number])
            assert list(await other.execute("SELECT id FROM item")) == [(number,)]
            assert await shop.drop()
            assert await other.about() is None

    with_database(url, body)


def test_an_open_transaction_ends_with_its_database_and_reaches_no_later_one(url: str) -> None:
    async def body(shop: Database, other: Database) -> None:
        for is_created_again in (False, True):
            await shop.execute("CREATE TABLE item(id)")
            transaction = other.transaction()
            await transaction.execute("INSERT INTO item VALUES (1)")
            await shop.drop()
            if is_created_again:
                await shop.execute("CREATE TABLE item(id)")
            with pytest.raises(StatementFailed) as failed:
                await transaction.commit()
            assert failed.value.code == ROLLED_BACK
            assert (await shop.about() is not None) == is_created_again
        assert not list(await shop.execute("SELECT * FROM item"))

    with_database(url, body)


def test_a_driver_reads_and_then_creates_in_one_transaction(shared_servers: SharedServers) -> None:
    """Migrations begin like this. Of two that do so at once, only one may go on."""
    url = f"{shared_servers.cluster()}/{uuid.uuid4().hex}"
    with closing(quorate.sql.connect(url)) as first, closing(quorate.sql.connect(url)) as second:
        for each in (first, second):
            each.execute("BEGIN")
            assert not each.execute("SELECT 1 FROM sqlite_schema WHERE name = 'item'").fetchall()
        first.execute("CREATE TABLE item(id)")
        first.commit()
        with pytest.raises(sqlite3.OperationalError, match="locked"):
            second.execute("CREATE TABLE other(id)")


def test_a_position_means_nothing_in_a_later_database_of_the_same_name(url: str) -> None:
    async def fill(shop: Database, rows: int) -> None:
        await shop.execute("CREATE TABLE item(id)")
        for number in range(rows):
            await shop.execute("INSERT INTO item VALUES (?)", [number])

    async def body(shop: Database, other: Database) -> None:
        before = await other.position()
        await fill(shop, 1)
        positions = [await other.position(), (await anext(other.watch(since=before))).position]
        await shop.drop()
        await fill(shop, 5)
        for since in positions:
            with pytest.raises(Compacted, match="earlier database"):
                await anext(other.watch(since=since))

    with_database(url, body)


def test_positions_that_earlier_releases_gave_out_still_resume_a_watch(url: str) -> None:
    async def body(shop: Database, _: Database) -> None:
        await shop.execute("CREATE TABLE item(id)")
        index, _ = await shop.position()
        await shop.execute("INSERT INTO item VALUES (1), (2)")
        first = await anext(shop.watch(since=(index, 1 << 62)))
        second = await anext(shop.watch(since=(first.index, first.place)))
        assert {first.after["id"], second.after["id"]} == {1, 2}

    with_database(url, body)
