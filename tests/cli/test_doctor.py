"""`quorate doctor` finds real faults of a node's machine, its settings and the other nodes."""

from __future__ import annotations

import asyncio
import json
import math
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import trustme
from tests.runtime.transport.authorities import add_to, ending, in_days, revocations
from tests.shared_servers import SharedServers
from tests.system.small_disks import fill, mount, mountable, unmount
from tests.waiting import until

import quorate
from quorate.doctor import disk
from quorate.doctor.examination import examine_cluster
from quorate.local_cluster import LocalCluster, free_ports
from quorate.node import Node, NodeConfig
from quorate.platforms import machine
from quorate.runtime.real.ports import RealClock, real_ports

from .commands import here

Capture = pytest.CaptureFixture[str]
NOW = datetime.now(UTC)


def problems(capsys: Capture, *options: str) -> list[str]:
    """Return what is a problem, and check that the exit code tells it."""
    done = here(capsys, "doctor", "--json", *options)
    findings = json.loads(done.out)["findings"]
    assert all(each["advice"] for each in findings if each["state"] != "ok")
    found = [each["meaning"] for each in findings if each["state"] == "problem"]
    assert done.code == int(bool(found))
    return found


def warnings(capsys: Capture, *options: str) -> list[str]:
    findings = json.loads(here(capsys, "doctor", "--json", *options).out)["findings"]
    return [each["meaning"] for each in findings if each["state"] == "warning"]


@pytest.fixture(autouse=True)
def any_sync_is_fast_enough(monkeypatch: pytest.MonkeyPatch) -> None:
    """Other tests keep the disk busy, which the doctor would rightly report."""
    monkeypatch.setattr(disk, "SLOW_SECONDS", math.inf)


@pytest.fixture
def node(tmp_path: Path) -> tuple[str, ...]:
    """The options of a node that could start here."""
    (port,) = free_ports(1)
    address = f"127.0.0.1:{port}"
    data = tmp_path / "data"
    return ("--name=a", f"--data-dir={data}", f"--listen={address}", f"--peers=a={address}")


def test_a_node_that_can_start_has_no_problem(
    capsys: Capture, node: tuple[str, ...], tmp_path: Path
) -> None:
    assert problems(capsys, *node) == []
    assert not (tmp_path / "data").exists(), "it changes nothing"


def test_the_settings_can_be_in_a_file(capsys: Capture, tmp_path: Path) -> None:
    file = tmp_path / "quorate.toml"
    file.write_text(f'name = "a"\ndata_dir = "{tmp_path}/data"\npeers = ["b=127.0.0.1:1"]\n')
    assert problems(capsys, "--config", str(file)) == ["--peers does not include this node, 'a'"]
    file.write_text("name = ")
    (found,) = problems(capsys, "--config", str(file))
    assert "can't be read as TOML" in found


def test_each_finding_is_a_line_that_says_what_to_do(capsys: Capture) -> None:
    (port,) = free_ports(1)
    done = here(capsys, "doctor", "--url", f"quorate://127.0.0.1:{port}")
    assert done.code == 1
    refused, silent = done.out.splitlines()
    assert refused.startswith(
        f"warning  nodes        nothing is listening for 127.0.0.1:{port}: start"
    )
    assert silent.startswith("problem  nodes        no node answers, so the cluster can't be used:")


def test_a_running_node_and_its_cluster_are_well(
    capsys: Capture, shared_servers: SharedServers
) -> None:
    cluster = shared_servers.nodes()
    assert problems(capsys, "--url", cluster.url) == []
    one, *_ = cluster.nodes
    options = (f"--name={one.name}", f"--data-dir={one.directory}", f"--listen={one.address}")
    assert problems(capsys, *options, f"--peers={one.name}={one.address}") == []


# The disk.


@pytest.mark.root
def test_files_of_another_user_are_found(
    capsys: Capture, node: tuple[str, ...], tmp_path: Path
) -> None:
    wal = tmp_path / "data/wal"
    wal.mkdir(parents=True, mode=0o700)
    os.chown(wal, 1, 1)
    (found,) = problems(capsys, *node)
    assert found.startswith(f"{wal} does not belong to root")


def test_a_file_where_the_directory_should_be_is_found(
    capsys: Capture, node: tuple[str, ...], tmp_path: Path
) -> None:
    (tmp_path / "data").touch()
    assert problems(capsys, *node) == [f"{tmp_path}/data is not a directory"]


def test_a_slow_disk_is_a_warning_and_a_very_slow_one_a_problem(
    capsys: Capture, node: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disk, "SLOW_SECONDS", 0)
    monkeypatch.setattr(disk, "TOO_SLOW_SECONDS", math.inf)
    assert any("every write waits for one" in each for each in warnings(capsys, *node))
    monkeypatch.setattr(disk, "TOO_SLOW_SECONDS", 0)
    (found,) = problems(capsys, *node)
    assert "will keep losing its leader" in found


