"""Compares values with the annotations of their parameters and fields."""

from __future__ import annotations

import types
import typing
from contextlib import suppress
from functools import lru_cache
from typing import Any

from quorate.transactions.encoding.imports import module_name


def is_of(value: object, kind: Any) -> bool:
    """Return False if a value is certainly not of an annotation's outermost class."""
    origin = typing.get_origin(kind)
    if origin is typing.Annotated:
        return is_of(value, typing.get_args(kind)[0])
    if origin in (typing.Union, types.UnionType):
        return any(is_of(value, each) for each in typing.get_args(kind))
    cls = origin or kind
    try:
        if cls is Any or isinstance(value, (int, float) if cls is float else cls):
            return True
    except TypeError:  # no class, or one that does not know its instances
        return True
    # A program that also imports itself has each class twice.
    return origin_of(cls) in map(origin_of, type(value).__mro__)


def origin_of(named: object) -> tuple[str, str]:
    """Return the module and the name of a class or function, however often it was imported."""
    return module_name(getattr(named, "__module__", None) or ""), getattr(named, "__qualname__", "")


def misfits(cls: Any, state: Any) -> list[str] | None:
    """Describe the stored fields that are not of their annotations. None if it can't tell."""
    if type(state) is not dict or not (hints := _hints(cls)):
        return None
    return [
        f"the field {name} takes {hints[name]}, and the record has {type(value).__name__}"
        for name, value in state.get("__dict__", state).items()  # where pydantic has them
        if name in hints and not is_of(value, hints[name])
    ]


@lru_cache(maxsize=1024)
def _hints(cls: Any) -> dict[str, Any]:
    with suppress(Exception):  # some names exist only for type checkers
        return typing.get_type_hints(cls)
    return {}
