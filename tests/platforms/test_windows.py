"""A real Python for Windows runs the tests in `windows/`: under Wine, or on Windows itself.

    python -m pytest -c tests/platforms/windows/pytest.ini tests/platforms/test_windows.py

There they use `memory:`, and the servers that QUORATE_TEST_CLUSTER and QUORATE_TEST_POSTGRESQL
name. On Linux, both are started here.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

pytestmark = [pytest.mark.peer, pytest.mark.system]

TESTS = Path(__file__).with_name("windows")
FILES = ("documents.py", "contracts.py", "clients.py", "commands.py", "refusals.py")
SOURCE = Path(__file__).parents[2] / "src"
PYTHON = Path("/usr/local/lib/windows-python/python.exe")
WHEELS = Path(sys.prefix, "windows")
WORKAROUND = Path(__file__).with_name("wine")
WITHOUT = (
    *("mscoree", "mshtml", "winemenubuilder.exe", "winedbg.exe", "winebus.sys", "wineusb.sys"),
    "wbemprox",  # Wine 8's WMI crashes when `platform` asks it
    "mountmgr.sys",  # each `stat` would ask its process, which doubles the time of an import
)
"""The parts of Wine that are turned off."""


@contextmanager
def wine(prefix: Path) -> Iterator[dict[str, str]]:
    """Run a Wine of our own, and give the environment of its programs."""
    if not (shutil.which("wine") and PYTHON.exists() and WHEELS.exists()):
        pytest.skip("Wine, Python for Windows or its packages are not installed: make peers")
    environment = {
        **os.environ,
        "WINEPREFIX": str(prefix),
        "WINEDEBUG": "-all",
        "WINEDLLOVERRIDES": f"{','.join(WITHOUT)}=",
        "PYTHONPATH": f"Z:{SOURCE};Z:{WHEELS};Z:{WORKAROUND}",
        "DISPLAY": "",
        # Else libpq looks for a file with passwords, and complains about a call that Wine 8 lacks.
        "PGPASSWORD": "unused",
    }
    environment.pop("TMPDIR", None)  # Python prefers it to Windows' own directory

    def run(*command: str) -> None:
        # Wine's services would keep a pipe open.
        quiet = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
        subprocess.run(command, env=environment, check=True, **quiet)

    run("wineserver", "--persistent")
    try:
        run("wine", "winecfg", "-v", "win10")
        yield environment
    finally:
        run("wineserver", "--kill")
        run("wineserver", "--wait")
        shutil.rmtree(prefix)


@pytest.fixture(scope="module")
def windows(request, tmp_path_factory) -> Iterator[tuple[list[str], dict[str, str]]]:
    """The command that starts Python for Windows, and its environment."""
    if sys.platform == "win32":
        yield [sys.executable], dict(os.environ)
        return
    servers = request.getfixturevalue("shared_servers")
    postgresql = servers.postgresql_store().partition("?")[0]
    # The tests save a backup of it, and a shared cluster has the data of all tests.
    from quorate.local_cluster import LocalCluster

    cluster = LocalCluster(tmp_path_factory.mktemp("cluster"), 3, 0)
    urls = {"QUORATE_TEST_CLUSTER": cluster.url, "QUORATE_TEST_POSTGRESQL": postgresql}
    with wine(tmp_path_factory.mktemp("wine")) as environment:
        cluster.start()
        try:
            asyncio.run(cluster.ready())
            yield ["wine", str(PYTHON)], environment | urls
        finally:
            for node in cluster.nodes:
                node.kill()


@pytest.mark.timeout(900)
def test_on_windows(windows) -> None:
    """All in one process, since imports are slow under Wine."""
    python, environment = windows
    done = subprocess.run(
        [*python, "-m", "pytest", "-q", "-p", "no:cacheprovider", "--tb=short", *FILES],
        cwd=TESTS,
        # Windows' own code page counts.
        env=environment | {"PYTHONUTF8": "0", "PYTHONIOENCODING": ""},
        input=b"",
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        check=False,
    )
    output = done.stdout.decode(errors="replace")
    assert done.returncode == 0, output
    assert " skipped" not in output, output
