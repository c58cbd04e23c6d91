"""The shop keeps its books through crashes, and its tutorial builds it."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from quorate.local_cluster import LocalCluster, free_ports

ROOT = Path(__file__).parents[2]
SHOP = ROOT / "examples/shop"
PAGE = (ROOT / "docs/shop.md").read_text()
FILES = dict(re.findall(r"Save this as\s`(\S+)`:\n\n```python\n(.*?)```", PAGE, re.DOTALL))


def run(script: str, directory: Path, output: Path, **variables: str) -> str:
    """Run a script, end what it leaves in the background, and return its output."""
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    with output.open("wb") as written:
        shell = subprocess.Popen(
            ["bash", "-euc", script],
            env={**os.environ, "PATH": path, "no_proxy": "127.0.0.1", **variables},
            cwd=directory,
            stdout=written,
            stderr=written,
            start_new_session=True,
        )
        try:
            code = shell.wait(280)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
    assert code == 0, output.read_text()
    return output.read_text()


def test_the_tutorial_shows_the_code_of_the_example() -> None:
    names = ("app.py", "bank.py", "worker.py", "audit.py")
    assert {name: (SHOP / name).read_text() for name in names} == FILES


@pytest.mark.system
@pytest.mark.slow
def test_the_books_balance_after_a_node_and_the_worker_were_killed(tmp_path: Path) -> None:
    install, command = re.findall(r"```sh\n(.*?)```", PAGE, re.DOTALL)[0].splitlines()
    assert install == "pip install fastapi uvicorn httpx"  # the tests have these
    shown = run(command, ROOT, tmp_path / "output")
    for line in ("killed node1", "killed the elected worker", "750 paid = 750 charged = 750 inv"):
        assert line in shown
    assert shown.count("the books balance") == 1


@pytest.mark.system
@pytest.mark.slow
def test_the_tutorial_runs_step_by_step(cluster: LocalCluster, tmp_path: Path) -> None:
    (directory := tmp_path / "shop").mkdir()
    for name, code in FILES.items():
        (directory / name).write_text(code)
    script = "\n".join(re.findall(r"```sh\n(.*?)```", PAGE, re.DOTALL)[1:])
    script = script.replace("8000", str(free_ports(1)[0]))
    shown = run(script, directory, tmp_path / "output", QUORATE_URL=cluster.url)
    for line in (
        "Kim: kettle, 30",
        "24 = 1 ordered + 23 left",
        "30 paid = 30 charged",
        "payment/1",
    ):
        assert line in shown
