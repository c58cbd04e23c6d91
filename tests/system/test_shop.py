"""The shop keeps its books through crashes, and its tutorial builds it."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from tests.transactions.databases.servers import HOW_TO_GET, PostgreSql, is_installed

from quorate.local_cluster import free_ports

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
    names = ("database.py", "bank.py", "payments.py", "app.py", "audit.py")
    assert {name: (SHOP / name).read_text() for name in names} == FILES


@pytest.fixture
def stock_postgresql() -> Iterator[str]:
    """The URL of an empty database, on a server without prepared transactions."""
    if not is_installed():
        pytest.skip(HOW_TO_GET)
    server = PostgreSql()
    server.start("-c", "max_prepared_transactions=0")
    yield f"postgresql://{server.address}"
    server.remove()


@pytest.mark.system
@pytest.mark.slow
@pytest.mark.parametrize("on", ["cluster", pytest.param("postgresql", marks=pytest.mark.peer)])
def test_the_books_balance_after_processes_were_killed(
    on: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    install, command = re.findall(r"```sh\n(.*?)```", PAGE, re.DOTALL)[0].splitlines()
    # The tests have these.
    assert install == "pip install fastapi uvicorn httpx 'sqlalchemy[asyncio]' 'psycopg[binary]'"
    url = request.getfixturevalue("stock_postgresql") if on == "postgresql" else ""
    shown = run(f"{command} {url}", ROOT, tmp_path / "output")
    assert ("killed node1" in shown) == (on == "cluster")
    for line in ("killed a worker's process", "750 paid = 750 charged = 750 invoiced"):
        assert line in shown
    assert shown.count("the books balance") == 1


@pytest.mark.system
@pytest.mark.slow
@pytest.mark.parametrize("on", ["cluster", pytest.param("postgresql", marks=pytest.mark.soak)])
def test_the_tutorial_runs_step_by_step(
    on: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    value = request.getfixturevalue
    url = value("cluster").url if on == "cluster" else value("stock_postgresql")
    (directory := tmp_path / "shop").mkdir()
    for name, code in FILES.items():
        (directory / name).write_text(code)
    script = "\n".join(re.findall(r"```sh\n(.*?)```", PAGE, re.DOTALL)[1:])
    script = script.replace("8000", str(free_ports(1)[0]))
    shown = run(script, directory, tmp_path / "output", QUORATE_URL=url)
    for line in (
        "Kim: kettle, 30",
        "24 = 1 ordered + 23 left",
        "30 paid = 30 charged",
        "payment/1",
    ):
        assert line in shown
