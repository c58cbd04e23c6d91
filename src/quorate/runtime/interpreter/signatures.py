"""Reads the signatures and annotations of functions, with the same result on every Python.

An annotation may name something that only type checkers import. From Python 3.14 on it needs no
quotes for that, and even `inspect.signature` raises NameError.
"""

from __future__ import annotations

import inspect
import sys
import typing
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

if sys.version_info >= (3, 14):
    from annotationlib import Format, get_annotations

    def signature_of(function: Callable[..., Any]) -> inspect.Signature:
        """Return `inspect.signature`. Take the types from `hints_of`, not from this."""
        return inspect.signature(function, annotation_format=Format.FORWARDREF)

    def _annotations_of(function: Callable[..., Any]) -> dict[str, Any]:
        return get_annotations(function, format=Format.FORWARDREF)

else:

    def signature_of(function: Callable[..., Any]) -> inspect.Signature:
        """Return `inspect.signature`. Take the types from `hints_of`, not from this."""
        return inspect.signature(function)

    def _annotations_of(function: Callable[..., Any]) -> dict[str, Any]:
        return getattr(function, "__annotations__", {})


def hints_of(
    function: Callable[..., Any], *, unknown: object = Any, include_extras: bool = False
) -> dict[str, Any]:
    """Return `typing.get_type_hints`, with `unknown` in the place of each name that is undefined.

    An annotation that still can't be evaluated is left out, and does not hide the others.
    """
    hints: dict[str, Any] = {}
    undefined: dict[str, object] = {}
    for name, annotation in _annotations_of(function).items():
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


def marked_as_async(wrapper: Callable[..., Any]) -> Callable[..., Any]:
    """Let frameworks and `unittest.mock` know that a plain function returns a coroutine."""
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(wrapper)
    else:
        from asyncio import coroutines

        vars(wrapper)["_is_coroutine"] = vars(coroutines)["_is_coroutine"]
    return wrapper
