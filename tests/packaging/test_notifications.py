"""A node tells systemd when it is ready, how it is, and that it stops."""

from __future__ import annotations

import os
import socket
import sys
import time
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest
from tests.packaging.systemd import Service
from tests.waiting import until

from quorate import Client
from quorate.cli.cluster import systemd
from quorate.local_cluster import free_ports

pytestmark = [pytest.mark.linux, pytest.mark.system]


def serve(directory: Path, name: str, port: int, *options: str) -> list[str]:
    own = (f"--name={name}", f"--data-dir={directory / name}", f"--listen=127.0.0.1:{port}")
    return [sys.executable, "-m", "quorate", "serve", *own, *options]


@pytest.mark.slow
def test_the_first_node_of_three_is_ready_and_says_that_it_lacks_a_leader(tmp_path: Path) -> None:
    a, b, c = free_ports(3)
    peers = f"--peers=a=127.0.0.1:{a},b=127.0.0.1:{b},c=127.0.0.1:{c}"
    with ExitStack() as stack:
        first = Service(serve(tmp_path, "a", a, peers), str(tmp_path / "notify"))
        stack.callback(first.close)
        first.hear("READY", "1")
        socket.create_connection(("127.0.0.1", a)).close()
        assert any("EXTEND_TIMEOUT_USEC" in each for each in first.heard)
        assert first.heard[-1]["STATUS"].startswith("waiting for a leader")

        for name, port in (("b", b), ("c", c)):
            other = Service(serve(tmp_path, name, port, peers))
            stack.callback(other.close)
        other.hear("READY", "1")
        first.hear("STATUS", "leader|follower")
        first.stop()


@pytest.mark.slow
def test_a_node_that_can_not_start_says_why_and_is_never_ready(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with closing(Service(serve(tmp_path, "a", port, f"--peers=a=127.0.0.1:{port}"))) as node:
            node.hear("STATUS", f"a can't start: .*{port}.*")
            assert node.process.wait(60) != 0
    assert not any("READY" in each for each in node.heard)


def environment_of_worker(node: int) -> bytes:
    """Until its exec, a child shows the parent's first environment. Other children end at once."""
    for child in Path(f"/proc/{node}/task/{node}/children").read_text().split():
        with suppress(FileNotFoundError, ProcessLookupError):
            if b"gateway_worker" in Path(f"/proc/{child}/cmdline").read_bytes():
                return Path(f"/proc/{child}/environ").read_bytes()
    return b""


@pytest.mark.slow
def test_child_processes_do_not_get_the_socket(tmp_path: Path) -> None:
    port, etcd = free_ports(2)
    options = (f"--etcd-listen=127.0.0.1:{etcd}", "--gateway-workers=1")
    command = serve(tmp_path, "a", port, f"--peers=a=127.0.0.1:{port}", *options)
    with closing(Service(command)) as node:
        node.hear("READY", "1")
        until(lambda: environment_of_worker(node.process.pid))
        variables = environment_of_worker(node.process.pid)
        assert b"PATH=" in variables
        assert b"NOTIFY_SOCKET=" not in variables
        node.stop()


@pytest.mark.slow
def test_a_node_serves_while_nobody_reads_its_notifications(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    command = serve(tmp_path, "a", port, f"--peers=a=127.0.0.1:{port}")
    address = str(tmp_path / "notify")
    with (
        closing(Service(command, address)) as node,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as filler,
    ):
        with pytest.raises(BlockingIOError):
            [filler.sendto(b"A=1", address) for _ in range(100_000)]
        with Client(f"quorate://127.0.0.1:{port}", timeout=60) as client:
            client.kv.put("key", "value")
        node.hear("READY", "1")


def test_the_timeout_is_extended_while_the_start_works_but_not_while_it_hangs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
    monkeypatch.setattr(systemd, "EXTEND_EVERY_SECONDS", 0.001)
    work = [0]
    polls = []

    def processor_time(_clock: int) -> int:
        polls.append(work[0])
        return polls[-1]

    monkeypatch.setattr(time, "clock_gettime_ns", processor_time)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(os.environ["NOTIFY_SOCKET"])
        manager.settimeout(60)
        with closing(systemd.Notifier()) as notifier:
            notifier.reading()
            assert manager.recv(4096) == b"EXTEND_TIMEOUT_USEC=90000000\nSTATUS=reading its data"
            for _ in range(3):
                work[0] += 1
                assert manager.recv(4096) == b"EXTEND_TIMEOUT_USEC=90000000"
            until(lambda: polls.count(work[0]) > 5)
            notifier.ready("two\nREADY=0")
            assert manager.recv(4096) == b"READY=1\nSTATUS=two READY=0"


def test_a_missing_socket_is_logged_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "missing"))
    with closing(systemd.Notifier()) as notifier:
        assert "NOTIFY_SOCKET" not in os.environ
        notifier.ready("leader")
        notifier.stopping()
        until(lambda: caplog.records)
    assert caplog.text.count("can't notify systemd") == 1
