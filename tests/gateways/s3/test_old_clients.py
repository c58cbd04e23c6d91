"""Clients from before checksums were the default (boto3 1.36) work like the current ones."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.soak

PROGRAM = """
import io, os, random, sys
import boto3
from boto3.s3.transfer import TransferConfig
from botocore.config import Config

address, bucket = sys.argv[1:]
login = {"aws_access_key_id": "any", "aws_secret_access_key": "any", "region_name": "us-east-1"}
once = Config(retries={"total_max_attempts": 1})
s3 = boto3.client("s3", endpoint_url=address, config=once, **login)
data = random.Random(1).randbytes(11_000_000)
parts = TransferConfig(multipart_threshold=5 * 1024**2, multipart_chunksize=5 * 1024**2)
s3.put_object(Bucket=bucket, Key="at once", Body=data, Metadata={"x": "1"})
s3.upload_fileobj(io.BytesIO(data), bucket, "in/parts", Config=parts)
s3.copy({"Bucket": bucket, "Key": "in/parts"}, bucket, "copy", Config=parts)
keys = [each["Key"] for each in s3.list_objects_v2(Bucket=bucket)["Contents"]]
assert keys == ["at once", "copy", "in/parts"], keys
for key in keys:
    found = io.BytesIO()
    s3.download_fileobj(bucket, key, found, Config=parts)
    assert found.getvalue() == data
assert s3.head_object(Bucket=bucket, Key="at once")["Metadata"] == {"x": "1"}
s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": key} for key in keys]})
assert "Contents" not in s3.list_objects_v2(Bucket=bucket)
print(boto3.__version__)
"""


def test_boto3_without_default_checksums(address: str, bucket: str, tmp_path: Path) -> None:
    pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "install", "--quiet"]
    subprocess.run([*pip, "--target", str(tmp_path), "boto3==1.35.*"], check=True)
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, address, bucket],
        env={**os.environ, "PYTHONPATH": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.stdout.startswith("1.35."), done.stderr
