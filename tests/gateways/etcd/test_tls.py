"""Clients with certificates: who they are, and what they get over HTTP/2."""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
from collections.abc import Iterator

import pytest
import trustme
from tests.engines.certificates import certificate

from quorate.engines.cluster import ClusterStore
from quorate.local_cluster import START_SECONDS, LocalCluster
from quorate.runtime.transport.tls import TlsConfig

from .programs import Ctl, programs

pytestmark = [pytest.mark.peer, pytest.mark.system]


@pytest.fixture(scope="module")
def tls(tmp_path_factory: pytest.TempPathFactory) -> TlsConfig:
    """The files of a node and its clients; the certificate names no user."""
    return certificate(trustme.CA(), tmp_path_factory.mktemp("files"), "example.com")


@pytest.fixture(scope="module")
def address(tls: TlsConfig, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Where a node of ours speaks etcd's API over TLS."""
    cluster = LocalCluster(tmp_path_factory.mktemp("one") / "cluster", 1, 0, 0)
    (node,) = cluster.nodes
    files = ("--tls-certificate", tls.certificate, "--tls-key", tls.key)
    node.start(*files, "--tls-authority", tls.authority)

    async def ready() -> None:
        store = ClusterStore([node.address], tls=tls, timeout=START_SECONDS)
        await store.put(b"a", b"1")
        while not (await store.status()).etcd:  # noqa: ASYNC110  another process tells no event
            await asyncio.sleep(0)
        await store.close()

    try:
        asyncio.run(ready())
        yield node.etcd
    finally:
        node.kill()


def test_a_password_counts_where_a_certificate_names_no_user(address: str, tls: TlsConfig) -> None:
    ctl = Ctl(programs()["3.5"], f"https://{address}")
    files = ("--cacert", tls.authority, "--cert", tls.certificate, "--key", tls.key)

    def run(*arguments: str) -> str:
        done = ctl.run("--dial-timeout=60s", "--command-timeout=60s", *files, *arguments)
        return done.stdout + done.stderr

    run("user", "add", "root:root")
    run("user", "grant-role", "root", "root")
    assert "Enabled" in run("auth", "enable")
    try:
        assert run("--user", "root:root", "user", "list") == "root\n"
        assert "permission denied" in run("get", "a")
        assert "panic" not in run("get", "a")
    finally:
        assert "Disabled" in run("--user", "root:root", "auth", "disable")


@pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed: make peers")
def test_json_and_the_pages_for_monitoring_come_over_http2(address: str, tls: TlsConfig) -> None:
    def curl(path: str, *options: str) -> str:
        files = ("--cacert", tls.authority, "--cert", tls.certificate, "--key", tls.key)
        version = ("--silent", "--write-out", "%{http_version} %{http_code}")
        command = ["curl", *files, *version, *options, f"https://{address}{path}"]
        return subprocess.run(command, capture_output=True, check=True, text=True).stdout

    assert curl("/health") == '{"health":"true","reason":""}2 200'
    assert "etcd_server_has_leader 1" in curl("/metrics")
    assert curl("/version").endswith("2 200")
    put = curl("/v3/kv/put", "--data", '{"key":"YQ==","value":"YQ=="}')
    assert "header" in json.loads(put.removesuffix("2 200"))
