"""Reads the signatures and annotations of functions, also where a name in them is undefined.

An annotation may name something that only type checkers import. Even `inspect.signature` then
raises NameError.
"""

from __future__ import annotations

import inspect
import typing
from annotationlib import Format, get_annotations
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Return `inspect.signature`. Take the types from `hints_of`, not from this."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)


def hints_of(
    function: Callable[..., Any], *, unknown: object = Any, include_extras: bool = False
) -> dict[str, Any]:
    """Return `typing.get_type_hints`, with `unknown` in the place of each name that is undefined.

    An annotation that still can't be evaluated is left out, and does not hide the others.
    """
    hints: dict[str, Any] = {}
    undefined: dict[str, object] = {}
    for name, annotation in get_annotations(function, format=Format.FORWARDREF).items():
        alone = SimpleNamespace(
            __annotations__={name: annotation},
            __wrapped__=function,  # for its globals
            __type_params__=getattr(function, "__type_params__", ()),
        )
        while name not in hints:
            try:
                hints |= typing.get_type_hints(alone, None, undefined, include_extras)
            except NameError as error:
                if error.name is None or error.name in undefined:
                    break
                undefined[error.name] = unknown
            except Exception:  # noqa: BLE001  an annotation is any expression
                break
    return hints
