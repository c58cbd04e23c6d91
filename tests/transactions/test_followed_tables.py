"""A topic that follows a table has its rows, and then each of their changes once."""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any

import pytest
from tests.conformance.cluster import Cluster
from tests.transactions.test_topics import stall_after_writes

from quorate import AsyncClient, Client
from quorate.errors import InvalidRequest

TABLE = "CREATE TABLE item(id PRIMARY KEY, count)"


async def events_of(client: AsyncClient, name: str = "items") -> list[tuple[str, Any, Any]]:
    found = [each.value async for each in client.topic(name, values=dict).consume(wait=False)]
    return [(each["op"], each["before"], each["after"]) for each in found]


async def check_replay(client: AsyncClient) -> None:
    """Each message fits the row before it, so none is lost, doubled or reordered."""
    rows: dict[Any, Any] = {}
    for _, before, after in await events_of(client):
        assert rows.pop((before or after)["id"], None) == before
        rows |= {after["id"]: after} if after else {}
    table = await client.database("shop").execute("SELECT * FROM item")
    assert rows == {key: {"id": key, "count": count} for key, count in table}


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["memory", "file"])
def test_rows_come_first_and_then_their_changes(engine: str, tmp_path: Path) -> None:
    with Client("memory:" if engine == "memory" else f"file:{tmp_path}/data", timeout=60) as client:
        shop, items = client.database("shop"), client.topic("items", values=dict)
        shop.batch([TABLE, "INSERT INTO item VALUES ('tea', 1)"])
        items.follow(shop, "item", wait=False)
        shop.execute("UPDATE item SET count = 2")
        shop.execute("INSERT INTO item VALUES (7, x'ff')")
        shop.execute("DELETE FROM item WHERE id = 'tea'")
        for _ in range(2):
            items.follow(shop, "item", wait=False)

        one, two = {"id": "tea", "count": 1}, {"id": "tea", "count": 2}
        assert [(json.loads(e.key or ""), e.value) for e in items.consume(wait=False)] == [
            ({"id": "tea"}, {"op": "read", "before": None, "after": one}),
            ({"id": "tea"}, {"op": "update", "before": one, "after": two}),
            ({"id": 7}, {"op": "insert", "before": None, "after": {"id": 7, "count": "/w=="}}),
            ({"id": "tea"}, {"op": "delete", "before": two, "after": None}),
        ]


def test_a_compacted_topic_gets_a_tombstone_for_a_deleted_row() -> None:
    with Client("memory:", timeout=60) as client:
        shop, items = client.database("shop"), client.topic("items", compact=True)
        shop.batch([TABLE, "INSERT INTO item VALUES (1, 1)"])
        items.follow(shop, "item", wait=False)
        shop.execute("DELETE FROM item")
        items.follow(shop, "item", wait=False)

        assert [each.data is None for each in items.consume(wait=False)] == [False, True]


@pytest.mark.parametrize("compact", [False, True])
def test_a_row_that_went_before_the_table_was_altered_is_deleted(*, compact: bool) -> None:
    with Client("memory:", timeout=60) as client:
        shop, items = client.database("shop"), client.topic("items", compact=compact, partitions=2)
        shop.batch([TABLE, "INSERT INTO item VALUES (1, 1), (2, 2), (3, 9e999)"])
        items.send(b"of another writer", key="other")
        for change in ("SELECT 1", "DELETE FROM item WHERE id < 3", "SELECT 1"):
            shop.execute(change)
            shop.execute("ALTER TABLE item ADD COLUMN more")
            shop.execute("ALTER TABLE item DROP COLUMN more")
            items.follow(shop, "item", wait=False)

        found = [(e.key, e.value or b'"delete"') for e in items.consume(wait=False)]
        deleted = sorted(key for key, value in found if b'"delete"' in value)
        assert deleted == [b'{"id":1}', b'{"id":2}']
        assert json.loads(dict(found)[b'{"id":3}'])["after"]["count"] == "Infinity"


def test_a_compacted_topic_follows_one_table() -> None:
    with Client("memory:", timeout=60) as client:
        shop, items = client.database("shop"), client.topic("items", compact=True)
        shop.batch([TABLE, TABLE.replace("item", "other")])
        items.follow(shop, "item", wait=False)
        with pytest.raises(InvalidRequest, match="a separate topic for each table"):
            items.follow(shop, "other", wait=False)


def test_a_compacted_topic_rejects_rows_with_equal_keys() -> None:
    with Client("memory:", timeout=60) as client:
        shop, tags = client.database("shop"), client.topic("tags", compact=True)
        shop.execute("CREATE TABLE tag (name TEXT PRIMARY KEY, uses)")
        shop.execute("INSERT INTO tag VALUES (NULL, 1), (NULL, 2)")
        with pytest.raises(InvalidRequest, match="replace every NULL"):
            tags.follow(shop, "tag", wait=False)
        shop.execute("UPDATE tag SET name = uses")
        tags.follow(shop, "tag", wait=False)
        assert {b'{"name":"1"}', b'{"name":"2"}'} <= {e.key for e in tags.consume(wait=False)}


