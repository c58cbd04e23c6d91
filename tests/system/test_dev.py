"""`quorate dev`: its nodes are stopped and started from another terminal."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import stat
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.system.dev_cluster import Dev, quorate_command
from tests.waiting import until

import quorate
from quorate.runtime.real.files import RealFiles

pytestmark = [pytest.mark.slow, pytest.mark.system]


def until_free(lock: Path) -> None:
    """Wait until the process that has a lock has ended."""
    deadline = time.monotonic() + 30
    while time.monotonic() < deadline:
        try:
            RealFiles().lock(str(lock))()
        except BlockingIOError:
            time.sleep(0.02)
        else:
            return
    raise AssertionError(f"{lock} is still held")


@pytest.fixture(scope="module")
def dev(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Dev]:
    """One for all tests here: each starts again the nodes that it stopped."""
    # The path of the socket is longer than an address can be.
    started = Dev(tmp_path_factory.mktemp("dev") / ("d" * 100))
    yield started
    assert started.close() == 0
    assert not (started.directory / "dev.sock").exists()


@pytest.mark.slow
def test_a_node_is_stopped_and_started_again(dev: Dev) -> None:
    with quorate.Client(dev.url) as client:
        client.kv.put("k", "before")
        stopped = dev.ask("stop", "node2")
        assert stopped.returncode == 0, stopped.stderr
        assert stopped.stdout == "node2 was stopped\n"
        client.kv.put("k", "meanwhile")
        assert dev.parts() == {"node1": True, "node2": False, "node3": True}
        again = dev.ask("stop", "node2")
        assert again.returncode == 2
        assert again.stderr == "quorate: node2 is not running\n"
        started = dev.ask("start", "node2")
        assert started.returncode == 0, started.stderr
        assert "node2 runs as process" in started.stdout
        until(lambda: dev.parts() == {"node1": True, "node2": True, "node3": True})
        again = dev.ask("start", "node2")
        assert again.returncode == 2
        assert "node2 is already running" in again.stderr


@pytest.mark.soak
def test_without_a_majority_the_status_still_shows_all_nodes(dev: Dev) -> None:
    for name in ("node1", "node2"):
        assert dev.ask("stop", name).returncode == 0
    assert dev.parts() == {"node1": False, "node2": False, "node3": True}
    # The last node may have become the leader while the other one stopped, and leads for a moment.
    status = ("status", "--url", dev.url, "--timeout", "2")
    until(lambda: "there is no leader" in quorate_command(*status).stderr)
    assert quorate_command(*status).returncode == 3
    for name in ("node1", "node2"):
        assert dev.ask("start", name).returncode == 0


@pytest.mark.soak
def test_a_killed_node_stays_dead_until_it_is_started_and_the_others_say_so(dev: Dev) -> None:
    dev.until_believed({"node1": "alive", "node2": "alive", "node3": "alive"})
    os.kill(dev.pid("node1"), signal.SIGKILL)
    assert dev.ask("stop", "node1").returncode == 2
    assert not dev.parts()["node1"]
    dev.until_believed({"node1": "dead", "node2": "alive", "node3": "alive"})
    # The first node of the URL is the dead one.
    told = quorate_command("gossip", "members", "--url", dev.url)
    assert told.returncode == 0, told.stderr
    assert [line.split()[2] for line in told.stdout.splitlines()[1:]] == ["dead", "alive", "alive"]
    assert dev.ask("start", "node1").returncode == 0
    assert dev.parts()["node1"]
    dev.until_believed({"node1": "alive", "node2": "alive", "node3": "alive"})


def test_a_name_that_nobody_has_is_refused(dev: Dev) -> None:
    done = dev.ask("stop", "node9")
    assert done.returncode == 2
    assert done.stderr == ("quorate: unknown node 'node9': the nodes are node1, node2, node3\n")


def test_a_second_dev_on_the_directory_is_refused_in_one_line(dev: Dev) -> None:
    done = quorate_command("dev", "--data-dir", str(dev.directory))
    assert done.returncode == 2
    assert done.stderr.count("\n") == 1
    assert "a dev cluster is already running in" in done.stderr
    assert dev.parts() == {"node1": True, "node2": True, "node3": True}


@pytest.mark.slow
def test_a_dev_whose_nodes_can_not_start_ends_with_their_reason(tmp_path: Path) -> None:
    (tmp_path / "node1").mkdir()
    (tmp_path / "node1" / "identity.json").write_text("{")
    done = quorate_command("dev", "--nodes", "1", "--port", "0", "--data-dir", str(tmp_path))
    assert done.returncode != 0
    assert done.stderr.count("\n") == 1
    assert f"{tmp_path}/node1/identity.json is damaged" in done.stderr


def test_the_socket_is_its_owners_alone_and_takes_no_nonsense(dev: Dev) -> None:
    path = dev.directory / "dev.sock"
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    short = f"/proc/self/fd/{(descriptor := os.open(dev.directory, os.O_RDONLY))}/dev.sock"
    for nonsense in (b"\n", b"{}\n", b'{"action": "burn", "name": "node1"}\n'):
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(short)
            connection.sendall(nonsense)
            answer = json.loads(connection.makefile("rb").readline())
            assert "invalid request" in answer["error"]
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(short)
        # Whoever closes before all was read resets the connection.
        with contextlib.suppress(ConnectionError):
            connection.sendall(b"x" * 100_000)
            assert connection.makefile("rb").readline() == b""
    os.close(descriptor)
    assert dev.ask("stop", "node3").returncode == 0
    assert dev.ask("start", "node3").returncode == 0


def test_no_dev_there_is_said(tmp_path: Path) -> None:
    for directory in (tmp_path, tmp_path / "none"):
        done = quorate_command("dev", "start", "node1", "--data-dir", str(directory))
        assert done.returncode == 2
        assert "no dev cluster is running in" in done.stderr


@pytest.mark.soak
def test_a_dev_that_died_leaves_the_directory_free(tmp_path: Path) -> None:
    first = Dev(tmp_path / "dev")
    first.process.kill()
    assert first.close() != 0
    assert (tmp_path / "dev" / "dev.sock").exists()
    for name in ("node1", "node2", "node3"):
        until_free(tmp_path / "dev" / name / "lock")
    done = quorate_command("dev", "stop", "node1", "--data-dir", str(tmp_path / "dev"))
    assert "no dev cluster is running in" in done.stderr
    second = Dev(tmp_path / "dev")
    assert second.ask("stop", "node1").returncode == 0
    assert second.close() == 0
