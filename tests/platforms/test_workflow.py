"""The workflow for GitHub Actions is valid, and tests what the package promises."""

from __future__ import annotations

import re
import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest
from tools.units import PYTHONS

ROOT = Path(__file__).parents[2]
WORKFLOW = ROOT / ".github/workflows/tests.yml"
ACTIONLINT = shutil.which("actionlint") or shutil.which("/usr/local/lib/actionlint/bin/actionlint")


@pytest.mark.skipif(ACTIONLINT is None, reason="there is no actionlint: make peers")
def test_actionlint_finds_nothing() -> None:
    done = subprocess.run([ACTIONLINT, WORKFLOW], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout + done.stderr) == (0, "")


def test_every_declared_python_is_tested_and_gets_a_wheel() -> None:
    classifiers = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["classifiers"]
    assert tuple(re.findall(r"Python :: (3\.\d+)", " ".join(classifiers))) == PYTHONS
    for versions in (PYTHONS, [each.replace(".", "") for each in PYTHONS]):
        listed = ", ".join(f'"{each}"' for each in versions)
        assert f"python: [{listed}]" in WORKFLOW.read_text()
    assert f"OLDEST := {PYTHONS[0]}\nNEWEST := {PYTHONS[-1]}\n" in (ROOT / "Makefile").read_text()
