"""The HTTP port and S3 can have TLS without client certificates, and tell strangers no names."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any

import pytest
import trustme
from tests.engines.certificates import certificate
from tests.gateways.s3.gateway import client_of
from tests.waiting import until

import quorate
from quorate import ConfigurationError, QuorateError, TlsConfig
from quorate.cli.cluster.serve import build_parser, config_of
from quorate.cli.operate import health_check
from quorate.doctor.settings import examine_settings
from quorate.gateways.s3.callers import NodeCallers
from quorate.gateways.s3.errors import S3Error
from quorate.gateways.user_clients import UserClients
from quorate.local_cluster import START_SECONDS, LocalCluster, LocalNode
from quorate.node import Node, NodeConfig

FILES = ("--tls-certificate", "c", "--tls-key", "k", "--tls-authority", "a")


@pytest.fixture
def tls(tmp_path: Path) -> TlsConfig:
    return certificate(trustme.CA(), tmp_path, "example.com")


def options_of(tls: TlsConfig) -> list[str]:
    own = ["--tls-certificate", tls.certificate, "--tls-key", tls.key]
    return [*own, "--tls-authority", tls.authority]


@contextmanager
def running(tls: TlsConfig, *options: str) -> Iterator[tuple[LocalNode, quorate.Client]]:
    cluster = LocalCluster(Path(tls.key).parent / "cluster", 1, 0, None, 0)
    (node,) = cluster.nodes
    node.start(*options_of(tls), *options)
    try:
        with quorate.Client(cluster.url, tls=tls, timeout=START_SECONDS) as client:
            client.files.make_directory("photos")
            yield node, client
    finally:
        node.kill()


def get(node: LocalNode, tls: TlsConfig, path: str) -> str:
    """Ask as a browser does that trusts the authority."""
    context = ssl.create_default_context(cafile=tls.authority)
    connection = HTTPSConnection(node.http, context=context, timeout=60)
    try:
        connection.request("GET", path)
        return connection.getresponse().read().decode()
    finally:
        connection.close()


@pytest.mark.slow
@pytest.mark.system
def test_browsers_and_s3_need_no_certificate(tls: TlsConfig, tmp_path: Path) -> None:
    with running(tls, "--http-tls", "server", "--s3-tls", "server") as (node, client):
        assert "<html" in get(node, tls, "/")
        s3 = client_of(f"https://{node.s3}", verify=tls.authority)
        s3.put_object(Bucket="photos", Key="a", Body=b"1")
        assert health_check.run(["--http", node.http]) == 0
        assert health_check.run(["--http", node.http, "--tls-authority", tls.authority]) == 0
        other = certificate(trustme.CA(), tmp_path, "other")
        with pytest.raises(QuorateError, match="certificate verify failed"):
            health_check.run(["--http", node.http, "--tls-authority", other.authority])

        client.database("payroll").execute("CREATE TABLE t(x)")
        until(lambda: "payroll" in get(node, tls, "/metrics"))
        client.accounts.add_user("root", "secret")
        client.accounts.grant_role("root", "root")
        client.accounts.enable()
        page = get(node, tls, "/metrics")
        assert "quorate_databases 1" in page
        assert "payroll" not in page


@pytest.mark.slow
@pytest.mark.system
def test_with_mutual_tls_the_http_port_wants_a_certificate(tls: TlsConfig) -> None:
    with running(tls, "--http-tls", "mutual") as (node, _):
        with pytest.raises((OSError, HTTPException)):
            get(node, tls, "/health")
        assert health_check.run(["--http", node.http, *options_of(tls)]) == 0


def settings(*options: Any) -> NodeConfig:
    return config_of(build_parser().parse_args(["--name", "a", "--data-dir", "d", *options]))


def test_an_open_console_is_not_exposed_by_accident() -> None:
    exposed = ("--http", "192.0.2.1:7500", "--console", "open")
    for options in ((), (*FILES, "--http-tls", "server")):
        with pytest.raises(ConfigurationError, match="--console open"):
            settings(*exposed, *options)
    settings(*exposed[:2])
    settings(*exposed, "--insecure")
    settings(*exposed, *FILES, "--http-tls", "mutual")
    (warning,) = examine_settings(settings(*exposed, *FILES))
    assert "can change everything" in warning.meaning


def test_s3_without_certificates_needs_accounts_beyond_loopback(tmp_path: Path) -> None:
    (path := tmp_path / "quorate.toml").write_text('s3 = "192.0.2.1:9000"\ns3_tls = "server"\n')
    assert settings("--config", str(path), *FILES).needs_accounts("s3")
    assert not settings("--config", str(path), *FILES, "--s3-tls", "mutual").needs_accounts("s3")
    assert not settings("--config", str(path), *FILES, "--insecure").needs_accounts("s3")

    async def visit() -> None:
        node = Node(settings("--config", str(path), *FILES))  # it never listens
        async with NodeCallers(UserClients(node)).visit("any"):
            pass

    with pytest.raises(S3Error, match="only while accounts are enabled"):
        asyncio.run(visit())


@pytest.mark.parametrize(
    "options", [("--http-tls", "server"), ("--s3-tls", "server"), (*FILES, "--s3-tls", "off")]
)
def test_tls_that_cannot_be_had_is_refused(options: tuple[str, ...]) -> None:
    with pytest.raises(ConfigurationError, match="_tls"):
        settings(*options)
