"""The package tells its names and version, and which extra an import lacks."""

from __future__ import annotations

import subprocess
import sys
from importlib.metadata import version
from pathlib import Path

import pytest

import quorate

pytestmark = pytest.mark.slow


def printed(code: str) -> str:
    """Run a program in a new process, and return its last line."""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    return (done.stdout + done.stderr).strip().splitlines()[-1]


def test_the_names_are_there_before_the_first_use() -> None:
    code = "import quorate; print({'Client', 'AsyncClient', '__version__'} <= set(dir(quorate)))"
    assert printed(code) == "True"


def test_the_version_is_the_installed_one() -> None:
    assert printed("import quorate; print(quorate.__version__)") == version("quorate")


def test_every_public_name_can_be_imported() -> None:
    code = "import quorate; from quorate import *; print(set(quorate.__all__) <= set(globals()))"
    assert printed(code) == "True"


@pytest.mark.parametrize(
    "program",
    [
        'with quorate.Client("memory:") as client: client.kv.put("key", "value")',
        'with quorate.Client("memory:") as client, client.lock("name"): pass',
    ],
)
def test_a_program_loads_only_what_it_uses(program: str) -> None:
    packages = ("dht.client", "dht.server", "sql", "files", "transactions", "sorting", "node")
    loaded = printed(f"import quorate, sys\n{program}\nprint(list(sys.modules))")
    assert [each for each in packages if f"'quorate.{each}" in loaded] == []


def test_sorting_lines_loads_no_pandas(tmp_path: Path) -> None:
    (tmp_path / "lines").write_text("b\na\n")
    sort = f"import quorate, sys; quorate.sort('{tmp_path}/lines', '{tmp_path}/sorted')"
    assert printed(f"{sort}; print('pandas' in sys.modules)") == "False"


@pytest.mark.parametrize(
    ("module", "package"),
    [
        ("quorate.discovery.httpx", "httpx"),
        ("quorate.fencing.sqlalchemy", "sqlalchemy"),
        ("quorate.sql.sqlalchemy", "sqlalchemy"),
        ("quorate.sql.peewee", "peewee"),
        ("quorate.sql.django.base", "django"),
    ],
)
def test_a_missing_extra_is_named(module: str, package: str) -> None:
    error = printed(f"import sys; sys.modules['{package}'] = None; import {module}")
    # Python 3.15 adds a guess of its own.
    assert error.partition(". Did you mean")[0].endswith(f"pip install {package}")


def test_the_package_has_no_binary_files() -> None:
    package = Path(quorate.__file__).parent
    files = [path for path in package.rglob("*") if path.is_file()]
    kinds = {path.suffix for path in files if "__pycache__" not in path.parts}
    texts = {
        ".css",
        ".sql",
        ".html",
        ".js",
        ".json",
        ".py",
        ".pyi",
        ".svg",
        ".txt",
        ".typed",
        ".yml",
    }
    # A release has machine code, too.
    assert kinds <= texts | {".so"}
