"""The import paths, as `module:name`, by which other processes find functions and classes."""

from __future__ import annotations

import inspect
import sys
from functools import lru_cache
from importlib import import_module
from pathlib import Path
from typing import Any

from quorate.errors import InvalidRequest


def import_path(thing: object) -> str | None:
    """Return the path of a function or a class. None if an import would give something else."""
    name, module = getattr(thing, "__qualname__", ""), getattr(thing, "__module__", None) or ""
    found: Any = sys.modules.get(module)
    for part in name.split("."):
        found = getattr(found, part, None)
    # Each access to a class method makes a new object.
    if found is not thing and not (inspect.ismethod(found) and found == thing):
        return None
    return f"{module_name(module)}:{name}"


def find(path: str, what: str) -> Any:
    """Return what has a path. Raises InvalidRequest, which calls it `what`."""
    module, _, name = path.partition(":")
    try:
        found: Any = sys.modules["__main__"] if module == _main_name() else import_module(module)
        for part in filter(None, name.split(".")):
            found = getattr(found, part)
    except (Exception, SystemExit) as error:  # an import runs the module
        raise InvalidRequest(
            f"can't find the {what} {path!r} in this process ({type(error).__name__}: {error})"
        ) from error
    return found


def module_name(module: str) -> str:
    """Return the name by which other processes import a module of this one."""
    return _main_name() if module == "__main__" else module


@lru_cache(maxsize=1)
def _main_name() -> str:
    main = sys.modules["__main__"]
    if (spec := getattr(main, "__spec__", None)) is not None:
        return str(spec.name)
    return Path(getattr(main, "__file__", None) or "__main__").stem
