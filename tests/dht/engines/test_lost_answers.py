"""A write whose answer is lost or late happens once, or its caller learns that it can't know."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from typing import Any
from urllib.parse import urlsplit

import cassandra
import pymongo
import pytest
from tests.dht.engines.places import Places, once_answered
from tests.late_relay import LateRelay

from quorate import (
    AsyncClient,
    ChangesMissed,
    InvalidRequest,
    MapWrites,
    OutcomeUnknown,
    QuorateError,
    Unavailable,
)
from quorate.dht.client.maps import Map
from quorate.engines.cassandra import serial
from quorate.engines.cassandra.session import Session
from quorate.runtime.concurrency.tasks import shielded

pytestmark = pytest.mark.soak

Stock = Map[Any, int]


def with_two_clients(url: str, body: Callable[[Stock, Stock], Awaitable[None]]) -> None:
    async def main() -> None:
        async with (
            AsyncClient("memory:", maps=url, timeout=30) as one,
            AsyncClient("memory:", maps=url, timeout=30) as other,
        ):
            maps = [each.map("stock", values=int, writes=MapWrites.SERIAL) for each in (one, other)]
            for each in maps:
                await each.put("tea", 1)
            await body(*maps)

    asyncio.run(main())


def time_out_once(
    monkeypatch: pytest.MonkeyPatch, meanwhile: Callable[[], Awaitable[object]]
) -> None:
    """Let Cassandra answer the next change, but tell the client that it has timed out."""
    end_of = Session._end_of

    async def timing_out(session: Session, request: Any) -> object:
        outcome = await end_of(session, request)
        if "BATCH" not in request.prepared_statement.query_string:
            return outcome
        monkeypatch.setattr(Session, "_end_of", end_of)
        await meanwhile()
        return cassandra.OperationTimedOut()

    monkeypatch.setattr(Session, "_end_of", timing_out)


@pytest.fixture
def own_slots(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(serial, "SLOTS", 2**31 - 1)


@pytest.mark.usefixtures("own_slots")
@pytest.mark.parametrize("next_value", [None, 1, 7])
def test_cassandra_makes_a_repeated_change_once(
    places: Places, monkeypatch: pytest.MonkeyPatch, next_value: int | None
) -> None:
    async def body(stock: Stock, other: Stock) -> None:
        time_out_once(monkeypatch, lambda: other.compare_and_set("tea", 2, next_value))
        assert await stock.compare_and_set("tea", 1, 2)
        assert await stock.get("tea") == next_value
        time_out_once(monkeypatch, lambda: other.put("tea", 4))
        await stock.put("tea", 3)
        assert await stock.get("tea") == 4

    with_two_clients(places.new("cassandra"), body)


def test_the_outcome_is_unknown_if_another_client_has_replaced_the_receipt(
    places: Places, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def body(stock: Stock, other: Stock) -> None:
        time_out_once(monkeypatch, lambda: other.put("tea", 1))
        with pytest.raises(OutcomeUnknown):
            await stock.compare_and_set("tea", 1, 2)
        assert await stock.get("tea") == 1

    monkeypatch.setattr(serial, "SLOTS", 1)
    with_two_clients(places.new("cassandra"), body)


@pytest.mark.usefixtures("own_slots")
def test_a_change_that_has_returned_false_is_not_made_by_a_late_try(
    places: Places, monkeypatch: pytest.MonkeyPatch
) -> None:
    sent: list[Any] = []
    execute = Session.execute

    async def noting(session: Session, call: Any, statement: Any, **options: Any) -> Any:
        sent.append(lambda: execute(session, session.call(), statement, **options))
        return await execute(session, call, statement, **options)

    async def body(stock: Stock, other: Stock) -> None:
        monkeypatch.setattr(Session, "execute", noting)
        # This one writes the expected value. It has begun earlier, and arrives again later.
        assert not await other.compare_and_set("tea", 5, 6)
        await set_value(5)
        time_out_once(monkeypatch, lambda: asyncio.sleep(0))
        first = len(sent)
        assert not await stock.compare_and_set("tea", 6, 7)
        await sent[0]()
        assert await stock.get("tea") == 6
        await sent[first]()
        assert await stock.get("tea") == 6

    async def set_value(value: int) -> None:
        """Change the value behind the clients' backs, and keep its version."""
        table = f"{url.rpartition('/')[2].partition('?')[0]}.quorate_serial_maps"
        with places.servers("cassandra").session() as session:
            (row,) = session.execute(f"SELECT map, bucket, key, version FROM {table}")
            where = "map = %s AND bucket = %s AND key = %s IF version = %s"
            session.execute(f"UPDATE {table} SET value = %s WHERE {where}", (bytes([value]), *row))

    url = places.new("cassandra")
    with_two_clients(url, body)


