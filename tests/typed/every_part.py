"""A program that uses every part. `test_vocabulary.py` lets two type checkers read it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import assert_type

from sqlalchemy import Connection, Engine
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine, AsyncSession, async_sessionmaker
from sqlalchemy.orm import Session, sessionmaker

import quorate
from quorate.recipes import HeldLock


@dataclass
class Order:
    item: str


def coordinate(client: quorate.Client) -> None:
    assert_type(client.kv.get("key"), quorate.KeyValue | None)
    with client.lock("lock") as held:
        assert_type(held, quorate.SyncHeldLock)
        fenced: HeldLock = held
        fenced.check()
    assert_type(client.counter("visits").add(), int)
    queue: quorate.SyncQueue = client.queue("jobs")
    try:
        with queue.take(timeout=1) as element:
            assert_type(element.value, bytes)
    except quorate.WaitTimeout:
        assert_type(queue.failed(), list[quorate.FailedElement])
    assert_type(client.config("order", Order("tea")).get().value, Order)


def keep_data(client: quorate.Client) -> None:
    orders = client.map("orders", values=Order)
    assert_type(orders.put(1, Order("tea")), quorate.Version)
    assert_type(orders.get(1), Order | None)
    assert_type(orders.info(), quorate.MapInfo | None)
    assert_type(client.merging_map("votes").counter("tea").get(), int)
    shop: quorate.SyncDatabase = client.database("shop")
    assert_type(shop.execute("SELECT 'tea' AS item").into(Order), list[Order])
    assert_type(shop.info(), quorate.DatabaseInfo | None)
    assert_type(next(shop.watch()), quorate.ChangedRow)
    events = client.topic("events", values=Order)
    assert_type(events.send(Order("tea")), quorate.Position)
    assert_type(next(events.consume()).value, Order)
    assert_type(client.list_topics(), list[quorate.TopicInfo])
    assert_type(client.files.read("receipt"), bytes)
    assert_type(client.files.info("receipt"), quorate.PathInfo)
    assert_type(client.znodes.get("/config"), quorate.Znode | None)
    assert_type(client.backups("backups").save(), quorate.BackupInfo)
    assert_type(quorate.sort("lines", "sorted").rows, int)


def commit(client: quorate.Client, engine: Engine, sessions: sessionmaker[Session]) -> None:
    with client.transaction() as tx:
        assert_type(tx.enlist(client.database("shop")), quorate.SyncTransaction)
        assert_type(tx.enlist(engine, undo=True), Connection)
        assert_type(tx.enlist(sessions), Session)
        assert_type(tx.files, quorate.SyncFileTransaction)


async def commit_async(
    client: quorate.AsyncClient, engine: AsyncEngine, sessions: async_sessionmaker[AsyncSession]
) -> None:
    async with client.transaction() as tx:
        assert_type(await tx.enlist(client.database("shop")), quorate.Transaction)
        assert_type(await tx.enlist(engine), AsyncConnection)
        assert_type(await tx.enlist(sessions), AsyncSession)
    assert_type(await client.map("orders", values=Order).get(1), Order | None)
    assert_type(await client.list_databases(), list[quorate.DatabaseInfo])
