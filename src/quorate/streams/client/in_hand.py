"""Which consumers' loops the code runs in.

A transaction that can't begin never learns what it was to consume. The loop around it would take
its messages as done, so it asks these consumers to deliver them again.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import Protocol


class Loop(Protocol):
    """A consumer."""

    @property
    def is_closed(self) -> bool:
        """Whether it delivers nothing any more."""

    def deliver_again(self) -> None:
        """Repeat the messages that the program has now, unless a transaction consumes them."""


_loops: ContextVar[tuple[Loop, ...]] = ContextVar("quorate.streams.loops", default=())


def enter(loop: Loop) -> None:
    """Note that the current task or thread iterates over a consumer."""
    _loops.set((*(each for each in _loops.get() if not each.is_closed), loop))


def deliver_again() -> None:
    """Let the loops around the caller repeat the messages that they are working on."""
    for loop in _loops.get():
        loop.deliver_again()
