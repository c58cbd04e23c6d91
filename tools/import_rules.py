"""Fails if our modules import each other in a circle, or in a way that `lint-imports` can't see.

Imports inside functions and under `if TYPE_CHECKING` count like all others.
"""

from __future__ import annotations

import ast
import graphlib
import sys
from collections.abc import Iterator, Mapping
from importlib.util import find_spec
from pathlib import Path
from typing import Final

import grimp

IMPORTERS: Final = frozenset({"import_module", "__import__", "resolve_name", "run_module"})
BY_NAME: Final = {
    "quorate.loading": "it is the one way for tables",
    "quorate.aliases": "the public paths of drivers lie below the drivers",
    "quorate.sql": "it offers the names of such a path",
    "quorate.runtime.interpreter.named_functions": "it imports the user's modules",
    "quorate.transactions.encoding.imports": "it imports the user's modules",
    "quorate.sorting.systems": "it imports Dask, Ray or Spark",
}
"""The modules that may import by any string, and why."""


def main() -> int:
    """Print what breaks the rules."""
    found = faults("quorate", BY_NAME)
    print("\n".join(found) or "no import is hidden, and none is in a circle")
    return 1 if found else 0


def faults(package: str, by_name: Mapping[str, str]) -> list[str]:
    """Return a line for each hidden import of a package, and for a circle if it has one."""
    graph = grimp.build_graph(package, cache_dir=None)
    imports = {
        each: graph.find_modules_directly_imported_by(each) - {each} for each in graph.modules
    }
    found, unneeded = [], set(by_name)
    for module, tree in _trees(package):
        hidden = list(_imports_by_string(tree, package))
        if module not in by_name:
            found += (
                f"{module}:{line}: use an import statement or a LazyModule" for line in hidden
            )
        elif hidden:
            unneeded.remove(module)
        for call in _calls(tree):
            if _name(call.func) == "LazyModule" and _text(call) not in imports[module]:
                found.append(f"{module}:{call.lineno}: import this module under `if TYPE_CHECKING`")
    found += (
        f"{module}: it imports nothing by a string, so take it out of BY_NAME"
        for module in sorted(unneeded)
    )
    try:
        graphlib.TopologicalSorter(imports).prepare()
    except graphlib.CycleError as error:
        found.append(f"a circle: {' -> '.join(reversed(error.args[1]))}")
    return found


def _trees(package: str) -> Iterator[tuple[str, ast.Module]]:
    root = Path(find_spec(package).origin).parent
    for file in sorted(root.rglob("*.py")):
        name = ".".join(file.relative_to(root.parent).with_suffix("").parts)
        text = file.read_text(encoding="utf-8")
        if any(word in text for word in (*IMPORTERS, "LazyModule")):
            yield name.removesuffix(".__init__"), ast.parse(text)


def _imports_by_string(tree: ast.Module, package: str) -> Iterator[int]:
    """Yield the lines that use an importing function, unless it is plainly for another package."""
    foreign = {call.func for call in _calls(tree) if _first_package(call) not in ("", package)}
    for node in ast.walk(tree):
        is_renamed = isinstance(node, ast.alias) and node.asname and node.name in IMPORTERS
        if is_renamed or (_name(node) in IMPORTERS and node not in foreign):
            yield node.lineno


def _calls(tree: ast.Module) -> Iterator[ast.Call]:
    return (node for node in ast.walk(tree) if isinstance(node, ast.Call))


def _name(node: ast.AST) -> str:
    return getattr(node, "id", "") or getattr(node, "attr", "")


def _text(call: ast.Call) -> str:
    """Return the first argument of a call if it is a constant, else an empty text."""
    return str(call.args[0].value) if call.args and isinstance(call.args[0], ast.Constant) else ""


def _first_package(call: ast.Call) -> str:
    """Return the package with which a call's first argument certainly begins, or an empty text."""
    if call.args and isinstance(call.args[0], ast.JoinedStr):
        begin = call.args[0].values[0]
        first, dot, _ = (begin.value if isinstance(begin, ast.Constant) else "").partition(".")
        return first if dot else ""
    return _text(call).partition(".")[0]


if __name__ == "__main__":
    sys.exit(main())
