"""A store keeps its maps in one place, and `quorate migrate` moves them to another."""

from __future__ import annotations

import asyncio
import itertools
import json
import shlex
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from tests.cli.commands import Done
from tests.dht.engines.places import Places
from tests.files.objects.places import new_store
from tests.shared_servers import SharedServers
from tests.waiting import until

from quorate import (
    Access,
    AsyncClient,
    Client,
    ConfigurationError,
    InvalidRequest,
    MapWrites,
    OutcomeUnknown,
    Permission,
    PermissionDenied,
)
from quorate.dht.client.migration import MapMigration
from quorate.dht.home import HOME
from quorate.dht.keys import PLAIN, encoded_key_of, map_prefix
from quorate.local_cluster import LocalCluster

pytestmark = pytest.mark.slow

Command = Callable[..., Done]
SERIAL = MapWrites.SERIAL
SESSIONS = {number: b"%d" % number for number in range(1_500)}


@pytest.fixture
def store(tmp_path: Path) -> str:
    """A store with two maps on its own node."""
    url = f"file:{tmp_path}/store"
    with Client(url) as client:
        client.kv.put("config", b"1")
        client.map("sessions").put_many(SESSIONS, ttl=10_000)
        client.map("stock", values=int, writes=SERIAL)["tea"] = 3
    return url


def check_content(store: str, maps: str) -> None:
    async def expiry() -> int:
        async with AsyncClient(store, maps=maps, timeout=60) as client:
            key = encoded_key_of(map_prefix("sessions", PLAIN), 7)
            found = await client.maps.key_client(PLAIN).get(key, None)
            assert found is not None
            return found.expires_ms

    with Client(store, maps=maps, timeout=60) as client:
        assert dict(client.map("sessions").items()) == SESSIONS
        assert dict(client.map("stock", values=int, writes=SERIAL)) == {"tea": 3}
    assert asyncio.run(expiry()) > 0


def test_maps_move_with_their_store_from_nodes_to_nodes(
    store: str, tmp_path: Path, quorate: Command
) -> None:
    target = f"file:{tmp_path}/target"
    done = quorate("migrate", store, "--once", target, "--target-maps", "nodes", "--json")
    assert json.loads(done.out)["maps"] == {"maps": 2, "entries": 1_501, "different": []}
    check_content(target, "")
    with Client(target) as client:
        assert json.loads(client.kv.get(HOME).value)["id"] == "nodes"


def test_a_move_replaces_no_maps_and_leaves_none_behind(
    store: str, tmp_path: Path, quorate: Command
) -> None:
    target = f"file:{tmp_path}/target"
    with Client(target) as client:
        client.map("theirs")["ann"] = b"1"
    move = ("migrate", "--once", store, target, "--target-maps", "nodes")
    assert "the target already has maps, such as 'theirs'" in quorate(*move).error
    with Client(store) as client:
        client.merging_map("visits").counter("all").add(1)
    assert "the merging map 'visits' can't be moved" in quorate(*move).error
    assert "the same place" in quorate("migrate", store, "--target-maps", "nodes").error


@pytest.mark.parametrize("name", ["memory:moved", "file:{}"])
def test_nodes_refuse_the_maps_of_a_store_that_has_them_elsewhere(
    name: str, tmp_path: Path
) -> None:
    record = {"format": 1, "id": "7", "url": "mongodb://db/app"}
    with Client(name.format(tmp_path)) as client:
        users = client.map("users")
        users["ann"] = b"1"
        client.kv.put(HOME, json.dumps(record))
        reads = lambda: users["ann"], users.count, client.list_maps
        for call in (*reads, lambda: users.put("ann", b"2"), users.drop):
            with pytest.raises(InvalidRequest, match="keeps its maps in mongodb://db/app"):
                call()
        client.kv.put(HOME, json.dumps({**record, "format": 2}))
        with pytest.raises(InvalidRequest, match="upgrade Quorate"):
            users["ann"]
        client.kv.put(HOME, json.dumps(record))

    async def drop_the_old_copy() -> None:
        url = name.format(tmp_path / "other")
        async with AsyncClient(url, maps="") as operator:
            await operator.map("old").put("ann", b"1")
            await operator.kv.put(HOME, json.dumps(record))
            assert "old" in [each.name for each in await operator.list_maps()]
            assert await operator.map("old").drop()

    asyncio.run(drop_the_old_copy())


