"""Runs pytest under the rules of our tests, on files that a test has written."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
SETTINGS = """
[pytest]
addopts = -p tests.harness.plugin
filterwarnings = error
markers =
    root
    peer
    slow
"""


def run_pytest(directory: Path, *options: str, **variables: str) -> subprocess.CompletedProcess:
    (directory / "conftest.py").write_text("from tests.conftest import *")
    (directory / "pytest.ini").write_text(SETTINGS)
    environment = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT), **variables}
    command = (sys.executable, "-m", "pytest", f"--basetemp={directory}/.tmp", *options)
    return subprocess.run(
        command, cwd=directory, env=environment, capture_output=True, text=True, check=False
    )
