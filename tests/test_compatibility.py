"""What worked with an earlier release still works, and the check of that can fail."""

from __future__ import annotations

import shutil
import sys
from importlib import import_module
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow
ROOT = Path(__file__).parents[1]


@pytest.fixture(scope="module")
def tool():
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(ROOT / "tools")
        yield import_module("compatibility")
    del sys.modules["compatibility"]


@pytest.fixture(scope="module")
def releases(tool):
    return {commit: tool.describe_release(commit) for commit in tool.RELEASES}


def test_nothing_breaks_since_the_earlier_releases(tool, releases) -> None:
    assert tool.breaks_since(releases, ROOT) == []


CHANGES = [
    (
        "recipes/claim.py",
        ("def acquire(self, *, timeout:", "def acquire(self, *, seconds:"),
        "quorate.recipes.Lock.acquire(timeout): parameter was removed",
    ),
    (
        "sql/client/database.py",
        ("async def commit_prepared(", "async def commit_named("),
        "quorate.AsyncClient.database().commit_prepared: public object was removed",
    ),
    (
        "public.py",
        ('    "NearCache",\n', ""),
        "quorate.NearCache: public object was removed",
    ),
    (
        "aliases.py",
        ('"quorate.sql.django":', '"quorate.sql.jango":'),
        "quorate.sql.django: public object was removed",
    ),
    (
        "cli/sorting/sort.py",
        ('"--memory"', '"--ram"'),
        "quorate sort --memory: it was removed",
    ),
]


def test_renamed_parameters_and_lost_names_paths_and_options_are_breaks(
    tool, releases, tmp_path: Path
) -> None:
    shutil.copytree(ROOT / "src", tmp_path / "src")
    for name in ("README.md", "pyproject.toml"):
        shutil.copy(ROOT / name, tmp_path)
    for name, (old, new), _ in CHANGES:
        file = tmp_path / "src/quorate" / name
        assert old in file.read_text()
        file.write_text(file.read_text().replace(old, new))

    found = tool.breaks_since(releases, tmp_path)

    assert {f"since 9dee3d4e: {sentence}" for *_, sentence in CHANGES} - set(found) == set()
    assert sum(each.startswith(f"since {tool.RELEASES[-1]}") for each in found) >= len(CHANGES)
