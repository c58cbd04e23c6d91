"""The read scope of the current thread or task. `quorate.sql.read_scope` opens one."""

from __future__ import annotations

from contextvars import ContextVar
from itertools import count
from typing import Final

next_moment: Final = count().__next__
"""Orders the beginnings of scopes and of requests, in all threads."""


class Scope:
    """Its queries must see all writes that were acknowledged before it `began`."""

    __slots__ = ("began", "is_open")

    def __init__(self) -> None:
        self.began = next_moment()
        self.is_open = True
        """Tasks inherit the scope, and may outlive it."""


CURRENT: Final[ContextVar[Scope | None]] = ContextVar("quorate_read_scope", default=None)


def is_in_scope() -> bool:
    """Return whether the current thread or task has an open scope."""
    scope = CURRENT.get()
    return scope is not None and scope.is_open
