"""The wheel, installed outside of the checkout, keeps the data of a user who has few rights."""

from __future__ import annotations

import json
import os
import shutil
import stat
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from tests.system import ordinary_user

pytestmark = [pytest.mark.system, pytest.mark.slow, pytest.mark.timeout(900)]
ROOT = Path(__file__).parents[2]


def run(*command: str | Path, **options: Any) -> None:
    done = subprocess.run(command, capture_output=True, check=False, **options)
    assert done.returncode == 0, done.stderr.decode(errors="replace")


@pytest.fixture(scope="module")
def installation() -> Iterator[Path]:
    """A read-only environment that has the wheel, without extras, and a user's program."""
    with ordinary_user.directory() as directory:
        place = directory / "my programs"
        run(sys.executable, "-m", "build", "--wheel", "--outdir", directory, ROOT)
        (wheel,) = directory.glob("*.whl")
        run(sys.executable, "-m", "venv", "--without-pip", place)
        pip = (sys.executable, "-m", "pip", "--python", place / "bin/python")
        run(*pip, "install", "--quiet", "--constraint", ROOT / "tools/constraints.txt", wheel)
        shutil.copy(Path(__file__).with_name("every_kind.py"), place)
        run("chmod", "-R", "a+rX,a-w", place)
        try:
            yield place
        finally:
            run("chmod", "-R", "u+w", place)


class User:
    """Runs installed programs, with LANG=C, and can write neither at home nor where it is."""

    def __init__(self, installation: Path, umask: int) -> None:
        self._bin = installation / "bin"
        environment = {"PATH": os.defpath, "LANG": "C", "HOME": str(installation)}
        self._options: dict[str, Any] = {"env": environment, "cwd": installation, "umask": umask}

    def run(self, program: str, *arguments: str | Path) -> None:
        run(*ordinary_user.launcher(), self._bin / program, *arguments, **self._options)

    @contextmanager
    def cluster(self, data: Path) -> Iterator[dict[str, Any]]:
        """Run `quorate dev`, and stop it cleanly."""
        command = (self._bin / "quorate", "dev", "--port", "0", "--json", "--data-dir", data)
        with subprocess.Popen(
            [*ordinary_user.launcher(), *command], stdout=subprocess.PIPE, **self._options
        ) as dev:
            try:
                yield json.loads(dev.stdout.readline())
            finally:
                dev.terminate()
        assert dev.returncode == 0

    def use(self, step: str, cluster: dict[str, Any]) -> None:
        self.run("python", "every_kind.py", step, cluster["url"], cluster["nodes"][0]["s3"])


@pytest.fixture
def data() -> Iterator[Path]:
    with ordinary_user.directory() as directory:
        yield directory / "my data"


def open_to_others(data: Path) -> list[str]:
    """Return what a node keeps that would be open to others, if its own directory were."""
    return [
        f"{stat.filemode(mode)} {path.relative_to(data)}"
        for path in data.glob("node*/**/*")
        if (mode := path.stat().st_mode) & 0o077
    ]


@pytest.mark.parametrize("umask", [0o077, 0o022], ids="umask {:03o}".format)
def test_data_of_every_kind_outlives_a_restart_and_stays_private(
    installation: Path, data: Path, umask: int
) -> None:
    user = User(installation, umask)
    with user.cluster(data) as cluster:
        user.use("write", cluster)
    assert not open_to_others(data)
    with user.cluster(data) as cluster:
        user.use("check", cluster)
    assert not open_to_others(data)


def test_tables_that_an_earlier_version_closed_to_their_owner_are_repaired(
    installation: Path, data: Path
) -> None:
    user = User(installation, 0o022)
    with user.cluster(data) as cluster:
        user.use("write", cluster)
    tables = [path.parent for path in data.rglob("data.mdb")]
    assert {table.name for table in tables} >= {"maps"}
    for table in tables:
        table.chmod(0o600)
    with user.cluster(data) as cluster:
        user.use("check", cluster)
    assert {stat.S_IMODE(table.stat().st_mode) for table in tables} == {0o700}


def test_the_wheel_has_the_console_and_the_files_for_monitoring(
    installation: Path, data: Path
) -> None:
    user = User(installation, 0o022)
    user.run("quorate", "monitoring", data.with_name("monitoring"))
    with user.cluster(data) as cluster:
        console = f"http://{cluster['nodes'][0]['http']}"
        for path in ("/", "/console/main.js", "/console/libraries/preact.js"):
            with urllib.request.urlopen(f"{console}{path}") as answer:
                assert answer.status == 200