def test_a_move_of_the_keys_names_the_maps_and_databases_that_stay(
    store: str, tmp_path: Path, quorate: Command
) -> None:
    with Client(store) as client:
        client.database("shop").execute("CREATE TABLE orders (id INTEGER PRIMARY KEY)")
    done = quorate("migrate", "--once", store, f"file:{tmp_path}/second")
    assert "the maps, such as 'sessions', are not moved without --target-maps" in done.error
    assert "the databases, such as 'shop', are not moved" in done.error
    again = quorate("migrate", "--once", f"file:{tmp_path}/second", f"file:{tmp_path}/third")
    assert (again.code, again.error) == (0, "")


@pytest.mark.soak
def test_a_user_who_sees_only_some_maps_can_not_hide_the_others(
    cluster: LocalCluster, places: Places, quorate: Command
) -> None:
    url, web = places.new("mongodb"), cluster.url.replace("://", "://web:secret@")
    with Client(cluster.url, timeout=60) as client:
        client.map("carts")["ann"] = b"1"
        accounts = client.accounts
        accounts.add_role("web")
        for prefix in ("maps/sessions/", HOME):
            accounts.grant_permission("web", Permission.on_prefix(prefix, Access.READ_WRITE))
        for user in ("root", "web"):
            accounts.add_user(user, "secret")
            accounts.grant_role(user, user)
        accounts.enable()
    assert "must see all maps" in quorate("migrate", web, "--target-maps", url).error
    with Client(web, maps=url, timeout=60) as client, pytest.raises(PermissionDenied):
        client.map("sessions")["ann"] = b"1"


@pytest.mark.soak
def test_a_source_that_the_store_does_not_name_is_refused(
    store: str, places: Places, tmp_path: Path, quorate: Command
) -> None:
    wrong, other = places.new("mongodb"), places.new("mongodb")
    for more in ((other,), (wrong, "--once", f"file:{tmp_path}/second")):
        done = quorate("migrate", store, "--source-maps", wrong, "--target-maps", *more)
        assert "has no record of maps in" in done.error
    check_content(store, "")


@pytest.mark.soak
def test_a_copy_of_the_database_is_not_taken_for_the_maps(
    places: Places, tmp_path: Path, quorate: Command
) -> None:
    store, live, copy = f"file:{tmp_path}/store", places.new("mongodb"), places.new("mongodb")
    with Client(store, maps=live, timeout=60) as client:
        client.map("users")["ann"] = b"1"
    with places.servers("mongodb").client() as driver:
        one, other = (driver[each.rpartition("/")[2]] for each in (live, copy))
        for name in one.list_collection_names():
            other[name].insert_many(one[name].find())
    with Client(store, maps=copy, timeout=60) as client, pytest.raises(ConfigurationError):
        client.map("users").get("ann")
    move = "migrate", "--once", store, f"file:{tmp_path}/second", "--source-maps", live
    assert "already has maps" in quorate(*move, "--target-maps", copy).error
    alias = live.replace("127.0.0.1", "localhost")
    assert "or a copy of it" in quorate(*move, "--target-maps", alias).error


@pytest.mark.soak
def test_a_client_that_came_before_the_record_is_refused_once_there_is_one(
    places: Places, tmp_path: Path
) -> None:
    async def main() -> None:
        async with (
            asyncio.timeout(30),
            AsyncClient(f"file:{tmp_path}", maps=wrong, timeout=60) as reader,
            AsyncClient(f"file:{tmp_path}", maps=right, timeout=60) as writer,
        ):
            users = reader.map("users")
            changes = users.changes()
            await anext(changes)
            assert await users.get("ann") is None
            await writer.map("users").put("ann", b"1")
            for call in (lambda: users.get("ann"), lambda: anext(changes)):
                with pytest.raises(ConfigurationError, match="keeps its maps in"):
                    await call()

    right, wrong = places.new("mongodb"), places.new("mongodb")
    asyncio.run(main())


