"""Databases that block writes, throttle, are full of tombstones, or are changed by other tools."""

from __future__ import annotations

import asyncio
from contextlib import aclosing
from pathlib import Path

import pytest
from tests.dht.engines.places import Places, need
from tests.engines.cassandra_servers import CassandraServers
from tests.waiting import PATIENCE_SECONDS

from quorate import AsyncClient, ChangesMissed, Client, MapWrites
from quorate.errors import DiskFull, PermissionDenied, Refused

pytestmark = [pytest.mark.peer, pytest.mark.system]
OVERLOADED = ["SystemOverloadedError", "RetryableError", "NoWritesPerformed"]


def patient(url: str) -> Client:
    return Client("memory:", maps=url, timeout=PATIENCE_SECONDS)


def test_blocked_writes_of_mongodb_are_refused(places: Places) -> None:
    with patient(places.new("mongodb")) as client, places.servers("mongodb").client() as admin:
        plain, serial = client.map("plain"), client.map("serial", writes=MapWrites.SERIAL)
        plain["a"] = b"1"
        admin.admin.command({"setUserWriteBlockMode": 1, "global": True})
        try:
            for write in (
                lambda: plain.put("a", b"2"),
                lambda: plain.put_many(dict.fromkeys(range(5_000), b"2")),
                lambda: serial.compare_and_set("a", None, b"2"),
                plain.drop,
            ):
                with pytest.raises(PermissionDenied, match="blocks writes"):
                    write()
            assert plain["a"] == b"1"
        finally:
            admin.admin.command({"setUserWriteBlockMode": 1, "global": False})


def test_an_overloaded_mongodb_is_waited_for_and_a_full_one_is_not(places: Places) -> None:
    with patient(places.new("mongodb")) as client, places.servers("mongodb").client() as admin:

        def fail_updates(times: int, **how: object) -> None:
            data = {"failCommands": ["update"], **how}
            admin.admin.command(
                "configureFailPoint", "failCommand", mode={"times": times}, data=data
            )

        users = client.map("users")
        users["a"] = b"1"
        fail_updates(8, errorCode=462, errorLabels=OVERLOADED)
        users["a"] = b"2"
        fail_updates(1, errorCode=14031)
        with pytest.raises(DiskFull):
            users["a"] = b"3"
        assert users["a"] == b"2"


def test_a_watch_reports_what_an_administrator_deletes(places: Places) -> None:
    url = places.new("mongodb")

    async def body(entries) -> None:
        async with AsyncClient("memory:", maps=url, timeout=PATIENCE_SECONDS) as client:
            users = client.map("users")
            await users.put("ann", b"1")
            async with aclosing(users.watch(timeout=PATIENCE_SECONDS)) as changes:

                async def change() -> tuple[object, object]:
                    found = await anext(changes)
                    return found.key, found.value

                assert isinstance(await anext(changes), ChangesMissed)
                await users.delete("bob")
                assert await change() == ("bob", None)
                entries.delete_many({})
                assert await change() == ("ann", None)
                await users.put("ann", b"2")
                assert await change() == ("ann", b"2")

    with places.servers("mongodb").client() as admin:
        asyncio.run(body(admin[url.rpartition("/")[2]].quorate_maps))


@pytest.mark.soak
def test_a_map_full_of_tombstones_says_so_and_can_be_dropped(tmp_path: Path) -> None:
    need("cassandra")
    settings = {"tombstone_failure_threshold": 100, "tombstone_warn_threshold": 100}
    with CassandraServers(tmp_path, 1, **settings) as cassandra:
        url = cassandra.new_keyspace()
        with patient(f"{url}?buckets=1") as client, cassandra.session() as session:
            seen = client.map("seen")
            seen.put_many(dict.fromkeys(range(300), b"1"))
            table = f"{url.rpartition('/')[2]}.quorate_plain_maps"
            delete = f"DELETE entry, size FROM {table} WHERE map = %s AND bucket = 0 AND key = %s"
            for row in list(session.execute(f"SELECT map, key FROM {table}")):
                if row.map != b"\0":
                    session.execute(delete, row)
            client.map("users")["ann"] = b"1"
            for scan in (lambda: list(seen.items()), client.list_maps):
                with pytest.raises(Refused, match="tombstone_failure_threshold"):
                    scan()
            seen.drop()
            assert [each.name for each in client.list_maps()] == ["users"]


@pytest.mark.soak
def test_an_overloaded_cassandra_is_waited_for(tmp_path: Path) -> None:
    need("cassandra")
    settings = {
        "native_transport_rate_limiting_enabled": True,
        "native_transport_max_requests_per_second": 100,
        "native_transport_throw_on_overload": True,
    }
    with (
        CassandraServers(tmp_path, 1, **settings) as cassandra,
        patient(f"{cassandra.new_keyspace()}?buckets=4") as client,
    ):
        for writes in (MapWrites.PLAIN, MapWrites.SERIAL):
            numbers = client.map(writes.name, writes=writes)
            numbers.put_many(dict.fromkeys(range(300), b"1"))
            assert len(list(numbers.items())) == 300
