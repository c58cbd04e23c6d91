"""Every public name has its types at run time, and its entry in the API reference."""

from __future__ import annotations

import inspect
import sys
import tomllib
import typing
from importlib import import_module
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]


@pytest.fixture
def tool(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.syspath_prepend(ROOT / "tools")
    yield import_module
    for name in ("public_api", "docs_site"):
        sys.modules.pop(name, None)


@pytest.mark.slow
def test_the_type_hints_of_all_public_methods_resolve(tool) -> None:
    api = tool("public_api")
    things = api.classes_and_functions()
    assert {"Database", "SyncFiles", "Lock", "DistributedTransaction"} <= {
        each.__name__ for each in things
    }
    for thing in things:
        constructor = [thing.__init__] if inspect.isclass(thing) else []
        for function in (*api.functions_of(thing), *filter(inspect.isfunction, constructor)):
            typing.get_type_hints(function)


@pytest.mark.slow
def test_every_public_name_has_an_entry(tool) -> None:
    api, text = tool("public_api"), "\n".join(tool("docs_site").api_pages().values())
    for path, value in api.exported().items():
        entry = f"::: {value.__module__}.{value.__name__}\n" if api.is_ours(value) else f"`{path}`"
        assert entry in text


@pytest.mark.peer
def test_every_public_class_and_function_has_a_docstring(tool) -> None:
    api = tool("public_api")
    things = api.classes_and_functions()
    functions = [each for thing in things for each in api.functions_of(thing)]
    silent = [each for each in (*things, *functions) if not inspect.getdoc(each)]
    assert [
        each.__qualname__ for each in silent if not each.__name__.startswith(("__", "test_"))
    ] == []


def test_the_navigation_has_every_page_once(tool) -> None:
    def pages(entry: object) -> list[str]:
        if isinstance(entry, str):
            return [entry]
        inner = entry.values() if isinstance(entry, dict) else entry
        return [page for each in inner for page in pages(each)]

    navigation = tomllib.loads((ROOT / "zensical.toml").read_text())["project"]["nav"]
    written = [*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")]
    generated = [f"docs/api/{name}.md" for name in tool("docs_site").API]
    assert sorted(pages(navigation)) == sorted(
        [*(str(page.relative_to(ROOT)) for page in written), *generated]
    )
