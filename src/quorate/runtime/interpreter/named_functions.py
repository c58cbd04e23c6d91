"""Finds functions of Python by their import path, which settings and requests can carry."""

from __future__ import annotations

import importlib
from collections.abc import Callable
from typing import Any

from quorate.errors import ConfigurationError
from quorate.runtime.interpreter.callbacks import WrongKindError, refuse_unless_plain


def load_function(path: str) -> Callable[..., Any]:
    """Import a function by its path (`package.module:function`). Raises ConfigurationError."""
    module, _, name = path.partition(":")
    try:
        found: Any = importlib.import_module(module)
        for part in name.split("."):
            found = getattr(found, part)
    except (ImportError, AttributeError, ValueError) as error:
        raise ConfigurationError(
            f"can't load the function {path!r}: {error}; expected package.module:function"
        ) from error
    if not callable(found):
        raise ConfigurationError(f"{path!r} is a {type(found).__name__}, not a function")
    try:
        refuse_unless_plain(found, f"the function {path!r}")
    except WrongKindError as error:
        raise ConfigurationError(str(error)) from None
    function: Callable[..., Any] = found
    return function
