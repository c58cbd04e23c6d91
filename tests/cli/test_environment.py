"""All commands take the cluster, TLS files and the login from the environment alike."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path

import pytest
import trustme
from tests.engines.certificates import certificate
from tests.waiting import until

from quorate import Client
from quorate.cli.main import run
from quorate.engines.cluster.probe import probe
from quorate.local_cluster import LocalCluster

from .commands import here

pytestmark = pytest.mark.slow

Capture = pytest.CaptureFixture[str]


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A node with TLS, whose certificates the environment names."""
    directory = tmp_path_factory.mktemp("tls")
    tls = certificate(trustme.CA(), directory, "n1")
    files = {"certificate": tls.certificate, "key": tls.key, "authority": tls.authority}
    cluster = LocalCluster(directory / "cluster", 1, 0)
    (node,) = cluster.nodes
    node.start(*(f"--tls-{name}={path}" for name, path in files.items()))
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("QUORATE_URL", cluster.url)
            for name, path in files.items():
                patch.setenv(f"QUORATE_TLS_{name.upper()}", path)
            until(lambda: run(["status"]) == 0)
            yield cluster.url
    finally:
        node.kill()


@pytest.mark.usefixtures("url")
@pytest.mark.parametrize("command", ["status", "doctor", "member list", "files ls", "kv put a 1"])
def test_a_command_uses_the_certificates(capsys: Capture, command: str) -> None:
    assert here(capsys, *command.split()).code == 0


def test_a_migration_uses_them_for_a_cluster(capsys: Capture, url: str, tmp_path: Path) -> None:
    assert here(capsys, "migrate", "--once", "--timeout=3", url, f"file:{tmp_path}").code == 0


@pytest.mark.usefixtures("url")
def test_a_sort_uses_them_for_files_of_the_cluster(capsys: Capture, tmp_path: Path) -> None:
    (tmp_path / "lines").write_text("b\na\n")
    assert here(capsys, "sort", str(tmp_path / "lines"), "-o", "quorate://out/sorted").code == 0
    assert here(capsys, "files", "cat", "out/sorted").out == "a\nb\n"


def test_commands_log_in_to_find_the_other_nodes_also_without_a_leader(
    capsys: Capture, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("CERTIFICATE", "KEY", "AUTHORITY"):
        monkeypatch.delenv(f"QUORATE_TLS_{name}", raising=False)
    monkeypatch.setenv("QUORATE_USER", "root")
    monkeypatch.setenv("QUORATE_PASSWORD", "secret")
    cluster = LocalCluster(tmp_path, 2, 0)
    cluster.start()
    try:
        asyncio.run(cluster.ready())
        with Client(cluster.url) as client:
            client.accounts.add_user("root", "secret")
            client.accounts.grant_role("root", "root")
            client.accounts.enable()
            client.kv.put("after", "all nodes know the accounts")
        one, other = cluster.nodes
        found = here(capsys, "doctor", "--json", "--url", f"quorate://{one.address}")
        assert other.address in str(json.loads(found.out))
        other.kill()
        until(lambda: not asyncio.run(probe(one.address, 0)).leader)
        for command in (("status",), ("gossip", "members")):
            found = here(capsys, *command, "--timeout", "3", "--url", f"quorate://{one.address}")
            assert other.address in found.out
    finally:
        for node in cluster.nodes:
            node.kill()
