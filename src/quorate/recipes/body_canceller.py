"""Cancels the body of an `async with` when its lock is lost."""

from __future__ import annotations

import asyncio
import inspect
from types import FrameType
from typing import Any, Final

from quorate.recipes.callers import awaiting_frames
from quorate.recipes.held_lock import HeldLock

POLL_SECONDS: Final = 0.01
"""How often a lost lock looks whether its generator runs again."""
POLL_SECONDS_PER_TASK: Final = 0.0001
"""With many tasks it looks less often, since it has to look at each."""


class BodyCanceller:
    """Watches the hold of one block.

    The body of a generator is cancelled only while it awaits something. At a `yield`, the
    cancellation would hit the consumer, and never come to the end of the block.
    """

    def __init__(self, held: HeldLock, entering: FrameType | None) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._task: asyncio.Task[Any] = task
        self._cancellations_before = task.cancelling()
        self._generator = _iterated_generator(entering)
        self._has_cancelled = False
        self._is_armed = True
        self.watch(held)

    def watch(self, held: HeldLock) -> None:
        """Watch the hold that the block has now."""
        self._held = held
        held.listeners.append(self._on_end)

    def stop(self) -> bool:
        """Stop watching. Return True if this has cancelled the body, and nobody else has."""
        self._is_armed = False
        self._generator = None
        self._held.listeners.remove(self._on_end)
        return self._has_cancelled and self._task.uncancel() <= self._cancellations_before

    def _on_end(self) -> None:
        if not self._is_armed or not self._held.lost:
            return
        loop = self._task.get_loop()
        if self._generator is not None:
            tasks = asyncio.all_tasks(loop)
            task = next((each for each in tasks if self._generator in awaiting_frames(each)), None)
            if task is None:
                loop.call_later(POLL_SECONDS + POLL_SECONDS_PER_TASK * len(tasks), self._on_end)
                return
            if task is not self._task:
                self._task, self._cancellations_before = task, 0
        if self._task is asyncio.current_task(loop):
            # If the block ended before its next `await`, the cancellation would hit what follows.
            loop.call_soon(self._on_end)
        else:
            self._is_armed = False
            self._has_cancelled = self._task.cancel()


def _iterated_generator(frame: FrameType | None) -> FrameType | None:
    """Return the async generator that has the block, unless it is a context manager's."""
    while frame is not None:
        code, outer = frame.f_code, frame.f_back
        if code.co_flags & inspect.CO_ASYNC_GENERATOR:
            if outer is None or outer.f_code.co_name != "__aenter__":
                return frame
        elif code.co_name not in ("__aenter__", "enter_async_context"):
            break
        frame = outer
    return None
