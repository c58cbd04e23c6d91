"""A backup has topics with their offsets, and transactions whole or not at all."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from datetime import timedelta
from pathlib import Path
from random import Random
from typing import Any

import pytest
from tests.conformance.cluster import Cluster, until
from tests.transactions.test_followed_tables import TABLE, events_of
from tests.transactions.test_topics import abandon, ended, messages_of, values_of

from quorate import AsyncClient
from quorate.codecs.kafka.batches import TRANSACTIONAL, BatchBuilder
from quorate.streams.commands import Append, Begin, ClientCommand, Code, End
from quorate.streams.coordinator.records import State, Transaction, operations
from quorate.streams.offsets import kafka_key

pytestmark = pytest.mark.slow


def after_restore(place: Path, check: Callable[[AsyncClient], Awaitable[None]]) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.backups(place).restore(handover=True)
            await asyncio.sleep(5)  # virtual time, in which shards forget what the store lacks
            working = asyncio.ensure_future(client.transactions.work())
            await ended(client)
            await check(client)
            working.cancel()

    Cluster(1, life=2).run(test)


async def described(client: AsyncClient, name: str) -> list[Any]:
    found = await messages_of(client, name)
    return sorted((e.partition, e.offset, e.time_ms, e.key, e.data, e.headers) for e in found)


def test_messages_settings_and_offsets_come_back_and_members_do_not(tmp_path: Path) -> None:
    saved: list[Any] = []

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            orders = client.topic("orders", partitions=3, keep=timedelta(days=2))
            for number in range(30):
                await orders.send(b"x", key=str(number), headers={"n": "1"}, partition=number % 2)
            await orders.trim({0: 15, 1: 4})
            await orders.seek("billing", {0: 15, 1: 9})
            await client.store.put(kafka_key("java"), b"{}")
            await client.store.put(b"quorate.kafka/groups/java", b"")
            async with aclosing(orders.consume(group="live")) as messages:
                await anext(messages)
                await client.backups(tmp_path).save()
            saved.extend(await described(client, "orders"))
            await client.backups(tmp_path).restore_topic("orders", to="copy")
            await check(client, "copy")

    async def check(client: AsyncClient, name: str = "orders") -> None:
        info = await client.topic(name).info()
        assert info is not None
        assert info.keep == timedelta(days=2)
        assert [(e.start, e.end) for e in info.partitions] == [(15, 15), (4, 15), (0, 0)]
        assert await described(client, name) == saved
        rest = client.topic(name).consume(group="billing", wait=False)
        assert [each.offset async for each in rest] == list(range(9, 15))
        if name == "orders":
            groups = await client.consumer_groups()
            assert [(e.name, e.members) for e in groups] == [("billing", ()), ("live", ())]
            assert await client.store.get(b"quorate.kafka/groups/java") is None

    Cluster().run(test)
    after_restore(tmp_path, check)


def test_a_later_backup_stores_only_new_blocks(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            topic, chance = client.topic("large"), Random(1)
            for _ in range(80):
                await topic.send(chance.randbytes(100_000))
            first = await client.backups(tmp_path).save()
            await topic.send(b"more")
            assert (await client.backups(tmp_path).save()).new_bytes < first.new_bytes / 4

    Cluster(1).run(test)


def test_a_restored_open_transaction_sends_only_the_rest(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        await abandon(cluster, "orders", [b"1", b"2", b"3", b"4"], writes=1)
        async with cluster.client() as client:
            await client.backups(tmp_path).save()

    async def check(client: AsyncClient) -> None:
        assert await values_of(client, "orders") == [b"1", b"2", b"3", b"4"]

    Cluster().run(test)
    after_restore(tmp_path, check)


def test_transactions_that_run_meanwhile_are_in_it_whole_or_not_at_all(tmp_path: Path) -> None:
    async def work(client: AsyncClient, name: str) -> None:
        for number in range(10_000):
            async with client.transaction() as tx:
                tx.put(f"done/{name}{number}", "")
                for topic in ("left", "right"):
                    tx.send(client.topic(topic), f"{name}{number}".encode())

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client, cluster.client() as program:
            workers = asyncio.gather(*(work(program, name) for name in "abc"))
            await until(client.topic("right").info)
            for number in range(3):
                await client.backups(tmp_path / str(number)).save()
            workers.cancel()
            with suppress(asyncio.CancelledError):
                await workers

    async def check(client: AsyncClient) -> None:
        done = [each.key[5:] async for each in client.kv.items(prefix="done/")]
        assert done
        for topic in ("left", "right"):
            assert sorted(await values_of(client, topic)) == done

    Cluster().run(test)
    for number in range(3):
        after_restore(tmp_path / str(number), check)


def test_only_the_committed_transactions_of_kafkas_clients_are_saved(tmp_path: Path) -> None:
    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.topic("orders").send(b"first")
            broker = client.streams.broker
            (topic,) = (await broker.describe()).topics
            at = topic.partition(0)
            for producer, fate in enumerate(
                ("aborted", "open", "committed", "aborted", "decided", "next")
            ):
                builder = BatchBuilder()
                builder.add(None, fate.encode(), (), 1)
                batch = builder.build(producer, 0, 0, TRANSACTIONAL)
                commands: list[ClientCommand] = [Begin(at, producer, 0, 1), Append(at, batch)]
                if fate in ("aborted", "committed"):
                    commands.append(End(at, producer, 0, 1, fate == "committed"))
                assert {e.code for e in await broker.write(topic.shards[0], commands)} == {Code.OK}
            # The last producer has begun its next transaction since the store's moment.
            for producer, serial in ((4, 1), (5, 0)):
                record = Transaction(producer, 0, 60_000, 0, State.COMMITTING, serial)
                await client.store.commit(then=operations(str(producer), None, record))
            await client.topic("orders").send(b"last")
            await client.backups(tmp_path).save()

    async def check(client: AsyncClient) -> None:
        assert await values_of(client, "orders") == [b"first", b"committed", b"decided", b"last"]

    Cluster(1).run(test)
    after_restore(tmp_path, check)


def test_a_follower_goes_on_in_a_restored_topic_and_rereads_a_restored_table(
    tmp_path: Path,
) -> None:
    async def follow(client: AsyncClient) -> list[str]:
        await client.topic("items").follow(client.database("shop"), "item", wait=False)
        return [each[0] for each in await events_of(client)]

    async def test(cluster: Cluster) -> None:
        async with cluster.client() as client:
            await client.database("shop").batch([TABLE, "INSERT INTO item VALUES (1, 1)"])
            await follow(client)
            await client.backups(tmp_path).save()
            await client.database("shop").execute("DELETE FROM item")
            await follow(client)
            await client.backups(tmp_path).restore_topic("items", replace=True)
            assert await follow(client) == ["read", "delete"]

    async def check(client: AsyncClient) -> None:
        assert await follow(client) == ["read", "read"]

    Cluster(1).run(test)
    after_restore(tmp_path, check)
