"""`quorate map` and Python write the same values."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest
from tests.shared_servers import SharedServers

import quorate

from .commands import Done, here

pytestmark = [pytest.mark.slow, pytest.mark.system]
NAME = "command-line/users"


@pytest.fixture
def url(shared_servers: SharedServers, monkeypatch: pytest.MonkeyPatch) -> str:
    url = shared_servers.cluster()
    monkeypatch.setenv("QUORATE_URL", url)
    return url


def test_typed_values_are_json_on_the_command_line(
    url: str, capfd: pytest.CaptureFixture[str]
) -> None:
    def users(command: str, *arguments: str) -> Done:
        return here(capfd, "map", command, NAME, *arguments)

    with quorate.Client(url) as client:
        map_ = client.map(NAME, values=dict)
        map_["ann"] = {"age": 10}
        assert users("get", "ann", "--values", "typed").out == '{"age": 10}\n'
        assert "--values typed" in users("get", "ann", "--json").error
        assert users("put", "bob", '{"age": 11}', "--values", "typed").code == 0
        assert map_["bob"] == {"age": 11}
        shown = users("scan", "--values", "typed", "--json").out.splitlines()
        assert {"key": "bob", "value": {"age": 11}} in map(json.loads, shown)

        refused = users("put", "eve", "12")
        assert (refused.code, "has typed values" in refused.error) == (2, True)
        unclear = users("put", "eve", "Eve", "--values", "typed")
        assert (unclear.code, "'\"Eve\"'" in unclear.error) == (2, True)
        assert "eve" not in map_


def test_a_deletion_tells_its_version(url: str, capfd: pytest.CaptureFixture[str]) -> None:
    assert url
    assert here(capfd, "map", "put", "command-line/texts", "a", "10").code == 0
    assert here(capfd, "map", "get", "command-line/texts", "a").out == "10\n"
    done = here(capfd, "map", "delete", "command-line/texts", "a", "--json")
    assert json.loads(done.out)["time"] > 0


def test_a_drop_covers_all_kinds_of_a_name(url: str, capfd: pytest.CaptureFixture[str]) -> None:
    def kinds() -> list[str]:
        maps = json.loads(here(capfd, "map", "list", "--json").out)["maps"]
        return [each["kind"] for each in maps if each["name"] == "doomed"]

    with quorate.Client(url) as client:
        for writes in quorate.MapWrites:
            client.map("doomed", writes=writes).put("k", b"v")
        client.merging_map("doomed").counter("k").add()
    assert here(capfd, "map", "drop", "doomed", "--kind", "plain").code == 0
    assert kinds() == ["merging", "serial"]
    assert here(capfd, "map", "drop", "doomed").code == 0
    assert kinds() == []
    assert here(capfd, "map", "drop", "doomed").code == 1


def test_output_that_nobody_reads_ends_quietly(url: str) -> None:
    with quorate.Client(url) as client:
        client.map("command-line/many").put_many({str(key): bytes(1000) for key in range(300)})
    command = [sys.executable, "-m", "quorate", "map", "scan", "command-line/many"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as scan:
        assert scan.stdout is not None
        assert scan.stderr is not None
        scan.stdout.readline()
        scan.stdout.close()
        assert scan.stderr.read() == b""
    assert scan.returncode == 141