@pytest.fixture
def small(tmp_path: Path) -> Iterator[Path]:
    if not mountable():
        pytest.skip("only root may mount, with apt's mount")
    directory = tmp_path / "data"
    directory.mkdir()
    mount(directory, "size=1m,mode=700")
    yield directory
    unmount(directory)


@pytest.mark.root
def test_a_full_disk_in_memory_is_found(
    capsys: Capture, node: tuple[str, ...], small: Path
) -> None:
    fill(small)
    in_memory, little, full = problems(capsys, *node)
    assert in_memory.startswith(f"{small} is in memory (tmpfs)")
    assert little.startswith(f"{small} has only 0 bytes left")
    assert full.startswith("there is no space for")


@pytest.mark.root
def test_a_read_only_disk_is_found(capsys: Capture, node: tuple[str, ...], small: Path) -> None:
    subprocess.run(["mount", "-o", "remount,ro", str(small)], check=True)
    assert any("is on a read-only file system" in each for each in problems(capsys, *node))


# Certificates.


class Authority:
    """Issues certificates into a directory, and returns the options that name them."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.authority = trustme.CA()
        self.authority.cert_pem.write_to_path(directory / "authority.pem")

    def issue(self, *names: str, after: timedelta = timedelta(days=365)) -> tuple[str, ...]:
        return self.write(
            self.authority.issue_cert(
                *names, not_before=NOW - timedelta(days=400), not_after=NOW + after
            )
        )

    def write(self, issued: trustme.LeafCert) -> tuple[str, ...]:
        certificate, key = self._directory / "node.pem", self._directory / "node.key"
        issued.cert_chain_pems[0].write_to_path(certificate)
        issued.private_key_pem.write_to_path(key)
        key.chmod(0o600)
        return (
            f"--tls-certificate={certificate}",
            f"--tls-key={key}",
            f"--tls-authority={self._directory}/authority.pem",
        )


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


def test_a_good_certificate_is_no_problem(
    capsys: Capture, node: tuple[str, ...], authority: Authority
) -> None:
    assert problems(capsys, *node, *authority.issue("127.0.0.1")) == []


@pytest.mark.parametrize(
    ("name", "days", "says"),
    [
        ("127.0.0.1", -1, "expired on "),
        ("127.0.0.2", 365, "is not valid for 127.0.0.1"),
    ],
)
def test_a_certificate_that_others_refuse_is_found(
    capsys: Capture,
    node: tuple[str, ...],
    authority: Authority,
    name: str,
    days: int,
    says: str,
) -> None:
    (found,) = problems(capsys, *node, *authority.issue(name, after=timedelta(days=days)))
    assert says in found


def test_a_certificate_that_expires_soon_is_a_warning(
    capsys: Capture, node: tuple[str, ...], authority: Authority
) -> None:
    options = authority.issue("127.0.0.1", after=timedelta(days=9, hours=1))
    assert problems(capsys, *node, *options) == []
    assert any("expires in 9 days" in each for each in warnings(capsys, *node, *options))


def test_an_intermediate_that_expires_soon_is_a_warning(
    capsys: Capture, node: tuple[str, ...], authority: Authority, tmp_path: Path
) -> None:
    issuing = authority.authority.create_child_ca()
    options = authority.write(issuing.issue_cert("127.0.0.1"))
    add_to(f"{tmp_path}/node.pem", ending(issuing, authority.authority, in_days(5.5)))
    assert any("expires in 5 days" in each for each in warnings(capsys, *node, *options))


def test_a_revoked_certificate_and_an_old_list_are_found(
    capsys: Capture, node: tuple[str, ...], authority: Authority, tmp_path: Path
) -> None:
    issued = authority.authority.issue_cert("127.0.0.1")
    options = authority.write(issued)
    add_to(f"{tmp_path}/authority.pem", revocations(authority.authority, issued, days=-1))
    (found,) = problems(capsys, *node, *options)
    assert "is revoked" in found
    assert any("is still obeyed" in each for each in warnings(capsys, *node, *options))


def test_the_mark_of_nodes_is_asked_for_until_it_is_set(
    capsys: Capture, node: tuple[str, ...], authority: Authority
) -> None:
    options = (*node, *authority.issue("127.0.0.1"))
    assert any("node_mark is not set" in each for each in warnings(capsys, *options))
    (found,) = problems(capsys, *options, "--tls-node-mark=ours")
    assert "lacks the mark" in found
    authority.write(authority.authority.issue_cert("127.0.0.1", organization_unit_name="ours"))
    assert not any("mark" in each for each in warnings(capsys, *options, "--tls-node-mark=ours"))


def test_a_certificate_of_another_authority_is_found(
    capsys: Capture, node: tuple[str, ...], authority: Authority
) -> None:
    options = authority.write(trustme.CA().issue_cert("127.0.0.1"))
    (found,) = problems(capsys, *node, *options)
    assert "was not signed by the configured certificate authority" in found


def test_a_key_that_does_not_fit_is_found(
    capsys: Capture, node: tuple[str, ...], authority: Authority, tmp_path: Path
) -> None:
    options = authority.issue("127.0.0.1")
    trustme.CA().issue_cert("127.0.0.1").private_key_pem.write_to_path(tmp_path / "node.key")
    (found,) = problems(capsys, *node, *options)
    assert "does not match the certificate" in found


# Ports and limits.


def test_a_taken_port_is_found(capsys: Capture, node: tuple[str, ...]) -> None:
    host, port = node[2].removeprefix("--listen=").split(":")
    with socket.create_server((host, int(port))):
        assert problems(capsys, *node) == [f"{host}:{port} is in use by another program"]


@pytest.mark.slow
def test_a_low_limit_of_open_files_is_found(node: tuple[str, ...]) -> None:
    done = subprocess.run(
        ["sh", "-c", 'ulimit -n 200; exec "$0" -m quorate doctor "$@"', sys.executable, *node],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 1, done.stderr
    assert "may open only 200 files" in done.stdout


@pytest.mark.linux
def test_the_limits_of_a_control_group_count(
    capsys: Capture, node: tuple[str, ...], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    groups = tmp_path / "groups"
    groups.mkdir()
    (groups / "memory.max").write_text("100000000\n")
    (groups / "cpu.max").write_text("50000 100000\n")
    monkeypatch.setattr(machine, "GROUPS", groups)
    assert problems(capsys, *node) == [
        "the node has only 100 MB of memory, and may be killed at any time"
    ]
    assert any("is limited to 0.5 of a CPU core" in each for each in warnings(capsys, *node))


# The other nodes.


def test_a_machine_that_answers_nothing_is_found(capsys: Capture, node: tuple[str, ...]) -> None:
    """As behind a firewall: the kernel drops new connections while the queue is full."""
    with socket.create_server(("127.0.0.1", 0), backlog=0) as full:
        address = full.getsockname()
        clients = [socket.socket() for _ in range(2)]
        for client in clients:
            client.setblocking(False)
            client.connect_ex(address)
        others = f"{node[3]},b=127.0.0.1:{address[1]}"
        found = problems(capsys, *node[:3], others)
        for client in clients:
            client.close()
    assert found == [f"there is no response from b at 127.0.0.1:{address[1]}"]


@pytest.mark.slow
def test_a_clock_that_differs_is_found(tmp_path: Path) -> None:
    class Ahead(RealClock):
        def wall(self) -> int:
            return super().wall() + 5_000_000_000

    async def body() -> None:
        (port,) = free_ports(1)
        address = f"127.0.0.1:{port}"
        config = NodeConfig(
            name="a", data_dir=str(tmp_path), listen=address, peers=(f"a={address}",)
        )
        node = Node(config, ports=replace(real_ports(), clock=Ahead()))
        await node.start()
        found = await examine_cluster([address], None)
        await node.stop()
        assert any("s ahead of this machine's" in each.meaning for each in found)

    asyncio.run(body())


@pytest.mark.slow
@pytest.mark.system
def test_nodes_of_different_versions_are_found(
    capsys: Capture, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    later = tmp_path / "later/quorate-9.9.dist-info"
    later.mkdir(parents=True)
    (later / "METADATA").write_text("Metadata-Version: 2.1\nName: quorate\nVersion: 9.9\n")
    cluster = LocalCluster(tmp_path / "cluster", 2, 0)
    cluster.nodes[0].start()
    monkeypatch.setenv("PYTHONPATH", str(later.parent))
    cluster.nodes[1].start()
    try:
        asyncio.run(cluster.ready())
        found = warnings(capsys, "--url", cluster.url)
    finally:
        cluster.stop()
    assert f"node1 has {quorate.__version__}, node2 has 9.9" in found


@pytest.mark.soak
@pytest.mark.system
def test_a_node_that_others_do_not_reach_is_found(capsys: Capture, tmp_path: Path) -> None:
    """As behind a firewall of its own: it runs, but nothing comes to it."""
    cluster = LocalCluster(tmp_path / "cluster", 3, 0)
    cluster.start()
    try:
        asyncio.run(cluster.ready())
        silent, other, _ = cluster.nodes
        os.kill(silent.pid, signal.SIGSTOP)
        until(
            lambda: (
                " dead "
                in here(capsys, "gossip", "members", "--url", f"quorate://{other.address}").out
            )
        )
        options = (f"--name={silent.name}", f"--data-dir={silent.directory}")
        peers = ",".join(f"{node.name}={node.address}" for node in cluster.nodes)
        found = problems(capsys, *options, f"--listen={silent.address}", f"--peers={peers}")
        assert any(f"can't reach this one at {silent.address}" in each for each in found)
    finally:
        os.kill(silent.pid, signal.SIGCONT)
        cluster.stop()
