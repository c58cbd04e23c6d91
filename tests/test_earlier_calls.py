"""Calls in the forms of earlier releases mean what they meant there."""

from __future__ import annotations

import asyncio
import sqlite3
from contextlib import closing
from functools import partial
from unittest.mock import AsyncMock, patch

import pytest

import quorate.sql
from quorate import AsyncClient, Client, LockLost
from quorate.client import KV, SyncClaim
from quorate.recipes import Claim, Element, Lock, ReadLock, Registration, WriteLock
from quorate.transactions import Plan, Retry, Transactions


def with_client(test):
    """Run an async test with a client of its own."""

    def run(request: pytest.FixtureRequest) -> None:
        async def main() -> None:
            async with AsyncClient(f"memory:{request.node.name}") as client:
                await test(client)

        asyncio.run(main())

    return run


@with_client
async def test_the_key_of_a_lock_has_the_given_value(client: AsyncClient) -> None:
    class Own(Lock):
        def __init__(self, *arguments, value: bytes) -> None:
            Claim.__init__(self, *arguments, value=value)

    for kind in (Lock, ReadLock, WriteLock, Own):
        for value in (b"mine", b""):
            async with kind(client._context, "orders", value=value) as held:
                assert (await client.kv.get(held.key)).value == value


@with_client
async def test_an_element_without_a_claim_is_held_as_long_as_its_lease(client: AsyncClient) -> None:
    lease = await client._context.keeper.lease(60)
    elements = [Element(b"job", 7, lease), Element(value=b"job", token=7, lease=lease)]
    for element in elements:
        assert (element.value, element.token, element.lost) == (b"job", 7, False)
    assert not lease.holds

    await client.close()

    for element in elements:
        with pytest.raises(LockLost):
            element.check()


@with_client
async def test_a_block_calls_acquire_which_a_test_may_replace(client: AsyncClient) -> None:
    with patch.object(Lock, "acquire", side_effect=quorate.LockTimeout("busy")):
        with pytest.raises(quorate.LockTimeout):
            await client.lock("a").__aenter__()
        assert isinstance(Lock.acquire, AsyncMock)
    with patch.object(Lock, "acquire"):
        async with client.lock("a"):
            assert not await client.lock("a").locked()


@with_client
async def test_async_methods_are_known_as_such(client: AsyncClient) -> None:
    writer = client.files.writer("a/b")
    with patch.object(writer, "publish"), patch.object(Lock, "__aexit__"):
        assert isinstance(writer.publish, AsyncMock)
        assert isinstance(Lock.__aexit__, AsyncMock)
    await writer.give_up()


@with_client
async def test_a_registration_takes_a_seat(client: AsyncClient) -> None:
    registry = client.registry("shop")
    async with registry.register("127.0.0.1:1") as first:
        await Registration(seat=first._kept).update(weight=5)
        assert [each.weight for each in await registry.instances()] == [5]


def test_pauses_are_drawn_from_a_chance() -> None:
    class Longest:
        uniform = staticmethod(max)

    retry = Retry(tries=3, pause=1)
    assert list(retry.pauses(chance=Longest())) == [1, 2]
    with pytest.raises(TypeError, match="randomness"):
        retry.pauses(chance=Longest(), randomness=Longest())


async def double(number: int) -> int:
    return 2 * number


@with_client
async def test_transactions_need_no_list_of_databases_and_no_topics(client: AsyncClient) -> None:
    context, chance = client._context, client._randomness
    files, database = lambda: client.files, client.database
    for transactions in (
        Transactions(context, chance, files, database),
        Transactions(context=context, chance=chance, files=files, database=database),
    ):
        plan = Plan()
        step = plan.step(double, 21)
        assert await transactions.run(plan) == {step: 42}
        await transactions.close()


def test_blocking_classes_take_what_they_wrap_by_its_name() -> None:
    with Client("memory:blocking-classes") as client:
        KV(client._portal, kv=client.kv._wrapped).put("key", "value")
        assert client.kv.get("key").value == b"value"
        with SyncClaim(client._portal, lock=client.lock("orders")._wrapped):
            assert client.lock("orders").holder() is not None


@pytest.fixture
def connection(request: pytest.FixtureRequest):
    with closing(quorate.sql.connect(f"memory:{request.node.name}/shop")) as connection:
        connection.execute("CREATE TABLE items(number)")
        yield connection


def test_a_cursor_goes_on_after_its_row_factory_has_rejected_a_row(connection) -> None:
    connection.row_factory = lambda _, row: 6 // row[0]
    cursor = connection.execute("VALUES (0), (2)")
    with pytest.raises(ZeroDivisionError):
        cursor.fetchone()
    assert cursor.fetchall() == [3]


def test_a_statement_runs_for_each_set_of_parameters(connection) -> None:
    insert = partial(connection.run, "INSERT INTO items VALUES (?)")
    assert insert([(1,), (2,)]).changed == 2
    assert connection.in_transaction
    assert insert(sets=[(3,)]).changed == 1
    assert connection.run("SELECT sum(number) + :more FROM items", [{"more": 10}]).rows == [(16,)]
    assert connection.run("SELECT count(*) FROM items", [()]).rows == [(3,)]


def test_a_statement_runs_once_for_plain_parameters(connection, monkeypatch) -> None:
    assert connection.run("SELECT ?, ?", [1, "a"]).rows == [(1, "a")]
    assert connection.run("SELECT :a", given={"a": 1}).rows == [(1,)]
    assert connection.run("SELECT 1", ()).rows == [(1,)]
    monkeypatch.setitem(sqlite3.adapters, (dict, sqlite3.PrepareProtocol), len)
    assert connection.run("SELECT ?", [{"a": 7}]).rows == [(1,)]
