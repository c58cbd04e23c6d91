"""Lists the public API: the names of some modules, and the classes that their methods return."""

from __future__ import annotations

import inspect
import typing
from collections.abc import Iterator
from importlib import import_module
from typing import Any, Final

MODULES: Final = (
    *("quorate", "quorate.errors", "quorate.client", "quorate.store", "quorate.recipes"),
    *("quorate.fencing", "quorate.fencing.sqlalchemy", "quorate.migration", "quorate.sorting"),
    *(f"quorate.discovery.{name}" for name in ("aiohttp", "grpc", "httpx")),
    *("quorate.sql", "quorate.sql.asgi", "quorate.tasks", "quorate.transactions"),
    *("quorate.testing", "quorate.testing.contract"),
    *(f"quorate.transactions.{name}" for name in ("participant", "headers", "logs")),
    *(f"quorate.transactions.{name}" for name in ("grpc", "celery", "alembic")),
)
"""What programs import from."""
LOW_LEVEL: Final = (
    *("AsyncClient.maps", "AsyncClient.streams", "Files.tree", "Znodes.router", "Place.watch"),
    *("FileEditor.locate", "FileEditor.shown", "FileEditor.refresh", "FileEditor.publish_as"),
    "SyncFileEditor.locate",
    *("Connection.run", "Connection.run_many", "Connection.run_one", "Connection.two_phase"),
)
"""What our own commands, gateways and drivers use. It stays, but the manual does not show it."""


def exported() -> dict[str, Any]:
    """Return what the public modules offer, by the names under which programs import it."""
    found = {}
    for module in map(import_module, MODULES):
        own = (
            name
            for name, value in vars(module).items()
            if not name.startswith("_") and _module_of(value) == module.__name__
        )
        for name in getattr(module, "__all__", None) or list(own):
            found[f"{module.__name__}.{name}"] = getattr(module, name)
    return found


def classes_and_functions() -> list[Any]:
    """Return all public classes and functions, also those classes that only calls return."""
    waiting = [each for each in exported().values() if is_ours(each)]
    found: dict[Any, None] = {}
    while waiting:
        each = waiting.pop(0)
        if each not in found:
            found[each] = None
            for function in functions_of(each):
                waiting += filter(
                    is_ours, _classes_in(typing.get_type_hints(function).get("return"))
                )
    return list(found)


def functions_of(thing: Any) -> Iterator[Any]:
    """Give a function itself, or the public methods and properties of a class."""
    if not inspect.isclass(thing):
        yield thing
        return
    for name in dir(thing):
        if not name.startswith("_") or name in {"__aenter__", "__enter__", "__anext__", "__next__"}:
            member = inspect.getattr_static(thing, name)
            for holder in ("fget", "func", "__func__"):
                member = getattr(member, holder, member)
            if inspect.isfunction(member) and is_ours(member) and is_shown(member):
                yield member


def is_shown(function: Any) -> bool:
    """Return False for a former name, and for what is `LOW_LEVEL`."""
    return not hasattr(function, "__deprecated__") and function.__qualname__ not in LOW_LEVEL


def is_ours(value: object) -> bool:
    """Return whether a value is a class or a function of the package, and no private one."""
    if not _module_of(value).startswith("quorate."):
        return False
    name = getattr(value, "__name__", "")
    return not name.startswith("_") or name.endswith("__")


def _module_of(value: object) -> str:
    return value.__module__ if inspect.isclass(value) or inspect.isfunction(value) else ""


def _classes_in(hint: Any) -> Iterator[Any]:
    yield typing.get_origin(hint) or hint
    for argument in typing.get_args(hint):
        yield from _classes_in(argument)
