"""Clients and their objects stay in the process that made them: they are not sent or inherited.

In a forked child their calls raise InvalidRequest, and they delete no temporary directory.
"""

from __future__ import annotations

from typing import Any, Final, NoReturn

from quorate.errors import InvalidRequest
from quorate.platforms import forks

FORKED: Final = (
    "the client was created before this process was forked: create a new one in each process"
)


class InheritedError(InvalidRequest):
    """A forked child uses an object of its parent's client."""


class OwningProcess:
    """The process in which an object was made."""

    def __init__(self) -> None:
        self._forks = forks.count

    @property
    def is_current(self) -> bool:
        """Whether this is still that process, and not a forked child."""
        return self._forks == forks.count

    def check(self) -> None:
        """Raise InvalidRequest in a forked child."""
        if self._forks != forks.count:
            raise InheritedError(FORKED)


def not_picklable[Class: type](cls: Class) -> Class:
    """Let `pickle` and `copy.deepcopy` raise a TypeError that says what to do instead."""
    setattr(cls, "__reduce__", _refuse)  # noqa: B010  mypy
    if not hasattr(cls, "__copy__"):  # `copy.copy` would ask `__reduce__` too
        setattr(cls, "__copy__", _shallow_copy)  # noqa: B010  mypy
    return cls


def _refuse(self: object) -> NoReturn:
    raise TypeError(
        f"can't pickle or deep-copy this {type(self).__name__}, because its connections belong to "
        "this process: pass the URL instead, and create a client or connection in each process"
    )


def _shallow_copy(self: Any) -> Any:
    made = object.__new__(type(self))
    vars(made).update(vars(self))
    return made
