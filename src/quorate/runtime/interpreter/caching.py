"""A `cached_property` without a lock, as Python has it from 3.12 on.

That of 3.11 has one lock for all objects of a class, which a forked child may inherit locked.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING or sys.version_info >= (3, 12):
    from functools import cached_property  # noqa: TID251  it has no lock there
else:

    class cached_property:  # noqa: N801  as in `functools`
        """Computes an attribute when it is first read. Two threads may both do so."""

        def __init__(self, function: Any) -> None:
            self._function = function
            self.__doc__ = function.__doc__

        def __get__(self, instance: object, owner: type | None = None) -> Any:
            if instance is None:
                return self
            return vars(instance).setdefault(self._function.__name__, self._function(instance))


__all__ = ["cached_property"]
