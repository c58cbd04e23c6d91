"""The import rules find circles, and imports that the linter can't see."""

from __future__ import annotations

import runpy
from pathlib import Path

import pytest

TOOL = Path(__file__).parents[1] / "tools/import_rules.py"


@pytest.fixture
def faults(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """Return a function that checks a package `shop` with these modules."""

    def check(by_name=(), **modules: str) -> list[str]:
        (tmp_path / "shop").mkdir()
        for name, code in {"__init__": "", "bills": "", **modules}.items():
            (tmp_path / "shop" / f"{name}.py").write_text(code)
        monkeypatch.syspath_prepend(tmp_path)
        return runpy.run_path(str(TOOL))["faults"]("shop", by_name)

    return check


@pytest.mark.parametrize(
    "code",
    [
        "def late(): from shop import bills",
        "if TYPE_CHECKING: import shop.bills\nBILLS = LazyModule('shop.bills')",
        "import_module('json')",
        "import_module(f'json.{name}')",
    ],
)
def test_statements_known_tables_and_other_packages_are_allowed(faults, code: str) -> None:
    assert faults(orders=code) == []


@pytest.mark.parametrize(
    "code",
    [
        "import_module('shop.bills')",
        "importlib.import_module(f'shop.{name}')",
        "import_module(f'{__package__}.bills')",
        "import_module('.bills', __package__)",
        "import_module(name)",
        "to_thread(import_module, 'shop.bills')",
        "__import__('shop.bills')",
        "from importlib import import_module as load",
    ],
)
def test_an_import_by_a_string_is_refused(faults, code: str) -> None:
    assert faults(orders=code) == ["shop.orders:1: use an import statement or a LazyModule"]


@pytest.mark.parametrize("code", ["LazyModule('shop.bills')", "LazyModule(name)"])
def test_a_lazy_module_that_the_linter_does_not_know_is_refused(faults, code: str) -> None:
    assert faults(orders=code) == ["shop.orders:1: import this module under `if TYPE_CHECKING`"]


@pytest.mark.parametrize("before", ["", "def late(): ", "if TYPE_CHECKING: "])
def test_a_circle_is_refused(faults, before: str) -> None:
    (fault,) = faults(orders="import shop.bills", bills=f"{before}from shop import orders")
    assert fault.startswith("a circle: ")


def test_an_exception_that_is_not_needed_is_refused(faults) -> None:
    found = faults({"shop.orders": "", "shop.bills": ""}, orders="import_module(name)")
    assert found == ["shop.bills: it imports nothing by a string, so take it out of BY_NAME"]
