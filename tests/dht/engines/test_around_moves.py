"""Backups, restores, rights and messages before, during and after a move of the maps."""

from __future__ import annotations

import json
import shlex

import pytest
from tests.dht.engines.places import one_node
from tests.files.objects.places import new_store

from quorate import Access, Client, ConfigurationError, Permission, Unavailable
from quorate.dht.client import move_lock
from quorate.dht.client.migration import MapMigration
from quorate.dht.home import HOME

pytestmark = pytest.mark.slow

LOCKED = '{"format": 1, "id": "nodes", "move": 7}'
ELSEWHERE = '{"format": 1, "id": "7", "url": "mongodb://db/app"}'


@pytest.fixture
def store(tmp_path):
    url = f"file:{tmp_path}/store"
    with Client(url) as client:
        client.kv.put("config", b"1")
        client.map("users")["ann"] = b"old"
    return url


@pytest.fixture
def node(tmp_path):
    with one_node(tmp_path / "node") as url:
        with Client(url, timeout=60) as client:
            client.map("users")["ann"] = b"old"
        yield url


def record(store, value):
    with Client(store) as client:
        client.kv.put(HOME, value)


def users(store, maps=""):
    with Client(store, maps=maps, timeout=60) as client:
        return dict(client.map("users"))


def fail_a_move(quorate, store, url):
    with Client(store) as client:
        client.map("z").put("idle", b"1", max_idle=1_000)
        assert "max_idle" in quorate("migrate", store, "--target-maps", url).error
        client.map("z").drop()


def test_a_backup_during_a_move_is_restored_without_the_lock(store, tmp_path, quorate):
    record(store, LOCKED)
    assert quorate("backup", "save", f"{tmp_path}/b", "--url", store).code == 0
    assert quorate("backup", "restore", f"{tmp_path}/b", "--url", f"{store}2").code == 0
    assert users(f"{store}2") == {"ann": b"old"}


def test_status_and_a_move_of_the_store_report_a_lock(node, tmp_path, quorate):
    record(node, LOCKED)
    for command in (("status", "--url", node), ("migrate", "--once", node, f"file:{tmp_path}/2")):
        done = quorate(*command)
        assert (done.code != 0, "--unlock-maps" in done.error) == (True, True)


def test_backups_name_the_database_and_keep_the_last_maps(store, tmp_path, quorate):
    save = "backup", "save", f"{tmp_path}/b", "--url", store, "--keep", "1"
    for _ in range(2):
        with_maps = json.loads(quorate(*save, "--json").out)["id"]
    record(store, ELSEWHERE)
    for _ in range(2):
        done = quorate(*save)
    assert "the maps are in mongodb://db/app" in done.error
    assert f"the backup {with_maps} is kept" in done.error
    assert len(list((tmp_path / "b/backups").iterdir())) == 2


@pytest.mark.soak
def test_a_restored_record_empties_no_live_database(store, places, tmp_path, quorate):
    url, restored = places.new("mongodb"), f"{store}2"
    fail_a_move(quorate, store, url)
    quorate("backup", "save", f"{tmp_path}/b", "--url", store)
    assert quorate("migrate", store, "--target-maps", url).code == 0
    with Client(store, maps=url, timeout=60) as client:
        client.map("users")["ann"] = b"new"
    quorate("backup", "restore", f"{tmp_path}/b", "--url", restored)
    assert "--adopt-maps" in quorate("migrate", restored, "--target-maps", url).error
    assert quorate("migrate", restored, "--adopt-maps", url).code == 0
    assert users(restored, url) == {"ann": b"new"}


@pytest.mark.soak
def test_a_failed_move_stays_behind_when_the_store_moves(
    store, places, shared_servers, tmp_path, quorate
):
    copy, target = places.new("mongodb"), new_store("postgresql", shared_servers, tmp_path)
    fail_a_move(quorate, store, copy)
    assert quorate("migrate", "--once", store, target).code == 0
    assert users(target, places.new("mongodb")) == {}
    with pytest.raises(ConfigurationError, match="unfinished copy"):
        users(target, copy)
    error = quorate("migrate", target, "--source-maps", copy, "--target-maps", "nodes").error
    assert "has no nodes to store maps" in error


