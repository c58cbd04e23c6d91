"""The import paths, as `module:name`, by which other processes find functions and classes."""

from __future__ import annotations

import inspect
import sys
from functools import lru_cache
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any, Final

from quorate.errors import InvalidRequest

_CHILDS_MAIN: Final = "__mp_main__"
"""The name of the program's script in a child of `multiprocessing` that was not forked from it."""
_MOVED: Final = {
    "pathlib._local:": "pathlib:",
    "re:PatternError": "re:error",
    "zipfile._path:": "zipfile:",
}
"""How the paths of some versions of Python begin, and the names that all versions have."""
_importing: Final[set[str]] = set()


def import_path(thing: object) -> str | None:
    """Return the path of a function or a class. None if an import would give something else."""
    name, module = getattr(thing, "__qualname__", ""), getattr(thing, "__module__", None) or ""
    found: Any = sys.modules.get(module)
    for part in name.split("."):
        found = getattr(found, part, None)
    # Each access to a class method makes a new object.
    if found is not thing and not (inspect.ismethod(found) and found == thing):
        return None
    return _for_every_python(f"{module_name(module)}:{name}")


def find(path: str, what: str) -> Any:
    """Return what has a path. Raises InvalidRequest, which calls it `what`."""
    module, _, name = _for_every_python(path).partition(":")
    try:
        found: Any = _main() if module == _main_name() else import_for_worker(module)
        for part in filter(None, name.split(".")):
            found = getattr(found, part)
    except (Exception, SystemExit) as error:  # an import runs the module
        raise InvalidRequest(
            f"can't find the {what} {path!r} in this process ({type(error).__name__}: {error})"
        ) from error
    return found


def is_imported_by_worker(module: str) -> bool:
    """Return whether a module's top level is running now, because a worker needs its names."""
    return module in _importing


def import_for_worker(module: str) -> ModuleType:
    """Import a module of the user's program. Raises whatever its top level raises."""
    if module in sys.modules:
        return import_module(module)
    _importing.add(module)
    try:
        return import_module(module)
    finally:
        _importing.discard(module)


def module_name(module: str) -> str:
    """Return the name by which other processes import a module of this one."""
    return _main_name() if module in ("__main__", _CHILDS_MAIN) else module


def _for_every_python(path: str) -> str:
    for own, common in _MOVED.items():
        if path.startswith(own):
            return common + path.removeprefix(own)
    return path


def _main() -> ModuleType:
    # In such a child, the script becomes `__main__` only after its decorators have run.
    script = sys.modules.get(_CHILDS_MAIN)
    return script if script and script.__name__ == _CHILDS_MAIN else sys.modules["__main__"]


@lru_cache(maxsize=1)
def _main_name() -> str:
    main = _main()
    if (spec := getattr(main, "__spec__", None)) is not None:
        return str(spec.name)
    return Path(getattr(main, "__file__", None) or "__main__").stem
