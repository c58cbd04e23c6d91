"""Finds keys that a `TypedDict` lacks. It is stored as a plain dict, so only annotations tell."""

from __future__ import annotations

import types
import typing
from collections import deque
from functools import lru_cache
from typing import Any


def unknown_key(value: Any, kind: Any) -> str:
    """Return a key, at any depth of a value, that its annotation does not have. Else nothing."""
    if value is None or kind is Any or isinstance(value, str | bytes | int | float):
        return ""
    origin, arguments = typing.get_origin(kind), typing.get_args(kind)
    if origin is typing.Annotated:
        return unknown_key(value, arguments[0])
    if origin in (typing.Union, types.UnionType):
        fitting = (each for each in arguments if _may_be(value, each))
        return min((unknown_key(value, each) for each in fitting), key=len, default="")
    if isinstance(value, dict) and _is_typed_dict(origin or kind):
        hints = _hints(origin or kind)
        if hints and (unknown := value.keys() - hints.keys()):
            return min(map(str, unknown))
        pairs = [(value[key], hints[key]) for key in value if key in hints]
    elif isinstance(value, dict):
        pairs = [(each, argument) for argument in arguments[1:] for each in value.values()]
    elif origin is tuple and ... not in arguments and isinstance(value, tuple):
        pairs = list(zip(value, arguments, strict=False))
    elif isinstance(value, list | tuple | deque) and arguments:
        pairs = [(each, arguments[0]) for each in value]
    else:
        cls: Any = type(value)
        pairs = [(getattr(value, name, None), hint) for name, hint in _hints(cls).items()]
    return next(filter(None, (unknown_key(*each) for each in pairs)), "")


def _is_typed_dict(cls: Any) -> bool:
    return hasattr(cls, "__required_keys__")  # also that of typing_extensions


def _may_be(value: object, kind: Any) -> bool:
    cls = typing.get_origin(kind) or kind
    try:
        return isinstance(value, dict if _is_typed_dict(cls) else cls)
    except TypeError:  # no class, or one that does not know its instances
        return True


@lru_cache(maxsize=1024)
def _hints(cls: Any) -> dict[str, Any]:
    """Return the annotations of a class's fields. Those that can't be evaluated are `Any`."""
    if hasattr(cls, "model_fields"):
        return {name: field.annotation for name, field in cls.model_fields.items()}
    try:
        hints = typing.get_type_hints(cls)
    except Exception:  # noqa: BLE001  an annotation is any expression
        return dict.fromkeys(getattr(cls, "__annotations__", ()), Any)
    return {name: x for name, x in hints.items() if typing.get_origin(x) is not typing.ClassVar}
