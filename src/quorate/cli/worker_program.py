"""Loads the program whose transactions a worker ends, and finds its databases and services."""

from __future__ import annotations

import os
import sys
import types
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from importlib import import_module
from typing import Any

from quorate.errors import InvalidRequest
from quorate.transactions import Service
from quorate.transactions.enlisting.engines import django_support
from quorate.transactions.steps.own_sessions import use_app


def load_program(modules: Sequence[str]) -> list[object]:
    """Import modules, and return what `client.transactions.add` needs of their variables.

    With DJANGO_SETTINGS_MODULE, Django is set up first, and its databases are returned too.
    Steps will run in contexts of a Flask application that is among the variables.
    Raises InvalidRequest if something can't be imported.
    """
    # As with `python -m`, the modules of the current directory count.
    sys.path.insert(0, os.getcwd())  # noqa: PTH109  a text
    found: list[object] = []
    name = os.environ.get("DJANGO_SETTINGS_MODULE", "")
    try:
        if name:
            import_module("django").setup()
            found += django_support().aliases()
        for name in modules:
            found += _resources(list(_variables(import_module(name))))
    except ImportError as error:
        raise InvalidRequest(f"the module {name!r} can't be imported: {error}") from error
    return found


def _variables(module: types.ModuleType) -> Iterator[object]:
    """Iterate over the values of a module's names, also those that it has imported with `lazy`."""
    for name, value in list(vars(module).items()):
        if type(value) is not getattr(types, "LazyImportType", None):
            yield value
            continue
        with suppress(ImportError):  # the program may never use it
            yield getattr(module, name)


def _resources(values: Sequence[Any], *, is_nested: bool = False) -> Iterator[object]:
    for value in values:
        # By its type alone: a lazy object would be evaluated by `isinstance`.
        kind = type(value)
        names = {each.__name__ for each in kind.__mro__ if each.__module__.startswith("sqlalchemy")}
        if issubclass(kind, Service) or names & {"Engine", "AsyncEngine"}:
            yield value
        elif names & {"scoped_session", "async_scoped_session"}:
            yield from _resources([value.session_factory])
        elif names & {"sessionmaker", "async_sessionmaker"}:
            yield from _resources([value.kw.get("bind")])
        elif any(each.__module__ == "flask.app" for each in kind.__mro__):
            use_app(value)
            if (database := value.extensions.get("sqlalchemy")) is not None:
                with value.app_context():
                    engines = list(database.engines.values())
                yield from engines
        elif kind in {dict, list, tuple} and not is_nested:
            inner = value.values() if isinstance(value, Mapping) else value
            yield from _resources(list(inner), is_nested=True)
