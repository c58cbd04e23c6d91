"""The command lines and libraries that people use for S3 copy files there and back."""

from __future__ import annotations

import os
import random
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.soak

S3FS = """
import sys
import s3fs

address, bucket, source, target = sys.argv[1:]
system = s3fs.S3FileSystem(endpoint_url=address, key="any", secret="any")
system.put(source, f"{bucket}/in/a file")
assert system.ls(f"{bucket}/in") == [f"{bucket}/in/a file"]
system.get(f"{bucket}/in/a file", target)
system.rm(f"{bucket}/in/a file")
assert not system.exists(f"{bucket}/in/a file")
"""
SCRIPTS = {
    "awscli": """
        aws="$PYTHON -m awscli --endpoint-url $ADDRESS s3"
        $aws cp "$SOURCE" "s3://$BUCKET/in/a file"
        $aws ls "s3://$BUCKET/in/" | grep "a file"
        $aws sync "s3://$BUCKET/in" "$(dirname "$TARGET")/synced"
        mv "$(dirname "$TARGET")/synced/a file" "$TARGET"
        $aws rm --recursive "s3://$BUCKET/"
        test -z "$($aws ls "s3://$BUCKET/")"
    """,
    "s3cmd": """
        s3="$PYTHON $PYTHONPATH/bin/s3cmd --host ${ADDRESS#http://} --host-bucket= --no-ssl"
        s3="$s3 --access_key any --secret_key any --no-progress --config /dev/null"
        $s3 put "$SOURCE" "s3://$BUCKET/in/a file"
        $s3 ls "s3://$BUCKET/in/" | grep "a file"
        $s3 get "s3://$BUCKET/in/a file" "$TARGET"
        $s3 del --recursive --force "s3://$BUCKET/"
        test -z "$($s3 ls "s3://$BUCKET/")"
    """,
    "rclone": """
        unset AWS_CA_BUNDLE  # it refuses one
        export RCLONE_CONFIG_Q_TYPE=s3 RCLONE_CONFIG_Q_PROVIDER=Other
        export RCLONE_CONFIG_Q_ENDPOINT=$ADDRESS RCLONE_CONFIG_Q_FORCE_PATH_STYLE=true
        export RCLONE_CONFIG_Q_ACCESS_KEY_ID=any RCLONE_CONFIG_Q_SECRET_ACCESS_KEY=any
        rclone copyto "$SOURCE" "q:$BUCKET/in/a file"
        rclone lsf "q:$BUCKET/in" | grep "a file"
        rclone copyto "q:$BUCKET/in/a file" "$TARGET"
        rclone delete "q:$BUCKET"
        test -z "$(rclone lsf "q:$BUCKET")"
    """,
}


@pytest.mark.parametrize("name", ["awscli", "s3cmd", "s3fs", "rclone"])
def test_a_file_is_copied_there_and_back(
    address: str, bucket: str, tmp_path: Path, name: str
) -> None:
    source, target, packages = (tmp_path / each for each in ("source", "target", "packages"))
    source.write_bytes(random.Random(1).randbytes(11_000_000))
    environment = {
        **os.environ,
        "AWS_ACCESS_KEY_ID": "any",
        "AWS_SECRET_ACCESS_KEY": "any",
        "AWS_DEFAULT_REGION": "us-east-1",
        "ADDRESS": address,
        "BUCKET": bucket,
        "SOURCE": str(source),
        "TARGET": str(target),
        "PYTHON": sys.executable,
    }
    if name == "rclone":
        if shutil.which(name) is None:
            pytest.skip("rclone is not here: make peers")
    else:
        # Each needs other versions of the same libraries.
        pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "install", "--quiet"]
        subprocess.run([*pip, "--target", packages, name], check=True)
        environment["PYTHONPATH"] = str(packages)
    if name == "s3fs":
        line = [sys.executable, "-c", S3FS, address, bucket, str(source), str(target)]
    else:
        line = ["bash", "-euxc", SCRIPTS[name]]
    done = subprocess.run(line, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert target.read_bytes() == source.read_bytes()
