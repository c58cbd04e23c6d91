"""Spark writes and reads tables through Hadoop's S3A."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from tests.gateways.s3.gateway import client_of
from tests.gateways.s3.test_listing import pages_of
from tests.gateways.zookeeper.ensembles import spark_home

S3A = Path("/usr/local/lib/spark-s3a")
JOB = Path(__file__).with_name("spark_job.py")

pytestmark = [
    pytest.mark.system,
    pytest.mark.heavy,
    pytest.mark.timeout(900),
    pytest.mark.skipif(not spark_home(), reason="pyspark is not installed: run `make systems`"),
    pytest.mark.skipif(not S3A.exists(), reason="S3A is not installed: run `make peers`"),
]


# The first renames by copying. The second completes uploads in parts when the job commits.
@pytest.mark.parametrize("committer", ["file", "magic"])
def test_a_table_is_written_replaced_extended_and_read(door, name, tmp_path, committer):
    s3 = client_of(door.address, access_key=door.key, secret=door.secret)
    s3.create_bucket(Bucket=name)
    local = {**os.environ, "SPARK_LOCAL_IP": "127.0.0.1", "AWS_EC2_METADATA_DISABLED": "true"}
    line = [sys.executable, JOB, *door, name, committer]
    done = subprocess.run(
        line, cwd=tmp_path, env=local, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr[-5000:]

    sums = [sum(range(day, 1000, 3)) for day in range(3)]
    assert json.loads((tmp_path / "found.json").read_text()) == {"sums": sums, "lines": 100_000}
    keys = pages_of(s3, name)[0]
    assert "table/_SUCCESS" in keys
    assert not [each for each in keys if "_temporary" in each or "__magic" in each]
    assert "Uploads" not in s3.list_multipart_uploads(Bucket=name)
