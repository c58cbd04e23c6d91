"""Prints as JSON what a tree promises: its public names, their signatures, and its commands.

`python tools/describe_api.py TREE [PATH...]` imports the package of that tree, which may be an
earlier release. So a name counts where a program finds it, also if it is loaded lazily or through
an alias. It describes the given dotted paths too, if the tree has them.
"""

from __future__ import annotations

import argparse
import enum
import inspect
import json
import pkgutil
import re
import runpy
import sys
import tomllib
import typing
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any, Final

import griffe
from public_api import MODULES, is_ours

DRIVERS: Final = (
    *(f"quorate.sql.{name}" for name in ("peewee", "sqlalchemy", "django.base.DatabaseWrapper")),
    *(f"quorate.files.{name}" for name in ("fsspec_files", "fsspec_filesystem", "universal_path")),
    "quorate.files.mount",
)
"""The paths of drivers. Of their other names, those count that a page or an entry point names."""

MISSING: Final = object()
Entry = dict[str, Any]
Form = list[tuple[str, str, str | None]]
"""One way to call a function: the name, the kind and the default of each parameter."""


def main() -> None:
    """Describe the tree that the command line names."""
    tree = Path(sys.argv[1]).resolve()
    sys.path.insert(0, str(tree / "src"))
    assert Path(inspect.getfile(import_module("quorate"))).is_relative_to(tree)
    classes = Classes()
    found = {path: _find(path) for path in sorted({*_public_paths(tree), *sys.argv[2:]})}
    names = {path: classes.entry(value) for path, value in found.items() if value is not MISSING}
    json.dump({"names": names, "classes": classes.all, "commands": _commands()}, sys.stdout)


