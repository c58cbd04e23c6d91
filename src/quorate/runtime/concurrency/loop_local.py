"""Objects that all code on one event loop shares by name, and that are freed with the loop."""

from __future__ import annotations

import asyncio
from typing import Final, Generic, TypeVar

Value = TypeVar("Value")
_ATTRIBUTE: Final = "_quorate_locals"


class LoopLocal(Generic[Value]):
    """A separate dictionary for each event loop.

    The loop itself holds it. Its values refer to the loop through timers and futures, so a
    WeakKeyDictionary of loops would keep them all for ever.
    """

    def of_running_loop(self) -> dict[str, Value]:
        """Return the dictionary of the running loop; raises RuntimeError if none runs."""
        loop = asyncio.get_running_loop()
        every: dict[LoopLocal[Value], dict[str, Value]] = getattr(loop, _ATTRIBUTE, {})
        setattr(loop, _ATTRIBUTE, every)
        return every.setdefault(self, {})