def test_a_refusal_of_cassandra_is_raised_only_if_it_is_repeated(
    places: Places, monkeypatch: pytest.MonkeyPatch
) -> None:
    end_of = Session._end_of

    async def without_the_table(session: Session, request: Any) -> object:
        outcome = await end_of(session, request)
        if "quorate_serial_maps" not in request.prepared_statement.query_string:
            return outcome
        monkeypatch.setattr(Session, "_end_of", end_of)
        return cassandra.InvalidRequest("table quorate_serial_maps does not exist")

    async def body(stock: Stock, _: Stock) -> None:
        monkeypatch.setattr(Session, "_end_of", without_the_table)
        assert await stock.get("tea") == 1
        with places.servers("cassandra").session() as session:
            keyspace = url.rpartition("/")[2].partition("?")[0]
            session.execute(f"DROP TABLE {keyspace}.quorate_serial_maps")
        with pytest.raises(InvalidRequest, match="quorate_serial_maps does not exist"):
            await stock.get("tea")

    url = places.new("cassandra")
    with_two_clients(url, body)


def fail(places: Places, name: str, mode: object, **data: object) -> None:
    """Set one of MongoDB's own fail points."""
    with places.servers("mongodb").client() as client:
        client.admin.command("configureFailPoint", name, mode=mode, data=data)


def test_mongodb_makes_a_change_once_whose_connection_breaks(places: Places) -> None:
    async def body(stock: Stock, _: Stock) -> None:
        fail(places, "onPrimaryTransactionalWrite", {"times": 1})
        assert await stock.compare_and_set("tea", 1, 2)
        fail(places, "onPrimaryTransactionalWrite", {"times": 1})
        assert await stock.compare_and_set("milk", None, 2)
        fail(places, "onPrimaryTransactionalWrite", {"times": 1})
        version = await stock.put("tea", 3)
        assert await stock.get_entry("tea") == (3, version)

    with_two_clients(places.new("mongodb"), body)


def test_mongodb_reports_no_failed_comparison_that_a_late_copy_can_undo(places: Places) -> None:
    url = urlsplit(places.new("mongodb"))

    async def main() -> None:
        async with (
            LateRelay(url.port).running() as relay,
            AsyncClient("memory:", maps=url.geturl(), timeout=30) as direct,
            AsyncClient(
                "memory:",
                maps=f"mongodb://127.0.0.1:{relay.port}{url.path}?directConnection=true",
                timeout=30,
            ) as relayed,
        ):
            stock, other = (
                each.map("stock", values=int, writes=MapWrites.SERIAL) for each in (relayed, direct)
            )
            await stock.put("tea", 1)
            relay.trap = b"$cond"
            with pytest.raises(OutcomeUnknown):
                await stock.compare_and_set("tea", 2, 3)
            await other.put("tea", 2)
            await relay.deliver()
            assert await other.get("tea") == 3
            assert not await stock.compare_and_set("tea", 7, 8)

    asyncio.run(main())


def test_a_write_that_no_majority_of_mongodb_confirms_has_an_unknown_outcome(
    places: Places,
) -> None:
    async def body(stock: Stock, _: Stock) -> None:
        error = {"code": 64, "errmsg": "waiting for replication timed out"}
        calls = (
            lambda: stock.compare_and_set("tea", 1, 2),
            lambda: stock.put("tea", 3),
            lambda: stock.put_many({"tea": 4}),
        )
        for written, call in enumerate(calls, 2):
            commands = ["update", "findAndModify"]
            fail(
                places, "failCommand", {"times": 1}, failCommands=commands, writeConcernError=error
            )
            with pytest.raises(OutcomeUnknown, match="waiting for replication"):
                await call()
            while await stock.get("tea") != written:  # noqa: ASYNC110  it becomes visible later
                await asyncio.sleep(0.01)

    with_two_clients(places.new("mongodb"), body)