def _public_paths(tree: Path) -> Iterator[str]:
    """Yield what a tree exports, what its pages and examples name, and its entry points."""
    listed = tree / "tools/public_api.py"
    own = runpy.run_path(str(listed))["MODULES"] if listed.exists() else ()
    yield from DRIVERS
    for path in {*MODULES, *own, "quorate.sql.dbapi"}:
        if inspect.ismodule(module := _find(path)):
            yield path
            yield from (f"{path}.{name}" for name in _exports(module))
    for page in (tree / "README.md", *tree.glob("docs/**/*.md"), *tree.glob("examples/**/*.py")):
        text = page.read_text(encoding="utf-8")
        for module, names in re.findall(r"from (quorate[\w.]*) import (\([^)]*\)|[\w, ]+)", text):
            yield from (f"{module}.{name}" for name in re.findall(r"\w+", names))
        if "internals" not in page.relative_to(tree).parts:
            yield from re.findall(r"(?<![\w./-])quorate(?:\.[A-Za-z]\w*)+", text)
    project = tomllib.loads((tree / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    for points in project.get("entry-points", {}).values():
        yield from (point.replace(":", ".") for point in points.values())


def _exports(module: Any) -> list[str]:
    return getattr(module, "__all__", None) or [
        name
        for name, value in vars(module).items()
        if not name.startswith("_") and is_ours(value) and value.__module__ == module.__name__
    ]


def _find(path: str) -> Any:
    """Return what `from a.b import c` gives for `a.b.c`, or MISSING."""
    outer, _, name = path.rpartition(".")
    if outer and (holder := _find(outer)) is MISSING:
        return MISSING
    if outer and hasattr(holder, name):
        return getattr(holder, name)
    try:
        return import_module(path)
    except ModuleNotFoundError as error:
        if not (error.name or "").startswith("quorate"):
            raise  # without this package, a part of the API would go unchecked
        return MISSING


class Classes:
    """Describes values. It collects their classes, and the classes that their methods return."""

    def __init__(self) -> None:
        self.all: dict[str, Entry] = {}

    def entry(self, value: Any) -> Entry:
        """Return the description of a module's or a class's member."""
        if inspect.isclass(value) and is_ours(value):
            return {"class": self._add(value), "forms": _forms(value)}
        if isinstance(value, enum.Enum):
            return {"value": repr(value.value)}
        if getter := getattr(value, "fget", None) or getattr(value, "func", None):
            return {"returns": self._returned(getter)}
        if inspect.isroutine(value) and is_ours(getattr(value, "__func__", value)):
            return {
                "forms": _forms(value),
                "is_async": inspect.iscoroutinefunction(inspect.unwrap(value)),
                "returns": self._returned(value),
            }
        return {}

    def _add(self, kind: type) -> str:
        key = f"{kind.__module__}.{kind.__qualname__}"
        if key not in self.all:
            self.all[key] = {}
            self.all[key] = {
                "bases": [each.__name__ for each in kind.__mro__[1:]],
                "inherited": dir(kind),
                "members": {name: self.entry(getattr(kind, name, None)) for name in _members(kind)},
            }
        return key

    def _returned(self, function: Any) -> list[str]:
        """Return our classes in an annotation. Some are only imported for type checkers."""
        function = inspect.unwrap(function)
        annotation = getattr(function, "__annotations__", {}).get("return")
        if not isinstance(annotation, str) or not function.__module__.startswith("quorate"):
            return []
        module, found = function.__module__, []
        for name in re.findall(r"[A-Za-z_][\w.]*", annotation):
            first, dot, rest = name.partition(".")
            origin = _source(module).imports.get(first, f"{module}.{first}")
            with suppress(ImportError, AttributeError):
                found.append(pkgutil.resolve_name(origin + dot + rest))
        return [self._add(each) for each in found if inspect.isclass(each) and is_ours(each)]


@cache
def _source(module: str) -> griffe.Module:
    file = Path(inspect.getfile(sys.modules[module]))
    return griffe.visit(module, file, file.read_text(encoding="utf-8"))


def _members(kind: type) -> list[str]:
    """Return the public members that our code gives a class, also those of its instances."""
    names: set[str] = set()
    for each in kind.__mro__:
        if each.__module__.startswith("quorate."):
            written = _source(each.__module__).members.get(each.__name__)
            names.update(written.members if written and not written.is_alias else ())
            names.update(name for name in vars(each) if not name.startswith("_"))
    methods = {name for name in names if inspect.isfunction(getattr(kind, name, None))}
    special = {name for name in methods if name.endswith("__")}
    special -= {"__init__", "__post_init__", "__new__", "__del__", "__repr__"}
    return sorted(special | {name for name in names if not name.startswith("_")})


def _forms(thing: Any) -> list[Form]:
    """Return a signature, then the same with earlier names, and those of its overloads."""
    try:
        own = _form(thing)
    except ValueError:  # the constructor of a built-in class
        return []
    is_class = inspect.isclass(thing)
    function = thing.__init__ if is_class else thing
    forms = [own]
    if old := {new: old for old, new in getattr(function, "new_names", {}).items()}:
        forms.append([(old.get(name, name), kind, default) for name, kind, default in own])
    if inspect.isfunction(function):
        forms += (_form(each)[is_class:] for each in typing.get_overloads(function))
    return forms


def _form(function: Any) -> Form:
    parameters = inspect.signature(function).parameters.values()
    return [(each.name, each.kind.description, _default(each.default)) for each in parameters]


def _default(value: object) -> str | None:
    """Return a text for a default, which is the same in each process and wherever it is defined."""
    if value is inspect.Parameter.empty:
        return None
    if inspect.isclass(value):
        return value.__name__
    if isinstance(value, set | frozenset):
        return repr(sorted(map(repr, value)))
    kind = type(value[0]) if isinstance(value, tuple) and value else None
    if isinstance(kind, enum.EnumType) and value == tuple(kind):
        return f"every {kind.__name__}"
    return re.sub(r" at 0x\w+", "", repr(value))


def _commands() -> dict[str, Entry]:
    found: dict[str, Entry] = {}
    for name, (module, *_) in import_module("quorate.cli.main").COMMANDS.items():
        found.update(_command(f"quorate {name}", import_module(module).build_parser()))
    return found


def _command(name: str, parser: argparse.ArgumentParser) -> Iterator[tuple[str, Entry]]:
    """Yield a command and those inside it. Positional arguments go by their places."""
    arguments: dict[str, Entry] = {}
    place = 0
    for action in parser._actions:  # noqa: SLF001  it has no public name
        choices = action.choices
        if isinstance(choices, Mapping) and action.nargs == argparse.PARSER:
            for word, inner in choices.items():
                yield from _command(f"{name} {word}", inner)
        place += not action.option_strings
        for flag in action.option_strings or [f"argument {place}"]:
            arguments[flag] = {
                "values": action.nargs,
                "is_required": action.required and action.nargs not in ("*", "..."),
                "choices": None if choices is None else [str(each) for each in choices],
            }
    yield name, arguments


if __name__ == "__main__":
    main()
