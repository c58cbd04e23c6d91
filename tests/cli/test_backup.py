"""`quorate backup`, and what the commands for one kind of data say they leave out."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

import quorate

from .commands import Done, here

pytestmark = [pytest.mark.slow, pytest.mark.system]


@pytest.fixture
def run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> Callable[..., Done]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("QUORATE_URL", "file:old")
    with quorate.Client("file:old") as client:
        client.kv.put("app/key", "value")
        client.map("users").put("ann", b"1")
        client.database("shop").execute("CREATE TABLE sale(price)")
        client.files.write("docs/report", b"text")
    return partial(here, capfd)


def test_everything_is_saved_listed_verified_and_restored(run: Callable[..., Done]) -> None:
    assert run("backup", "verify", "place").code == 2
    saved = json.loads(run("backup", "save", "place", "--json").out)
    counts = {each["part"]: each["count"] for each in saved["contents"] if each["count"]}
    assert counts == {"keys": 1, "databases": 1, "maps": 1, "files": 1}
    assert json.loads(run("backup", "list", "place", "--json").out) == [saved]
    assert saved["id"] in run("backup", "list", "place").out
    assert "is whole" in run("backup", "verify", "place", "--backup", saved["id"][:8]).out
    assert not [each for each in Path("place").rglob("*") if each.stat().st_mode & 0o077]

    for refused in ((), ("--replace",), ("--path", "docs"), ("--map", "missing")):
        assert run("backup", "restore", "place", *refused).code == 2
    assert run("backup", "restore", "place", "--path", "docs/report", "--as", "again").code == 0
    assert run("files", "cat", "again").out == "text"
    assert "restored everything" in run("backup", "restore", "place", "--url", "file:new").out
    assert run("kv", "get", "app/key", "--url", "file:new").out == "value\n"

    next(Path("place/packs").iterdir()).write_bytes(b"")
    damaged = run("backup", "verify", "place")
    assert (damaged.code, "is incomplete" in damaged.error) == (1, True)
    assert run("kv", "get", "quorate.backups/last", "--url", "file:new").code == 0
    assert run("backup", "verify", "place", "--url", "file:new").code == 1
    assert run("kv", "get", "quorate.backups/last", "--url", "file:new").code != 0


def test_a_map_that_is_gone_does_not_replace_its_backup(run: Callable[..., Done]) -> None:
    assert "plain map 'users' is not included" in run("map", "save", "users", "x", "--serial").error
    run("map", "save", "users", "users.map")
    with quorate.Client("file:old") as client:
        client.map("users").drop()
    assert run("map", "save", "users", "users.map").code == 2
    assert "1 entries" in run("map", "restore", "users.map").out


def test_the_saves_of_one_kind_say_what_they_leave_out(run: Callable[..., Done]) -> None:
    restore = ("--name", "a", "--data-dir", "new", "--peers", "a=127.0.0.1:7400")
    for command, left_out in (
        (("snapshot", "save", "night.snap"), ("maps", "databases", "files")),
        (("snapshot", "restore", "night.snap", *restore), ("maps", "databases", "files")),
        (("map", "save", "users", "users.map"), ("keys", "databases", "files")),
        (("sql", "shop", "--save", "shop.db"), ("keys", "maps", "files")),
    ):
        done = run(*command)
        assert done.code == 0
        assert all(word in done.error for word in (*left_out, "quorate backup save"))


def test_a_save_whose_keep_fails_exits_with_1(run: Callable[..., Done]) -> None:
    assert run("backup", "save", "place").code == 0
    (manifest,) = Path("place/backups").iterdir()
    manifest.write_text('{"format": 99}')
    assert run("backup", "save", "place").code == 0
    done = run("backup", "save", "place", "--keep", "1")
    assert (done.code, "--keep failed" in done.error) == (1, True)
    manifest.unlink()
    assert run("backup", "save", "place", "--keep", "1").code == 0


@pytest.fixture(autouse=True)
def _cheap_passphrases(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.runtime.disk.encryption.SCRYPT_COST", 2)


def test_every_backup_command_takes_a_key(
    run: Callable[..., Done], monkeypatch: pytest.MonkeyPatch
) -> None:
    Path("key").write_text("first\n")
    Path("new-key").write_text("second\n")
    saved = json.loads(run("backup", "save", "place", "--key-file", "key", "--json").out)
    assert "is encrypted" in run("backup", "save", "place").error
    monkeypatch.setenv("QUORATE_BACKUP_KEY_FILE", "key")
    assert saved["id"] in run("backup", "list", "place").out
    assert run("backup", "change-key", "place", "--new-key-file", "new-key").code == 0
    assert "wrong key" in run("backup", "verify", "place").error
    monkeypatch.setenv("QUORATE_BACKUP_PASSPHRASE", "second")
    assert "unset one" in run("backup", "verify", "place").error
    monkeypatch.delenv("QUORATE_BACKUP_KEY_FILE")
    assert "restored everything" in run("backup", "restore", "place", "--url", "file:new").out
    assert run("kv", "get", "app/key", "--url", "file:new").out == "value\n"


def test_a_key_that_did_not_arrive_saves_nothing(
    run: Callable[..., Done], monkeypatch: pytest.MonkeyPatch
) -> None:
    Path("empty").write_text("\n")
    for option in ("--key-file=empty", "--key-file=missing", "--key-file=", "--ask-passphrase"):
        assert run("backup", "save", "place", option).code == 2
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    monkeypatch.setattr("getpass.getpass", lambda question: question)
    assert "passphrases differ" in run("backup", "save", "place", "--ask-passphrase").error
    monkeypatch.setenv("QUORATE_BACKUP_PASSPHRASE", "")
    assert "is empty" in run("backup", "save", "place").error
    assert not Path("place").exists()


def test_snapshots_and_maps_are_encrypted_too(run: Callable[..., Done]) -> None:
    Path("key").write_text("right")
    Path("other").write_text("wrong")
    key, member = "--key-file=key", ("--name=a", "--data-dir=a", "--peers=a=127.0.0.1:7601")
    assert run("snapshot", "save", "plain").code == 0
    assert run("snapshot", "save", "store", key).code == 0
    assert run("map", "save", "users", "map", key).code == 0
    whole = Path("store").read_bytes()
    assert b"app/key" in Path("plain").read_bytes()
    assert b"app/key" not in whole
    assert b"users" not in Path("map").read_bytes()

    assert "is not encrypted" in run("snapshot", "status", "plain", key).error
    assert "wrong key" in run("snapshot", "status", "store", "--key-file=other").error
    assert "wrong key" in run("map", "save", "mistyped", "map", "--key-file=other").error
    for command in ("status", "save"):
        assert "is encrypted" in run("snapshot", command, "store").error
    Path("changed").write_bytes(whole[:200] + bytes([whole[200] ^ 1]) + whole[201:])
    assert "is damaged" in run("snapshot", "restore", "changed", *member, key).error
    assert not Path("a").exists()

    assert run("snapshot", "restore", "store", *member, key).code == 0
    assert run("map", "restore", "map", "--map", "again", key).code == 0
    assert run("map", "get", "again", "ann").out == "1\n"
