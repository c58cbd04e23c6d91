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
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
EXTRAS = PROJECT["optional-dependencies"]
LINES = {
    line.partition("  #")[0].strip(): None
    for script in re.findall(r"```sh\n(.*?)```", README + PAGE, re.DOTALL)
    for line in script.splitlines()
}
FROM_A_WHEEL = 'pip install "$(echo ../dist/quorate-*.whl)"'
FOR_POSTGRESQL = (
    'pip install "$(echo ../dist/quorate-*.whl)[postgresql]"',
    'pip install "$(echo ../dist/quorate-*.tar.gz)[postgresql]"',
    'pip install "quorate[postgresql] @ git+file://localhost$PWD"',
)


def run(*command: str | Path, **options) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def place() -> Iterator[Path]:
    """A directory with a clone of the tree as it is now, and its wheel and archive in `dist`."""
    with ordinary_user.directory() as directory:
        clone = directory / "quorate"
        shutil.copytree(ROOT / "src", clone / "src", ignore=shutil.ignore_patterns("__pycache__"))
        for name in ("pyproject.toml", "README.md", "CHANGELOG.md", "LICENSE", ".gitignore"):
            shutil.copy(ROOT / name, clone)
        git = ("git", "-C", clone, "-c", "user.name=Test", "-c", "user.email=test@example.org")
        for command in (("init",), ("add", "."), ("commit", "--message", "Begin")):
            run(*git, *command)
        run(sys.executable, "-m", "build", "--outdir", directory / "dist", clone)
        yield directory


@pytest.fixture
def binaries(place: Path) -> Iterator[Path]:
    """The programs of a new environment, which has only pip."""
    run(sys.executable, "-m", "venv", "--without-pip", place / "env")
    run(sys.executable, "-m", "pip", "--python", place / "env/bin/python", "install", "pip")
    yield place / "env/bin"
    shutil.rmtree(place / "env")


@pytest.mark.system
@pytest.mark.slow
def test_twine_accepts_the_wheel_and_the_source_archive(place: Path) -> None:
    version = PROJECT["version"]
    files = sorted((place / "dist").iterdir())
    names = [f"quorate-{version}-py3-none-any.whl", f"quorate-{version}.tar.gz"]
    assert [each.name for each in files] == names
    assert run(sys.executable, "-m", "twine", "check", "--strict", *files).count("PASSED") == 2


def test_the_chart_the_guide_and_the_changelog_have_the_version_of_the_package() -> None:
    version = PROJECT["version"]
    assert f'appVersion: "{version}"' in (ROOT / "packaging/helm/quorate/Chart.yaml").read_text()
    assert f"quorate:{version}" in (ROOT / "docs/how-to/kubernetes.md").read_text()
    assert f"\n## {version}\n" in (ROOT / "CHANGELOG.md").read_text()


@pytest.mark.system
@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("line", rest_in_soak([*FOR_POSTGRESQL, FROM_A_WHEEL, *LINES], 1))
def test_the_first_program_runs_after_an_install_line(
    place: Path, binaries: Path, line: str, shared_servers
) -> None:
    kept = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
    environment = {
        **kept,
        "PATH": f"{binaries}:{os.defpath}",
        "PIP_CONSTRAINT": str(ROOT / "tools/constraints.txt"),
        "PIP_NO_COMPILE": "false",  # to pip, this turns compiling off
    }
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
