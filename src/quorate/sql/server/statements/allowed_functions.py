"""Functions of Python that this process lets users call in SQL.

They run on the node that runs the statement, and their results are copied. So they can't be used in
indexes, triggers and views, which other nodes would need them for.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final, TypeAlias

import apsw

from quorate.runtime.interpreter.named_functions import load_function

Function: TypeAlias = Callable[..., Any]


class AllowedFunctions:
    """Functions by the names that they have in SQL."""

    def __init__(self) -> None:
        self.version = 0
        """How often a function was allowed."""
        self.names: tuple[str, ...] = ()
        """The names that were ever allowed, in small letters."""
        self._functions: dict[str, Function | None] = {}

    def allow(self, name: str, function: Function | None) -> None:
        """Let statements call a function, with any number of arguments. None ends this."""
        if self._functions.get(name) is not function:
            self._functions[name] = function
            self.names = tuple(map(str.lower, list(self._functions)))
            self.version += 1

    def load(self, paths: Iterable[str]) -> None:
        """Allow functions given as `package.module:function`. Raises ConfigurationError."""
        for path in paths:
            self.allow(path.rpartition(":")[2].rpartition(".")[2], load_function(path))

    def replaces(self, names: set[str]) -> bool:
        """Return whether any function has one of these names, which are in small letters."""
        return not names.isdisjoint(map(str.lower, list(self._functions)))

    def add_to(self, connection: apsw.Connection) -> None:
        """Add all functions to a connection."""
        for name, function in list(self._functions.items()):
            connection.create_scalar_function(
                name,
                _failing_alone(name, function) if function else None,
                flags=apsw.SQLITE_DIRECTONLY,
            )


ALLOWED: Final = AllowedFunctions()
"""The functions of this process."""


def _failing_alone(name: str, function: Function) -> Function:
    """Let only the statement fail if the function raises an error."""

    def call(*arguments: Any) -> Any:
        try:
            return function(*arguments)
        except Exception as error:
            raise apsw.SQLError(f"{name}() raised {type(error).__name__}: {error}") from error

    return call
