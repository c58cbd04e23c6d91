"""Fails if the source names what only Linux has, anywhere but in `quorate.platforms`."""

from __future__ import annotations

import ast
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from tools import linux_only

SOURCE: Final = Path(__file__).parents[1] / "src/quorate"
NOT_PORTABLE: Final = {"os": "fsync sendfile register_at_fork"}
"""macOS's `fsync` is not durable, its `sendfile` is only for sockets, and Windows does not fork."""
NAMES: Final = {
    module: {*linux_only.NAMES.get(module, "").split(), *NOT_PORTABLE.get(module, "").split()}
    for module in (*linux_only.NAMES, *NOT_PORTABLE)
}
PACKAGES: Final = {*linux_only.PACKAGES, "resource", "uvloop"}
TEXTS: Final = (*linux_only.DIRECTORIES, *linux_only.SETTINGS, *linux_only.PACKAGES)
TEXT: Final = re.compile(rf"({'|'.join(TEXTS)})($|[/.])")
WORDS: Final = {each.rpartition("/")[2] for each in TEXTS}.union(
    PACKAGES, linux_only.C_FUNCTIONS, *NAMES.values()
)


def main() -> int:
    """Print what breaks the rule."""
    found = [
        f"{file.relative_to(SOURCE)}:{line}: {name} belongs into quorate.platforms"
        for file in sorted(SOURCE.rglob("*.py"))
        if not file.is_relative_to(SOURCE / "platforms")
        for line, name in faults(file.read_text(encoding="utf-8"))
    ]
    print("\n".join(found) or "only quorate.platforms names what only Linux has")
    return 1 if found else 0


def faults(code: str) -> Iterator[tuple[int, str]]:
    """Yield the line and the name of each such thing in a module."""
    if WORDS.isdisjoint(re.findall(r"\w+", code)):  # parsing all modules would take seconds
        return
    for node in ast.walk(ast.parse(code)):
        yield from ((node.lineno, name) for name in _named_by(node))


def _named_by(node: ast.AST) -> list[str]:
    match node:
        case ast.Attribute(ast.Name(module), name) | ast.Call(
            ast.Name("getattr" | "hasattr"), [ast.Name(module), ast.Constant(name), *_]
        ) if name in NAMES.get(module, ()):
            return [f"{module}.{name}"]
        case ast.Attribute(attr=name) if name in linux_only.C_FUNCTIONS:
            return [name]
        case ast.Import(names):
            return [each.name for each in names if each.name.partition(".")[0] in PACKAGES]
        case ast.ImportFrom(str(module), names):
            every = module.partition(".")[0] in PACKAGES
            found = (each.name for each in names if every or each.name in NAMES.get(module, ()))
            return [f"{module}.{name}" for name in found]
        case ast.Constant(str(text)) if TEXT.match(text):
            return [text]
    return []


if __name__ == "__main__":
    sys.exit(main())
