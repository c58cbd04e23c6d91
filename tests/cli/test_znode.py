"""`quorate znode` lists, gets, puts and deletes znodes."""

from __future__ import annotations

import io
import json
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from .commands import Done, here

pytestmark = pytest.mark.slow

Command = Callable[..., Done]


@pytest.fixture
def command(
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str], tmp_path: Path
) -> Command:
    monkeypatch.setenv("QUORATE_URL", f"file:{tmp_path}/store")
    return partial(here, capfd)


def test_a_znode_is_put_listed_read_and_deleted(command: Command) -> None:
    assert command("znode", "put", "/app/config", "blue") == (0, "", "")
    assert command("znode", "ls").out == "app\nzookeeper\n"
    assert json.loads(command("znode", "ls", "/app", "--json").out) == ["config"]
    assert command("znode", "get", "/app/config").out == "blue\n"
    assert "has children" in command("znode", "delete", "/app").error
    assert command("znode", "delete", "/app", "--recursive").out == "deleted 2\n"
    assert command("znode", "get", "/app") == (1, "", "quorate: there is no znode '/app'\n")


def test_json_has_the_exact_data_the_acl_and_the_version_that_a_put_can_expect(
    command: Command, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(b"\xff\0")))
    assert command("znode", "put", "/app", "-").code == 0
    found = json.loads(command("znode", "get", "/app", "--json").out)
    assert (found["data_base64"], found["acl"]) == ("/wA=", ["world:anyone:cdrwa"])
    expecting = ("znode", "put", "/app", "new", "--version", str(found["version"]))
    assert [command(*expecting).code for _ in range(2)] == [0, 2]


def test_a_subtree_is_restored_from_a_backup(command: Command, tmp_path: Path) -> None:
    place = str(tmp_path / "backups")
    command("znode", "put", "/app/config", "blue")
    assert "znodes" in command("backup", "save", place).out
    done = command("backup", "restore", place, "--znode", "/app", "--as", "/old")
    assert "restored the znode '/app' as '/old'" in done.out
    assert command("znode", "get", "/old/config").out == "blue\n"
