"""A program with minio-go writes, lists, locks and deletes. `tools/peers.sh` builds it."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

PROGRAM = Path("/usr/local/lib/s3-go/minio-go")

pytestmark = [
    pytest.mark.system,
    pytest.mark.slow,
    pytest.mark.skipif(not PROGRAM.exists(), reason="minio-go is not built: run `make peers`"),
]


def test_the_program_gets_the_answers_that_it_expects(door, name):
    line = [PROGRAM, door.address.removeprefix("http://"), door.key, door.secret, name]
    done = subprocess.run(line, env={}, capture_output=True, text=True, timeout=300, check=False)
    assert done.stdout == "all answers were right\n", done.stderr
