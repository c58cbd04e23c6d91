"""Lets calls go on naming a parameter as an earlier release did."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, TypeVar, cast

Function = TypeVar("Function", bound=Callable[..., Any])


def renamed(**new_names: str) -> Callable[[Function], Function]:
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
