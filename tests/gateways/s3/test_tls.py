"""With TLS, clients of S3 need a certificate. boto3 then sends checksums after the data."""

from __future__ import annotations

import io
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trustme
from botocore.exceptions import ConnectionError as NotConnected
from botocore.exceptions import HTTPClientError
from tests.engines.certificates import certificate
from tests.gateways.s3.gateway import client_of

import quorate
from quorate.local_cluster import START_SECONDS, LocalCluster
from quorate.runtime.transport.tls import TlsConfig

pytestmark = [pytest.mark.slow, pytest.mark.system]


@pytest.fixture(scope="module")
def tls(tmp_path_factory: pytest.TempPathFactory) -> TlsConfig:
    return certificate(trustme.CA(), tmp_path_factory.mktemp("files"), "example.com")


@pytest.fixture(scope="module")
def address(tls: TlsConfig, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    cluster = LocalCluster(tmp_path_factory.mktemp("one") / "cluster", 1, 0, None, 0)
    (node,) = cluster.nodes
    files = ("--tls-certificate", tls.certificate, "--tls-key", tls.key)
    node.start(*files, "--tls-authority", tls.authority)
    try:
        with quorate.Client(cluster.url, tls=tls, timeout=START_SECONDS) as client:
            client.files.make_directory("photos")
        yield f"https://{node.s3}"
    finally:
        node.kill()


def test_objects_are_sent_with_checksums_after_them(address: str, tls: TlsConfig) -> None:
    own = (tls.certificate, tls.key)
    s3 = client_of(address, verify=tls.authority, client_cert=own)
    sent: list[Any] = []
    s3.meta.events.register("before-send.s3.PutObject", lambda request, **_: sent.append(request))
    for data in (b"", b"hello", bytes(3_000_000)):
        s3.put_object(Bucket="photos", Key="a/b", Body=io.BytesIO(data))
        assert s3.get_object(Bucket="photos", Key="a/b")["Body"].read() == data
    assert len(sent) == 3
    assert all("x-amz-trailer" in {name.lower() for name in each.headers} for each in sent)


def test_nobody_is_served_without_a_certificate(
    address: str, tls: TlsConfig, tmp_path: Path
) -> None:
    stranger = certificate(trustme.CA(), tmp_path, "example.com")
    for own in (None, (stranger.certificate, stranger.key)):
        s3 = client_of(address, verify=tls.authority, client_cert=own)
        with pytest.raises((NotConnected, HTTPClientError)):
            s3.list_buckets()