def test_a_large_row_waits_for_a_topic_that_takes_it() -> None:
    with Client("memory:", timeout=60) as client:
        shop = client.database("shop")
        items = client.topic("items", values=dict, message_bytes=4 * 2**20)
        shop.batch([TABLE, "INSERT INTO item VALUES (1, zeroblob(3300000))"])
        with pytest.raises(InvalidRequest, match="message_bytes"):
            items.follow(shop, "item", wait=False)
        items.configure(message_bytes=5 * 2**20)
        items.follow(shop, "item", wait=False)
        assert [len(e.value["after"]["count"]) for e in items.consume(wait=False)] == [4400000]


def test_no_row_is_so_large_that_it_stops_a_follower_for_good(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("quorate.streams.client.table_feed.BATCH_BYTES_MAX", 4 * 2**20)
    with Client("memory:", timeout=60) as client:
        shop, items = client.database("shop"), client.topic("items", values=dict)
        shop.batch([TABLE, "INSERT INTO item VALUES (1, zeroblob(3300000)), (2, 2)"])
        with pytest.raises(InvalidRequest, match=r'row \{"id":1\}.*message_bytes'):
            items.follow(shop, "item", wait=False)
        items.configure(message_bytes=4 * 2**20)
        items.follow(shop, "item", wait=False)
        assert ["too_large" in each.value for each in items.consume(wait=False)] == [True, False]


def test_a_table_that_can_not_be_followed_creates_no_topic() -> None:
    with Client("memory:", timeout=60) as client:
        shop = client.database("shop")
        shop.execute("CREATE TABLE visit(page)")
        for table, text in (("visit", "needs a primary key"), ("missing", "has no table")):
            with pytest.raises(InvalidRequest, match=text):
                client.topic("items").follow(shop, table)
        assert client.topics() == []


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["columns", "database"])
def test_the_table_is_read_again_if_its_changes_are_gone(cause: str) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            shop, items = client.database("shop"), client.topic("items")
            await shop.batch([TABLE, "INSERT INTO item VALUES (1, 1)"])
            await items.follow(shop, "item", wait=False)
            if cause == "columns":
                await shop.execute("ALTER TABLE item DROP COLUMN count")
            else:
                await shop.drop()
                await shop.execute("CREATE TABLE item(id PRIMARY KEY)")
                await shop.execute("INSERT INTO item VALUES (1)")
            await items.follow(shop, "item", wait=False)
            await shop.execute("DELETE FROM item")
            await items.follow(shop, "item", wait=False)

            again = [("read", None, {"id": 1}), ("delete", {"id": 1}, None)]
            assert (await events_of(client))[1:] == again

    Cluster(1).run(test)


@pytest.mark.slow
def test_rows_that_change_while_the_table_is_read_come_once() -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            shop, items = client.database("shop"), client.topic("items", message_bytes=400)
            await shop.execute(TABLE)
            keys = [*range(20), *"abcdeé", 2.5]
            await shop.executemany("INSERT INTO item VALUES (?, 0)", [[key] for key in keys])
            for turn in range(4):
                async with cluster.client() as dying:
                    stalled, topic = stall_after_writes(dying, 2), dying.topic("items")
                    await items.create()
                    following = asyncio.ensure_future(topic.follow(dying.database("shop"), "item"))
                    await stalled.wait()
                    following.cancel()
                await shop.execute("DELETE FROM item WHERE id IN (?, ?)", [turn, "abcd"[turn]])
                await shop.execute("UPDATE item SET count = count + 1 WHERE id > ?", [15 - turn])
                await shop.execute("INSERT INTO item VALUES (?, 0)", [-1 - turn])
            await items.follow(shop, "item", wait=False)

            assert [each[0] for each in await events_of(client)].count("read") == len(keys)
            await check_replay(client)

    Cluster(1).run(test)


@pytest.mark.slow
def test_two_followers_append_each_change_once_through_restarts() -> None:
    async def follow(client: AsyncClient) -> None:
        await client.topic("items", partitions=4).follow(client.database("shop"), "item")

    async def test(cluster: Cluster) -> None:
        chance, change = Random(1), "INSERT OR REPLACE INTO item VALUES (?, ?)"
        async with cluster.client(timeout=30) as client:
            shop = client.database("shop")
            await shop.execute(TABLE)
            await client.topic("items", partitions=4).follow(shop, "item", wait=False)
            followers = [asyncio.ensure_future(follow(cluster.client())) for _ in range(2)]
            for count in range(120):
                await shop.execute(change, [chance.randrange(10), count])
                await asyncio.sleep(chance.random() / 10)
                if count % 10 == 9:
                    assert followers.pop(0).cancel()
                    followers.append(asyncio.ensure_future(follow(cluster.client())))
                if count == 50:
                    await client.topic("items").configure(partitions=6)
                if count % 30 == 15:
                    node = cluster.nodes[count // 30 % 3]
                    node.kill()
                    node.start()
            for each in followers:
                each.cancel()
                with suppress(asyncio.CancelledError):
                    await each
            await client.topic("items").follow(shop, "item", wait=False)

            assert len(await events_of(client)) == 120
            await check_replay(client)

    Cluster().run(test)
