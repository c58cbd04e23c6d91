"""Scans and listings keep within Cassandra's limits, whatever the tables have."""

from __future__ import annotations

from collections.abc import Iterator
from random import Random
from typing import Any

import pytest
from cassandra import ReadFailure
from tests.dht.engines.places import need
from tests.dht.engines.test_setup import name_in
from tests.engines.cassandra_servers import CassandraServers

from quorate import Client, MapWrites, Refused
from quorate.dht.keys import VALUE_BYTES_MAX
from quorate.engines.cassandra import schema
from quorate.engines.cassandra.scans import PAGE_BYTES
from quorate.engines.cassandra.session import Session

pytestmark = pytest.mark.soak

THRESHOLD = 100
both_kinds = pytest.mark.parametrize("writes", MapWrites)


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CassandraServers]:
    need("cassandra")
    limits = {"tombstone_failure_threshold": THRESHOLD, "tombstone_warn_threshold": THRESHOLD}
    with CassandraServers(tmp_path_factory.mktemp("cassandra"), 1, **limits) as running:
        yield running


def bury(servers: CassandraServers, url: str, writes: MapWrites, keep: set[bytes]) -> None:
    """Turn rows into tombstones, as their TTL would do in an hour."""
    table = f"{name_in(url)}.{schema.PLAIN if writes is MapWrites.PLAIN else schema.SERIAL}"
    column = "entry" if writes is MapWrites.PLAIN else "value"
    with servers.session() as session:
        for *row, value in list(session.execute(f"SELECT map, bucket, key, {column} FROM {table}")):
            if value[-4:] not in keep:
                where = "map = %s AND bucket = %s AND key = %s"
                session.execute(f"DELETE FROM {table} WHERE {where}", row)


@both_kinds
def test_the_tombstones_of_many_buckets_do_not_add_up(
    servers: CassandraServers, writes: MapWrites
) -> None:
    url = f"{servers.new_keyspace()}?buckets=128"
    with Client("memory:", maps=url, timeout=20) as client:
        client.map("ended", writes=writes).put_many(dict.fromkeys(range(30 * THRESHOLD), b"dead"))
        client.map("carts", writes=writes)["ann"] = b"live"
        bury(servers, url, writes, {b"live"})
        assert [each.name for each in client.list_maps()] == ["carts"]
        assert not client.map("ended", writes=writes).drop()


@both_kinds
def test_the_tombstones_between_the_rows_of_a_page_do_not_add_up(
    servers: CassandraServers, writes: MapWrites
) -> None:
    url = f"{servers.new_keyspace()}?buckets=1"
    with Client("memory:", maps=url, timeout=20) as client:
        users = client.map("users", writes=writes)
        users.put_many({key: b"dead" if key % 20 else b"live" for key in range(800)})
        bury(servers, url, writes, {b"live"})
        assert sorted(users) == list(range(0, 800, 20))


def test_too_many_tombstones_in_a_row_end_a_listing_and_a_scan(servers: CassandraServers) -> None:
    url = f"{servers.new_keyspace()}?buckets=1"
    with Client("memory:", maps=url, timeout=60) as client:
        client.map("users").put_many(dict.fromkeys(range(2 * THRESHOLD), b"dead"))
    bury(servers, url, MapWrites.PLAIN, set())
    with Client("memory:", maps=url, timeout=5) as client:
        for call in (client.list_maps, client.map("users").count):
            with pytest.raises(Refused, match="tombstone_failure_threshold"):
                call()


def test_a_replica_that_does_not_know_the_table_yet_is_waited_for(
    servers: CassandraServers, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A real replica answers like this only for a moment after its restart.
    message = "received 2 responses and 1 failures: INCOMPATIBLE_SCHEMA from /127.0.0.3:7000"
    ended, failures = Session._ended, [ReadFailure(message)] * 10

    def fail_at_first(session: Session, outcome: object, future: Any) -> None:
        ended(session, failures.pop() if failures else outcome, future)

    with Client("memory:", maps=f"{servers.new_keyspace()}?buckets=1", timeout=60) as client:
        users = client.map("users")
        users["ann"] = b"1"
        assert list(users) == ["ann"]
        monkeypatch.setattr(Session, "_ended", fail_at_first)
        assert list(users) == ["ann"]
    assert not failures


@both_kinds
def test_a_page_is_small_in_whatever_order_the_sizes_come(
    servers: CassandraServers, writes: MapWrites, monkeypatch: pytest.MonkeyPatch
) -> None:
    execute, pages = Session.execute, []

    async def measured(*arguments: Any, **options: Any) -> Any:
        result = await execute(*arguments, **options)
        pages.append(sum(len(x) for row in result.current_rows for x in row if type(x) is bytes))
        return result

    chance = Random(1)
    sizes = [5] * 40 + [VALUE_BYTES_MAX] * 12 + chance.choices([0, 5, 9_000, 300_000], k=60)
    values = {key: bytes(size) for key, size in enumerate(sizes)}
    with Client("memory:", maps=f"{servers.new_keyspace()}?buckets=2", timeout=60) as client:
        users = client.map("users", writes=writes)
        users.put_many(values)
        monkeypatch.setattr(Session, "execute", measured)
        assert sorted(users.items()) == sorted(values.items())
    assert max(pages) < 1.1 * PAGE_BYTES
