"""The install lines and the README's program work as written, outside of the checkout."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.seeds import rest_in_soak
from tests.system import ordinary_user

ROOT = Path(__file__).parents[2]
README, PAGE = ((ROOT / name).read_text() for name in ("README.md", "docs/install.md"))
EXTRAS = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
LINES = {
    line.partition("  #")[0].strip(): None
    for script in re.findall(r"```sh\n(.*?)```", README + PAGE, re.DOTALL)
    for line in script.splitlines()
}
FROM_A_WHEEL = "pip wheel --no-deps . && pip install quorate-*.whl"
FOR_POSTGRESQL = 'pip wheel --no-deps . && pip install "$(echo quorate-*.whl)[postgresql]"'
# They share one environment, so those with fewer extras come first.
ORDERED = sorted(
    [FROM_A_WHEEL, FOR_POSTGRESQL, *LINES], key=lambda each: ("[all]" in each, "[" in each)
)


def run(*command: str | Path, **options) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def place() -> Iterator[Path]:
    """A directory with a clone of the tree as it is now, and an empty environment with pip."""
    with ordinary_user.directory() as directory:
        clone = directory / "quorate"
        shutil.copytree(ROOT / "src", clone / "src", ignore=shutil.ignore_patterns("__pycache__"))
        for name in ("pyproject.toml", "README.md", "LICENSE", ".gitignore"):
            shutil.copy(ROOT / name, clone)
        git = ("git", "-C", clone, "-c", "user.name=Test", "-c", "user.email=test@example.org")
        for command in (("init",), ("add", "."), ("commit", "--message", "Begin")):
            run(*git, *command)
        run(sys.executable, "-m", "venv", "--without-pip", directory / "env")
        run(sys.executable, "-m", "pip", "--python", directory / "env/bin/python", "install", "pip")
        yield directory


@pytest.mark.system
@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("line", rest_in_soak(ORDERED, 2))
def test_the_first_program_runs_after_an_install_line(
    place: Path, line: str, shared_servers
) -> None:
    binaries = place / "env/bin"
    kept = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
    environment = {
        **kept,
        "PATH": f"{binaries}:{os.defpath}",
        "PIP_CONSTRAINT": str(ROOT / "tools/constraints.txt"),
        "PIP_NO_COMPILE": "false",  # to pip, this turns compiling off
    }
    run(binaries / "pip", "uninstall", "--yes", "quorate", env=environment)
    run("bash", "-euc", line, cwd=place / "quorate", env=environment)
    (program,) = re.findall(r"```python\n(.*?)```", README, re.DOTALL)
    other_urls = ["memory:"]
    if "[all]" in line or "[postgresql]" in line:
        other_urls.append(shared_servers.postgresql_store())
    if "[all]" in line:
        program += "import quorate.sql.sqlalchemy, quorate.discovery.httpx, grpc, polars, awscrt"
    as_user = ordinary_user.launcher()
    with ordinary_user.directory() as home:
        command = [*as_user, binaries / "quorate", "dev", "--port", "0", "--json"]
        with subprocess.Popen(command, cwd=home, env=environment, stdout=subprocess.PIPE) as dev:
            try:
                for url in (json.loads(dev.stdout.readline())["url"], *other_urls):
                    environment["QUORATE_URL"] = url
                    python = (*as_user, binaries / "python", "-c", program)
                    assert run(*python, cwd=home, env=environment) == "b'kettle'\n"
            finally:
                dev.terminate()


def test_the_page_explains_every_extra() -> None:
    assert [name for name in EXTRAS if f"`{name}`" not in PAGE] == []
    included = set(re.findall(r"[\[,](\w+)", " ".join(EXTRAS["all"])))
    assert EXTRAS.keys() - included == {"all", "mount", "dask", "ray", "spark"}


def test_nothing_sends_users_to_a_package_index_for_quorate() -> None:
    texts = [*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md"), *(ROOT / "src").rglob("*.py")]
    wrong = re.compile(r"pip install ['\"]?quorate(?!\[all\] @|` does not|-\*)")
    assert [str(path) for path in texts if wrong.search(path.read_text())] == []
