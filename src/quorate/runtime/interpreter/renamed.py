"""Keeps the names of earlier releases working: those of parameters, and those of methods."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, cast

__all__ = ["deprecated", "renamed"]

if TYPE_CHECKING:
    from warnings import deprecated
else:

    def deprecated[Function: Callable[..., Any]](
        advice: str, *, category: None
    ) -> Callable[[Function], Function]:
        """Mark a former name. It warns nobody, but editors strike it out, and the manual skips it.

        Type checkers take this for the decorator of `warnings`.
        """
        del category

        def decorate(function: Function) -> Function:
            function.__deprecated__ = advice
            return function

        return decorate


def renamed[Function: Callable[..., Any]](**new_names: str) -> Callable[[Function], Function]:
    """Let a function take each keyword for the parameter that is its value: `old="new"`.

    A call with both names raises TypeError.
    """

    def decorate(function: Function) -> Function:
        @functools.wraps(function)
        def call(*arguments: Any, **named: Any) -> Any:
            if not named:
                return function(*arguments)
            earlier = {new: named.pop(old) for old, new in new_names.items() if old in named}
            return function(*arguments, **named, **earlier)

        vars(call)["new_names"] = new_names  # for the comparison with earlier releases
        return cast("Function", call)

    return decorate