@pytest.mark.soak
def test_a_move_that_can_not_free_its_lock_says_so(store, places, quorate, monkeypatch):
    async def silence(*_):
        monkeypatch.setattr(move_lock, "write_home", silence)
        raise Unavailable("the store is silent")

    monkeypatch.setattr(MapMigration, "_different", silence)
    done = quorate("migrate", store, "--target-maps", places.new("mongodb"))
    assert "may still be locked" in done.error


@pytest.mark.soak
def test_a_database_that_the_maps_have_left_is_refused(url, tmp_path, quorate):
    store = f"file:{tmp_path}/store"
    with Client(store, maps=url, timeout=60) as client:
        client.map("users")["ann"] = b"old"
    assert quorate("migrate", store, "--source-maps", url, "--target-maps", "nodes").code == 0
    with Client(store) as client:
        del client.map("users")["ann"]
    for each, words in ((store, "on its own nodes"), ("memory:", "have moved from")):
        with pytest.raises(ConfigurationError, match=words):
            users(each, url)


@pytest.mark.soak
def test_the_advice_restores_a_map_into_the_database(store, places, tmp_path, quorate, monkeypatch):
    monkeypatch.chdir(tmp_path)
    url, restore = places.new("mongodb"), ("backup", "restore", "b", "--map", "users")
    quorate("backup", "save", "b", "--url", store)
    quorate("migrate", store, "--target-maps", url)
    quorate("map", "drop", "users", "--url", store, "--maps-url", url)
    advice = quorate(*restore, "--url", store).error.replace("NAME", "users").replace("URL", url)
    option, save, load = map(shlex.split, advice.split("`")[1::2])
    for command in ((*restore, *option), save[1:], (*load[1:], "--url", store)):
        assert quorate(*command).code == 0
    assert users(store, url) == {"ann": b"old"}


@pytest.mark.soak
def test_a_file_with_an_idle_time_is_refused_before_any_write(store, places, tmp_path, quorate):
    url, file = places.new("mongodb"), f"{tmp_path}/users.map"
    with Client(store) as client:
        client.map("users").put_many(dict.fromkeys(range(3_000), b""))
        client.map("users").put("idle", b"1", max_idle=1_000)
    quorate("map", "save", "users", file, "--url", store)
    assert (
        "max_idle" in quorate("map", "restore", file, "--url", "memory:", "--maps-url", url).error
    )
    assert not users("memory:", url)


@pytest.mark.soak
def test_the_steps_of_the_guide_work_with_its_rights(node, places, quorate, monkeypatch):
    store = node
    url = f"{places.new('mongodb')}?appName=shop"
    assert quorate("map", "list", "--url", store, "--maps-url", url).code == 0
    rights = {"reader": Access.READ, "mover": Access.READ_WRITE}
    with Client(store) as client:
        accounts = client.accounts
        for user, access in rights.items():
            accounts.add_role(user)
            accounts.grant_permission(user, Permission.on_prefix("maps/", Access.READ))
            accounts.grant_permission(user, Permission.on_prefix(HOME, access))
        for user in ("root", *rights):
            accounts.add_user(user, "secret")
            accounts.grant_role(user, user)
        accounts.enable()
    monkeypatch.setenv("NEW_MAPS", url)
    monkeypatch.setenv("QUORATE_PASSWORD", "secret")
    monkeypatch.setenv("QUORATE_USER", "reader")
    error = quorate("migrate", store, "--target-maps", url).error
    assert ("must read and write the key" in error, "still be locked" in error) == (True, False)
    monkeypatch.setenv("QUORATE_USER", "mover")
    assert "the URL's options" in quorate("migrate", store, "--target-maps", "env:NEW_MAPS").out


@pytest.mark.parametrize(
    "option", ["tlsCertificateKeyFilePassword=", "authMechanismProperties=AWS_SESSION_TOKEN:"]
)
def test_a_url_in_the_wrong_place_shows_no_secret(option, store, quorate, capsys):
    url = f"mongodb://127.0.0.1/app?tls=true&{option}hidden"
    shown = quorate("migrate", store, url).error + quorate("map", "list", "--url", url).error
    with pytest.raises(SystemExit):
        quorate("migrate", store, "--maps-url", url)
    assert "hidden" not in shown + capsys.readouterr().err
