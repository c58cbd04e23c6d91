"""`UPath("quorate://...")` is a path like those of pathlib, by the tests of universal_pathlib."""

from __future__ import annotations

import pickle
import sys
from collections.abc import Iterator
from importlib import import_module
from itertools import count
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
import upath
from upath import UPath

PACKAGE = Path(sys.prefix) / "universal_pathlib/upath"
"""The package with its tests, which `make peers` downloads."""
AMBIGUOUS = ("[plain_upath_absolute]", "[plain_path_absolute]")
"""Without `quorate://`, nothing tells that such a path is meant from the top."""
FILES = {
    "folder1/file1.txt": "file1.txt",
    "folder1/file2.txt": "file2.txt",
    "file1.txt": "hello world",
    "file2.txt": "hello world",
}
_numbers = count()


def suite() -> type:
    """Return the class with the tests that every kind of path has to pass."""
    if not PACKAGE.exists():

        class Missing:
            def test_its_suite(self) -> None:
                pytest.skip("the tests of universal_pathlib are not here: make peers")

            def prepare_file_system(self) -> None:
                """There is nothing to prepare."""

        return Missing
    upath.__path__.append(str(PACKAGE))
    found: type = import_module("upath.tests.cases").BaseTests
    return found


Suite: Any = suite()


@pytest.fixture
def pathlib_base(tmp_path: Path) -> Path:
    """Return a directory on disk, to compare with."""
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    return tmp_path


@pytest.fixture
def local_testdir(pathlib_base: Path) -> str:
    return str(pathlib_base)


@pytest.fixture
def clear_fsspec_memory_cache() -> Iterator[None]:
    memory = upath.UPath("memory://").fs
    yield
    memory.store.clear()
    memory.pseudo_dirs[:] = [""]


@pytest.mark.filterwarnings("ignore:.*parent_mode is currently ignored")
@pytest.mark.slow
class TestPaths(Suite):
    @pytest.fixture(name="path", autouse=True)
    def prepared(self, request: pytest.FixtureRequest) -> None:
        if request.node.name.endswith(AMBIGUOUS):
            pytest.skip("a path without quorate:// is relative, and there is no current directory")
        self.path = UPath(f"quorate://bucket{next(_numbers)}/top", cluster="memory:universal")
        self.prepare_file_system()

    def test_is_correct_class(self) -> None:
        assert type(self.path).__name__ == "QuoratePath"


def test_a_path_leads_to_a_file() -> None:
    path = UPath("quorate://bucket") / "a" / "notes.txt"
    assert str(path) == "quorate://bucket/a/notes.txt"
    path = UPath(str(path), cluster=f"memory:{uuid4().hex}")
    path.write_text("call the supplier")
    assert [each.name for each in path.parent.parent.rglob("*.txt")] == ["notes.txt"]
    assert pickle.loads(pickle.dumps(path)).read_text() == "call the supplier"
    path.rename(path.with_suffix(".md"))
    assert [each.name for each in path.parent.iterdir()] == ["notes.md"]
    path.fs.close()
