"""`quorate topic` manages topics, sends lines, prints messages, and shows the lag of groups."""

from __future__ import annotations

import json
import sys
import uuid
from collections.abc import Callable
from pathlib import Path

import pytest
from tests.shared_servers import SharedServers

import quorate

from .commands import Done, here

pytestmark = pytest.mark.system
Command = Callable[..., Done]


@pytest.fixture
def name() -> str:
    return f"t-{uuid.uuid4().hex}"


@pytest.fixture
def topic(
    shared_servers: SharedServers,
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
    tmp_path: Path,
) -> Command:
    monkeypatch.setenv("QUORATE_URL", shared_servers.cluster())

    def run(*arguments: str, given: bytes = b"") -> Done:
        (tmp_path / "input").write_bytes(given)
        with (tmp_path / "input").open() as file, monkeypatch.context() as patch:
            patch.setattr(sys, "stdin", file)
            return here(capfd, "topic", *arguments, "--timeout", "60")

    return run


def test_a_topic_is_created_configured_listed_and_deleted(topic: Command, name: str) -> None:
    assert topic("create", name, "--partitions", "2", "--keep", "36h").code == 0
    assert "quorate topic configure" in topic("create", name).error
    assert topic("configure", name, "--partitions", "3", "--compact").code == 0
    assert topic("send", name, "tea", "--key", "kim").code == 0

    (line,) = (each for each in topic("list").out.splitlines() if name in each)
    assert line.split()[1:3] == ["3", "1"]
    assert line.endswith("the last of each key, 36h")
    (found,) = (each for each in json.loads(topic("list", "--json").out) if each["name"] == name)
    assert (found["keep_seconds"], len(found["partitions"])) == (36 * 3600, 3)
    assert topic("delete", name).code == 0
    for command in ("delete", "read"):
        assert "there is no topic" in topic(command, name).error


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32", "cp1252"])
def test_lines_become_messages_in_utf_8(topic: Command, name: str, encoding: str) -> None:
    option = ["--encoding", encoding] if encoding == "cp1252" else []
    given = "zoë:thé: 3 €\r\n\r\nkim:tea".encode(encoding)
    done = topic("send", name, "--key-separator", ":", "--json", *option, given=given)

    assert json.loads(done.out) == {"sent": 2}
    assert topic("read", name, "--keys").out == "zoë\tthé: 3 €\nkim\ttea\n"


@pytest.mark.parametrize("end", [b"\n", b"\r\n", b"\r"])
def test_lines_may_have_any_ends(topic: Command, name: str, end: bytes) -> None:
    done = topic("send", name, "--key-separator", ":", given=end.join([b"a:1", b" ", b"b:2", b"c"]))
    assert "line 4: " in done.error
    assert topic("read", name).out == "1\n2\n"


@pytest.mark.slow
def test_a_bad_line_is_named_and_those_before_it_are_sent(topic: Command, name: str) -> None:
    done = topic("send", name, "--key-separator", ":", given=b"a:1\n\nb\nc:3\n")
    assert done.code
    assert "line 3: it has no ':' after a key; 1 before it were sent" in done.error
    assert "at most" in topic("send", name, given=bytes(26_000_000)).error
    assert topic("read", name).out == "1\n"


def test_bytes_do_nothing_to_a_terminal_and_are_exact_in_json(
    topic: Command, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert topic("send", name, "-", "--header", "a=b=c", given=b"\x1b[2J\n\xff").code == 0
    found = json.loads(topic("read", name, "--json").out)
    assert (found["key"], found["value_base64"]) == (None, "G1sySgr/")
    assert found["headers"] == [{"name": "a", "value": "b=c"}]
    with quorate.Client(timeout=60) as client:
        client.topic(name).seek(f"\x1b[2J{name}", 0)
    assert "\x1b" not in topic("groups").out
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert topic("read", name).out == "\\x1b[2J\\n\\xff\n"


@pytest.mark.slow
def test_a_group_goes_on_where_it_stopped_and_shows_its_lag(topic: Command, name: str) -> None:
    topic("send", name, given=b"1\n2\n3\n4\n5\n")
    assert topic("read", name, "--group", name, "--limit", "2").out == "1\n2\n"
    assert [name, name, "0", "3"] in map(str.split, topic("groups").out.splitlines())
    assert topic("read", name, "--group", name).out == "3\n4\n5\n"
    assert topic("seek", name, name, "4").out.split()[-4:] == [name, "0", "4", "1"]
    assert json.loads(topic("groups", name, "--json").out)[0]["lag"] == 1
    assert topic("read", name, "--from", "2001-01-01", "--follow", "--limit", "1").out == "1\n"
    assert topic("groups", name, "--delete").code == 0
    assert "there is no consumer group" in topic("groups", name).error