@pytest.mark.soak
def test_the_advice_for_old_copies_leaves_the_maps_in_use_alone(
    store: str, places: Places, quorate: Command, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = places.new("mongodb")
    assert quorate("migrate", store, "--target-maps", url).code == 0
    monkeypatch.setenv("QUORATE_MAPS", url)
    back = "migrate", store, "--source-maps", url, "--target-maps", "nodes"
    for name in ("sessions", "stock"):
        _, *advised = shlex.split(quorate(*back).error.split("`")[1])
        assert quorate(*advised).out == f"deleted map {name!r} from the nodes of {store}\n"
    check_content(store, url)
    dropped = quorate("map", "drop", "stock", "--url", store)
    assert dropped.out == f"deleted map 'stock' from {url}\n"
    done = quorate("map", "get", "a", "b", "--url", store, "--consistency", "all")
    assert "only those on Quorate's nodes and Cassandra do" in done.error


@pytest.mark.soak
def test_the_first_write_records_the_engine_and_others_are_refused(
    url: str, places: Places, tmp_path: Path
) -> None:
    store, other = f"file:{tmp_path}", places.new("mongodb")
    with Client(store, maps=other, timeout=60) as reader:
        assert reader.map("users").get("ann") is None
        with Client(store, maps=url, timeout=60) as client:
            client.map("users")["ann"] = b"1"
        with pytest.raises(ConfigurationError, match=f"keeps its maps in {url.partition('?')[0]}"):
            reader.map("users")["ann"] = b"2"
    with Client(store, maps=url.replace("127.0.0.1", "localhost"), timeout=60) as client:
        assert client.map("users")["ann"] == b"1"


@pytest.mark.soak
def test_maps_move_from_the_nodes_to_each_engine_and_back(
    store: str, places: Places, tmp_path: Path, quorate: Command
) -> None:
    cassandra, mongodb = places.new("cassandra"), places.new("mongodb")
    with (
        Client(store, maps=cassandra) as client,
        pytest.raises(ConfigurationError, match="migrate"),
    ):
        client.map("sessions").get(1)
    done = quorate("migrate", store, "--target-maps", cassandra)
    assert (done.code, done.out.splitlines()[0]) == (
        0,
        "moved 2 maps with 1501 entries: all are equal",
    )
    check_content(store, cassandra)
    assert "--source-maps" in quorate("migrate", store, "--target-maps", mongodb).error
    assert quorate("backup", "save", f"{tmp_path}/backups", "--url", store).code == 0

    assert quorate("migrate", store, "--source-maps", cassandra, "--target-maps", mongodb).code == 0
    check_content(store, mongodb)
    with pytest.raises(ConfigurationError, match="keeps its maps in mongodb://"):
        check_content(store, cassandra)

    back = ("migrate", store, "--source-maps", mongodb, "--target-maps", "nodes")
    assert "the target already has maps" in quorate(*back).error
    for name in ("sessions", "stock"):
        assert quorate("map", "drop", name, "--url", store, "--maps-url", "").code == 0
    assert quorate(*back).code == 0
    check_content(store, "")


@pytest.mark.soak
def test_a_move_during_which_somebody_wrote_changes_nothing_until_it_is_repeated(
    store: str, url: str, quorate: Command, monkeypatch: pytest.MonkeyPatch
) -> None:
    different = MapMigration._different

    async def after_a_deletion(migration: Any) -> Any:
        await migration._source.maps.key_client(PLAIN).put((extra, None, 0, 0), None)
        return await different(migration)

    extra = encoded_key_of(map_prefix("sessions", PLAIN), "extra")
    with Client(store) as client:
        client.map("sessions")["extra"] = b"1"
    with monkeypatch.context() as patch:
        patch.setattr(MapMigration, "_different", after_a_deletion)
        done = quorate("migrate", store, "--target-maps", url)
    assert (done.code, "the map 'sessions' differs" in done.out) == (1, True)
    check_content(store, "")
    with pytest.raises(ConfigurationError, match="on its own nodes"):
        check_content(store, url)
    assert quorate("migrate", store, "--target-maps", url).code == 0
    check_content(store, url)


@pytest.mark.soak
def test_maps_move_with_their_store_to_an_engine_and_then_stay_there(
    store: str, url: str, tmp_path: Path, quorate: Command
) -> None:
    second, third = f"file:{tmp_path}/second", f"file:{tmp_path}/third"
    assert quorate("migrate", "--once", store, second, "--target-maps", url).code == 0
    check_content(store, "")
    check_content(second, url)
    assert quorate("migrate", "--once", second, third, "--handover").code == 0
    check_content(third, url)
    with pytest.raises(InvalidRequest, match="set maps= or QUORATE_MAPS"):
        check_content(third, "")


@pytest.mark.soak
def test_an_entry_with_an_idle_time_stops_the_move(store: str, url: str, quorate: Command) -> None:
    with Client(store) as client:
        client.map("cache").put("ann", b"1", max_idle=1_000)
    error = quorate("migrate", store, "--target-maps", url).error
    assert "the key 'ann' of the map 'cache' can't be moved" in error
    check_content(store, "")


@pytest.mark.soak
def test_a_program_that_was_forgotten_is_refused_after_the_move(
    cluster: LocalCluster, url: str, quorate: Command
) -> None:
    with Client(cluster.url, timeout=60) as forgotten:
        forgotten.map("sessions")["ann"] = b"1"
        assert quorate("migrate", cluster.url, "--target-maps", url).code == 0
        forgotten.kv.put("after", b"the move")
        with pytest.raises(InvalidRequest, match="set maps= or QUORATE_MAPS"):
            until(lambda: forgotten.map("sessions").get("ann") is None)


@pytest.mark.peer
@pytest.mark.parametrize(
    ("engine", "how"),
    [
        ("mongodb", "maps"),
        ("mongodb", "store"),
        pytest.param("cassandra", "maps", marks=pytest.mark.soak),
    ],
)
def test_a_connected_program_loses_no_write_when_its_maps_leave_a_database(
    places: Places, engine: str, how: str, tmp_path: Path, quorate: Command
) -> None:
    url, old, written = places.new(engine), f"file:{tmp_path}/old", []
    new = old if how == "maps" else f"file:{tmp_path}/new"
    stores = (old,) if how == "maps" else ("--once", "--handover", old, new)

    def write() -> None:
        for number in itertools.count():
            with suppress(OutcomeUnknown):
                busy.map("m")[number] = b""
                written.append(number)

    with Client(old, maps=url) as busy, Client(old, maps=url) as idle, ThreadPoolExecutor() as pool:
        idle.map("m")[0] = b""
        writing = pool.submit(write)
        until(lambda: written)
        done = quorate("migrate", *stores, "--source-maps", url, "--target-maps", "nodes")
        assert done.code == 0, done
        for call in (lambda: writing.result(60), lambda: idle.map("m").put("late", b"")):
            with pytest.raises(InvalidRequest):
                call()
    with Client(new) as client:
        assert {*client.map("m")} >= {*written}


@pytest.mark.peer
def test_a_trial_store_only_reads_the_maps_that_it_shares(
    places: Places, tmp_path: Path, quorate: Command
) -> None:
    url, old, trial = places.new("mongodb"), f"file:{tmp_path}/old", f"file:{tmp_path}/trial"
    with Client(old, maps=url) as client:
        client.map("m")["ann"] = b"real"
    assert "--copy" in quorate("migrate", "--once", old, trial).error
    assert quorate("migrate", "--once", "--copy", old, trial).code == 0
    with Client(trial, maps=url) as client:
        assert client.map("m")["ann"] == b"real"
        for change in (client.map("m").drop, lambda: client.map("m").put("ann", b"smoke")):
            with pytest.raises(InvalidRequest, match="is a copy of"):
                change()
    assert (
        "is a copy of"
        in quorate("migrate", trial, "--source-maps", url, "--target-maps", "nodes").error
    )


def test_an_unfinished_copy_is_adopted_only_by_force(store: str, quorate: Command) -> None:
    with Client(store) as client:
        client.kv.put(HOME, '{"format": 1, "id": "7", "url": "mongodb://db/app", "has_copy": true}')
    assert "--force" in quorate("migrate", store, "--adopt-maps", "nodes").error
    assert quorate("migrate", store, "--adopt-maps", "nodes", "--force").code == 0
    check_content(store, "")


@pytest.mark.soak
def test_the_commands_for_maps_use_the_engine(url: str, tmp_path: Path, quorate: Command) -> None:
    def command(*arguments: str) -> Done:
        return quorate("map", *arguments, "--url", "memory:", "--maps-url", url)

    assert command("put", "users", "ann", "1", "--ttl", "1000").code == 0
    assert command("put", "users", "bob", "2", "--serial").code == 0
    assert command("get", "users", "ann", "--consistency", "one").out == "1\n"
    assert command("list").out == "plain    users\nserial   users\n"
    assert command("save", "users", f"{tmp_path}/users.map").code == 0
    assert command("drop", "users").code == 0
    assert command("get", "users", "ann").code == 1
    assert command("restore", f"{tmp_path}/users.map").code == 0
    assert command("scan", "users").out == "ann 1\n"
    assert command("delete", "users", "ann").code == 0
    assert command("list").out == ""
    assert "have no partitions to repair" in command("repair").error


@pytest.mark.soak
@pytest.mark.parametrize("kind", ["postgresql", "zookeeper"])
def test_a_store_without_maps_gets_them_from_an_engine(
    kind: str, places: Places, shared_servers: SharedServers, tmp_path: Path
) -> None:
    store, first, second = (
        new_store(kind, shared_servers, tmp_path),
        *map(places.new, ["mongodb"] * 2),
    )
    with Client(store, maps=first, timeout=60) as client:
        client.map("users")["ann"] = b"1"
        assert dict(client.map("users")) == {"ann": b"1"}
    with Client(store, maps=second, timeout=60) as client, pytest.raises(ConfigurationError):
        client.list_maps()
