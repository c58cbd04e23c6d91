"""Files and backups in S3 can ask for server-side encryption."""

from __future__ import annotations

import asyncio
import base64
from collections.abc import Callable
from pathlib import Path

import pytest
from tests.files.objects.servers import BUCKET, Minio

from quorate import AsyncClient
from quorate.backup.places import open_place
from quorate.engines.objects.address import parse_files_address
from quorate.errors import ConfigurationError, InvalidRequest

KMS = "sse=aws:kms&sse_kms_key_id=our-key"


@pytest.fixture
def start_minio(started: Callable[..., Minio]) -> Callable[..., str]:
    def start(*settings: str) -> str:
        server = Minio()
        server.settings = settings
        return started(server).address

    if not Minio.program.exists():
        pytest.skip("MinIO is not installed: run `make peers`")
    return start


async def write_and_read(url: str) -> None:
    async with AsyncClient("memory:", files=f"{url}&collect=no") as client:
        await client.files.write("docs/a", b"text")
        await client.files.copy("docs/a", "docs/b")
        assert await client.files.read("docs/b") == b"text"


@pytest.mark.peer
@pytest.mark.system
def test_every_object_is_encrypted_as_the_url_asks(start_minio: Callable[..., str]) -> None:
    from botocore.session import Session

    endpoint = start_minio(f"MINIO_KMS_SECRET_KEY=our-key:{base64.b64encode(bytes(32)).decode()}")
    s3 = Session().create_client("s3", endpoint_url=endpoint)
    for prefix, options, expected in (
        ("plain", "", (None, "")),
        ("aes", "&sse=AES256", ("AES256", "")),
        ("kms", f"&{KMS}", ("aws:kms", "arn:aws:kms:our-key")),
    ):
        asyncio.run(write_and_read(f"s3://{BUCKET}/{prefix}?endpoint={endpoint}{options}"))
        listed = s3.list_objects_v2(Bucket=BUCKET, Prefix=prefix)["Contents"]
        heads = [s3.head_object(Bucket=BUCKET, Key=each["Key"]) for each in listed]
        found = {(each.get("ServerSideEncryption"), each.get("SSEKMSKeyId", "")) for each in heads}
        assert found == {expected}
    s3.close()
    with pytest.raises(ConfigurationError, match="can't encrypt"):
        asyncio.run(write_and_read(f"s3://{BUCKET}/other?endpoint={endpoint}&{KMS}-mistyped"))


@pytest.mark.peer
@pytest.mark.system
def test_a_server_that_cannot_encrypt_is_named(start_minio: Callable[..., str]) -> None:
    with pytest.raises(ConfigurationError, match="can't encrypt"):
        asyncio.run(write_and_read(f"s3://{BUCKET}/a?endpoint={start_minio()}&sse=AES256"))


@pytest.mark.parametrize(
    "options", ["sse=yes", "sse=", "sse_kms_key_id=a", "sse=AES256&sse_kms_key_id=a", "sse_key=a"]
)
def test_unclear_options_are_refused(options: str) -> None:
    with pytest.raises(InvalidRequest, match="sse"):
        parse_files_address(f"s3://bucket?{options}")
    with pytest.raises(InvalidRequest, match="sse"):
        open_place(f"s3://bucket?{options}", {})


def test_a_backup_passes_the_options_to_s3fs(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    given = {}
    monkeypatch.setattr(
        "fsspec.core.url_to_fs", lambda url, **options: (given.update(options, url=url), "")
    )
    open_place(f"s3://bucket/prefix?{KMS}", {"s3_additional_kwargs": {"ACL": "private"}})
    parameters = {"ACL": "private", "ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "our-key"}
    assert given == {"url": "s3://bucket/prefix", "s3_additional_kwargs": parameters}
    with pytest.raises(InvalidRequest, match="only s3://"):
        open_place(f"file://{tmp_path}?sse=AES256", {})