@pytest.mark.parametrize("kind", ["cassandra", "mongodb"])
def test_all_calls_end_while_the_server_is_frozen_and_work_again_afterwards(
    places: Places, kind: str
) -> None:
    async def main() -> None:
        async with AsyncClient("memory:", maps=url, timeout=3) as client:
            plain, stock = client.map("plain"), client.map("stock", writes=MapWrites.SERIAL)
            await once_answered(lambda: plain.put("tea", b"1"))
            servers.pause(0)
            try:
                # Many more than a client sends at once. Their timeouts must not add up.
                writes = [each.put(n % 7, b"") for n in range(1_000) for each in (plain, stock)]
                outcomes = await asyncio.gather(plain.get("tea"), *writes, return_exceptions=True)
            finally:
                servers.resume(0)
            assert type(outcomes[0]) is Unavailable
            assert {type(each) for each in outcomes} == {Unavailable, OutcomeUnknown}
            assert await once_answered(lambda: plain.get("tea")) == b"1"

    url, servers = places.new(kind), places.servers(kind)
    asyncio.run(main())


@pytest.mark.parametrize("kind", ["cassandra", "mongodb"])
def test_closing_the_client_ends_the_calls_that_wait_for_a_frozen_server(
    places: Places, kind: str
) -> None:
    async def main() -> None:
        # Far longer than the test may take.
        client = AsyncClient("memory:", maps=url, timeout=3_000)
        plain, stock = client.map("plain"), client.map("stock", writes=MapWrites.SERIAL)
        await plain.put("tea", b"1")
        calls = [plain.get("tea"), plain.put("tea", b"2"), stock.compare_and_set(1, None, b"")]
        if client.maps.capabilities.changes:
            changes = plain.changes()
            await anext(changes)
            calls.append(anext(changes))
        servers.pause(0)
        try:
            waiting = asyncio.gather(*calls, return_exceptions=True)
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(shielded(waiting), 0.2)
            async with asyncio.timeout(60):
                await client.close()
                outcomes = await waiting
        finally:
            servers.resume(0)
        assert all(isinstance(x, QuorateError) and "closed" in str(x) for x in outcomes), outcomes

    url, servers = places.new(kind), places.servers(kind)
    asyncio.run(main())


def test_a_listener_is_told_when_mongodb_has_lost_its_position(places: Places) -> None:
    async def body(stock: Stock, _: Stock) -> None:
        async with aclosing(stock.changes()) as changes:
            assert await anext(changes) == ChangesMissed()
            version = await stock.put("tea", 2)
            fail(
                places, "failCommand", {"times": 2}, failCommands=["getMore"], closeConnection=True
            )
            assert await anext(changes) == ("tea", 2, version)
            history_lost = {"failCommands": ["getMore"], "errorCode": 286}
            fail(places, "failCommand", {"times": 1}, **history_lost)
            assert await anext(changes) == ChangesMissed()
            version = await stock.put("tea", 3)
            assert await anext(changes) == ("tea", 3, version)
            with places.servers("mongodb").client() as driver:
                driver[url.rpartition("/")[2]].drop_collection("quorate_maps")
            assert await anext(changes) == ChangesMissed()

    url = places.new("mongodb")
    with_two_clients(url, body)


def test_an_expiry_is_not_reported_as_a_deletion(places: Places) -> None:
    async def body(stock: Stock, _: Stock) -> None:
        async with aclosing(stock.changes()) as changes:
            assert await anext(changes) == ChangesMissed()
            await stock.put("tea", 2, ttl=0.01)
            while await stock.get("tea") is not None:  # noqa: ASYNC110  until a read removes it
                await asyncio.sleep(0.01)
            await stock.put("milk", 3)
            while getattr(change := await anext(changes), "key", "") != "milk":
                assert change == ChangesMissed() or change.value == 2

    with_two_clients(places.new("mongodb"), body)


def test_a_deadline_of_the_driver_ends_only_its_own_callers_call(places: Places) -> None:
    async def main() -> None:
        async def hurried() -> None:
            with pymongo.timeout(1e-6), suppress(QuorateError):
                await users.put("ann", b"")

        async with AsyncClient("memory:", maps=url, timeout=30) as client:
            users = client.map("users")
            await users.put("bob", b"")
            await asyncio.gather(hurried(), users.put("bob", b"1"))
            assert await users.get("bob") == b"1"

    url = places.new("mongodb")
    asyncio.run(main())


def test_a_client_connects_although_no_caller_waits_as_long_as_that_takes(url: str) -> None:
    async def main() -> None:
        async with AsyncClient("memory:", maps=url, timeout=60) as client:
            connect = client.maps.engine.store.connect

            async def slowly() -> str:
                await asyncio.sleep(1)
                return await connect()

            client.maps.engine.store.connect = slowly
            for _ in range(200):
                with suppress(TimeoutError):
                    async with asyncio.timeout(0.5):
                        await client.map("users").get("ann")
                        return
            pytest.fail("it has never connected")

    asyncio.run(main())
