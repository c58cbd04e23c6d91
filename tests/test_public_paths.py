"""The drivers keep their public paths below their subjects, and moved modules their old ones."""

from __future__ import annotations

import pickle
import subprocess
import sys
import tomllib
from importlib import import_module
from importlib.metadata import EntryPoint
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

SETTINGS = tomllib.loads((Path(__file__).parents[1] / "pyproject.toml").read_text())


def run(code: str) -> None:
    """Run a program in a new process, in which nothing is imported yet."""
    subprocess.run([sys.executable, "-W", "error", "-c", code], check=True)


@pytest.mark.parametrize(
    ("public", "inner"),
    [
        ("sql.dbapi.connections", "dbapi.connections"),
        ("sql.django.base", "django.base"),
        ("sql.sqlalchemy", "sqlalchemy"),
        ("files.fsspec_filesystem", "fsspec_filesystem"),
        ("files.mount.metadata", "mount.metadata"),
    ],
)
@pytest.mark.parametrize(
    "form", ["import {0}.{1}; found = {0}.{1}", "from {0} import {1} as found"]
)
def test_a_public_path_names_the_same_module(public: str, inner: str, form: str) -> None:
    package, _, name = f"quorate.{public}".rpartition(".")
    run(
        f"{form.format(package, name)}; import quorate.drivers.{inner} as real; "
        "assert found is real and real.__spec__.name == real.__name__"
    )


def test_the_package_of_databases_is_a_driver_that_loads_when_it_is_used() -> None:
    run(
        "import sys, quorate.sql; assert 'quorate.client' not in sys.modules; "
        "assert quorate.sql.connect is quorate.sql.dbapi.connect; "
        "from quorate.sql import *; assert apilevel == '2.0'"
    )


def test_the_commands_and_clients_of_version_0_1_import_by_their_paths() -> None:
    listing = ["git", "ls-tree", "-r", "--name-only", "dde42f43:src"]
    files = subprocess.check_output(listing, cwd=Path(__file__).parents[1], text=True).split()
    modules = {
        each.removesuffix(".py").replace("/", ".")
        for each in files
        if each.startswith(("quorate/cli/", "quorate/client/"))
    }
    assert len(modules) > 90
    modules.remove("quorate.cli.existing_store")  # one function, of two commands
    run("; ".join(f"import {each}" for each in sorted(modules)))


@pytest.mark.parametrize("module", ["sort_worker", "gateway_worker"])
def test_a_node_that_runs_during_an_upgrade_can_start_its_children(module: str) -> None:
    old, new = (
        subprocess.run([sys.executable, "-m", name], input=b"", capture_output=True, check=False)
        for name in (f"quorate.cli.{module}", f"quorate.cli.cluster.{module}")
    )
    assert b"in main" in old.stderr
    assert old.stderr == new.stderr


def test_a_missing_submodule_is_reported() -> None:
    with pytest.raises(ModuleNotFoundError, match=r"quorate\.sql\.django\.nothing"):
        import_module("quorate.sql.django.nothing")


def test_entry_points_load() -> None:
    for group, points in SETTINGS["project"]["entry-points"].items():
        for name, value in points.items():
            assert EntryPoint(name, value, group).load().__module__.startswith("quorate.drivers.")


def test_pickles_with_public_paths_load() -> None:
    named = b"cquorate.files.fsspec_filesystem\nQuorateFileSystem\n."
    run(f"import pickle; assert pickle.loads({named!r}).protocol == 'quorate'")
    files = pickle.loads(named)(cluster="memory:pickled")
    assert pickle.loads(pickle.dumps(files)) is files


def test_the_layers_cover_every_package_without_exceptions() -> None:
    contracts = SETTINGS["tool"]["importlinter"]["contracts"]
    assert contracts[0]["exhaustive"]
    assert "ignore_imports" not in contracts[0]


@pytest.mark.parametrize(
    "path", ["values:decode", "caller:Retry", "services:Service", "results:Step", "call:Call"]
)
def test_the_paths_in_stored_transactions_are_found(path: str) -> None:
    run(
        "from quorate.transactions.encoding.imports import find; "
        f"find('quorate.transactions.{path}', '')"
    )


@pytest.mark.parametrize(
    "path", ["formats\\nCsv", "report\\nSortReport", "engine\\nCluster", "systems\\nrun_task"]
)
def test_pickles_of_sorts_load(path: str) -> None:
    run(f"import pickle; pickle.loads(b'cquorate.sorting.{path}\\n.')")
